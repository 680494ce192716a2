"""Decides the layout of a detector's outputs in a build, and verifies the header's decoder.

The layout says how an object detector's outputs encode its boxes. The decoder is the C function in
the module's header that reads them. `golden` are the reference's outputs for the test inputs.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from tinymlaas.contract.codes import Message
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.evaluate.box_decoder import BoxDecoder
from tinymlaas.evaluate.module_layout import DetectorFacts, LayoutDecision
from tinymlaas.models.quantising import to_real_values
from tinymlaas.module.golden_vectors import Vectors
from tinymlaas.toolchain.cross_compilers import why_cannot_link
from tinymlaas.verify.box_check import check_decoder, list_test_cases
from tinymlaas.verify.machines import CannotSimulate
from tinymlaas.workers.build.verification.stand_in_build import HOST


def describe_detector(job: CandidateJob, class_count: int) -> DetectorFacts:
    """Return what a job says of its model's boxes."""
    words = job.task.build_options().get("box_layout")
    return DetectorFacts(job.task.summary, class_count, job.box_meanings, words)


def decide_layout(facts: DetectorFacts, golden: Vectors) -> LayoutDecision:
    """Decide a model's layout on the reference's `golden` outputs, which all candidates share."""
    return facts.decide(list(map(to_real_values, golden.outputs, facts.summary.outputs)))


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
