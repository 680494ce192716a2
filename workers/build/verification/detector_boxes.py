"""Decides the layout of a detector's outputs in a build, and verifies the header's decoder.

The layout says how an object detector's outputs encode its boxes. The decoder is the C function in
the module's header that reads them. `golden` are the reference's outputs for the test inputs.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.codes import Message
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.head_description import HeadDescription
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.data.evaluate.box_decoder import BoxDecoder
from tinymlaas.data.evaluate.module_layout import DetectorFacts
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph.detector_facts import read_graph_facts
from tinymlaas.models.quantising import to_real_values
from tinymlaas.module.golden_vectors import Vectors
from tinymlaas.module.toolchain.cross_compilers import why_cannot_link
from tinymlaas.module.verify.box_check import check_decoder, list_test_cases
from tinymlaas.module.verify.machines import CannotSimulate
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.workers.build.verification.stand_in_build import HOST


def describe_detector(
    files: ModelFiles,
    classes: Sequence[str],
    meanings: Mapping[str, Meaning],
    words: str | None,
    heads: HeadDescription | None = None,
) -> DetectorFacts:
    """Return what a model's file and its user say of its boxes; see `DetectorFacts`."""
    graph = sandbox.call(
        read_graph_facts,
        files.summary,
        files.static,
        files.source,
        step=sandbox.WorkKind.REFERENCE,
        what="reading the detector's last operators",
    )
    return DetectorFacts(files.summary, graph, tuple(classes), meanings, words, heads)


def list_real_outputs(facts: DetectorFacts, golden: Vectors) -> list[Array]:
    """Return the reference's `golden` outputs, which all candidates share, as real numbers."""
    return list(map(to_real_values, golden.outputs, facts.summary.outputs))


def verify_decoder(
    job: CandidateJob,
    header: bytes,
    outputs: Sequence[ArenaTensor],
    layout: BoxLayout,
    golden: Vectors,
    cache: Path,
) -> Message | None:
    """Run the decoder in `header` on the job's core, or else on this machine.

    Returns a note if neither can run it.

    Raises:
        Failure: it gives wrong boxes, or does not compile.
    """
    name = job.task.name
    decoder = BoxDecoder(layout, job.task.summary.outputs)
    cases = list_test_cases(decoder, [output[0] for output in golden.outputs])
    # The decoder is plain C, so it runs on the target's CPU without any accelerator.
    core = job.task.target.model_copy(update={"accelerator": "", "chip": None})
    if not why_cannot_link(core.core):
        with suppress(CannotSimulate):
            check_decoder(name, header, outputs, decoder, cases, core, cache)
            return None
    try:
        check_decoder(name, header, outputs, decoder, cases, HOST, cache)
    except (CannotSimulate, ToolchainError) as error:
        return Message(f"{name}_boxes was not run: {error}", "candidate-note")
    return None
