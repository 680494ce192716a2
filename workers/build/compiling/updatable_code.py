"""Takes an updatable module's layout and constants from its compiler's output, for the archive.

An updatable module can be given new weights without a new build. Its layout says how a model's
weights are encoded as the constants that its code reads.
"""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.module_record import UpdatableCode
from tinymlaas.contract.tensors import DType
from tinymlaas.models import class_names
from tinymlaas.module.updatable import CONSTANTS_PATH, LAYOUT_PATH, compute_code_id
from tinymlaas.workers.compilers.interface import CompilerOutput


@dataclass(frozen=True)
class UpdatableParts:
    """An updatable module's extras: the description of its `code`, and archive files by path."""

    code: UpdatableCode
    members: dict[str, bytes]


def split_off_weights(
    output: CompilerOutput, job: CandidateJob, model: bytes
) -> tuple[CompilerOutput, UpdatableParts | None]:
    """Separate the weights layout and the constants from a compiler's `output`.

    Returns the remaining output, and those parts. The parts are None if the module is not
    updatable.

    Raises:
        CompilerCrashed: the job asks for an updatable module, and this is none.
    """
    compiled = output.compiled
    paths = {LAYOUT_PATH: compiled.weights_layout or "", CONSTANTS_PATH: compiled.constants or ""}
    if not all(path in output.files for path in paths.values()):
        if job.task.build_options().get("updatable"):
            raise CompilerCrashed(f"{job.compiler} has written no layout of the module's weights")
        return output, None
    code_id = compute_code_id(compiled, output.files, job.task.target)
    members = {member: output.files[path] for member, path in paths.items()}
    extras = tuple(path for path in compiled.extras if path not in paths.values())
    rest = CompilerOutput(compiled.model_copy(update={"extras": extras}), output.files)
    code = describe_code(
        code_id,
        job,
        model,
        has_test_sequence=compiled.stateful,
        saturates=job.task.format is ModelFormat.TFLITE,
    )
    return rest, UpdatableParts(code, members)


def describe_code(
    code_id: str, job: CandidateJob, model: bytes, *, has_test_sequence: bool, saturates: bool
) -> UpdatableCode:
    """Return the part of an updatable module's record that later weights are checked against.

    `has_test_sequence` says that its weights come with a self-test of consecutive calls.
    `saturates` says that its floats stop at the largest finite one, as TFLite's do.
    """
    summary = job.task.summary
    # A model may name one class and a threshold for it, instead of taking the highest score.
    decision = class_names.read_decision(model)
    return UpdatableCode(
        code_id=code_id,
        operators=digest_of([[use.name, *use.indices] for use in summary.operators]),
        shapes=job.shapes,
        signature=job.signature,
        classes=job.classes,
        decided_class=decision.class_index if decision else None,
        decision_threshold=decision.threshold if decision else None,
        has_floats=_has_floats(summary),
        has_test_sequence=has_test_sequence,
        saturates=saturates,
    )


def _has_floats(summary: ModelSummary) -> bool:
    front_end = summary.front_end
    in_features = isinstance(front_end, ScaleFrontEnd) or (
        isinstance(front_end, FrontEnd) and front_end.has_floats
    )
    return in_features or any(use.dtype is DType.FLOAT32 for use in summary.operators)
