"""Runs a candidate on the user's samples only once it would win.

Samples can disqualify a candidate, but seldom make it better. So the builds are ranked without
them, and the best is run on them. If it then fails or breaks a limit, the next takes its place.

While a row's run is put off, its `unsampled` holds the report of its build. A report is `checked`
if the module was run, and `equal` (exact) if its outputs equal the reference's.
"""

from __future__ import annotations

from tinymlaas.contract.compiler_names import ALL
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.scheduler.rules.race_rules import rank
from tinymlaas.scheduler.work_items import candidate_of


def can_rank_without_samples(plan: Plan, row: CandidateRow, report: CandidateReport) -> bool:
    """Return whether the run on samples can wait for the candidate `row`, whose build has `report`.

    It cannot if the samples give the candidate its time or its verdict, if the job may end early,
    or if a later phase may choose another winner. ``--compiler all`` runs every candidate on them.
    """
    order = plan.order
    if order.compiler == ALL or plan.early_end_rules.may_end_early or row.item is None:
        return False
    task = candidate_of(row.item).task
    is_timed_later = bool(order.measure) or task.target.core.hosted
    has_varying_time = report.sample_work is not None or task.summary.trees is not None
    return not (is_timed_later or has_varying_time or report.own_arithmetic)


def find_winner(plan: Plan) -> CandidateRow | None:
    """Return the best finished candidate. It may still have to be run on the samples."""
    order = plan.order
    winner_index = rank(
        plan.reports(), order.objective, order.race, plan.unsampled_indices()
    ).chosen
    return None if winner_index is None else [row for row in plan.table if row.report][winner_index]


def choose_rows_to_sample(plan: Plan) -> list[CandidateRow]:
    """Return the built candidates to run on the samples now; none once the winner is certain.

    Without a winner these are all, so that the rejection names every limit that is broken.
    """
    waiting = [row for row in plan.table if row.unsampled is not None]
    if not waiting or (winner := find_winner(plan)) is None:
        return waiting
    needed = [winner, *(row for row in waiting if _outranks_by_exactness(plan, row))]
    # What quantising has lost can then be measured only against one float module's results.
    if plan.needs_float_module:
        floats = (row for row in plan.table if row.quantisation is None)
        needed += [row for row in floats if row.report and row.report.checked][:1]
    # Candidates with the very same module are run together.
    modules = {row.unsampled.module_digest for row in needed if row.unsampled}
    return [row for row in waiting if row.unsampled and row.unsampled.module_digest in modules]


def _outranks_by_exactness(plan: Plan, row: CandidateRow) -> bool:
    """Return whether `row` is exact and a rival is not. On the samples it may be inexact too."""
    rivals = (
        other_row.report for other_row in plan.table if other_row.quantisation is row.quantisation
    )
    has_near_rival = any(rival and rival.checked and not rival.equal for rival in rivals)
    return has_near_rival and row.report is not None and row.report.equal
