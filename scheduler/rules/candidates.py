"""Lists the candidates for an order: compiler × kernel library × options, without impossible ones.

`make_build_work_items` turns them into tasks for the compilers' pools.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial

from tinymlaas.contract.accelerators import COMPILER_OF
from tinymlaas.contract.codes import Code, with_default_code
from tinymlaas.contract.compiler_names import (
    INTERFACE_OPTIONS,
    MEMORIES,
    PACKED,
    RACES,
    RAM_LIMIT,
    WEIGHTS_BLOCK,
)
from tinymlaas.contract.device import CapabilityClass, Core, DeviceProfile, MemoryKind
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import ReasonCode, Rejection, UsageError
from tinymlaas.contract.front_ends.stream import HeaderDetector, is_continuous, scores_index
from tinymlaas.contract.job.jobs import CandidateJob, Inspection, ModuleSettings
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import (
    BuildTask,
)
from tinymlaas.contract.models.classes import check_classes
from tinymlaas.contract.models.heads import ends_in_one_logit
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.anomaly import AnomalyScore, find_reconstruction_output
from tinymlaas.contract.module.compiler import CompilerDescription, CompileTask, ConditionalVariant
from tinymlaas.contract.module.variants import needs_much_ram
from tinymlaas.contract.names import symbol_prefix
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus, Objective
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules.board_options import (
    board_build_options,
    board_options,
    fast_ram_options,
)
from tinymlaas.scheduler.rules.former_names import (
    means_native,
    resolve_compiler_choices,
    without_slower,
)
from tinymlaas.scheduler.rules.updatable import choose_for_updatable
from tinymlaas.scheduler.work_items import WorkItem
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of

# Compiling may shrink weights a little, by folding constants. Larger ones cannot fit.
_WEIGHT_SLACK = 1.25
_CODE_BYTES = 64 << 10  # few modules have more
_LISTED_CORES = 8
_LISTED_OPERATORS = 4
_OBJECTIVE = "objective"
_NO_SETTINGS = ModuleSettings.model_construct()
_CANNOT = {
    "--features": "computes no features",
    "--stream": "makes no streams",
    "--state": "keeps no state",
    "--int8-weights": "would store the weights as floats",
}


@dataclass(frozen=True)
class Candidate:
    """One way to compile a model: a compiler with one of its kernel libraries and a set of
    options.
    """

    compiler: CompilerDescription
    kernels: str
    options: dict[str, str] = field(default_factory=dict)

    def as_rejected(self, *reasons: str, code: ReasonCode | None = None) -> CandidateReport:
        """Return the report that this candidate was rejected for `reasons`."""
        return CandidateReport(
            compiler=self.compiler.name,
            kernels=self.kernels,
            options=self.options,
            status=CandidateStatus.REJECTED,
            reasons=with_default_code(reasons, code.value if code else Rejection.code),
            reason_code=code,
        )


def list_candidates(
    descriptions: Sequence[CompilerDescription],
    objective: Objective = Objective.LATENCY,
    options: Mapping[str, str] | None = None,
    *,
    race: bool = False,
    suits: Callable[[ConditionalVariant], bool] = lambda variant: False,
    packs: bool = False,
    saves_ram: bool = False,
) -> list[Candidate]:
    """Return all candidates of the given compilers, sorted by compiler.

    An option has its default value unless `options` sets it. The option ``objective`` follows the
    job's objective if the compiler offers that value. In a `race` the compiler's variants are
    candidates too, unless `options` rules them out; a conditional one only if it `suits`,
    those with packed weights if it `packs`, and the one for the least RAM if it `saves_ram`.

    Raises:
        UsageError: no compiler has one of the options, or a compiler does not offer the value.
    """
    wanted = dict(options or {})
    if (limit := wanted.pop(RAM_LIMIT, None)) is not None:  # as a candidate's report has it
        if not re.fullmatch("[0-9]{1,13}", limit):
            raise UsageError(f"option {RAM_LIMIT} is a number of bytes: use --max-ram")
        listed = list_candidates(
            descriptions,
            objective,
            wanted,
            race=race,
            suits=suits,
            packs=packs,
            saves_ram=saves_ram,
        )
        return [(_with_ram_limit([each], limit) or [each])[0] for each in listed]
    fast = fast_ram_options(wanted)
    wanted = {name: value for name, value in wanted.items() if name not in fast}
    unknown = sorted(set(wanted).difference(*(each.options for each in descriptions)))
    if unknown:
        known = ", ".join(sorted({name for each in descriptions for name in each.options}))
        raise UsageError(f"no compiler has an option {unknown[0]}; there are: {known or 'none'}")
    needed = {name for name, value in INTERFACE_OPTIONS.items() if wanted.get(name) == value}
    return [
        Candidate(description, kernels, variant | fast)
        for description in sorted(descriptions, key=lambda d: d.name)
        if needed <= description.options.keys()
        for kernels in description.kernels
        for variant in _variant_option_sets(
            _choose_options(description, objective, wanted),
            wanted,
            _list_variants(description, suits, packs, saves_ram) if race else (),
        )
    ]


def _with_ram_limit(candidates: Iterable[Candidate], limit: str) -> list[Candidate]:
    """Return the candidates whose compiler takes a limit on RAM, each with that option."""
    able = (each for each in candidates if each.compiler.can.ram_limit)
    return [replace(each, options=each.options | {RAM_LIMIT: limit}) for each in able]


def _with_supported_options(candidate: Candidate, options: Mapping[str, str]) -> Candidate:
    """Return the candidate with those of the given `options` that its compiler supports."""
    offered = candidate.compiler.options
    taken = {name: value for name, value in options.items() if value in offered.get(name, ())}
    if MEMORIES in offered:
        taken |= fast_ram_options({**candidate.options, **options})
    return replace(candidate, options=candidate.options | taken)


def _can_read_format(compiler: CompilerDescription, format: ModelFormat) -> bool:
    return any(support.format == format for support in compiler.operators)


def _choose_options(
    compiler: CompilerDescription, objective: Objective, wanted: Mapping[str, str]
) -> dict[str, str]:
    chosen = {name: allowed[0] for name, allowed in sorted(compiler.options.items())}
    if objective in compiler.options.get(_OBJECTIVE, ()):
        chosen[_OBJECTIVE] = objective.value
    for name in chosen.keys() & wanted.keys():
        allowed = compiler.options[name]
        if wanted[name] not in allowed:
            raise UsageError(
                f"{compiler.name}: option {name} is {' or '.join(allowed)}, not {wanted[name]!r}"
            )
        chosen[name] = wanted[name]
    return chosen


def _list_variants(
    compiler: CompilerDescription,
    suits: Callable[[ConditionalVariant], bool],
    packs: bool,
    saves_ram: bool,
) -> list[dict[str, str]]:
    """Return the options by which the compiler's variants differ; see `list_candidates`."""
    objectives = compiler.options.get(_OBJECTIVE, ())
    found = list(compiler.variants or ({_OBJECTIVE: value} for value in objectives))
    found += (each.options for each in compiler.conditional_variants or () if suits(each))
    if saves_ram and compiler.can.ram_limit and Objective.RAM in objectives:
        found.append({_OBJECTIVE: Objective.RAM.value})
    if packs and compiler.can.packed_weights and PACKED.keys() <= compiler.options.keys():
        found.append(PACKED)
        if Objective.FLASH in objectives:
            found.append(PACKED | {_OBJECTIVE: Objective.FLASH.value})
    return found


