"""Chooses the one clock by which a list of labels gives its times in all logs.

A clock is "elapsed" if it counts from each log's first reading, "stamp" if it is the log's own
time stamps, and "day" if it is their times of day.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import product
from typing import NamedTuple

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.folders.index_files import IndexRow
from tinymlaas.data.samples.tables.clocks import DAY_SECONDS

END_TOLERANCE_SECONDS = 0.05
"""A row may end this long after its log, or one reading after it if that is longer."""
_MAX_SHIFT_SHARE = 0.1  # of the shortest take, between two clocks that both fit
_CLOCKS = {
    "elapsed": "count from each log's first reading",
    "stamp": "are the logs' own time stamps",
    "day": "are the logs' times of day",
}
_ADVICE = (
    "head the column start_elapsed if they count from the first reading, or start_stamp if they "
    "are the log's own time stamps"
)


class LogSpan(NamedTuple):
    """The `first_stamp` of a log, if it has any, its `length` and its `period`, in seconds."""

    first_stamp: float | None
    length: float
    period: float

    def find_origin(self, clock: str) -> float:
        """Return the time of the first reading by a `clock`."""
        stamp = self.first_stamp or 0.0
        return {"stamp": stamp, "day": stamp % DAY_SECONDS}.get(clock, 0.0)

    def has_start(self, row: IndexRow, clock: str) -> bool:
        """Return whether a `row` begins within the log by a `clock`."""
        origin = self.find_origin(clock)
        return row.start is None or -self.period <= row.start - origin < self.length

    def has_end(self, row: IndexRow, clock: str, rivals: Sequence[str]) -> bool:
        """Return whether a `row` ends within the log by a `clock`, or may have been rounded up.

        An end speaks for one of the `rivals` only if it is late by half of their difference.
        """
        origin = self.find_origin(clock)
        shift = max(self.find_origin(rival) - origin for rival in rivals)
        limit = self.length + max(END_TOLERANCE_SECONDS, self.period, shift / 2)
        return row.end is None or 0 <= row.end - origin <= limit


def choose_clocks(rows: Iterable[tuple[IndexRow, LogSpan]], notes: list[str]) -> dict[str, str]:
    """Return the clock of each list that the `rows` come from, by its name, and state it.

    Label tracks, which have the rows of one log each, count as one list.

    Raises:
        UsageError: no clock fits a whole list, or two do and give different takes.
    """
    by_source = defaultdict[str, list[tuple[IndexRow, LogSpan]]](list)
    for row, span in rows:
        by_source[row.source].append((row, span))
    lists = defaultdict[str, list[str]](list)
    for source, source_rows in by_source.items():
        lists[source if len({row.file for row, _ in source_rows}) > 1 else ""].append(source)
    clocks = dict[str, str]()
    for sources in lists.values():
        name = sources[0] + (f" and {len(sources) - 1:,} more" if sources[1:] else "")
        clock = _choose_clock(name, [pair for source in sources for pair in by_source[source]])
        notes.append(f"the times in {name} {_CLOCKS[clock]}")
        clocks |= dict.fromkeys(sources, clock)
    return clocks


def _choose_clock(name: str, rows: Sequence[tuple[IndexRow, LogSpan]]) -> str:
    named_clocks = {row.clock for row, _ in rows} - {""}
    if len(named_clocks) > 1:
        raise UsageError(
            f"{name}: the headings of the times name different clocks, such as start_elapsed and "
            "start_stamp. Use the same heading in all these lists"
        )
    if named_clocks == {"elapsed"}:
        return "elapsed"
    if named_clocks and (row := next((x for x, span in rows if span.first_stamp is None), None)):
        raise UsageError(
            f"{row.location}: has time stamps, but {row.file} has no column of rising time stamps "
            "to match them with. Head that log's time column as in time_ms, or write first_row "
            "and last_row instead of times"
        )
    candidates = ["stamp", "day"] if named_clocks else [*_CLOCKS]
    clocks = candidates
    deciding_row = rows[0][0]
    for row, span in rows:
        # A row that lies outside its log by every clock is reported when the log is cut.
        own_clocks = [clock for clock in candidates if span.has_start(row, clock)] or candidates
        if not (common := [clock for clock in clocks if clock in own_clocks]):
            raise UsageError(
                f"{row.location}: fits its log only if the times {_CLOCKS[own_clocks[0]]}, and "
                f"{deciding_row.location} only if they {_CLOCKS[clocks[0]]}: "
                f"correct one, or {_ADVICE}"
            )
        deciding_row = deciding_row if common == clocks else row
        clocks = common
    clocks = [
        x for x in clocks if all(span.has_end(row, x, clocks) for row, span in rows)
    ] or clocks
    lengths = [(row.end or span.length) - (row.start or 0) for row, span in rows]
    # The marks of a detector may all be points in time, which have no length.
    max_shift = min((_MAX_SHIFT_SHARE * x for x in lengths if x > 0), default=END_TOLERANCE_SECONDS)
    for clock, (row, span) in product(clocks[1:], rows):
        shift = abs(span.find_origin(clock) - span.find_origin(clocks[0]))
        # Many loggers stamp their first reading with one period, and not with 0.
        if shift > max_shift and round(shift / span.period) > 1 and span.has_start(row, clock):
            raise UsageError(
                f"{name}: its times fit two clocks, which differ by {shift:.4g} seconds in "
                f"{row.file}. To choose one, {_ADVICE}"
            )
    return clocks[0]
