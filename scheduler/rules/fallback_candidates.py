"""Holds back fallback candidates, which are built only if the usual ones give no module.

A *spare* has a compiler's `spare_kernels`, as ``native/tvm`` does. It takes the place of the usual
kernels if they refuse the model for a reason that its summary does not show. The *reserve* are
compilers that say they cannot win this race.

A *limited* candidate is one that is told the job's limit on RAM. It is built only if the same
without the limit exceeds it, so jobs whose limits are wide enough share their modules.

The *race* is the competition of a job's candidates, and `native` is our own compiler. A row of the
table has an `item`, the task that builds it, until it has a `report`.
"""

from __future__ import annotations

from tinymlaas.contract.compiler_names import RAM_LIMIT
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.scheduler.work_items import candidate_of


def hold_back_fallbacks(table: list[CandidateRow]) -> list[CandidateRow]:
    """Return the candidate table without its fallback rows, which are attached to other rows.

    A row with fallback kernels becomes the `spare` of the row that it stands in for. A row with a
    RAM limit becomes the `limited` of the same candidate without one.
    """
    table = _hold_back_ram_limited(table)
    primary_rows = [
        row for row in table if row.item is not None and row.item.abilities.spare_kernels
    ]
    remaining_rows = []
    for row in table:
        replaced_row = next(
            (primary_row for primary_row in primary_rows if _is_fallback_for(row, primary_row)),
            None,
        )
        if replaced_row is None:
            remaining_rows.append(row)
        else:
            replaced_row.spare = row
    return remaining_rows


def _hold_back_ram_limited(table: list[CandidateRow]) -> list[CandidateRow]:
    """Attach each RAM-limited candidate to its unlimited twin, and return the remaining rows."""
    unlimited: dict[object, CandidateRow] = {}
    remaining = []
    for row in table:
        if row.item is not None:
            job = candidate_of(row.item)
            options = dict(job.task.options)
            limit = options.pop(RAM_LIMIT, None)
            # The rows of one form of the model, such as float or int8, share one summary object.
            key = (id(row.summary), job.compiler, job.task.kernels, *options.items())
            first = unlimited.setdefault(key, row)
            if limit is not None and first is not row:
                first.limited = row
                continue
        remaining.append(row)
    return remaining


def _is_fallback_for(row: CandidateRow, first: CandidateRow) -> bool:
    """Return whether candidate `row` has the fallback kernels for candidate `first`.

    The options must match too, unless `row` is already rejected.
    """
    if first.item is None or row.summary is not first.summary:
        return False
    job = candidate_of(first.item)
    spares = first.item.abilities.spare_kernels
    if row.item is not None:
        other = candidate_of(row.item)
        stands_in_for = (other.compiler, spares.get(other.task.kernels), other.task.options)
        return stands_in_for == (job.compiler, job.task.kernels, job.task.options)
    if row.report is None:
        return False
    return (row.report.compiler, spares.get(row.report.kernels)) == (job.compiler, job.task.kernels)


def _has_size(report: CandidateReport) -> bool:
    """Return whether the candidate has a linked module, or one that was found too large."""
    if report.status is CandidateStatus.REJECTED:
        return report.cause in (ReasonCode.TOO_LARGE, ReasonCode.OVER_LIMIT)
    return report.status is CandidateStatus.VERIFIED or (
        report.status is CandidateStatus.BUILT and report.flash_bytes is not None
    )


def _is_refusal(report: CandidateReport) -> bool:
    return report.status is CandidateStatus.REJECTED and not _has_size(report)


def activate_fallbacks(plan: Plan, finished: CandidateRow) -> list[CandidateRow]:
    """Add to the table, and return, the fallback candidates that a finished candidate calls for."""
    return [*_activate_ram_limited(plan, finished), *_replace_with_fallback(plan, finished)]


def may_exceed_ram_limit(report: CandidateReport, limits: Limits) -> bool:
    """Return whether a candidate exceeds the limit on RAM, or was stopped before that was known."""
    if limits.ram_bytes is None:
        return False
    return report.cause is ReasonCode.OVER_LIMIT or (report.ram_bytes or 0) > limits.ram_bytes


def _activate_ram_limited(plan: Plan, finished: CandidateRow) -> list[CandidateRow]:
    """Add and return the RAM-limited twin of `finished`, if that has exceeded the limit on RAM."""
    row = finished.limited
    report = finished.built or finished.report
    finished.limited = None
    if row is None or row.item is None or report is None:
        return []
    if not _has_size(report) or not may_exceed_ram_limit(report, plan.order.race.limits):
        return []
    flash = plan.order.race.limits.flash_bytes
    if plan.has_loss_limit and flash is not None and (report.flash_bytes or 0) > flash:
        return []  # less RAM takes no less flash, and a smaller model follows
    finished.raced_limited = row
    plan.table.insert(plan.table.index(finished) + 1, row)
    plan.rows_by_build[row.item.digest] = row
    return [row]


def _replace_with_fallback(plan: Plan, finished: CandidateRow) -> list[CandidateRow]:
    """Replace a candidate that rejected the model by its fallback, and return that fallback."""
    spare = finished.spare
    report = finished.report
    finished.spare = None
    if spare is None or report is None or not _is_refusal(report):
        return []
    index = plan.table.index(finished)
    if spare.item is None:  # it says that these kernels are not installed
        plan.table.insert(index + 1, spare)
        return []
    spare.refusal = report.reasons
    plan.table[index] = plan.rows_by_build[spare.item.digest] = spare
    return [spare]


def activate_reserve_compilers(plan: Plan) -> bool:
    """Add the compilers held in reserve if no other candidate produced a module of any size.

    Those that `native` outpaces come first, as soon as it has no module within the limits.
    Return whether any were added.
    """
    left_out = plan.left_out
    if not left_out.reserve or plan.pending_builds():
        return False
    sized = [(row, row.report) for row in plan.table if row.report and _has_size(row.report)]
    own_compiler = left_out.own_compiler
    usable = (report for row, report in sized if not plan.broken_limits_of(row))
    if own_compiler and any(
        report.compiler == own_compiler.name and _fits(report) for report in usable
    ):
        return False
    # The rest of the reserve is added only if no module was made, and no outpaced compiler is left.
    rows = left_out.outpaced if sized or left_out.outpaced else left_out.reserve
    plan.table += rows
    plan.rows_by_build |= {row.item.digest: row for row in rows if row.item is not None}
    left_out.reserve = tuple(row for row in left_out.reserve if row not in rows)
    left_out.outpaced = ()
    return bool(rows)


def _fits(report: CandidateReport) -> bool:
    return report.status is not CandidateStatus.REJECTED
