"""Defines the reports that users get: on candidates, compiles, verifications and runs."""

from __future__ import annotations

import json
from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated, Any

from pydantic import BeforeValidator, ConfigDict, Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.coded_model import CodedModel, Sentence, Sentences
from tinymlaas.contract.compiler_names import PACKED, RAM_LIMIT
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.front_ends.stream import Hit, StreamTime
from tinymlaas.contract.models.box_layout import DetectedBox
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Evaluation, Meaning
from tinymlaas.contract.module.anomaly import AnomalyThreshold
from tinymlaas.contract.module.board_times import BoardTime
from tinymlaas.contract.module.chips import Chip
from tinymlaas.contract.module.compiler import MovableWeights, OwnMemory
from tinymlaas.contract.module.compressed_modules import Compression
from tinymlaas.contract.module.compression import Loss
from tinymlaas.contract.module.coverage import Coverage, SampleCheck
from tinymlaas.contract.module.export_check import ExportCheck
from tinymlaas.contract.module.manifest import (
    LayerNumerics,
    Level,
    RegionUse,
    SectionUse,
    Verification,
)
from tinymlaas.contract.module.measurement import Measurement
from tinymlaas.contract.module.module_record import OutputTask
from tinymlaas.contract.module.own_arithmetic import EVALUATED, UNDECIDED, OwnArithmetic
from tinymlaas.contract.module.stand_in import OTHER_CORE
from tinymlaas.contract.module.timing import (
    FirstCall,
    LayerTime,
    ModelCheck,
    ModuleProfile,
    SampleWork,
    TimeError,
    Work,
    WorstCase,
)
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.ways import WayToFit
from tinymlaas.contract.tensors import Quantization


class CandidateStatus(StrEnum):
    """How a candidate ended.

    verified: ran and computed the right numbers. built: could not be run on its core, or has its
    own arithmetic. rejected: cannot work; see the reasons. failed: an internal error. skipped: not
    started or not finished, because time was up or another was good enough.
    """

    VERIFIED = "verified"
    BUILT = "built"
    REJECTED = "rejected"
    FAILED = "failed"
    SKIPPED = "skipped"


NEAR = "near"
"""The status shown for a verified candidate whose outputs are only close to the reference's."""
NOT_APPLICABLE = "n/a"
"""The status shown for a compiler that does not read the model's format."""
MIXED = "mixed"
"""Stands for the type of a quantised model that keeps some layers in a wider one."""
ROUNDING = 1e-4
"""The largest error, as a share of the output's range, that counts as float32 rounding."""

# What schedulers said before there were reason codes. Their records stay in stores.
_CODES_OF_FORMER_REASONS: dict[tuple[str, ...], ReasonCode] = {
    ("does not read onnx models",): ReasonCode.NEEDS_INT8,
    ("does not read float onnx models",): ReasonCode.NEEDS_INT8,
    ("does not read tflite models",): ReasonCode.OTHER_FORMAT,
}
_PRINTED_VERDICTS = (NEAR, EVALUATED, UNDECIDED)
_VERDICT_SCHEMA = {
    "enum": list(_PRINTED_VERDICTS),
    "description": "In place of the status `verified` where the outputs are only near the "
    "reference's, and of `built` for a module with `own_arithmetic`. Only in what ``--json`` "
    "prints and in the answers of the HTTP API.",
    "title": "Verdict",
    "type": "string",
}


def _drop_printed_verdict(value: object) -> object:
    """Accept and drop the verdict that ``--json`` has printed; it is computed again."""
    return None if value in _PRINTED_VERDICTS else value


def _add_verdict_to_schema(schema: dict[str, Any]) -> None:
    schema["properties"]["verdict"] = _VERDICT_SCHEMA