def _variant_option_sets(
    chosen: dict[str, str], wanted: Mapping[str, str], variants: Iterable[dict[str, str]]
) -> list[dict[str, str]]:
    """Return the option sets to build: `chosen`, and its `variants` as far as `wanted` allows."""
    found = [chosen]
    for variant in variants:
        options = {**chosen, **variant, **{n: wanted[n] for n in chosen.keys() & wanted.keys()}}
        if options not in found:
            found.append(options)
    return found


def reject_impossible(
    candidates: Iterable[Candidate],
    summary: ModelSummary,
    target: CapabilityClass,
    able: Sequence[str] = (),
) -> list[Candidate | CandidateReport]:
    """Replace each candidate that cannot work by a report of its rejection.

    The variants of a compiler share one rejection. Fallback kernels share the rejection of the
    kernels that they stand in for.
    """
    admitted: dict[tuple[str, str | None, object], Candidate | CandidateReport] = {}
    for number, candidate in enumerate(candidates):
        rejected = find_rejection(candidate, summary, target, able)
        compiler, kernels = candidate.compiler, candidate.kernels
        first = compiler.can.spare_kernels.get(kernels)
        if rejected is None or (compiler.name, first, None) not in admitted:
            place = (compiler.name, kernels, None if rejected else number)
            admitted.setdefault(place, rejected or candidate)
    return list(admitted.values())


