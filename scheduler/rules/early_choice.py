"""Stops a job that takes its first working module from settling for a slow fallback.

With ``--first``, the competition of a job's candidates (the *race*) ends with the first good
module. A *fallback* is a variant that optimises for something other than the job's objective.
"""

from __future__ import annotations

from collections.abc import Mapping

from tinymlaas.contract.compiler_names import PACKED, RACES
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.scheduler.rules.plan import Plan
from tinymlaas.scheduler.work_items import WorkItem, candidate_of

# The pairs of option and value that make a module slower.
_SLOW_OPTIONS = {"specialise": "off", **PACKED}.items()


def is_fallback(options: Mapping[str, str], plan: Plan) -> bool:
    """Return whether a compiler variant optimises for something other than the job's objective."""
    objectives = plan.order.race.of(plan.order.objective)
    if Objective.LATENCY in objectives and not _SLOW_OPTIONS.isdisjoint(options.items()):
        return True
    return "objective" in options and options["objective"] not in objectives


def _emulates_integers(item: WorkItem) -> bool:
    return item.abilities.emulates(candidate_of(item).task.summary)


def fallbacks_last_sort_key(item: WorkItem, plan: Plan) -> tuple[bool, bool]:
    """Return a sort key that puts fallbacks late, and float emulations of integers last."""
    return _emulates_integers(item), is_fallback(candidate_of(item).task.options, plan)


def _is_earlier_variant_pending(report: CandidateReport, plan: Plan) -> bool:
    """Return whether an earlier row of the same compiler and model is still unfinished."""
    # A row has an `item`, its build, only until it has a report.
    index = next(number for number, row in enumerate(plan.table) if row.report is report)
    return any(
        row.item is not None
        and row.summary is plan.table[index].summary
        and candidate_of(row.item).compiler == report.compiler
        for row in plan.table[:index]
    )


def can_end_race_early(report: CandidateReport, plan: Plan) -> bool:
    """Return whether a finished candidate is good enough to end the job without the others.

    One that emulates integers in float qualifies only once no integer kernels are pending. A
    fallback variant qualifies only once its compiler has nothing better pending. The variants of a
    named compiler count in table order, so that the same request gives the same module.
    """
    if not plan.early_end_rules.is_good_enough(report):
        return False
    waiting = [row.item for row in plan.table if row.item is not None]
    if report.emulated and not all(map(_emulates_integers, waiting)):
        return False
    if plan.order.compiler not in RACES and _is_earlier_variant_pending(report, plan):
        return False
    return not is_fallback(report.options, plan) or all(
        job.compiler != report.compiler or is_fallback(job.task.options, plan)
        for job in map(candidate_of, waiting)
    )
