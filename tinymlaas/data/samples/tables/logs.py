"""Reads a sensor's log, a table with a row for each reading, as the signal that a model takes.

`column_roles` has chosen the columns. Time stamps never reach the model unless the user names them:
they give the order of the rows, and the rate. "Playback" is feeding the readings to a model at an
even rate, without the log's gaps.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.front_ends.sensor import RATE_TOLERANCE
from tinymlaas.contract.quoting import quote_argument
from tinymlaas.contract.requests.option_parsers import write_columns
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.resampling import resample
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.clocks import TimeColumn
from tinymlaas.data.samples.tables.column_roles import ColumnRoles
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, Table, UnfitLog
from tinymlaas.data.samples.tables.time_columns import find_unusual_times
from tinymlaas.data.samples.tables.time_stamps import (
    LogTiming,
    UnitGuess,
    check_timing,
    describe_unit,
    measure_rate,
    note_unchecked_rate,
)
from tinymlaas.models.arrays import Array
from tinymlaas.models.column_names import to_key

# A log is resampled only if that changes its length by this many readings. Less is only jitter.
_MIN_DRIFT_READINGS = 0.5
_MAX_RATIO = 100  # between two rates; beyond it a unit is wrong
_MAX_VALUES = 1 << 26  # after resampling


@dataclass(frozen=True)
class LogClock:
    """Maps the time of a log's playback to the log's own time stamps.

    Attributes:
        start: The log's time at the start of the playback.
        lags: [2, points], in seconds: playback times, and how far the log's clock is ahead at each.
    """

    start: float
    lags: Array


class Stamps(NamedTuple):
    """A column of time stamps: its `heading`, its `values`, and their `unit` if that is stated."""

    heading: str
    values: Array
    unit: str | None


def find_stamps(table: Table, roles: ColumnRoles) -> Stamps | None:
    """Return a log's time stamps, preferably those with a unit; None if it has none."""
    names = table.columns or [f"column {position + 1}" for position in table.file_positions]
    clocks = [
        Stamps(names[x], table.values[:, x], headings.time_unit(names[x])) for x in roles.times
    ]
    if (clock := table.clock) is not None and not clock.unreadable:
        clocks.append(Stamps(clock.heading, clock.seconds, "s"))
    return next((stamps for stamps in clocks if stamps.unit), clocks[0] if clocks else None)


def find_log_rate(table: Table, roles: ColumnRoles) -> tuple[float, UnitGuess | None] | None:
    """Return the rate in hertz that a log's time stamps show, and any guess of their unit."""
    stamps = find_stamps(table, roles)
    if stamps is None or (measured := measure_rate(stamps.values, stamps.unit)) is None:
        return None
    if stamps.unit:
        return measured[0], table.unit_guess
    return measured[0], describe_unit(stamps.heading, stamps.values, *measured)


def find_time_span(table: Table, roles: ColumnRoles) -> tuple[float, float] | None:
    """Return a log's earliest and latest time stamp, in its own unit; None if it has none.

    Of several clocks, the one with the largest values is taken: a date, and not an uptime.
    """
    clocks = [table.values[:, column] for column in roles.times]
    clocks += [] if table.clock is None else [table.clock.seconds]
    finite_clocks = (stamps[np.isfinite(stamps)] for stamps in clocks)
    return max(((float(x.min()), float(x.max())) for x in finite_clocks if len(x)), default=None)


def describe_column_use(table: Table, roles: ColumnRoles, signal: ColumnSelection) -> list[str]:
    """Return remarks on which columns were used, and which were not."""
    if signal.are_roles_shown:
        return []
    names = [name[:40] for name in table.columns] or [
        str(position + 1) for position in table.file_positions
    ]
    used = set(roles.data)
    times = [column for column in roles.times if column not in used]
    unused = [
        column
        for column in range(len(names))
        if column not in used and column not in (*times, roles.label)
    ]
    # The first column of time is reported as such, and any others as unused.
    clocks = [names[column] for column in times[:1]]
    if not clocks and table.clock is not None and np.isfinite(table.clock.seconds).any():
        clocks = [table.clock.heading[:40]]
    remarks = [f"the column '{name}' is the time and was ignored as an input" for name in clocks]
    unused = sorted((*unused, *times[1:]))
    if roles.label is not None and table.unlabelled and not table.are_labels_settled:
        remarks.append(
            f"the labels are those in '{names[roles.label]}'; to use those in "
            f"'{table.label_column[:40]}', name it with --label-column"
        )
    # List the input columns unless they are plainly all columns in the file's order.
    is_moved = roles.data != sorted(roles.data)
    is_log = table.columns and len(roles.data) == signal.width
    if signal.columns or unused or is_log or (is_moved and signal.known_headings):
        rest = f"; not used: {join_names([names[column] for column in unused])}" if unused else ""
        remarks.append(
            "columns used, in this order: "
            f"{join_names([names[column] for column in roles.data])}{rest}"
        )
    elif signal.tells_position and table.columns and not roles.by_name:
        input_headings = [table.columns[column] for column in roles.data]
        remarks += describe_use_by_position(input_headings, signal.known_headings)
    if is_moved and not signal.columns and not roles.by_name:
        as_written = write_columns(names[column] for column in sorted(roles.data)[:12])
        remarks.append(
            "the axes were put in the order x, y, z; if the model was trained on the file's order, "
            f"give --columns {quote_argument(as_written)}"
        )
    return remarks


def describe_use_by_position(
    input_headings: Sequence[str], known_headings: Sequence[str]
) -> list[str]:
    """Return a note that columns are read by position, if some `input_headings` are unknown."""
    if len(input_headings) < 2 or {*map(to_key, input_headings)} <= {*map(to_key, known_headings)}:
        return []
    return [Code.READ_BY_POSITION(columns=join_names([heading[:40] for heading in input_headings]))]