def find_rejection(
    candidate: Candidate, summary: ModelSummary, target: CapabilityClass, able: Sequence[str] = ()
) -> CandidateReport | None:
    """Return the report on why `candidate` cannot work; None if it may work.

    No compiler has to run for this. The reasons are: kernels that are not installed, an unsupported
    core, unsupported operators, or weights larger than the flash. The last is not checked for
    compilers that make estimates, as they may leave out a part of the weights. `able` are the
    compilers to recommend if this one cannot build the model's features, stream or state.
    """
    reasons = []
    if not _supports(candidate.compiler, target.accelerator):
        reasons.append(
            f"the board has no accelerator for {candidate.compiler.name}: see 'tinymlaas boards'"
        )
    advice = f"needs --compiler {' or '.join(able)}" if able else "needs another compiler"
    reasons += (
        f"{_CANNOT[flag]}: {flag} {advice}" for flag in candidate.compiler.can.lacking(summary)
    )
    if reasons:  # no other form of the model would help
        return candidate.as_rejected(*reasons)
    if candidate.compiler.can.calibration_samples and summary.quantised:
        return candidate.as_rejected("quantises the model itself: give it the float ONNX or TFLite")
    # Source code is only run by an interpreter that reads the user's own file.
    as_source = candidate.kernels in candidate.compiler.can.source_kernels
    converted = candidate.compiler.needs_converted(summary) and not as_source
    if not converted and not _can_read_format(candidate.compiler, summary.format):
        return _reject_wrong_format(candidate, summary)
    if _needs_quantised_onnx(candidate.compiler, summary):
        return candidate.as_rejected("does not read float onnx models", code=ReasonCode.NEEDS_INT8)
    lacking = candidate.compiler.unavailable.get(candidate.kernels)
    if lacking is not None:
        reasons.append(lacking)
    if not candidate.compiler.has_core(target):
        cores = (*candidate.compiler.custom_cores, *candidate.compiler.all_cores)
        known = ", ".join(cores[:_LISTED_CORES]) + (", …" if len(cores) > _LISTED_CORES else "")
        core = target.custom_core or target.core.value
        reasons.append(Code.NO_CODE_GENERATOR(core=core, known=known))
    # Only the worker sees the operators of a model that it converts or unrolls.
    if not converted and not candidate.compiler.needs_unrolled(summary):
        reasons += _int8_only_reasons(candidate.compiler, summary)
        reasons += unsupported_operators(candidate.compiler, summary)
    if not reasons and candidate.compiler.can.integers_only and not summary.quantised:
        reasons.append("computes only integer models (--calibration makes an int8 one)")
    flash = target.capacity(MemoryKind.FLASH)
    if (
        flash is not None
        and not candidate.compiler.estimates
        and summary.weight_bytes > _WEIGHT_SLACK * flash
    ):
        return candidate.as_rejected(
            *reasons,
            f"does not fit: the weights alone need {summary.weight_bytes:,} B of "
            f"{flash:,} B flash (estimated)",
            code=None if reasons else ReasonCode.TOO_LARGE,
        )
    return candidate.as_rejected(*reasons) if reasons else None


