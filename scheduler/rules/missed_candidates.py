"""Adds a note when a job has a module, but not the one that its user may expect.

The table of candidates has the same facts, but a client that reads only the state would not know
that a better module may exist.
"""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.accelerators import COMPILER_OF, NPUS
from tinymlaas.contract.codes import Code
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    name_of,
)
from tinymlaas.scheduler.rules.plan import Plan
from tinymlaas.targets.unused_npus import find_unused_npu

_MAX_REASON_CHARS = 300  # the candidate's report has all of it


def missed_candidate_notes(plan: Plan, result: CompileResult) -> Iterator[str]:
    """Yield notes for the user: an option, data or a chip is unused, or candidates failed."""
    if result.chosen is None:
        return
    winner = result.candidates[result.chosen]
    # Options of the order that the winner's compiler does not have.
    for name, value in sorted(plan.order.options.items()):
        if name not in winner.options:
            yield Code.OPTION_NOT_USED(name=name, value=value, compiler=winner.compiler)
    if plan.order.data is not None and plan.model.trained is None and not winner.checked:
        yield Code.NO_ACCURACY(why="the module could not be run here, so --data was not used on it")
    board = next((row.board for row in plan.table if row.board), None)
    if board is not None and (npu := find_unused_npu(board)):
        yield Code.NPU_NOT_USED(board=board.name, npu=npu)
    # The board's accelerator is unused because its compiler is missing or has failed.
    accelerator = board.accelerator if board else ""
    accelerator_compiler = COMPILER_OF.get(accelerator)
    unusable = [
        report
        for report in result.candidates
        if report.compiler == accelerator_compiler and _is_farm_fault(report)
    ]
    if accelerator_compiler and unusable and winner.compiler != accelerator_compiler:
        reason = shorten_first_reason(unusable[-1])
        yield Code.ACCELERATOR_UNUSED(chip=accelerator, compiler=accelerator_compiler, why=reason)
    # The names of the other failed candidates, grouped by reason.
    failed: dict[str, list[str]] = {}
    for candidate in result.candidates:
        is_for_other_chip = (
            candidate.compiler != accelerator_compiler
            and candidate.compiler in COMPILER_OF.values()
        )
        is_noted_above = candidate in unusable and winner.compiler != accelerator_compiler
        if (
            candidate.status is CandidateStatus.FAILED
            and not is_for_other_chip
            and not is_noted_above
        ):
            failed.setdefault(shorten_first_reason(candidate), []).append(name_of(candidate))
    for reason, names in failed.items():
        yield Code.CANDIDATES_FAILED(candidates=" and ".join(names), why=reason)


def why_npu_is_ruled_out(plan: Plan) -> str | None:
    """Return a message once no candidate for the board's NPU can win any more; until then None."""
    board = next((row.board for row in plan.table if row.board), None)
    chip = board.accelerator if board else ""
    if chip not in NPUS:
        return None
    compiler = COMPILER_OF[chip]
    if any(row.item is not None and row.item.pool == compiler for row in plan.table):
        return None
    reasons = []
    for row in plan.table:
        if (report := row.report) is None or report.compiler != compiler:
            continue
        if report.status not in (CandidateStatus.VERIFIED, CandidateStatus.BUILT):
            reasons.append(shorten_first_reason(report))
        elif broken := plan.broken_limits_of(row):
            reasons.append(broken[0])
        else:
            return None
    # The rows of a quantised model come last, and the float model's reason is that it is float.
    return (
        Code.ACCELERATOR_UNUSED(chip=chip, compiler=compiler, why=reasons[-1]) if reasons else None
    )


def _is_farm_fault(report: CandidateReport) -> bool:
    """Return whether a candidate is missing because of the farm or machine, not the model."""
    # A report without kernels stands for a compiler that is not installed or has no pool.
    return report.status is CandidateStatus.FAILED or not report.kernels


def shorten_first_reason(report: CandidateReport) -> str:
    """Return the beginning of a candidate's first reason, for a note."""
    reason = next(iter(report.reasons), "no reason was given")
    return reason if len(reason) <= _MAX_REASON_CHARS else f"{reason[:_MAX_REASON_CHARS]}…"
