"""Plans changes to a job whose model is too large, with the planner that a build would use.

`plan_ways` runs in the sandbox. A *form* of the model is the one given, or its int8 version.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from itertools import islice

from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.cycle_estimate import estimate_cycles, estimate_ram_waits, has_known_cycles
from tinymlaas.compiler.estimate import sizes
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.job.way_plans import PlanWaysTask, WayTrial
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import ESTIMATE_ERROR, Estimate
from tinymlaas.contract.module.planned_sizes import (
    max_flash_bytes,
    max_ram_bytes,
    max_stack_bytes,
    stack_reserve,
)
from tinymlaas.contract.results.ways import WayToFit
from tinymlaas.models.summary import inspect
from tinymlaas.targets.cores import record_of
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.compilers.native.compile_model import build, reuse_programs
from tinymlaas.workers.compilers.native.plugin import WINOGRAD

# Another core's kernels may need this share of the RAM and constants that one plan has shown.
_OTHER_CORE_SHARE = 0.9
_CONVOLUTION = "convolution"
_DUAL_ISSUE_INSTRUCTIONS = 2  # the most that such a core executes in a cycle


@dataclass
class _Form:
    """A form of the model, and the least that its plans have needed, to rule out small boards."""

    model: bytes
    inspection: Inspection
    least_ram_bytes: int = 0
    constant_bytes: int = 0


@dataclass(frozen=True)
class _PlannedModule:
    """A module that is planned for a trial, with its sizes and its cycles on the trial's board."""

    built: BuiltModule
    estimate: Estimate
    cycles: int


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
        from tinymlaas.prepare.quantise.sizing_model import quantise_for_sizes

        inspected = inspect(quantise_for_sizes(inspected.model, inspected.format), "model")
    if task.stream is not None:
        inspected = add_stream_summary(inspected, task.stream)
    summary = inspected.summary
    inspection = Inspection(
        source_digest=summary.digest, static_digest=summary.digest, summary=summary
    )
    return _Form(inspected.model, inspection, 0 if int8 else task.least_ram_bytes)


def _plan_way(task: PlanWaysTask, form: _Form, trial: WayTrial) -> WayToFit | None:
    """Return the trial's way with its figures, if it fits and is fast enough."""
    room = trial.room
    if (
        _OTHER_CORE_SHARE * form.least_ram_bytes > room.ram_bytes
        or _OTHER_CORE_SHARE * form.constant_bytes > room.flash_bytes
    ):
        return None
    summary = form.inspection.with_features(task.features, trial.target).summary
    if (module := _plan_fitting_module(form, summary, trial)) is None:
        return None
    options = trial.way.options
    # Winograd's convolution may win the job's race with several times the flash. So the way names
    # the convolution that its figures are for.
    if _races_winograd(summary, trial):
        rival = _plan_module(form, summary, trial, trial.options | WINOGRAD.options)
        if rival.built.code_digest() != module.built.code_digest():
            has_room = _has_flash(rival, trial) and _has_ram(rival, trial)
            is_better = has_room and rival.cycles < module.cycles
            module = rival if is_better else module
            options = options | {_CONVOLUTION: "winograd" if is_better else "direct"}
    milliseconds = None
    if trial.clock_hz and has_known_cycles(module.built, trial.target):
        milliseconds = 1e3 * module.cycles / trial.clock_hz
    if _may_be_too_slow(task, trial, module.built, milliseconds):
        return None
    figures = {
        "flash_bytes": module.estimate.flash_bytes,
        "ram_bytes": module.estimate.ram_bytes,
        "milliseconds": milliseconds,
        "tight": not _has_flash(module, trial),
    }
    return trial.way.model_copy(update={**figures, "options": options})


def _plan_fitting_module(
    form: _Form, summary: ModelSummary, trial: WayTrial
) -> _PlannedModule | None:
    """Return a module that has room, or None. As in a job, small code is tried if flash lacks.

    An int8 module is returned even if it leaves no margin of flash, since no other way keeps the
    board. Other boards with that little room would only displace those that surely have it.
    """
    for options in (trial.options, trial.options | {"objective": "flash"}):
        module = _plan_module(form, summary, trial, options)
        estimate = module.estimate
        form.constant_bytes = estimate.flash_at_least
        if estimate.ram_at_least + stack_reserve(trial.target.core) > trial.room.ram_bytes:
            form.least_ram_bytes = estimate.ram_at_least  # this is the planner's smallest schedule
        if not _has_ram(module, trial):
            return None
        if _has_flash(module, trial):
            return module
        if estimate.flash_at_least > trial.room.flash_bytes or options["objective"] == "flash":
            break
    return module if trial.way.int8 and estimate.flash_bytes <= trial.room.flash_bytes else None


def _plan_module(
    form: _Form, summary: ModelSummary, trial: WayTrial, options: dict[str, str]
) -> _PlannedModule:
    target = trial.target
    switches = parse(options)
    built = build(form.model, "model_run", target, switches, fmt=summary.format, summary=summary)
    cycles = estimate_cycles(built, target, trial.timing, is_stated=True)
    cycles += estimate_ram_waits(built, trial.timing)
    return _PlannedModule(built, sizes(built, target), cycles)


def _races_winograd(summary: ModelSummary, trial: WayTrial) -> bool:
    is_open = _CONVOLUTION not in trial.options and trial.options["objective"] == "latency"
    return is_open and WINOGRAD.suits(summary, trial.target)


def _has_flash(module: _PlannedModule, trial: WayTrial) -> bool:
    return max_flash_bytes(module.estimate) <= trial.room.flash_bytes


def _has_ram(module: _PlannedModule, trial: WayTrial) -> bool:
    arena_bytes = max_ram_bytes(module.estimate, trial.target.core) - len(module.built.layout.fast)
    # A job's limit counts the stack that the module takes, and not the board's reserve for it.
    ram_bytes = module.estimate.ram_at_least + max_stack_bytes(module.estimate)
    return ram_bytes <= trial.room.ram_bytes and arena_bytes <= trial.room.arena_bytes


def _may_be_too_slow(
    task: PlanWaysTask, trial: WayTrial, built: BuiltModule, milliseconds: float | None
) -> bool:
    """Return whether a module may break a limit on time or instructions, given the usual error."""
    margin = 1 + ESTIMATE_ERROR
    if task.max_seconds and (
        milliseconds is None or margin * milliseconds > 1e3 * task.max_seconds
    ):
        return True
    if task.max_instructions is None:
        return False
    if not has_known_cycles(built, trial.target):
        return True
    # Instructions have no estimate of their own. The cycles without waits stand in for them.
    per_cycle = _DUAL_ISSUE_INSTRUCTIONS if record_of(trial.target.core).dual_issue else 1
    cycles = estimate_cycles(built, trial.target, None, is_stated=True)
    return margin * per_cycle * cycles > task.max_instructions