class CandidateReport(CodedModel):
    """The result of one candidate build of a model. Unknown sizes and counts are None.

    `size_level` says how flash, arena, sections and RAM (except the stack) were obtained. `level`
    says the same for stack, instructions and errors, or for the sizes if the module was not run.
    Where the code gives a bound for the stack, the run only checks it.
    The errors are against the model that was compiled. If the job quantised it (`quantised`),
    `quantisation_error` is its largest difference from the original, as a share of the output's
    range. `accuracy` is measured on labelled samples, as `level` says; None without labels,
    and for a candidate that has lost before it was run on them.
    `estimated_flash_bytes` and `estimated_ram_bytes` were predicted before compiling. `sandbox` is
    what the compiler ran in: ``bubblewrap``, or ``none`` if a user asked for that.

    `reason_code` is the kind of its `reasons`. It is left out if they have none.

    `built_digest` is the SHA-256 of the archive as it was built. The winner's `module_digest`
    differs from it if the job has added facts to its record. `finish_digest` is the action that
    has done so, and has signed the module.

    `coverage` says on how many inputs the errors were measured, and whether that check is weak.
    `chip` is set for a vendor's accelerator or core, and says who has run the module.
    `own_memory` is set if weights and tensors lie in that chip, also if they do not fit there.
    `mixed` is true if the job's quantised model keeps some layers in a wider type.
    `int8_weights` is true if the job has quantised only the weights.
    `emulated` is true if the module computes the layers of a quantised model in float.
    `own_arithmetic` is set if the module is judged by its loss in the task, and has that loss.
    `anomaly_threshold` is the one in the module's header, if the order asked for an anomaly score.

    `cycles`, `milliseconds` and `microjoules` are for one inference on the job's board, obtained as
    `cycle_level` says, and left out if unknown. A worker does not know the board: it reports
    `work`, from which the scheduler computes them. Linux and WebAssembly have a time but no cycles.
    For a stream an inference is a hop, and `real_time` is set if the rate of its data is known.
    If an inference can run in steps, the scheduler likewise computes `longest_step_cycles` from
    the worker's `long_steps`.
    If the time depends on the input, it is the mean of the samples in the worker's `sample_work`,
    and `worst_case` is that of the slowest.
    `first_call` is the time with empty caches, if the board has a cache before a slow memory.
    `time_error` says how far to trust a time that was not measured.
    From the worker's `movable_weights`, the scheduler tells what weights in RAM would gain.
    `on_board` is set if the cycles were counted on a real board, and names it and its clock.

    `compression` is set if the job compressed the model. `loss` is against the original. It is
    measured only with a limit on it, for a candidate that would otherwise win or is the nearest.

    `shortfalls` keep it from winning: the limits on metrics that it breaks, and the damage that
    quantising has done. `doubts` say what there are too few samples to tell. `evaluation` is that
    of the module alone on labelled samples; only the chosen candidate has it.

    `pareto` is true if no other verified candidate is at least as good in flash, RAM and speed and
    better in one. `lost` says in one line why it was not chosen (empty if `reasons` say it, and for
    the winner). `won` says why it was chosen (empty for all others).

    `verdict` is computed from the other fields. ``--json`` and the HTTP API add it where it is not
    the `status`.
    """

    model_config = ConfigDict(json_schema_extra=_add_verdict_to_schema)

    compiler: str
    # The kernel library.
    kernels: str
    options: dict[str, str] = {}
    # How the build has ended.
    status: CandidateStatus
    # Why it has ended so, or remarks on the module.
    reasons: Sentences = ()
    # The kind of the `reasons`.
    reason_code: ReasonCode | None = omittable(None)
    # The digest of all that has gone into the build.
    action_digest: str | None = None
    # The SHA-256 of the module's archive.
    module_digest: str | None = None
    # The SHA-256 of the archive before the job added its facts.
    built_digest: str | None = omittable(None)
    # The action that has added these, and has signed the module.
    finish_digest: str | None = omittable(None)
    # Whether the store had the outcome.
    cached: bool = False
    # What the compiler ran in: "bubblewrap" or "none".
    sandbox: str | None = None
    # The whole linked image.
    flash_bytes: int | None = None
    # Arena, data, bss and stack.
    ram_bytes: int | None = None
    # The stack that an inference needs.
    stack_bytes: int | None = None
    # The RAM that the module works in.
    arena_bytes: int | None = None
    # The instructions of one inference.
    instructions: int | None = None
    # The cycles of one inference on the job's board.
    cycles: int | None = omittable(None)
    # The time of one inference there.
    milliseconds: float | None = omittable(None)
    # The energy of one inference there.
    microjoules: float | None = omittable(None)
    # How these three were obtained.
    cycle_level: Level | None = omittable(None)
    # The real board on which the cycles were counted, and its clock.
    on_board: BoardTime | None = omittable(None)
    # A stream's load, if the rate of its data is known.
    real_time: StreamTime | None = omittable(None)
    # What an inference executes; the scheduler computes the cycles from it.
    work: Work | None = omittable(None)
    # The same for the longest steps, if an inference can run in steps.
    long_steps: Annotated[tuple[Work, ...], Field(max_length=16)] = omittable(())
    longest_step_cycles: int | None = omittable(None)
    # The work for the samples, if the time depends on the input.
    sample_work: SampleWork | None = omittable(None)
    # The weights that could be copied to RAM.
    movable_weights: MovableWeights | None = omittable(None)
    # How often an inference starts the NPU; the driver's time for each job is not in the cycles.
    accelerator_jobs: int = omittable(0)
    # The time of the slowest sample.
    worst_case: WorstCase | None = omittable(None)
    # The time with empty caches.
    first_call: FirstCall | None = omittable(None)
    # How far to trust a time that was not measured.
    time_error: TimeError | None = omittable(None)
    # The largest difference from the model that was compiled.
    max_abs_error: float | None = None
    # The same as a share of the output's range.
    max_rel_error: float | None = None
    # Whether the outputs equal the reference's bit for bit.
    bit_exact: bool | None = None
    # On how many inputs the errors were measured, and whether that check is weak.
    coverage: Coverage | None = omittable(None)
    # Where the module was run.
    machine: str | None = None
    # Set for a vendor's accelerator or core.
    chip: Chip | None = omittable(None)
    # Set if weights and tensors lie in that chip.
    own_memory: OwnMemory | None = omittable(None)
    # Whether the layers of a quantised model are computed in float.
    emulated: bool | None = omittable(None)
    # Set if the module is judged by its loss in the task.
    own_arithmetic: OwnArithmetic | None = omittable(None)
    # The threshold in the module's header.
    anomaly_threshold: AnomalyThreshold | None = omittable(None)
    # How stack, instructions and errors were obtained.
    level: Level | None = None
    # How flash, arena, sections and the rest of the RAM were obtained.
    size_level: Level | None = None
    # The size of each linker section.
    sections: tuple[SectionUse, ...] = ()
    # The use of each memory region.
    regions: tuple[RegionUse, ...] = ()
    # Whether the job has quantised the model.
    quantised: bool = False
    # Whether the quantised model keeps some layers in a wider type.
    mixed: bool = omittable(False)
    # Whether the job has quantised only the weights.
    int8_weights: bool = omittable(False)
    # The quantised model's largest error, as a share of the output's range.
    quantisation_error: float | None = None
    # The share of labelled samples that the module gets right.
    accuracy: float | None = None
    # Set if the job has compressed the model.
    compression: Compression | None = omittable(None)
    # The loss against the original model.
    loss: Loss | None = omittable(None)
    # The broken limits on metrics, and the damage, that keep it from winning.
    shortfalls: Sentences | None = omittable(None)
    # What there are too few samples to tell.
    doubts: Sentences | None = omittable(None)
    # The metrics of the module alone; only the winner has them.
    evaluation: Evaluation | None = omittable(None)
    # The flash, as predicted before compiling.
    estimated_flash_bytes: int | None = None
    # The RAM, as predicted before compiling.
    estimated_ram_bytes: int | None = None
    # The predicted cycles of the layers that have a cost model, to compare a compiler's variants.
    comparable_cycles: int = omittable(0)
    # Whether it is Pareto-optimal in flash, RAM and speed.
    pareto: bool = False
    # Why it was not chosen.
    lost: Sentence = ""
    # Why it was chosen.
    won: Sentence = ""
    # Not data: it only lets a report that `--json` has printed with a `verdict` be read again.
    printed: Annotated[None, BeforeValidator(_drop_printed_verdict)] = Field(
        default=None, validation_alias="verdict", exclude=True, repr=False
    )

    def with_samples(self, check: SampleCheck) -> CandidateReport:
        """Return the report with a `check` on the user's samples added to its errors and work."""
        coverage = self.coverage and self.coverage.with_samples(check)
        changes: dict[str, object] = {"coverage": coverage}
        if self.own_arithmetic is not None:
            changes["own_arithmetic"] = self.own_arithmetic.model_copy(update={"loss": check.loss})
        if check.samples:
            changes["sample_work"] = check.work
        if (numerics := check.numerics) is not None:
            changes["bit_exact"] = bool(self.bit_exact) and numerics.bit_exact
            if numerics.max_rel_error > (self.max_rel_error or 0.0):
                changes |= numerics.model_dump(include={"max_abs_error", "max_rel_error"})
        return self.model_copy(update=changes)

    @property
    def worst_milliseconds(self) -> float | None:
        """The longest that an inference is known to take, which a limit on the time is held to."""
        worst = self.worst_case.milliseconds if self.worst_case else None
        return max(self.milliseconds, worst) if self.milliseconds and worst else self.milliseconds

    @property
    def equal(self) -> bool:
        """Whether the module's outputs match the reference exactly, or within float32 rounding."""
        error = self.max_rel_error
        return bool(self.bit_exact) or (error is not None and error <= ROUNDING)

    @property
    def checked(self) -> bool:
        """Whether the module's C code gave correct outputs, on its own core or a substitute."""
        has_run = self.machine == OTHER_CORE or self.own_arithmetic is not None
        built = self.status is CandidateStatus.BUILT
        return (built and has_run) or self.status is CandidateStatus.VERIFIED

    @property
    def verdict(self) -> str:
        """The candidate's status for users; ``near`` if its outputs are only close to correct.

        A module with its own arithmetic is ``evaluated`` or ``undecided``.
        """
        if self.own_arithmetic is not None and self.status is CandidateStatus.BUILT:
            return self.own_arithmetic.verdict
        near = self.status is CandidateStatus.VERIFIED and not self.equal
        return NEAR if near else self.status.value

    @property
    def cause(self) -> ReasonCode | None:
        """Why the candidate was rejected or failed: `reason_code`, inferred for older records."""
        if self.reason_code is not None or self.status is not CandidateStatus.REJECTED:
            return self.reason_code
        # Older records have no code. A rejected candidate with a size is taken to be too large.
        sized = (self.flash_bytes, self.estimated_flash_bytes) != (None, None)
        return ReasonCode.TOO_LARGE if sized else _CODES_OF_FORMER_REASONS.get(self.reasons)

    @property
    def applicable(self) -> bool:
        """False if the candidate's compiler cannot read the model's format."""
        return self.cause not in (ReasonCode.OTHER_FORMAT, ReasonCode.NEEDS_INT8)

    @property
    def label(self) -> str:
        """The candidate's status in tables: its verdict, or ``n/a`` for an unreadable format."""
        return self.verdict if self.applicable else NOT_APPLICABLE


