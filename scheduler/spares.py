"""Holds back the candidates that are built only if others make no module.

A *spare* is ``native/tvm``: it takes the place of ``native/portable`` if that refuses the model,
which its summary does not show. The *reserve* are compilers that say they cannot win this race.
"""

from __future__ import annotations

from tinymlaas.contract.compiler_names import NATIVE, PORTABLE, WITH_TVM
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.report import CandidateReport, CandidateStatus
from tinymlaas.scheduler.candidates import candidate_of
from tinymlaas.scheduler.jobs import CandidateRow, Plan


def without_spares(table: list[CandidateRow]) -> list[CandidateRow]:
    """Return `table` without ``native/tvm``, whose rows become the `spare` of the others."""
    firsts = [row for row in table if row.need is not None and _kernels(row) == PORTABLE]
    for spare in (row for row in table if _kernels(row) == WITH_TVM):
        first = next((row for row in firsts if _is_spare(spare, row)), None)
        if first is not None:
            first.spare = spare
    return [row for row in table if _kernels(row) != WITH_TVM]


def _kernels(row: CandidateRow) -> str:
    """Return the kernels of a row of our own compiler; nothing for other rows."""
    if row.need is not None:
        job = candidate_of(row.need)
        return job.task.kernels if job.compiler == NATIVE else ""
    return row.report.kernels if row.report and row.report.compiler == NATIVE else ""


def _is_spare(spare: CandidateRow, first: CandidateRow) -> bool:
    """Return whether both are for the same model and options. A rejection has any options."""
    if first.need is None or spare.summary is not first.summary:
        return False
    options = candidate_of(first.need).task.options
    return spare.need is None or candidate_of(spare.need).task.options == options


def _has_size(report: CandidateReport) -> bool:
    """Return whether the candidate has a linked module, or one that was found too large."""
    if report.status is CandidateStatus.REJECTED:
        return report.cause is ReasonCode.TOO_LARGE
    return report.status is CandidateStatus.VERIFIED or (
        report.status is CandidateStatus.BUILT and report.flash_bytes is not None
    )


def _is_refusal(report: CandidateReport) -> bool:
    return report.status is CandidateStatus.REJECTED and not _has_size(report)


def called_up(plan: Plan, place: CandidateRow) -> list[CandidateRow]:
    """Put the spare of a candidate that has refused the model in its place, and return it."""
    spare, report, place.spare = place.spare, place.report, None
    if spare is None or report is None or not _is_refusal(report):
        return []
    at = plan.table.index(place)
    if spare.need is None:  # it says that TVM is missing
        plan.table.insert(at + 1, spare)
        return []
    plan.table[at] = plan.places[spare.need.action] = spare
    return [spare]


def reserve_called_up(plan: Plan) -> bool:
    """Add the reserve to a finished race in which no candidate got as far as a size."""
    if not plan.reserve or plan.open() or any(map(_has_size, plan.reports())):
        return False
    plan.table += plan.reserve
    plan.places |= {row.need.action: row for row in plan.reserve if row.need is not None}
    plan.reserve = []
    return True
