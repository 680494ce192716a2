"""Turns an order and its board into the tasks that build its candidates."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache

from tinymlaas.contract.compiler_names import PACKED, RACES, RAM_LIMIT, WEIGHTS_BLOCK
from tinymlaas.contract.device import CapabilityClass, DeviceProfile, MemoryKind
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import HeaderDetector, is_continuous, scores_index
from tinymlaas.contract.job.jobs import CandidateJob, Inspection, ModuleSettings
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import BuildTask
from tinymlaas.contract.models.classes import check_classes
from tinymlaas.contract.models.heads import ends_in_one_logit
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.anomaly import AnomalyScore, find_reconstruction_output
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.module.variants import needs_much_ram
from tinymlaas.contract.names import symbol_prefix
from tinymlaas.contract.results.report import CandidateReport, Objective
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
from tinymlaas.scheduler.rules.former_names import means_native, without_slower
from tinymlaas.scheduler.rules.updatable import choose_for_updatable
from tinymlaas.scheduler.work_items import WorkItem

_CODE_BYTES = 64 << 10  # few modules have more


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
        chosen = keep_compilers_for_board(
            keep_capable_compilers(order, chosen, inspection.summary), inspection.summary, device
        )
        if device.accelerator and not (updatable or any(each.accelerators for each in chosen)):
            absent.append(missing_compiler_report(device.accelerator))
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
            if suits_accelerator(each, device.accelerator)
            and not each.can.lacking(inspection.summary)
        ),
    )
    check_classes(making.module.classes, inspection.summary)
    compilers = {each.name: each for each in chosen}
    return absent + [
        step
        if isinstance(step, CandidateReport)
        else _wrap_as_work_item(step, compilers[step.compiler], service_of(step.compiler))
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
    varied = {OBJECTIVE_OPTION, RAM_LIMIT, *PACKED}
    for each in chosen:
        varied.update(*each.variants, *(v.options for v in each.conditional_variants or ()))
    return not varied.isdisjoint(order.options)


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


def _wrap_as_work_item(job: CandidateJob, compiler: CompilerDescription, service: str) -> WorkItem:
    task = BuildTask(job=job, version=compiler.version, build=compiler.build)
    return WorkItem.of(task, job.compiler, service, compiler.can)
