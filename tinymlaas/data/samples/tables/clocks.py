"""Reads time stamps that are written as text: dates, times of day, and minutes with seconds."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache

import numpy as np

from tinymlaas.models.arrays import Array

DAY_SECONDS = 86_400.0
_MAX_CELL_CHARS = 60
# A step within this share of a clock's whole period has passed midnight or the full hour.
_WRAP_TOLERANCE = 0.02
_MONTHS = "jan feb mar apr may jun jul aug sep oct nov dec"
# A date, a time, or both. The time is a:b or a:b:c, and `half` is AM or PM.
_STAMP = re.compile(
    r"(?P<date>\w{1,9}[-/. ]+\w{1,9}[-/., ]+\d{1,4}(?=$|[T ,_]))?[T ,_]*"
    r"(?:(?P<a>\d{1,6}):(?P<b>\d\d?)(?::(?P<c>\d\d?))?(?:[.,:](?P<fraction>\d+))?"
    r" ?(?P<half>[AP]M)? ?(?:Z|UTC|GMT)?)?",
    re.IGNORECASE | re.ASCII,
)
_ZONE = re.compile(r":\d.*(?:Z|UTC|GMT|[+-]\d\d(?::?\d\d)?)$", re.IGNORECASE)
_SERIAL_MONITOR = re.compile(r"(\d\d:\d\d:\d\d[.:]\d{3}) -> ?")
CLOCK_WORDS = "(?:elapsed|(?:time)?stamp)?"
"""What may follow "start" or "end" in a heading to name the clock of a list of labels."""
_LOOKED_AT = 60  # the number of lines that are searched for the Serial Monitor's stamps


@dataclass(frozen=True)
class TimeColumn:
    """A column of time stamps as `seconds`, with NaN for each that is missing or unreadable.

    If most cells are no times, `unreadable` is the first of them. With `may_be_hours`, the stamps
    look like ``07:30``: they were read as minutes and seconds, but may be hours and minutes.
    It `is_spare` if another column has the time as numbers, and `is_local` if it states no zone.
    """

    heading: str
    seconds: Array
    unreadable: str = ""
    may_be_hours: bool = False
    is_spare: bool = False
    is_local: bool = False


def find_named_clock(headings: Iterable[str]) -> str:
    """Return "elapsed" if `headings` count from a log's first reading, "stamp" if by its stamps."""
    text = " ".join(headings).lower()
    return next((clock for clock in ("elapsed", "stamp") if clock in text), "")


def read_clock(heading: str, cells: Sequence[str]) -> TimeColumn:
    """Read successive time stamps. A time of day counts on after midnight.

    Whether 03/04 is in March or in April matters only between days, where the order is taken in
    which the stamps lie closer together.
    """
    # One row reads the dates with the day first, and one with the month first. The row with fewer
    # unreadable stamps wins, and then the one with the smaller steps.
    by_date_order = np.array([_parse_stamp(cell) for cell in cells]).reshape(-1, 2).T
    seconds = min(
        by_date_order, key=lambda times: (np.isnan(times).sum(), np.nansum(abs(np.diff(times))))
    )
    is_readable = np.isfinite(seconds)
    unreadable_cells = [cells[row] for row in np.flatnonzero(~is_readable) if cells[row]]
    unreadable = unreadable_cells[0] if len(unreadable_cells) > is_readable.sum() else ""
    first_stamp = cells[int(is_readable.argmax())] if is_readable.any() else ""
    two_fields = re.fullmatch(r"\d+:\d+([.,]\d+)?", first_stamp)
    steps = np.diff(seconds[is_readable])
    wrap_seconds = np.zeros(is_readable.sum())
    # Undo the clock's wrapping. Stamps a:b were read as minutes and seconds, so they wrap after
    # 3,600 if they are that, and after 24 × 60 if they are really hours and minutes.
    for period in (3600.0, DAY_SECONDS / 60) if two_fields else (DAY_SECONDS,):
        if is_readable.any() and seconds[is_readable].max() < period:
            has_wrapped = abs(abs(steps) - period) < _WRAP_TOLERANCE * period
            wrap_seconds[1:] -= period * np.cumsum(np.sign(steps) * has_wrapped)
    seconds[is_readable] += wrap_seconds
    may_be_hours = bool(two_fields and not two_fields[1])
    is_local = _ZONE.search(first_stamp) is None
    return TimeColumn(heading, seconds, unreadable, may_be_hours, is_local=is_local)


def is_stamp(cell: str) -> bool:
    """Return whether a cell has a date or a time that `read_clock` reads."""
    return not np.isnan(_parse_stamp(cell)).all()


def strip_serial_monitor(lines: list[str]) -> tuple[list[str], list[str] | None]:
    """Remove what "Show timestamp" of Arduino's Serial Monitor puts before each line.

    Returns the lines and their stamps; or the same lines and None if they have no such stamps.
    """
    if "->" not in "".join(lines[:_LOOKED_AT]):
        return lines, None
    head = [line for line in lines[:_LOOKED_AT] if line.strip()]
    if 2 * sum(_SERIAL_MONITOR.match(line) is not None for line in head) <= len(head):
        return lines, None
    matches = list(map(_SERIAL_MONITOR.match, lines))
    rest = [
        line[match.end() :] if match else line for line, match in zip(lines, matches, strict=True)
    ]
    return rest, [match[1] if match else "" for match in matches]


def _parse_stamp(cell: str) -> tuple[float, float]:
    """Return a stamp's seconds if its day comes before its month, and if it comes after."""
    if len(cell) > _MAX_CELL_CHARS or not cell or cell.isdecimal():
        return np.nan, np.nan
    try:
        # Colons at the places 2 and 5 mark a time without a date, as in 12:30:00.
        moment = datetime.fromisoformat(f"1970-01-01T{cell}" if cell[2:6:3] == "::" else cell)
    except ValueError:
        pass
    else:
        seconds = moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
        return seconds, seconds
    if (match := _STAMP.fullmatch(cell)) is None or not (match["date"] or match["a"]):
        return np.nan, np.nan
    a, b, c = (int(match[part] or 0) for part in "abc")
    if match["half"]:
        a = a % 12 + 12 * (match["half"].upper() == "PM")
    begins_with_hours = match["c"] or match["date"] or match["half"]
    seconds = (3600 * a + 60 * b + c if begins_with_hours else 60 * a + b) + float(
        f"0.{match['fraction'] or 0}"
    )
    day_first, month_first = _parse_date(match["date"]) if match["date"] else (0.0, 0.0)
    return day_first + seconds, month_first + seconds


@lru_cache(maxsize=64)
def _parse_date(text: str) -> tuple[float, float]:
    """Return the seconds at which a date begins; see `_parse_stamp` for the two results."""
    first, second, third = re.split(r"[-/., ]+", text.casefold())
    if len(first) == 4 and first.isdecimal():
        return (_start_of_day(first, second, third),) * 2
    return _start_of_day(third, second, first), _start_of_day(third, first, second)


def _start_of_day(year: str, month: str, day: str) -> float:
    try:
        number = int(month) if month.isdecimal() else _MONTHS.split().index(month[:3]) + 1
        return datetime(
            # A year of two digits is in this century.
            int(year) + 2000 * (len(year) < 3),
            number,
            int(day),
            tzinfo=UTC,
        ).timestamp()
    except ValueError:
        return np.nan
