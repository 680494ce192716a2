"""Turns an order and its board into the tasks that build its candidates.

A *candidate* is one compiler with one choice of kernels and options; candidates compete in a
*race*. An *updatable* module (``--updatable``) has weights that can be replaced later. A
compiler's `can` lists its capabilities, and a board's *capability class* is what a build must know
of the board.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache

from tinymlaas.contract.compiler_names import PACKED, RACES, RAM_LIMIT
from tinymlaas.contract.device import CapabilityClass, DeviceProfile, MemoryKind
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import HeaderDetector, is_continuous, scores_index
from tinymlaas.contract.job.jobs import CandidateJob, Inspection, ModuleSettings
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import BuildTask
from tinymlaas.contract.models.classes import check_classes
from tinymlaas.contract.models.detectors import find_image_size, select_box_meanings
from tinymlaas.contract.models.head_layouts import check_head_shapes
from tinymlaas.contract.models.heads import Head, find_binary_head
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.anomaly import AnomalyScore, find_reconstruction_output
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.module.variants import has_convolution, needs_much_ram
from tinymlaas.contract.names import symbol_prefix
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.scheduler.rules.board_options import board_build_options, board_options
from tinymlaas.scheduler.rules.candidate_jobs import BuildSettings, make_candidate_jobs
from tinymlaas.scheduler.rules.candidates import OBJECTIVE_OPTION
from tinymlaas.scheduler.rules.compiler_choice import (
    chosen_compilers,
    keep_capable_compilers,
    keep_compilers_for_board,
    missing_compiler_report,
    suits_accelerator,
)
from tinymlaas.scheduler.rules.updatable import choose_for_updatable, wants_updatable
from tinymlaas.scheduler.work_items import WorkItem

_CODE_BYTES = 64 << 10  # the flash allowed for code besides the weights; few modules have more


def make_build_work_items(
    order: CompileOrder,
    inspection: Inspection,
    descriptions: Sequence[CompilerDescription],
    device: DeviceProfile,
    service_of: Callable[[str], str],
) -> list[WorkItem | CandidateReport]:
    """Return for each candidate the work of building it, or its rejection.

    `service_of` returns the version of our software that the workers of a compiler run.

    Raises:
        Rejection: the compiler, kernels or options are not valid.
    """
    contenders = chosen_compilers(order.compiler, descriptions)
    compiler_options = order.options
    is_updatable = wants_updatable(order)
    if is_updatable:
        contenders, compiler_options = choose_for_updatable(order, contenders, device)

    candidates: list[WorkItem | CandidateReport] = []
    # A compiler that the user has named is not filtered out: its rejection says what it lacks.
    # `RACES` are the choices `auto` and `all`, with which several compilers compete.
    if order.compiler in RACES:
        capable = keep_capable_compilers(order, contenders, inspection.summary)
        contenders = keep_compilers_for_board(capable, inspection.summary, device)
        has_accelerator_compiler = any(compiler.accelerators for compiler in contenders)
        # An updatable job has dropped that compiler above, even if it is installed.
        if device.accelerator and not has_accelerator_compiler and not is_updatable:
            candidates.append(missing_compiler_report(device.accelerator))

    # A compiler that quantises for itself gets the original model, and none that we derive from it.
    # This filter comes last, so that such a compiler is not reported as missing.
    is_derived_model = inspection.source_digest != order.model.digest
    if is_derived_model and order.float_races:
        contenders = [compiler for compiler in contenders if not compiler.can.calibration_samples]
        if not contenders:
            return candidates

    settings = BuildSettings(
        target=device.capability_class() if device.chip else _cached_capability_class(device),
        name=symbol_prefix(order.name),
        objective=order.objective,
        options=compiler_options,  # the user's, and the one that --updatable implies
        shapes=order.shapes,
        race=order.compiler in RACES or not _picks_a_variant(order, contenders),
        module=_make_module_settings(order, inspection, device),
        flash_matters=_flash_size_matters(order, inspection.summary, device),
        ram_matters=_ram_size_matters(order, inspection.summary, device),
        ram=order.race.limits.ram_bytes,
        board_options=board_options(device, user_options=order.options),
        calibration=order.calibration.samples.digest if order.calibration else None,
        capable_compilers=_name_capable_compilers(descriptions, inspection.summary, device),
    )
    summary = inspection.summary
    if (heads := order.build_options().get("heads")) is None:
        check_classes(settings.module.classes, summary, settings.module.box_meanings)
    else:
        check_head_shapes(heads, summary.outputs, find_image_size(summary), settings.module.classes)
    compilers = {compiler.name: compiler for compiler in contenders}
    for job in make_candidate_jobs(inspection, contenders, settings, service_of):
        if isinstance(job, CandidateReport):  # rejected without a build
            candidates.append(job)
        else:
            service = service_of(job.compiler)
            candidates.append(_wrap_as_work_item(job, compilers[job.compiler], service))
    return candidates


def _make_module_settings(
    order: CompileOrder, inspection: Inspection, device: DeviceProfile
) -> ModuleSettings:
    # Without names for its classes, a binary classifier still has two.
    class_count = len(order.classes or ()) or (2 if inspection.binary else 0)
    head = find_binary_head(inspection.summary, class_count, order.meanings or {})
    return ModuleSettings(
        classes=order.classes or (),
        anomaly=_anomaly_score(order, inspection.summary),
        detector=_header_detector_settings(order, inspection.summary),
        sensor=order.sensor,
        logit=head in (Head.LOGIT, Head.SIGNED),
        open_split=head is Head.SIGNED,
        box_meanings=select_box_meanings(
            inspection.summary,
            order.meanings or {},
            has_layout="box_layout" in order.build_options(),
        ),
        **board_build_options(device) | order.build_options(),
    )


def _name_capable_compilers(
    compilers: Sequence[CompilerDescription], summary: ModelSummary, device: DeviceProfile
) -> tuple[str, ...]:
    """Return the compilers that can build the model's features, stream and state for the board."""
    for_board = (
        compiler
        for compiler in compilers
        if suits_accelerator(compiler, device.accelerator)
        and not compiler.unavailable.keys() >= set(compiler.kernels)
    )
    return tuple(
        sorted(compiler.name for compiler in for_board if not compiler.can.lacking(summary))
    )