def _reject_wrong_format(candidate: Candidate, summary: ModelSummary) -> CandidateReport:
    """Reject a candidate that cannot read the model's format; for a float model, suggest int8."""
    reason, code = f"does not read {summary.format} models", ReasonCode.OTHER_FORMAT
    if not summary.quantised and candidate.compiler.accelerators:
        # The hint is needed even if another compiler wins.
        reason += " (--calibration makes an int8 TFLite model of a float one)"
    elif not summary.quantised and _can_read_format(candidate.compiler, ModelFormat.TFLITE):
        code = ReasonCode.NEEDS_INT8
    return candidate.as_rejected(reason, code=code)


def _supports(compiler: CompilerDescription, accelerator: str) -> bool:
    return not compiler.accelerators or accelerator in compiler.accelerators


def _needs_quantised_onnx(compiler: CompilerDescription, summary: ModelSummary) -> bool:
    """Return whether the compiler needs quantised ONNX and the model has no 8-bit operator."""
    has = partial(compiler.has_operator, summary.format)
    integer = has(DType.INT8, "QLinearConv") and not has(DType.FLOAT32, "Conv")
    return integer and all(use.dtype not in (DType.INT8, DType.UINT8) for use in summary.operators)


def _int8_only_reasons(compiler: CompilerDescription, summary: ModelSummary) -> list[str]:
    """Return a rejection reason if the compiler has the model's float operators only as int8."""
    has = partial(compiler.has_operator, summary.format)
    lacking = compiler.lacking(summary)
    if not lacking or any(
        use.dtype is not DType.FLOAT32 or not has(DType.INT8, use.name) for use in lacking
    ):
        return []
    names = list(dict.fromkeys(use.name for use in lacking))
    more = ", …" if len(names) > _LISTED_OPERATORS else ""
    return [
        f"takes {', '.join(names[:_LISTED_OPERATORS])}{more} as int8 only, this model is float32 "
        "(--calibration makes an int8 one)"
    ]


def unsupported_operators(compiler: CompilerDescription, summary: ModelSummary) -> list[str]:
    """Return a reason for each operator that the compiler does not support, in the model's
    order.
    """
    lacking = compiler.lacking(summary)
    return [use.unsupported for use in sorted(lacking, key=lambda use: use.indices[0])]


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
    So it does the digest of the `calibration` samples, if the compiler asks for them.
    """
    compiler = candidate.compiler
    if target.accelerator and not compiler.accelerators:  # its module needs no driver
        target = target.model_copy(
            update={"accelerator": "", "chip": target.chip if target.custom_core else None}
        )
    action = settings.action_facts() | {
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
        action["lacks_xtensa_tools"] = True
    calibration = calibration if compiler.can.calibration_samples else None
    if calibration is not None:
        action["calibration"] = calibration
    if inspection.signature is not None:
        action["signature"] = inspection.signature
    if inspection.summary.stream is not None:
        action["stream"] = inspection.summary.stream.asked.model_dump(mode="json")
    if inspection.summary.front_end is not None:
        action["features"] = inspection.summary.front_end.features.model_dump(mode="json")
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
        action_digest=digest_of(action),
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
    """The settings shared by all of a job's candidates, for any variant of the model."""

    target: CapabilityClass
    name: str = "model"
    objective: Objective = Objective.LATENCY
    options: Mapping[str, str] = field(default_factory=dict)
    shapes: Mapping[str, tuple[int, ...]] = field(default_factory=dict)
    race: bool = False
    module: ModuleSettings = _NO_SETTINGS
    flash_counts: bool = False  # so that packed weights may be worth their cycles
    ram_counts: bool = False  # so that the schedule for the least RAM may be worth a build
    ram: int | None = None
    able: tuple[str, ...] = ()  # the compilers that can build its features, stream and state
    of_board: Mapping[str, str] = field(default_factory=dict)  # see `board_options`
    calibration: str | None = None  # the digest of the order's samples


