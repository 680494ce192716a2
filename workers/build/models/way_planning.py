"""Plans changes to a job whose model is too large, with the planner that a build would use.

`plan_ways` runs in the sandbox. A *form* of the model is the one given, or its int8 version.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from itertools import islice

from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.cycle_estimate import estimate_cycles, estimate_ram_waits
from tinymlaas.compiler.estimate import sizes
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.job.way_plans import PlanWaysTask, WayTrial
from tinymlaas.contract.module.planned_sizes import max_flash_bytes, stack_reserve
from tinymlaas.contract.results.ways import WayToFit
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.compilers.native.compile_model import build, reuse_programs

# Another core's kernels may need this share of the RAM and constants that one plan has shown.
_OTHER_CORE_SHARE = 0.9


@dataclass
class _Form:
    """A form of the model, and the least that its plans have needed, to rule out small boards."""

    model: bytes
    inspection: Inspection
    least_ram_bytes: int = 0
    constant_bytes: int = 0


def plan_ways(task: PlanWaysTask, model: bytes) -> tuple[WayToFit, ...]:
    """Return those of the task's trials that fit, each with its figures."""

    @cache
    def load_form(*, int8: bool) -> _Form | None:
        try:
            return _load_form(task, model, int8=int8)
        except Rejection:
            return None

    def try_way(trial: WayTrial) -> WayToFit | None:
        form = load_form(int8=trial.way.int8)
        try:
            return None if form is None else _plan_way(task, form, trial)
        except Rejection:
            return None

    with reuse_programs():
        return tuple(
            way
            for search in task.searches
            for way in islice(filter(None, map(try_way, search.trials)), search.count)
        )


def _load_form(task: PlanWaysTask, model: bytes, *, int8: bool) -> _Form:
    inspected = inspect(model, "model")
    if int8:
        from tinymlaas.quantise.sizing_model import quantise_for_sizes

        inspected = inspect(quantise_for_sizes(inspected.model, inspected.format), "model")
    if task.stream is not None:
        inspected = add_stream_summary(inspected, task.stream)
    summary = inspected.summary
    inspection = Inspection(
        source_digest=summary.digest, static_digest=summary.digest, summary=summary
    )
    return _Form(inspected.model, inspection, 0 if int8 else task.least_ram_bytes)


def _plan_way(task: PlanWaysTask, form: _Form, trial: WayTrial) -> WayToFit | None:
    """Return the trial's way if it fits. As in a job, small code is tried if flash is short."""
    room = trial.room
    if (
        _OTHER_CORE_SHARE * form.least_ram_bytes > room.ram_bytes
        or _OTHER_CORE_SHARE * form.constant_bytes > room.flash_bytes
    ):
        return None
    summary = form.inspection.with_features(task.features, trial.target).summary
    reserve = stack_reserve(trial.target.core)
    for options in (trial.options, trial.options | {"objective": "flash"}):
        switches = parse(options)
        built = build(
            form.model, "model_run", trial.target, switches, fmt=summary.format, summary=summary
        )
        estimate = sizes(built, trial.target)
        form.constant_bytes = estimate.flash_at_least
        ram_bytes = estimate.ram_at_least + reserve
        if ram_bytes > room.ram_bytes:  # the planner has then taken its smallest schedule
            form.least_ram_bytes = estimate.ram_at_least
            return None
        if ram_bytes - len(built.layout.fast) > room.arena_bytes:
            return None
        if max_flash_bytes(estimate) <= room.flash_bytes:
            milliseconds = _estimate_milliseconds(built, trial)
            if task.max_seconds and (milliseconds is None or milliseconds > 1e3 * task.max_seconds):
                return None
            figures = {"flash_bytes": estimate.flash_bytes, "ram_bytes": estimate.ram_bytes}
            return trial.way.model_copy(update={**figures, "milliseconds": milliseconds})
        if estimate.flash_at_least > room.flash_bytes or switches.objective == "flash":
            break
    return None


def _estimate_milliseconds(built: BuiltModule, trial: WayTrial) -> float | None:
    if not trial.clock_hz:
        return None
    cycles = estimate_cycles(built, trial.target, trial.timing)
    return 1e3 * (cycles + estimate_ram_waits(built, trial.timing)) / trial.clock_hz