def _anomaly_score(order: CompileOrder, summary: ModelSummary) -> AnomalyScore | None:
    if not order.anomaly_score or order.calibration is None:
        return None
    find_reconstruction_output(summary)  # refuses a model that is no autoencoder
    return AnomalyScore(samples=order.calibration.samples.digest)


def _header_detector_settings(order: CompileOrder, summary: ModelSummary) -> HeaderDetector | None:
    """Return the event detector's settings for the C header; refuse them if they do not suit."""
    if order.detector is None:
        return None
    scores_output = scores_index(summary.outputs)
    if scores_output is None or not is_continuous(summary.stream, summary.front_end):
        raise UsageError(
            "--detector needs a model with class scores, and --stream or --state. Add one of "
            "these, or leave --detector out"
        )
    # Called only for its check of the classes to ignore.
    order.detector.mask(summary.outputs[scores_output].size, order.classes or (), "--detector")
    return order.detector


def _picks_a_variant(order: CompileOrder, compilers: Sequence[CompilerDescription]) -> bool:
    """Return whether the user's options already select one variant of the compiler."""
    variant_options = {OBJECTIVE_OPTION, RAM_LIMIT, *PACKED}
    for compiler in compilers:
        variant_options.update(
            *compiler.variants, *(v.options for v in compiler.conditional_variants or ())
        )
    return not variant_options.isdisjoint(order.options)


@lru_cache(maxsize=64)
def _cached_capability_class(device: DeviceProfile) -> CapabilityClass:
    """Return the board's capability class, cached to save about a kilobyte in each job's plan.

    Do not call it for a board with `chip` parameters: the cache would treat the values True and 1
    as equal.
    """
    return device.capability_class()


def _flash_size_matters(order: CompileOrder, summary: ModelSummary, device: DeviceProfile) -> bool:
    """Return whether flash size matters: it is an objective, or the model may barely fit."""
    capacities = order.race.limits.flash_bytes, device.capability_class().capacity(MemoryKind.FLASH)
    tight = any(
        size is not None and size < summary.weight_bytes + _CODE_BYTES for size in capacities
    )
    return tight or Objective.FLASH in order.race.of(order.objective)


def _ram_size_matters(order: CompileOrder, summary: ModelSummary, device: DeviceProfile) -> bool:
    """Return whether RAM is an objective, or a network of convolutions needs much of it.

    Such a network often needs far less in strips, at almost the same speed.
    """
    if Objective.RAM in order.race.of(order.objective):
        return True
    if order.first:  # --first asks for any usable module soon, not for the best one
        return False
    # `make_candidate_jobs` adds builds for a limit. They leave spare RAM for the stack, and so may
    # have slow kernels where the schedule for the least RAM meets the limit without them.
    if (limit := order.race.limits.ram_bytes) is not None:
        is_tight = limit < summary.estimated_ram_bytes and order.race.limits.loss is None
        return is_tight and summary.quantised and has_convolution(summary)
    return needs_much_ram(summary, device.capability_class())


def _wrap_as_work_item(job: CandidateJob, compiler: CompilerDescription, service: str) -> WorkItem:
    task = BuildTask(job=job, version=compiler.version, build=compiler.build)
    return WorkItem.of(task, job.compiler, service, compiler.can)