def to_json_output(value: Model) -> dict[str, Any]:
    """Return a report as ``--json`` and HTTP give it, adding verdicts that are not the status.

    Messages and records leave them out, since they follow from a candidate's other fields.
    """
    if isinstance(value, Comparison):
        return {"boards": {name: to_json_output(result) for name, result in value.boards.items()}}
    fields: dict[str, Any] = json.loads(value.model_dump_json())
    candidates = getattr(value, "candidates", ())
    for candidate, candidate_fields in zip(candidates, fields.get("candidates", ()), strict=True):
        # The entry of an unfinished job wraps the candidate's report.
        report = getattr(candidate, "report", candidate)
        if isinstance(report, CandidateReport) and report.verdict in _PRINTED_VERDICTS:
            candidate_fields.get("report", candidate_fields)["verdict"] = report.verdict
    return fields


def error_against_original(report: CandidateReport) -> float | None:
    """Return the measured error against the original model, as a share of the output's range.

    For a quantised candidate it is the sum of the errors of quantising and compiling, each the
    largest difference on its own samples and over its own range: an estimate, not a bound for other
    inputs.
    """
    if report.max_rel_error is None or (report.quantised and report.quantisation_error is None):
        return None
    return report.max_rel_error + (report.quantisation_error or 0.0)


