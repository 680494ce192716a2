"""Warns if a limit on time is met by the modelled time, but perhaps not on a real chip."""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.codes import Code
from tinymlaas.contract.module.timing import TimeError
from tinymlaas.contract.results.report import CandidateReport

_UNKNOWN_ERROR_FACTOR = 2.0  # the margin that is advised where nothing was compared


def time_limit_notes(
    report: CandidateReport, max_seconds: float | None, board: str
) -> Iterator[str]:
    """Yield notes if a module meets its limit only narrowly, or only with warm caches."""
    if not (max_seconds and report.worst_milliseconds):
        return
    limit_ms = 1e3 * max_seconds
    if report.time_error is not None:
        yield from narrow_margin_notes(
            report.worst_milliseconds, limit_ms, report.time_error, board
        )
    first_ms = report.first_call.milliseconds if report.first_call else None
    if first_ms is not None and first_ms > limit_ms:
        yield Code.FIRST_CALL_TOO_SLOW(board=board, took_ms=first_ms, limit_ms=limit_ms)


def narrow_margin_notes(
    took_ms: float, limit_ms: float, error: TimeError, board: str
) -> Iterator[str]:
    """Yield a note if `took_ms` meets the limit, but by its `error` a chip may not."""
    if not 0 < took_ms <= limit_ms:
        return
    margin = limit_ms / took_ms - 1
    if error.low is None or error.high is None:
        if _UNKNOWN_ERROR_FACTOR * took_ms > limit_ms:
            yield Code.TIME_MARGIN_UNKNOWN(board=board, limit_ms=limit_ms, margin=margin)
        return
    # A negative `low` means that a chip was slower than modelled. If none was, `high` serves as
    # the margin, because the comparisons are too few to show that no chip can be slower.
    possible_ms = took_ms / (1 + error.low) if error.low < 0 else took_ms * (1 + error.high)
    if possible_ms > limit_ms:
        yield Code.TIME_MARGIN_NARROW(
            board=board, limit_ms=limit_ms, margin=margin, error=error.span, possible_ms=possible_ms
        )