def make_candidate_jobs(
    inspection: Inspection,
    descriptions: Sequence[CompilerDescription],
    making: BuildSettings,
    service_of: Callable[[str], str],
) -> list[CandidateJob | CandidateReport]:
    """Return for each candidate the job that builds it, or its rejection.

    `service_of` returns the version of our software that the workers of a compiler run.

    Raises:
        UsageError: see `list_candidates`.
    """
    is_updatable = making.options.get(WEIGHTS_BLOCK) == "on"
    listed = list_candidates(
        descriptions,
        making.objective,
        making.options,
        race=making.race,
        suits=lambda variant: variant.suits(inspection.summary, making.target),
        packs=making.flash_counts and bool(inspection.packable) and not is_updatable,
        saves_ram=making.ram_counts,
    )
    listed = [_with_supported_options(each, making.of_board) for each in listed]
    if making.ram is not None and RAM_LIMIT not in making.options:
        shrinkable = (each for each in listed if each.options.get(_OBJECTIVE) != Objective.RAM)
        listed += _with_ram_limit(shrinkable, str(making.ram))
    return [
        step
        if isinstance(step, CandidateReport)
        else make_job(
            step,
            inspection,
            name=making.name,
            target=making.target,
            shapes=dict(making.shapes),
            service=service_of(step.compiler.name),
            settings=making.module,
            calibration=making.calibration,
        )
        for step in reject_impossible(listed, inspection.summary, making.target, making.able)
    ]


Boards = Callable[[str], DeviceProfile]


def make_build_work_items(
    order: CompileOrder,
    inspection: Inspection,
    described: Sequence[CompilerDescription],
    device: DeviceProfile,
    service_of: Callable[[str], str],
) -> list[WorkItem | CandidateReport]:
    """Return for each candidate the work of building it, or its rejection.

    `service_of` returns the version of our software that the workers of a compiler run.

    Raises:
        Rejection: the compiler, kernels or options are not valid.
    """
    chosen = chosen_compilers(order.compiler, described)
    options = order.options
    if updatable := order.build_options().get("updatable") or options.get(WEIGHTS_BLOCK) == "on":
        chosen, options = choose_for_updatable(order, chosen, device)
    if means_native(order.compiler, described):
        chosen = without_slower(chosen, inspection.summary, device.core, first=order.first)
    absent: list[WorkItem | CandidateReport] = []
    if order.compiler in RACES:
        chosen = _for_board(_capable(order, chosen, inspection.summary), inspection.summary, device)
        if device.accelerator and not (updatable or any(each.accelerators for each in chosen)):
            absent.append(_missing_compiler_report(device.accelerator))
    if order.float_races and inspection.source_digest != order.model.digest:
        # A compiler that quantises for itself has the original, and needs no form made of that.
        chosen = [each for each in chosen if not each.can.calibration_samples]
        if not chosen:
            return absent
    class_count = len(order.classes or ()) or (2 if inspection.binary else 0)
    making = BuildSettings(
        device.capability_class() if device.chip else _cached_capability_class(device),
        symbol_prefix(order.name),
        order.objective,
        options,
        order.shapes,
        race=order.compiler in RACES or not _picks_a_variant(order, chosen),
        module=ModuleSettings(
            classes=order.classes or (),
            anomaly=_anomaly_score(order, inspection.summary),
            detector=_header_detector_settings(order, inspection.summary),
            sensor=order.sensor,
            logit=ends_in_one_logit(inspection.summary, class_count, order.meanings or {}),
            **board_build_options(device) | order.build_options(),
        ),
        flash_counts=_flash_size_matters(order, inspection.summary, device),
        ram_counts=_ram_size_matters(order, inspection.summary, device),
        ram=order.race.limits.ram_bytes,
        of_board=board_options(device, order.options),
        calibration=order.calibration.samples.digest if order.calibration else None,
        able=tuple(
            each.name
            for each in sorted(described, key=lambda each: each.name)
            if _supports(each, device.accelerator) and not each.can.lacking(inspection.summary)
        ),
    )
    check_classes(making.module.classes, inspection.summary)
    compilers = {each.name: each for each in chosen}
    return absent + [
        step
        if isinstance(step, CandidateReport)
        else _build_work_item(step, compilers[step.compiler], service_of(step.compiler))
        for step in make_candidate_jobs(inspection, chosen, making, service_of)
    ]