def find_task(
    winner: CandidateReport | None, meanings: Mapping[str, Meaning], output: str
) -> OutputTask | None:
    """Return what a job's samples have shown of the first `output`, or else its stated meaning.

    The result is None if the job has only guessed.
    """
    evaluation = winner and (winner.evaluation or (winner.loss and winner.loss.evaluation))
    if evaluation and evaluation.outputs and not (first := evaluation.outputs[0]).unclear:
        return OutputTask(meaning=first.meaning, task=first.task)
    meaning = meanings.get(output, meanings.get(EVERY_OUTPUT))
    return OutputTask(meaning=meaning) if meaning else None


def candidate_name(
    compiler: str,
    kernels: str,
    options: Mapping[str, str],
    *,
    quantised: bool = False,
    mixed: bool = False,
    int8_weights: bool = False,
    all_options: bool = False,
    compression: Compression | None = None,
) -> str:
    """Return a candidate's display name: its compiler, kernels and distinguishing options.

    With `all_options`, all options are shown, since a vendor's variants for its chip may differ in
    any.
    """
    name = compiler if kernels in ("", "generated") else f"{compiler}/{kernels}"
    for option, value in options.items():
        if option == "objective" or value in ("winograd", "esp-nn"):
            name += f" {value}"
        elif (option, value) in PACKED.items():
            name += " packed"
        elif (
            value == "off"
            or all_options
            or option == RAM_LIMIT
            or (option, value) == ("weights", "ram")
        ):
            name += f" {option}={value}"
    if compression is not None:
        return f"{name} {compression.name}"
    if int8_weights:
        return f"{name} int8-weights"
    if mixed:
        return f"{name} {MIXED}"
    return f"{name} int8" if quantised else name