def _best_time_column(
    table: Table, roles: ColumnRoles, rate: float | None
) -> tuple[str, LogTiming]:
    """Choose a log's time column, preferably one with a unit; return its heading and its timing."""
    clocks = [(table.columns[position], table.values[:, position]) for position in roles.times]
    stamps = [(heading, column, headings.time_unit(heading)) for heading, column in clocks]
    if (clock := table.clock) is not None and not clock.unreadable:
        stamps.append((clock.heading, _to_seconds(clock, rate), "s"))
    if not stamps and clock is not None:
        reason = f"{clock.unreadable[:40]!a} in '{clock.heading[:40]}' is not a time: write seconds"
        return "", LogTiming(remarks=(note_unchecked_rate(rate, reason),))
    if not stamps and rate is not None:
        reason = "no column is headed as the time: give that of the stamps the heading 'time'"
        for position in find_unusual_times(table, (*roles.data, roles.label)):
            reason = (
                f"the stamps in column {table.name_column(position)[:40]} lack the heading 'time'"
            )
        return "", LogTiming(remarks=(note_unchecked_rate(rate, reason),))
    if not stamps or len(table.values) < 2:
        return "", LogTiming()
    heading, column, unit = next((candidate for candidate in stamps if candidate[2]), stamps[0])
    return heading, check_timing(column, table.lines, heading, unit, rate)


def _to_seconds(clock: TimeColumn, rate: float | None) -> Array:
    """Return a log's time stamps in seconds.

    A stamp like 07:30 is read as mm:ss or as hh:mm, whichever better matches the sample `rate`.
    """
    finite_seconds = clock.seconds[np.isfinite(clock.seconds)]
    if not clock.may_be_hours or rate is None:
        return clock.seconds
    rate_ratio = len(finite_seconds) / max(float(np.ptp(finite_seconds)), 1.0) / rate
    # The ratio is near 1 for mm:ss and near 60 for hh:mm; √60 is their geometric mean.
    return clock.seconds * 60 if rate_ratio > 60**0.5 else clock.seconds


def compare_clock(table: Table, roles: ColumnRoles, rate: float) -> LogClock | None:
    """Compare a log's time stamps with its playback at `rate` Hz; None if they cannot be used.

    The two drift apart because gaps are not played, and because a sensor may be slightly off its
    rate without being resampled.
    """
    _, timing = _best_time_column(table, roles, rate)
    if timing.seconds is None and table.slots is not None:  # damaged lines have taken time too
        timing = replace(timing, seconds=table.slots / (timing.rate or rate))
    if timing.seconds is None:
        return None
    # Of rows that share a coarse time stamp, only the first was read at that time.
    rows = np.flatnonzero(np.diff(timing.seconds, prepend=-1.0))
    rows = rows[1:] if rows[1] > 1 else rows
    playback_seconds = rows / (timing.rate or rate)
    lead_seconds = timing.seconds[rows] - playback_seconds
    # A long log needs only the points between which the lag changes by a step of time.
    changes = np.diff(np.rint(lead_seconds * rate), prepend=np.inf, append=np.inf) != 0
    lags = np.stack([playback_seconds, lead_seconds - lead_seconds[0]])[
        :, changes[:-1] | changes[1:]
    ]
    return LogClock(timing.start + float(lead_seconds[0]), lags)


def order_and_resample(
    table: Table, roles: ColumnRoles, rate: float | None, name: str, *, is_complete: bool
) -> tuple[Array, Array, list[str]]:
    """Reverse a log that runs backwards, and resample it to `rate` Hz if it has another rate.

    `is_complete` says that the table has all rows of its file. Returns the readings as [readings,
    width], the table's row that is nearest to each, and remarks for the user.

    Raises:
        UnfitLog: the log runs backwards and was not read whole, or it cannot be resampled.
    """
    values = table.values[:, roles.data]
    rows = np.arange(len(table.values))
    heading, timing = _best_time_column(table, roles, rate)
    remarks = [about_file(name, remark) for remark in timing.remarks]
    if timing.reversed:
        if not is_complete:
            raise UnfitLog(
                f"{name}: has its newest row first, and is too large to reverse: sort it by time"
            )
        values = values[::-1]
        rows = rows[::-1]
    # Resample only if both rates are known, and differ by more than jitter or lost lines explain.
    if timing.rate is None or rate is None:
        return values, rows, remarks
    if abs(rate / timing.rate - 1) * len(rows) < _MIN_DRIFT_READINGS:
        return values, rows, remarks
    if table.slots is not None:  # with jitter, a damaged line may not show as a gap
        fastest = timing.rate * np.ptp(table.slots) / (len(rows) - 1)
        if timing.rate < rate <= fastest * (1 + RATE_TOLERANCE):
            return values, rows, remarks
    finding = f"{name}: its time stamps show {timing.rate:.4g} Hz"
    ratio = rate / timing.rate
    if not 1 / _MAX_RATIO <= ratio <= _MAX_RATIO or values.size * ratio > _MAX_VALUES:
        raise UnfitLog(
            f"{finding}, too far from the model's {rate:g} Hz to resample it: check the unit in "
            f"the heading '{heading[:40]}'"
        )
    if not np.isfinite(values).all():
        raise UnfitLog(
            f"{finding}, not {rate:g} Hz, and missing values cannot be resampled. Fill them in "
            "first"
        )
    values = resample(values, timing.rate, rate, name)
    nearest = np.rint(np.arange(len(values)) / ratio).astype(np.intp).clip(max=len(rows) - 1)
    return values, rows[nearest], [*remarks, f"{finding}, so it was resampled to {rate:g} Hz"]
