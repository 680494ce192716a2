"""Schedules one timing run for all of a job's candidates that run on the worker's own CPU.

Times of different runs or machines cannot be compared, so they belong to the set of modules, not
to the outcome of one build.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from tinymlaas.contract.codes import Code
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import TaskEnd, TimeTask
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.timing import NATIVE_MACHINES, Times
from tinymlaas.contract.module.variants import has_many_macs
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.scheduler.dispatch.pools import KnownPools
from tinymlaas.scheduler.rules.plan import Plan
from tinymlaas.scheduler.work_items import WorkItem
from tinymlaas.targets.speed import with_time


def _list_modules_to_time(
    reports: Iterable[CandidateReport], *, also_alone: bool = False
) -> dict[str, str]:
    """Return the compiler of each module to time, by the module's digest.

    A module without rivals is timed only with `also_alone`.
    """
    compiler_by_module = {
        report.module_digest: report.compiler
        for report in reports
        if report.status is CandidateStatus.VERIFIED
        and report.machine in NATIVE_MACHINES
        and report.module_digest
    }
    return (
        dict(sorted(compiler_by_module.items()))
        if len(compiler_by_module) > 1 or also_alone
        else {}
    )


def timing_work_item(plan: Plan, pools: KnownPools) -> WorkItem | None:
    """Return the work of timing the candidates, for a pool that has built one of them."""
    # A large model often has one candidate only, and timing it adds little to its job.
    is_large = any(row.summary and has_many_macs(row.summary) for row in plan.table)
    has_time_limit = plan.order.race.limits.seconds is not None
    modules = _list_modules_to_time(plan.reports(), also_alone=is_large or has_time_limit)
    # There is nothing to time, or stored times already cover all the modules.
    if all(r.milliseconds for r in plan.reports() if r.module_digest in modules):
        return None
    return pools.work_item(TimeTask(modules=tuple(modules)), min(modules.values()))


def apply_measured_times(plan: Plan, end: TaskEnd) -> None:
    """Add the measured times to the candidates' reports. If timing failed, only add a note."""
    if end.times is None:
        plan.notes += (Code.NOT_TIMED(why="; ".join(end.reasons)),)
        return
    for row in plan.table:
        if row.report is not None:
            row.record(_with_timing(row.report, end.times))


def with_stored_times(
    outcomes: Mapping[str, Outcome | None], stored: Callable[[str, Sequence[str]], Times | None]
) -> dict[str, Outcome]:
    """Return the build outcomes that exist, with stored timings of exactly this set of modules."""
    existing_outcomes = {
        action: outcome for action, outcome in outcomes.items() if outcome is not None
    }
    modules = _list_modules_to_time(outcome.report for outcome in existing_outcomes.values())
    for pool in sorted(set(modules.values())):
        if (times := stored(pool, list(modules))) is not None:
            return {
                action: outcome.model_copy(update={"report": _with_timing(outcome.report, times)})
                for action, outcome in existing_outcomes.items()
            }
    return existing_outcomes


def _with_timing(report: CandidateReport, times: Times) -> CandidateReport:
    milliseconds = times.milliseconds.get(report.module_digest or "")
    return report if milliseconds is None else with_time(report, None, milliseconds, Level.MEASURED)
