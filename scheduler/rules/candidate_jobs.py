"""Makes the job that builds each candidate, with the digest under which its result is stored."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from tinymlaas.contract.compiler_names import MEMORIES, RAM_LIMIT, has_weights_block
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.job.jobs import CandidateJob, Inspection, ModuleSettings
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompilerDescription, CompileTask
from tinymlaas.contract.module.variants import is_worth_trying
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.scheduler.rules.board_options import fast_ram_options, npu_speed_options
from tinymlaas.scheduler.rules.candidates import (
    OBJECTIVE_OPTION,
    Candidate,
    list_candidates,
    with_ram_limit,
)
from tinymlaas.scheduler.rules.rejections import reject_impossible
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of

_NO_SETTINGS = ModuleSettings.model_construct()


def make_job(
    candidate: Candidate,
    inspection: Inspection,
    *,
    name: str,
    target: CapabilityClass,
    shapes: dict[str, tuple[int, ...]],
    service: str,
    settings: ModuleSettings = _NO_SETTINGS,
    calibration: str | None = None,
) -> CandidateJob:
    """Return the job that builds `candidate`.

    Its action digest covers everything that the result depends on: the digest of the model, fixed
    shapes, the chosen signature, symbol prefix, compiler name, version and build, kernels, options,
    capability class, the `settings`, and the version of our own software (`service`).
    It also covers the digest of the `calibration` samples, if the compiler asks for them.
    """
    compiler = candidate.compiler
    if target.accelerator and not compiler.accelerators:  # its module needs no driver
        target = target.model_copy(
            update={"accelerator": "", "chip": target.chip if target.custom_core else None}
        )
    digest_inputs = settings.action_facts() | {
        "model": inspection.source_digest,
        "shapes": {key: list(value) for key, value in shapes.items()},
        "name": name,
        "compiler": {"name": compiler.name, "version": compiler.version, "build": compiler.build},
        "kernels": candidate.kernels,
        "options": candidate.options,
        "target": target.model_dump(mode="json"),
        "service": service,
    }
    if compiler.can.lacks_xtensa_tools and family_of(target.core) is CoreFamily.XTENSA:
        digest_inputs["lacks_xtensa_tools"] = True
    calibration = calibration if compiler.can.calibration_samples else None
    if calibration is not None:
        digest_inputs["calibration"] = calibration
    if inspection.signature is not None:
        digest_inputs["signature"] = inspection.signature
    if inspection.summary.stream is not None:
        digest_inputs["stream"] = inspection.summary.stream.asked.model_dump(mode="json")
    if inspection.summary.front_end is not None:
        digest_inputs["features"] = inspection.summary.front_end.features.model_dump(mode="json")
    task = CompileTask(
        name=name,
        model="model.onnx" if inspection.summary.format is ModelFormat.ONNX else "model.tflite",
        format=inspection.summary.format,
        summary=inspection.summary,
        target=target,
        kernels=candidate.kernels,
        options=candidate.options,
        **settings.build_options(),
    )
    return CandidateJob(
        action_digest=digest_of(digest_inputs),
        task=task,
        compiler=compiler.name,
        source_digest=inspection.source_digest,
        static_digest=inspection.static_digest,
        shapes=shapes,
        signature=inspection.signature,
        signature_names=inspection.signature_names,
        calibration=calibration,
        **{key: value for key, value in settings if key in CandidateJob.model_fields},
    )


@dataclass(frozen=True)
class BuildSettings:
    """The settings shared by all of a job's candidates, for any variant of the model.

    Attributes:
        target: The capabilities of the board to build for.
        name: The prefix of the module's C symbols.
        objective: What the compilers minimise.
        options: The compiler options that the order asks for.
        shapes: The shapes that the order gives to the model's inputs, by name.
        race: Whether each compiler's variants are candidates too.
        module: What the order asks of every module.
        flash_matters: Whether flash is scarce, so that packed weights may be worth their cycles.
        ram_matters: Whether RAM is scarce, so that the schedule for the least RAM may be worth a
            build.
        ram: The order's limit on RAM, in bytes.
        capable_compilers: The compilers that can build the model's features, stream and state. The
            others' rejections name them.
        board_options: The compiler options that the board implies.
        calibration: The digest of the order's calibration samples.
    """

    target: CapabilityClass
    name: str = "model"
    objective: Objective = Objective.LATENCY
    options: Mapping[str, str] = field(default_factory=dict)
    shapes: Mapping[str, tuple[int, ...]] = field(default_factory=dict)
    race: bool = False
    module: ModuleSettings = _NO_SETTINGS
    flash_matters: bool = False
    ram_matters: bool = False
    ram: int | None = None
    capable_compilers: tuple[str, ...] = ()
    board_options: Mapping[str, str] = field(default_factory=dict)
    calibration: str | None = None


def make_candidate_jobs(
    inspection: Inspection,
    descriptions: Sequence[CompilerDescription],
    settings: BuildSettings,
    service_of: Callable[[str], str],
) -> list[CandidateJob | CandidateReport]:
    """Return for each candidate the job that builds it, or its rejection.

    `service_of` returns the version of our software that the workers of a compiler run.

    Raises:
        UsageError: see `list_candidates`.
    """
    is_updatable = has_weights_block(settings.options)
    candidates = list_candidates(
        descriptions,
        settings.objective,
        settings.options,
        race=settings.race,
        suits=lambda variant: is_worth_trying(variant, inspection.summary, settings.target),
        packs=settings.flash_matters and bool(inspection.packable) and not is_updatable,
        saves_ram=settings.ram_matters,
    )
    candidates = [
        _with_supported_options(candidate, settings.board_options) for candidate in candidates
    ]
    if settings.ram is not None and RAM_LIMIT not in settings.options:
        shrinkable = (
            candidate
            for candidate in candidates
            if candidate.options.get(OBJECTIVE_OPTION) != Objective.RAM
        )
        candidates += with_ram_limit(shrinkable, str(settings.ram))
    return [
        step
        if isinstance(step, CandidateReport)
        else make_job(
            step,
            inspection,
            name=settings.name,
            target=settings.target,
            shapes=dict(settings.shapes),
            service=service_of(step.compiler.name),
            settings=settings.module,
            calibration=settings.calibration,
        )
        for step in reject_impossible(
            candidates, inspection.summary, settings.target, settings.capable_compilers
        )
    ]


def _with_supported_options(candidate: Candidate, options: Mapping[str, str]) -> Candidate:
    """Return the candidate with those of the given `options` that its compiler supports."""
    offered = candidate.compiler.options
    supported_options = {
        name: value for name, value in options.items() if value in offered.get(name, ())
    }
    if MEMORIES in offered:
        supported_options |= fast_ram_options({**candidate.options, **options})
    supported_options |= npu_speed_options(options, candidate.compiler.name)
    return replace(candidate, options=candidate.options | supported_options)
