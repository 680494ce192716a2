"""Joins the tables of sensors that were logged into files of their own, by their time stamps.

The fastest sensor keeps its readings, so nothing has to be filtered out. The others are computed
at its time stamps. A reading is left out unless all sensors were recording at that time.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import RATE_TOLERANCE
from tinymlaas.contract.requests.file_pattern import split_sensor
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.resampling import resample
from tinymlaas.data.samples.tables import column_patterns, headings
from tinymlaas.data.samples.tables.clock_offsets import (
    SensorSpan,
    find_shifts,
    refuse_disjoint_spans,
)
from tinymlaas.data.samples.tables.column_roles import find_reading_columns
from tinymlaas.data.samples.tables.equal_stamps import count_packet_readings, spread_equal_stamps
from tinymlaas.data.samples.tables.parsed_table import Table
from tinymlaas.data.samples.tables.sensor_turns import is_shared_heading
from tinymlaas.data.samples.tables.time_columns import find_unusual_times
from tinymlaas.data.samples.tables.time_stamps import (
    UnitGuess,
    describe_unit,
    measure_rate,
    runs_backwards,
)
from tinymlaas.models.arrays import Array, take_rows

_TIME_HEADING = "time (s)"
# A step of more periods is a gap. Across a shorter one, up to two lost readings are interpolated.
_MAX_STEP_PERIODS = 3.5
# A step of more periods has lost a reading, and a shorter one is jitter.
_MAX_JITTER_PERIODS = 1.75
_MAX_ROUNDING_PERIODS = 1e-4  # between times that are the same, but were computed
_AVERAGED_STAMPS = 31
# Packets that overtake each other go back less far. A longer jump is a clock that starts anew.
_MAX_DISORDER_SECONDS = 0.5
# At this many times its rate, a straight line between a signal's readings is off by under 2%.
_OVERSAMPLING = 8
_MAX_VALUES = 1 << 26  # of the joined table, and of one oversampled sensor
# A note is added if a sensor loses more than this share of its readings.
_MAX_UNTOLD_LOSS = 0.1
_MIN_COMMON_READINGS = 2


class _Clock(NamedTuple):
    """The `seconds` of each row by one column of time stamps, and the `rate` that they show.

    It has a `guess` unless its unit is stated, and `is_local` if it has dates without a zone.
    """

    seconds: Array
    rate: float
    guess: UnitGuess | None
    is_local: bool


@dataclass(frozen=True)
class SensorLog:
    """The `table` of one `sensor`, from the file `name`, with its rows in the order of time.

    `seconds` has the time of each row, and `time_columns` all columns with time stamps. Rows may
    share a time until the logs are joined.
    If `seconds` count from the file's beginning, `origin` is that time by another clock, if any.
    `correction` is the user's for its clock. For `guess` and `is_local`, see `_Clock`.
    """

    sensor: str
    correction: str
    name: str
    table: Table
    seconds: Array
    rate: float
    time_columns: Sequence[int]
    guess: UnitGuess | None
    is_local: bool
    origin: float | None

    def to_span(self) -> SensorSpan:
        """Return when it was recording."""
        return SensorSpan(
            self.sensor,
            self.correction,
            self.name,
            float(self.seconds[0]),
            float(self.seconds[-1]),
            1 / self.rate,
            is_local=self.is_local,
        )

    def find_nearest_rows(self, times: Array) -> Array:
        """Return the row that is nearest to each of the `times`."""
        positions = np.interp(times, self.seconds, np.arange(len(self.seconds)))
        return np.asarray(np.rint(positions).astype(np.intp))

    def list_stretches(self, max_periods: float = _MAX_STEP_PERIODS) -> list[slice]:
        """Return the runs of rows between steps of more than `max_periods`."""
        starts = np.flatnonzero(np.diff(self.seconds) * self.rate > max_periods) + 1
        return [slice(*ends) for ends in pairwise([0, *starts.tolist(), len(self.seconds)])]

    def remove_jitter(self) -> Array:
        """Return `seconds` as a moving average: a sensor is steadier than its time stamps."""
        even_seconds = self.seconds.copy()
        weights = np.full(_AVERAGED_STAMPS, 1 / _AVERAGED_STAMPS)
        for rows in self.list_stretches(_MAX_JITTER_PERIODS):
            if len(stamps := self.seconds[rows]) > _AVERAGED_STAMPS:
                line = np.linspace(stamps[0], stamps[-1], len(stamps))
                deviations = np.pad(stamps - line, _AVERAGED_STAMPS // 2, "reflect")
                even_seconds[rows] = line + np.convolve(deviations, weights, "valid")
        return np.maximum.accumulate(even_seconds)

    def covers(self, times: Array) -> Array:
        """Mark the `times` at which the sensor was recording."""
        margin = 0.01 / self.rate  # for rounded stamps
        bounds = [
            (self.seconds[rows.start] - margin, self.seconds[rows.stop - 1] + margin)
            for rows in self.list_stretches()
        ]
        return np.asarray(np.searchsorted(np.ravel(bounds), times) % 2 == 1)


def has_time_stamps(table: Table) -> bool:
    """Return whether a log has a clock by which it can be joined with others."""
    return bool(_list_clocks(table, _find_time_columns(table), None))


def sort_by_time(table: Table, sensor: str, name: str, rate: float | None) -> SensorLog:
    """Return the `table` of a `sensor` with its times; `name` is that of its file.

    A known `rate` chooses the unit of its stamps.

    Raises:
        UsageError: it has no time stamps, or they jump back.
    """
    # Dates beside numbers often tell when a reading arrived, so they may only give the origin.
    spare_clocks = []
    if table.clock is not None and table.clock.is_spare:
        spare_clocks = _list_clocks(table, (), rate)
        table = replace(table, clock=None)
    time_columns = _find_time_columns(table)
    if not (clocks := _list_clocks(table, time_columns, rate) or spare_clocks):
        raise UsageError(
            f"{name}: has no time stamps to join the sensors by. Head their column as in "
            "'time (ms)'"
        )
    clock = max(clocks, key=_rank_clock)
    seconds = clock.seconds
    rows = np.arange(len(seconds))[:: -1 if runs_backwards(seconds) else 1]
    stamped = np.flatnonzero(np.isfinite(seconds[rows]))
    seconds = np.interp(np.arange(len(rows)), stamped, seconds[rows][stamped])
    if (jumps := np.flatnonzero(np.diff(seconds) < -_MAX_DISORDER_SECONDS)).size:
        raise UsageError(
            f"{name}: its time stamps jump back after line {table.lines[rows[jumps[0]]]:,}, so "
            "the sensors cannot be joined. Save each recording as a file of its own"
        )
    order = np.argsort(seconds, kind="stable")
    return SensorLog(
        *split_sensor(sensor),
        name,
        table.keep_rows(rows[order]),
        seconds[order],
        clock.rate,
        time_columns,
        clock.guess,
        any(other.is_local for other in (clock, *spare_clocks)),
        _find_origin(clock, [*clocks, *spare_clocks]),
    )


def _find_time_columns(table: Table) -> list[int]:
    return find_reading_columns(table).times or find_unusual_times(table, ())


def _list_clocks(table: Table, time_columns: Sequence[int], rate: float | None) -> list[_Clock]:
    clocks = []
    for column in time_columns:
        heading = table.name_column(column)
        stamps = table.values[:, column]
        unit = headings.time_unit(heading)
        if measured := measure_rate(stamps, unit, rate):
            guess = None if unit else describe_unit(heading, stamps, *measured)
            guess = guess._replace(uptime_unit=None) if guess and rate else guess
            seconds = stamps * headings.SECONDS_IN[measured[1]]
            clocks.append(_Clock(seconds, measured[0], guess, is_local=False))
    dates = table.clock
    if dates and not dates.unreadable and (measured := measure_rate(dates.seconds, "s")):
        clocks.append(_Clock(dates.seconds, measured[0], None, dates.is_local))
    return clocks


def _rank_clock(clock: _Clock) -> tuple[bool, float]:
    """Return a key that is highest for the clock that other files will share.

    That is the one with the largest times: a date, and not the time since the file began. A clock
    that is coarser than the readings counts only if there is no other.
    """
    is_fine = 2 * np.count_nonzero(np.diff(clock.seconds)) >= len(clock.seconds)
    return bool(is_fine), float(np.nanmax(clock.seconds))


def _find_origin(clock: _Clock, clocks: Sequence[_Clock]) -> float | None:
    """Return when a `clock` that begins with its file showed 0, by the latest of the `clocks`."""
    dates = max((other.seconds for other in clocks), key=np.nanmax)
    if dates is clock.seconds or abs(np.nanmin(clock.seconds)) * clock.rate > _MAX_JITTER_PERIODS:
        return None
    # A coarse clock is exact only after it ticks, and the arrival of a packet only at its end.
    are_packets = bool(count_packet_readings(np.sort(dates[np.isfinite(dates)]), clock.rate))
    ticks = np.flatnonzero(np.abs(np.diff(dates)) > 0) + (runs_backwards(dates) == are_packets)
    return float(np.nanmedian((dates - clock.seconds)[ticks]))


def _spread_stamps(log: SensorLog, *, beside_packets: bool) -> SensorLog:
    """Return `log` with a time of its own for each reading."""
    table = log.table
    packet_size = count_packet_readings(log.seconds, log.rate, beside_packets=beside_packets)
    if packet_size:
        remark = f"the time stamps seem to tell when packets of {packet_size:,} readings arrived"
        table = replace(table, remarks=(*table.remarks, remark))
    seconds, rate = spread_equal_stamps(log.seconds, log.rate, are_packets=bool(packet_size))
    return replace(log, table=table, seconds=seconds, rate=rate)


def _adapt_unit(log: SensorLog, model: SensorLog) -> SensorLog:
    """Return `log` in the unit that gives it the length of the log `model`, or else its times.

    By themselves, a slow sensor's milliseconds look like a fast one's microseconds.
    """
    if log.guess is None:
        return log
    # Two clocks may be 1,000 times apart by chance, so only the unit of the nearest length counts.
    unit_seconds = headings.SECONDS_IN[log.guess.unit]
    factors = np.array([headings.SECONDS_IN[x] / unit_seconds for x in ("s", "ms", "us", "ns")])
    length_ratios = factors * np.ptp(log.seconds) / np.ptp(model.seconds)
    factor = float(factors[np.abs(np.log(length_ratios)).argmin()])
    for measure in (np.ptp, np.max):
        if measure(model.seconds) / 2 < factor * measure(log.seconds) < 2 * measure(model.seconds):
            return replace(log, seconds=log.seconds * factor, rate=log.rate / factor)
    return log


def _share_clock(logs: Sequence[SensorLog], guess: UnitGuess | None) -> list[SensorLog]:
    """Return the `logs` with their times from one origin. `guess` is that of their unit.

    Raises:
        ClockMismatch: their clocks may differ.
    """
    origins = [log.origin for log in logs if log.origin is not None]
    are_starts_dated = len(origins) == len(logs)
    # Each origin is known only to within a reading.
    if are_starts_dated and np.ptp(origins) * min(log.rate for log in logs) > 1:
        logs = [
            replace(log, seconds=log.seconds + (origin - origins[0]))
            for log, origin in zip(logs, origins, strict=True)
        ]
    # If the stamps are an uptime, a second is longer in these times.
    second = 1.0
    if guess and guess.uptime_unit:
        second = headings.SECONDS_IN[guess.unit] / headings.SECONDS_IN[guess.uptime_unit]
    spans = [log.to_span() for log in logs]
    shifts = find_shifts(spans, second, are_starts_dated=are_starts_dated)
    return [
        replace(log, seconds=log.seconds + shift) for log, shift in zip(logs, shifts, strict=True)
    ]


def join_by_time(logs: Sequence[SensorLog]) -> Table:
    """Return one table with the time, and the columns of all `logs` under their sensors' names.

    Its lines are those of the first log. Labels and groups come from the first that has any.

    Raises:
        UsageError: their clocks may differ, they have no time in common, or the table would be
            too large.
    """
    has_packets = any(count_packet_readings(log.seconds, log.rate) for log in logs)
    logs = [_spread_stamps(log, beside_packets=has_packets) for log in logs]
    # A stated unit is the surest, and then that of the fastest sensor.
    model = max(logs, key=lambda log: (log.guess is None, len(log.seconds)))
    logs = _share_clock([_adapt_unit(log, model) for log in logs], model.guess)
    top_rate = max(log.rate for log in logs)
    fastest = next(log for log in logs if log.rate >= top_rate * (1 - RATE_TOLERANCE))
    is_covered = np.logical_and.reduce([log.covers(fastest.seconds) for log in logs])
    if np.count_nonzero(is_covered) < _MIN_COMMON_READINGS:
        raise refuse_disjoint_spans([log.to_span() for log in logs])
    times = fastest.seconds[is_covered]
    if len(times) * sum(log.table.values.shape[1] for log in logs) > _MAX_VALUES:
        raise UsageError(
            f"{fastest.name}: joined at its rate, the sensors have more than {_MAX_VALUES:,} "
            "values. Cut the recording into parts, or name fewer sensors"
        )
    tables = [log.table.keep_rows(log.find_nearest_rows(times)) for log in logs]
    even_times = fastest.remove_jitter()[is_covered]
    columns = {_TIME_HEADING: times}
    for log, table in zip(logs, tables, strict=True):
        lags = log.seconds[log.find_nearest_rows(times)] - times
        is_in_step = np.abs(lags).max() * log.rate <= _MAX_ROUNDING_PERIODS
        values = table.values if is_in_step else _interpolate(log, even_times, table.values)
        columns |= {
            heading: values[:, column]
            for column, heading in _name_columns(log).items()
            if heading not in columns
        }
    labelled = next((table for table in tables if table.words is not None), tables[0])
    grouped = next((table for table in tables if table.groups is not None), tables[0])
    return Table(
        tuple(columns),
        np.column_stack([*columns.values()]),
        tables[0].lines,
        _list_remarks(logs, len(times) / fastest.rate),
        unlabelled=labelled.unlabelled,
        words=labelled.words,
        file_positions=tuple(range(len(columns))),
        groups=grouped.groups,
        are_labels_settled=labelled.are_labels_settled,
        lacks_labels=labelled.lacks_labels,
        lacking=min((table.lacking for table in tables), key=len),
        takes=take_rows(fastest.table.takes, is_covered),
        has_subjects=grouped.has_subjects,
        label_column=labelled.label_column,
        group_column=grouped.group_column,
        # The rate of the whole data set settles a doubt, so it is joined again with that.
        is_plain=not (model.guess and model.guess.uptime_unit),
        unit_guess=model.guess,
    )


def _name_columns(log: SensorLog) -> Mapping[int, str]:
    """Return the joined table's heading for each column but the time stamps.

    One that is about the whole reading, such as ``label``, does not get the sensor's name.
    """
    names = dict[int, str]()
    for column in range(log.table.values.shape[1]):
        heading = log.table.name_column(column)
        is_named = heading.casefold().startswith(log.sensor.casefold()) and heading[0].isalpha()
        if column not in log.time_columns:
            is_shared = is_shared_heading(heading) and not headings.mentions_time(heading)
            names[column] = heading if is_named or is_shared else f"{log.sensor} {heading}"
    return names


def _interpolate(log: SensorLog, times: Array, nearest_values: Array) -> Array:
    """Return a log's values at the `times`, which it covers.

    Counters and marks keep their `nearest_values`, so that they are still recognised as such.
    """
    signals = [column for column in _name_columns(log) if _is_signal(log.table, column)]
    values = nearest_values.astype(np.float64)
    readings = log.table.values[:, signals].astype(np.float64)
    factor = int(np.clip(_MAX_VALUES // max(readings.size, 1), 1, _OVERSAMPLING))
    even_seconds = log.remove_jitter()
    for rows in log.list_stretches():
        seconds = even_seconds[rows]
        inside = slice(*times.searchsorted([seconds[0], seconds[-1]]))
        if inside.start == inside.stop or not signals:
            continue
        fine_readings = resample(readings[rows], 1, factor)
        positions = factor * np.interp(times[inside], seconds, np.arange(len(seconds)))
        for column, fine_column in zip(signals, fine_readings.T, strict=True):
            values[inside, column] = np.interp(positions, np.arange(len(fine_column)), fine_column)
    return values


def _is_signal(table: Table, column: int) -> bool:
    values = table.values[:, column]
    if is_shared_heading(table.name_column(column)) or not np.isfinite(values).all():
        return False
    patterns = (column_patterns.is_stepwise, column_patterns.is_rising, column_patterns.is_ticking)
    return not any(has_pattern(values) for has_pattern in patterns)


def _list_remarks(logs: Sequence[SensorLog], common_seconds: float) -> tuple[str, ...]:
    rates = join_names([f"{log.sensor} at {log.rate:,.4g} Hz" for log in logs])
    remarks = [f"the files of the sensors {rates} were joined by their time stamps"]
    for log in logs:
        remarks += (f"in the file of {log.sensor}: {remark}" for remark in log.table.remarks)
        if (loss := 1 - common_seconds * log.rate / len(log.seconds)) > _MAX_UNTOLD_LOSS:
            remarks.append(
                f"left out {loss:.0%} of the readings of {log.sensor}, since another sensor has "
                "none at their time"
            )
    return tuple(remarks)