def name_of(report: CandidateReport) -> str:
    """Return a candidate's display name, without options if it was rejected before a build."""
    rejected_before_build = (
        report.status is CandidateStatus.REJECTED and report.action_digest is None
    )
    options = {} if rejected_before_build else report.options
    return candidate_name(
        report.compiler,
        report.kernels,
        options,
        quantised=report.quantised,
        mixed=report.mixed,
        int8_weights=report.int8_weights,
        all_options=bool(report.chip),
        compression=report.compression,
    )


class ResultStatus(StrEnum):
    """How a job ended."""

    DONE = "done"
    REJECTED = "rejected"
    FAILED = "failed"


class CompileResult(CodedModel):
    """What `tinymlaas compile --json` prints.

    `module` is the archive's path, `chosen` an index into `candidates`. `quantisation` is set if
    the job quantised the model, unless a compressed form was chosen; its `model` is the float
    file's name.
    `notes` say what was assumed in reading the model, and are left out if empty. `profile` is set
    with ``--profile``. `hints` say what to try if there is no module. `tinymlaas train` adds
    `training`, the path of the trained `model`, and that of an `image` of weights if it made one.
    """

    # How the job has ended.
    status: ResultStatus
    # Why it has ended so.
    reasons: Sentences = ()
    # The archive's path.
    module: str | None = None
    # The digest of all that has gone into the module's build.
    action_digest: str | None = None
    # The winner's index in `candidates`.
    chosen: int | None = None
    candidates: tuple[CandidateReport, ...] = ()
    # Set if the job has quantised the model, unless a compressed form was chosen.
    quantisation: QuantisationReport | None = None
    # What was assumed in reading the model.
    notes: Sentences = omittable(())
    # The cycles and memory of each layer, with --profile.
    profile: ModuleProfile | None = omittable(None)
    # The measured time of each layer, with --profile for host.
    layer_times: tuple[LayerTime, ...] = omittable(())
    # What to try if there is no module.
    hints: Sentences = omittable(())
    # How well a trained model does.
    training: TrainingReport | None = omittable(None)
    # The path of the trained model.
    model: str | None = omittable(None)
    # The path of an image of its weights.
    image: str | None = omittable(None)
    # The ways in which the model would fit, if it was too large or too slow; the best first.
    ways: tuple[WayToFit, ...] = omittable(())

    @property
    def verdict(self) -> str | None:
        """How well the chosen module was checked, such as ``verified`` or ``near``; or None."""
        if self.chosen is None or not 0 <= self.chosen < len(self.candidates):
            return None
        return self.candidates[self.chosen].verdict

    def with_compared_samples(self, samples: int) -> CompileResult:
        """Return the result with the count of the user's `samples` in each check of the export.

        A module's own record lacks it, since modules do not depend on these samples.
        """

        def count(report: CandidateReport) -> CandidateReport:
            if report.coverage is None or report.coverage.export is None:
                return report
            export = report.coverage.export.model_copy(update={"samples": samples})
            coverage = report.coverage.model_copy(update={"export": export})
            return report.model_copy(update={"coverage": coverage})

        if not samples:
            return self
        return self.model_copy(update={"candidates": tuple(map(count, self.candidates))})


class Comparison(Model):
    """What `tinymlaas compile --board a,b --json` prints: the result by the name of each board."""

    boards: dict[str, CompileResult]