def _anomaly_score(order: CompileOrder, summary: ModelSummary) -> AnomalyScore | None:
    if not order.anomaly_score or order.calibration is None:
        return None
    find_reconstruction_output(summary)  # refuses a model that is no autoencoder
    return AnomalyScore(samples=order.calibration.samples.digest)


def _header_detector_settings(order: CompileOrder, summary: ModelSummary) -> HeaderDetector | None:
    """Return the event detector's settings for the C header, after checking that the
    model suits.
    """
    if order.detector is None:
        return None
    number = scores_index(summary.outputs)
    if number is None or not is_continuous(summary.stream, summary.front_end):
        raise UsageError("--detector needs a model with class scores, and --stream or --state")
    order.detector.mask(summary.outputs[number].size, order.classes or (), "--detector")
    return order.detector


def _picks_a_variant(order: CompileOrder, chosen: Sequence[CompilerDescription]) -> bool:
    """Return whether the user's options already select one variant of the compiler."""
    varied = {_OBJECTIVE, RAM_LIMIT, *PACKED}
    for each in chosen:
        varied.update(*each.variants, *(v.options for v in each.conditional_variants or ()))
    return not varied.isdisjoint(order.options)


def _capable(
    order: CompileOrder, described: list[CompilerDescription], summary: ModelSummary
) -> list[CompilerDescription]:
    """Return the compilers that support the job's ``--features``, ``--stream`` and ``--state``.

    Compilers for vendors' chips are always kept, since their rejection explains why the chip is not
    used. If no compiler qualifies, all are kept, and each reports what it lacks.

    Raises:
        UsageError: an option is meant for a compiler that is not able.
    """
    able = [each for each in described if not each.can.lacking(summary)]
    if not able:
        return described
    known = {name for each in able for name in each.options}
    for other in described:
        if theirs := sorted((order.options.keys() & other.options.keys()) - known):
            raise UsageError(
                f"the option {theirs[0]} is for {other.name}, which does not take "
                f"{' or '.join(other.can.lacking(summary))}: leave out one or the other"
            )
    return [
        each
        for each in described
        if each.accelerators or each.custom_cores or not each.can.lacking(summary)
    ]


def _for_board(
    described: list[CompilerDescription], summary: ModelSummary, device: DeviceProfile
) -> list[CompilerDescription]:
    """Return the compilers whose candidates compete for the given board.

    Raises:
        UsageError: no compiler supports the board's custom core.
    """
    chosen = [each for each in described if _supports(each, device.accelerator)]
    if device.accelerator and device.core is Core.HOST:
        # The host only drives the chip, as it does a GPU, unless the chip cannot serve the order.
        own = [each for each in chosen if each.accelerators]
        if not own or not all(each.can.lacking(summary) for each in own):
            chosen = own
    if custom := device.capability_class().custom_core:
        chosen = [each for each in chosen if custom in each.custom_cores]
        if not chosen:
            if name := COMPILER_OF.get(device.accelerator):
                raise UsageError(f"compiler {name} is {_install_hint(name)}")
            raise UsageError(_no_vendor_compiler_message("core", custom))
    return chosen


@lru_cache(maxsize=64)
def _cached_capability_class(device: DeviceProfile) -> CapabilityClass:
    """Return the board's capability class, cached to save about a kilobyte in each job's plan.

    Do not call it for a board with `chip` parameters: the cache would treat the values True and 1
    as equal.
    """
    return device.capability_class()


def _flash_size_matters(order: CompileOrder, summary: ModelSummary, device: DeviceProfile) -> bool:
    """Return whether flash size matters: it is an objective, or the model may barely fit."""
    rooms = order.race.limits.flash_bytes, device.capability_class().capacity(MemoryKind.FLASH)
    tight = any(room is not None and room < summary.weight_bytes + _CODE_BYTES for room in rooms)
    return tight or Objective.FLASH in order.race.of(order.objective)


def _ram_size_matters(order: CompileOrder, summary: ModelSummary, device: DeviceProfile) -> bool:
    """Return whether RAM is an objective, or a network of convolutions needs much of it.

    Such a network often needs far less in strips, at almost the same speed.
    """
    if Objective.RAM in order.race.of(order.objective):
        return True
    if order.first or order.race.limits.ram_bytes is not None:
        return False
    return needs_much_ram(summary, device.capability_class())


def _missing_compiler_report(accelerator: str) -> CandidateReport:
    name = COMPILER_OF.get(accelerator)
    if name is None:
        name, reason = "accelerator", _no_vendor_compiler_message("accelerator", accelerator)
    else:
        reason = _install_hint(name)
    return CandidateReport(
        compiler=name, kernels="", status=CandidateStatus.REJECTED, reasons=(reason,)
    )


def _no_vendor_compiler_message(kind: str, chip: str) -> str:
    return (
        f"no compiler here knows the {kind} '{chip}': name the folder of its vendor's compiler in "
        "TINYMLAAS_COMPILERS, or on a farm start that pool"
    )


def _install_hint(name: str) -> str:
    return f"not installed: it needs the extra '{name}', and on a farm the pool {name}"


def _build_work_item(job: CandidateJob, compiler: CompilerDescription, service: str) -> WorkItem:
    task = BuildTask(job=job, version=compiler.version, build=compiler.build)
    return WorkItem.of(task, job.compiler, service, compiler.can)


def unknown_pool_report(pool: str) -> CandidateReport:
    """Return the report for a compiler whose pool has never had a worker."""
    reason = f"pool {pool} has never had a worker: start one, then send the job again"
    return CandidateReport(
        compiler=pool, kernels="", status=CandidateStatus.FAILED, reasons=(reason,)
    )


def chosen_compilers(
    choice: str, described: Sequence[CompilerDescription]
) -> list[CompilerDescription]:
    """Return the compilers that an order asks for: all, or the named ones, perhaps with the named
    kernels.

    Raises:
        UsageError: there is no such compiler. The reason lists the known ones.
    """
    asked = resolve_compiler_choices(choice, described)
    return [compiler for each in asked for compiler in _find_named(each, described)]


def _find_named(choice: str, described: Sequence[CompilerDescription]) -> list[CompilerDescription]:
    name, slash, kernels = choice.partition("/")
    ordered = sorted(described, key=lambda each: each.name)
    chosen = [each for each in ordered if choice in RACES or each.name == name]
    if not chosen and name in COMPILER_OF.values():
        raise UsageError(f"compiler {name} is {_install_hint(name)}")
    if not chosen:
        known = ", ".join(each.name for each in ordered) or "none"
        raise UsageError(f"no compiler is called '{name}'; there are: {known}")
    if not slash:
        return chosen
    if kernels not in chosen[0].kernels:
        if lack := chosen[0].unavailable.get(kernels):
            raise UsageError(f"{choice}: {lack}")
        known = ", ".join(chosen[0].kernels)
        raise UsageError(f"{name} has no kernels called '{kernels}'; there are: {known}")
    return [chosen[0].model_copy(update={"kernels": (kernels,)})]