class ErrorReport(CodedModel):
    """What a command prints with ``--json`` when it fails: a status and error messages."""

    status: ResultStatus
    reasons: Sentences


class VerifyReport(CodedModel):
    """What `tinymlaas verify --json` prints; `verification` is None for a module never run.

    `signer` is the first of `signers`, the fingerprints of the distinct accepted keys; `builder` is
    the builder that they signed for. `remarks` are lines that a user should read. `layers` are all
    tensors compared, with ``--layers``. `model_check` is there if a board was timed, with
    ``--serial``. `export` is what the module records of the comparison with its model's framework.
    """

    DEFAULT_CODE = "module-note"

    # Always "ok".
    status: str = "ok"
    # The first of the `signers`.
    signer: str
    # The fingerprints of the distinct accepted keys.
    signers: tuple[str, ...] = ()
    # The builder that they signed for.
    builder: str = ""
    # Lines for the user.
    remarks: Sentences = ()
    # Whether --rerun has run the golden inputs again.
    rerun: bool
    # Where the module ran, and with what result; None if it never did.
    verification: Verification | None
    # All tensors that --layers has compared.
    layers: tuple[LayerNumerics, ...] = ()
    # Compares a board's time with the modelled one, with --serial.
    model_check: ModelCheck | None = omittable(None)
    # The comparison with the model's framework, as the module records it.
    export: ExportCheck | None = omittable(None)


class FileRun(Model):
    """The results of `tinymlaas run` for one `file` of a folder of samples.

    Its outputs are the `samples` entries that start at index `first`. `label` and `predicted` are
    set if there is an accuracy: the classes' names, or their numbers.
    """

    file: str
    first: int
    samples: int
    label: str | None = None
    predicted: str | None = None


class RunReport(CodedModel):
    """What `tinymlaas run --json` prints.

    `accuracy` is the share of samples whose class is the label: that of the largest score, the
    class number that the model gives, or class 1 from a single probability of 0.5 up. It is None
    without labels, for samples that have trained the module, and for a model that is no
    classifier. `instructions` is the largest count of
    one sample. `remarks` are lines that a user should read, and are left out if there are none.
    For a stream, `samples` are hops, and `hits` is set if a detector was given. `labelled` counts
    the clips or samples that `accuracy` is about, if each took several hops or some have a label
    that the model does not know. `files` are those of a folder.

    `outputs` are as the module stores them. If any is quantised, `output_quantization` has the
    scale and zero point of each, or None: the real value is (integer - zero point) * scale.
    `evaluation` is set if there are labels, an original model or stated meanings.
    `milliseconds`, `cycles`, `clock_hz`, `timed_by` and `measurement` come from a board, as in a
    `Verification`.
    """

    # The number of samples, or of a stream's hops.
    samples: int
    # The share of samples whose class is the label.
    accuracy: float | None
    # The most instructions of one sample.
    instructions: int | None
    # The stack that was used.
    stack_bytes: int | None
    # Where the module was run.
    machine: str
    # How the figures were obtained.
    level: Level
    # The values by sample and output, as the module stores them.
    outputs: tuple[tuple[tuple[float, ...], ...], ...]
    # Lines for the user.
    remarks: Sentences = omittable(())
    # What a detector has found, if one was given.
    hits: tuple[Hit, ...] | None = omittable(None)
    # The objects of each sample, best first, if the module has a decoder of boxes.
    boxes: tuple[tuple[DetectedBox, ...], ...] | None = omittable(None)
    # The clips or samples that `accuracy` is about, if they are fewer than `samples`.
    labelled: int | None = omittable(None)
    # The result for each file of a folder.
    files: tuple[FileRun, ...] = omittable(())
    # The scale and zero point of each output, if any is quantised.
    output_quantization: tuple[Quantization | None, ...] | None = omittable(None)
    # Set if there are labels, an original model or stated meanings.
    evaluation: Evaluation | None = omittable(None)
    # The time of one inference on a board.
    milliseconds: float | None = omittable(None)
    # The cycles of one inference on a board.
    cycles: int | None = omittable(None)
    # The clock of that board's core.
    clock_hz: int | None = omittable(None)
    # The clock that has measured the time.
    timed_by: str = omittable("")
    # The details of a run through a debug probe.
    measurement: Measurement | None = omittable(None)
