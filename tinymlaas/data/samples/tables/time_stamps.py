"""Checks the time stamps of a sensor's log: their order, their gaps and their rate.

A "step" is the difference of two successive stamps. A coarse clock repeats its stamps, and a "tick"
is a step that is not zero. A "packet" is several readings that were stamped when they arrived
together. A "burst" looks the same, but the sensor really paused after it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import pairwise
from math import log
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.front_ends.sensor import RATE_TOLERANCE
from tinymlaas.data.samples.numbers import is_whole
from tinymlaas.data.samples.tables.headings import SECONDS_IN, mentions_date
from tinymlaas.models.arrays import Array

# A step of over this many usual steps is a gap. One missing reading makes 2, and jitter stays
# below.
_GAP_FACTOR = 1.75
_MAX_GUESS_RATIO = 10  # units are 1,000 apart, so one that gives a rate this near is the right one
_MAX_PERIOD_SECONDS = 3600
_MIN_PAUSE_SECONDS = 0.5
_MIN_PAUSE_READINGS = 10
_MIN_RESTART_READINGS = 4  # packets that overtake each other go back less far
_MIN_PAUSES = 3  # between packets
_PACKET_STEP_FACTOR = 5  # between the pause after a packet and the steps within it
_MAX_PACKET_READINGS = 128  # of a slow link; a sensor that wakes up now and then records more
_MAX_PACKET_SECONDS = 2.2
_SINCE_1970 = (1e9, 4e9)  # seconds, from 2001 to 2096
_UNITS = ("s", "ms", "us", "ns")
# Dates that lie further apart may as well be the uptime of a fast sensor, in a smaller unit.
_MAX_CERTAIN_DATE_SECONDS = 1.5
_MINUTE_TOLERANCE_SECONDS = 2
_MAX_FAST_SECONDS = 0.9  # between the readings of a sensor that is clearly faster than 1 Hz


class UnitGuess(NamedTuple):
    """The `unit` that was inferred for the stamps under a `heading`.

    If that makes them dates, but they may as well count from a device's start, `uptime_unit` is
    their unit in that case.
    """

    heading: str
    unit: str
    uptime_unit: str | None = None


@dataclass(frozen=True)
class LogTiming:
    """What a log's time stamps show.

    `reversed` means that the newest row is first. `rate` is the measured rate in Hz, and is only
    set if it differs from the wanted one. `seconds` has the time of each row since the oldest,
    oldest first; it is None if the times are not known or jump back. `start` is the oldest
    time stamp, in seconds.
    """

    reversed: bool = False
    rate: float | None = None
    remarks: tuple[str, ...] = ()
    seconds: Array | None = field(default=None, compare=False)
    start: float = 0.0


def check_timing(
    stamps: Array, lines: Array, heading: str, unit: str | None, model_rate: float | None
) -> LogTiming:
    """Check a sensor log's time `stamps` for order, gaps, and the `model_rate`.

    If `unit` is None, the unit of the time stamps is guessed. `lines` are their line numbers
    in the file.
    """
    column = f"'{heading[:40]}'"
    # Fill in missing stamps, if at least half of the rows have one.
    stamped_rows = np.flatnonzero(np.isfinite(stamps))
    remarks = []
    if len(stamped_rows) < len(stamps):
        if len(stamped_rows) < max(len(stamps) / 2, 2):
            return LogTiming(remarks=(f"{column} has missing values, so the time was not checked",))
        remarks.append(f"{column} has missing values, so the time was checked on the other rows")
        rows = np.arange(stamped_rows[0], stamped_rows[-1] + 1)
        stamps = np.interp(rows, stamped_rows, stamps[stamped_rows])
    steps = np.diff(stamps)
    # A clock that was set while it logged leaves single steps in the other direction.
    backwards = runs_backwards(stamps)
    if backwards:
        stamps = stamps[::-1]
        steps = -steps[::-1]
        remarks.append(f"{column} runs backwards, so the rows were read from the last to the first")
    if not (steps > 0).any():
        return LogTiming(remarks=(f"{column} never changes, so the time was not checked",))

    def line_before(step: int) -> int:
        return int(lines[stamped_rows[0] + (len(steps) - 1 - step if backwards else step)])

    if (jumps := np.flatnonzero(steps < 0)).size:
        remarks.append(
            f"{column} jumps back in {_format_occurrences(len(jumps))}, first after line "
            f"{line_before(int(jumps[0])):,}. The rows were left in that order. If they are "
            "several recordings, split the file"
        )
    # Not the median: readings that arrive in packets have many short steps and a few long ones.
    usual_step = _find_usual_step(steps, 0.9)
    ticks = np.flatnonzero(steps)
    repeats = bool((steps == 0).any())
    period, measured_rows = _mean_period(steps, usual_step)
    if (gaps := np.flatnonzero(steps > _GAP_FACTOR * usual_step)).size:
        missing = float(steps[gaps].sum()) / period - len(gaps)
        remarks.append(
            f"{column} has a gap in {_format_occurrences(len(gaps))}, first after line "
            f"{line_before(int(gaps[0])):,}: the missing readings, about {missing:,.0f} in all, "
            "were not filled in"
        )
        if len(gaps) >= _MIN_PAUSES and missing > len(stamps) / 2:
            remarks.append(
                f"{column} shows a higher rate than the count of readings does; if they came in "
                "packets and none was lost, give their --rate"
            )
    # Measure the rate, and report it if it differs from the model's.
    changes_once = repeats and len(ticks) < 2
    if model_rate is None or changes_once:
        reason = f"{column} changes only once" if model_rate else "the model does not state one"
        remarks.append(note_unchecked_rate(model_rate, reason))
        return LogTiming(backwards, None, tuple(remarks))
    stated_unit = unit
    unit = unit or _guess_time_unit(stamps, period, model_rate)
    guessed = "" if stated_unit else f"{column} was taken to be in {unit}"
    if unit is None:
        reason = f"the unit of {column} is not known: write it in the heading, as in 'time (ms)'"
        remarks.append(note_unchecked_rate(model_rate, reason))
        return LogTiming(backwards, None, tuple(remarks))
    rate = 1 / (period * SECONDS_IN[unit])
    # A packet of readings with one time stamp may be late by a step; a whole second by a row.
    late_rows = 1 if usual_step * SECONDS_IN[unit] >= 1 else usual_step / period
    coarse_clock_tolerance = late_rows / measured_rows if repeats else 0.0
    # A log also agrees with the model if its rate does so with the gaps counted as steps.
    spanned = steps[ticks[0] + 1 : ticks[-1] + 1] if repeats else steps
    rate_with_gaps = len(spanned) / (float(np.abs(spanned).sum()) * SECONDS_IN[unit])
    seconds = None if jumps.size else (stamps - stamps[0]) * SECONDS_IN[unit]
    start = float(stamps[0]) * SECONDS_IN[unit]
    if (
        min(abs(rate / model_rate - 1), abs(rate_with_gaps / model_rate - 1))
        <= RATE_TOLERANCE + coarse_clock_tolerance
    ):
        return LogTiming(backwards, None, tuple(remarks), seconds, start)
    return LogTiming(backwards, rate, tuple(filter(None, (*remarks, guessed))), seconds, start)


def measure_rate(
    stamps: Array, unit: str | None, known_rate: float | None = None
) -> tuple[float, str] | None:
    """Return the rate in hertz that time `stamps` show, and their unit; None if they show none.

    Without a `unit` it is the one that gives roughly the `known_rate`, or else the one that makes
    them a Unix time. Otherwise it is the largest unit that gives more than about 1 Hz.
    """
    stamps = stamps[np.isfinite(stamps)]
    steps = np.diff(stamps)
    steps = -steps if runs_backwards(stamps) else steps
    if (steps > 0).sum() < 2:
        return None
    period = _mean_period(steps, _find_usual_step(steps, 0.9))[0]
    unit = unit or (_find_unit_for_rate(stamps, period, known_rate) if known_rate else None)
    (first, last) = _SINCE_1970
    # A counter of nanoseconds or microseconds since the start reaches such numbers too.
    dated = [x for x in _UNITS if first < stamps[0] * SECONDS_IN[x] < last]
    dated = [x for x in dated if period * SECONDS_IN[x] <= _MAX_PERIOD_SECONDS]
    if unit is None and not dated and is_whole(steps) and period <= 1:
        return None  # it counts rows, or whole seconds
    slowest = 1 if is_whole(steps) else 2  # a clock of 1 Hz has jitter
    unit = unit or next(iter(dated), None) or _find_fast_unit(period, slowest)
    return None if unit is None else (1 / (period * SECONDS_IN[unit]), unit)


def _find_fast_unit(period: float, max_seconds: float) -> str | None:
    return next((unit for unit in _UNITS if period * SECONDS_IN[unit] < max_seconds), None)


def describe_unit(heading: str, stamps: Array, rate: float, unit: str) -> UnitGuess:
    """Return the guess of a `unit` for which the `stamps` show this `rate`, with any doubt.

    An uptime of 12 to 46 days has the digits of a date, in a unit that is 1,000 times as large.
    Whole minutes between the readings speak for dates, and so may the `heading`.
    """
    seconds = 1 / rate
    first, last = _SINCE_1970
    is_date = first < np.nanmax(stamps) * SECONDS_IN[unit] < last
    has_minutes = abs(seconds - 60 * max(round(seconds / 60), 1)) <= _MINUTE_TOLERANCE_SECONDS
    # Slow loggers hardly write microseconds, whereas phones count nanoseconds from their start.
    is_usual_date = unit != "us" and (seconds <= _MAX_CERTAIN_DATE_SECONDS or has_minutes)
    if not is_date or is_usual_date or seconds < _MAX_FAST_SECONDS or mentions_date(heading):
        return UnitGuess(heading, unit)
    return UnitGuess(heading, unit, _find_fast_unit(seconds / SECONDS_IN[unit], _MAX_FAST_SECONDS))


def find_interruptions(stamps: Array, unit: str | None, rate: float | None) -> Array:
    """Return the rows before which a clock has paused or started anew.

    A few missing readings, a single wrong stamp and a counter's overflow are no interruptions.
    """
    rows = np.flatnonzero(np.isfinite(stamps))
    steps = np.diff(stamps[rows])
    # A shortcut: no step is long enough to be a pause.
    if len(rows) == len(stamps) > 1 and 0 < steps.max() <= 3 * steps.min():
        return rows[:0]
    steps = -steps if runs_backwards(stamps) else steps
    steps = np.where(steps > 0, steps / np.diff(rows), steps)
    if (steps > 0).sum() < 2:
        return rows[:0]
    usual_step = _find_usual_step(steps, 0.8)
    period = _mean_period(steps, usual_step)[0]
    # A pause is long in three ways: in usual steps, in readings, and in seconds if those are known.
    units_per_second = 1 / SECONDS_IN[unit] if unit else period * (rate or 0)
    # Uneven stamps make the period too short, so the second also follows from the stamps' unit.
    measured = None if unit else measure_rate(stamps, None)
    second = max(units_per_second, 1 / SECONDS_IN[measured[1]] if measured else 0)
    pause = max(3 * usual_step, _MIN_PAUSE_READINGS * period, _MIN_PAUSE_SECONDS * second)
    if rate and period * rate < units_per_second / _MAX_GUESS_RATIO:  # the stamps come in bursts
        pause = np.inf
    # A counter of 8, 16 or 32 bits that wraps around has made an ordinary step.
    for overflow in (2.0**8, 2.0**16, 2.0**32):
        steps[np.abs(steps + overflow - period) < period / 2] = period

    def is_jump(step: Array) -> Array:
        return np.asarray((step > pause) | (step < -_MIN_RESTART_READINGS * period))

    jumps = is_jump(steps)
    is_single_outlier = jumps[:-1] & jumps[1:] & ~is_jump(steps[:-1] + steps[1:])
    jumps[:-1] &= ~is_single_outlier
    jumps[1:] &= ~is_single_outlier
    return np.asarray(rows[1:][jumps])


def spread_backlogs(stamps: Array, unit: str | None, rate: float | None) -> Array | None:
    """Return `stamps` without the pauses of a stalled link; None if they have no such pause.

    After a stall, the readings of that time arrive all at once, so the sensor has not paused.
    """
    steps = np.diff(stamps)
    if not len(steps) or not steps.max() > _MIN_PAUSE_READINGS * steps.mean() > 0:
        return None
    even_stamps = stamps.copy()
    for start, row in pairwise([0, *find_interruptions(stamps, unit, rate).tolist()]):
        period = (even_stamps[row - 1] - even_stamps[start]) / max(row - 1 - start, 1)
        pause = stamps[row] - stamps[row - 1]
        if row - start < _MIN_PAUSE_READINGS or not min(period, pause) > 0:
            continue
        last = row + int(pause / period)
        if last < len(stamps) and 0 <= stamps[last] - stamps[row] < pause / _PACKET_STEP_FACTOR:
            # The backlog ends where the readings have caught up with the steady sensor.
            lags = stamps[row:] - stamps[row - 1] - period * np.arange(len(stamps) - row)
            last = row + int(lags[: 2 * (last - row)].argmin())
            even_stamps[row - 1 : last + 1] = np.linspace(
                stamps[row - 1], stamps[last], last - row + 2
            )
    return None if np.array_equal(even_stamps, stamps) else even_stamps


class Packets(NamedTuple):
    """The readings of a log that arrived close together.

    Attributes:
        even_stamps: The stamps of a steady sensor with as many readings.
        firsts: The row at which each packet but the first begins.
        size: The usual count of readings in one.
        steady_rate: The rate of the `even_stamps`, in hertz.
        are_bursts: Whether a fast sensor slept between them; None if the stamps cannot tell.
    """

    even_stamps: Array
    firsts: Array
    size: int
    steady_rate: float
    are_bursts: bool | None


def find_packets(stamps: Array, unit: str | None, rate: float | None) -> Packets | None:
    """Return the packets in which the `stamps` seem to come; None if they do not.

    Most of the time passes between packets. Takes have longer pauses, and a logger that stalls has
    shorter ones. A known `rate` decides if it suits the steps within packets, or the count.
    """
    steps = stamps[1:] - stamps[:-1]
    if len(steps) < _MIN_PAUSES or not steps.max() > 3 * abs(steps.sum() / len(steps)) > 0:
        return None
    # In small packets, the higher quantile is a pause or a late reading, and the median is not.
    pauses = (steps > _PACKET_STEP_FACTOR * _find_usual_step(steps, x) for x in (0.8, 0.5))
    return next(filter(None, (_measure_packets(stamps, x, unit, rate) for x in pauses)), None)


def _measure_packets(
    stamps: Array, is_pause: Array, unit: str | None, rate: float | None
) -> Packets | None:
    """Return the packets between the steps that `is_pause` marks; None if they are no packets."""
    steps = stamps[1:] - stamps[:-1]
    if is_pause.sum() < _MIN_PAUSES:
        return None
    # A late reading follows a long step too, but one of less than half a usual pause.
    is_pause = is_pause & (steps > _find_usual_step(steps[is_pause], 0.75) / 2)
    if is_pause.sum() < _MIN_PAUSES:
        return None
    # Here `period` is the usual time from packet to packet, and `size` the readings in one.
    firsts = np.flatnonzero(is_pause) + 1
    periods = np.diff(stamps[firsts])
    period = float(np.median(periods))
    size = float(np.median(np.diff(firsts)))
    # On a steady link, a late packet shows a loss. On any other, only a very late one does.
    is_steady = np.quantile(np.abs(periods - period), 0.6) < period / 4
    is_gap = steps > (1.5 if is_steady else 3) * period
    starts = np.flatnonzero(np.r_[True, is_gap | (steps < -period)])
    is_whole_period = ~is_gap[firsts[1:] - 1] & (periods > 0)
    if period <= 0 or not is_whole_period.any():
        return None
    step = periods[is_whole_period].sum() / np.diff(firsts)[is_whole_period].sum()
    sizes = np.diff(starts, append=len(stamps))
    # Space the stamps evenly, and begin anew at each gap or restart of the clock.
    even_stamps = (
        stamps[starts].repeat(sizes) + (np.arange(len(stamps)) - starts.repeat(sizes)) * step
    )
    if (measured := measure_rate(even_stamps, unit, rate)) is None:
        return None
    # `pause_share` is the share of a period that passes between packets. A fast link has short
    # periods. A slow link has steady, small packets, which may as well be bursts.
    seconds = period * SECONDS_IN[measured[1]]
    pause_share = float(np.median(steps[is_pause])) / period
    is_fast_link = seconds <= _MIN_PAUSE_SECONDS and pause_share >= 2 / 3
    is_slow_link = is_steady and size <= _MAX_PACKET_READINGS and pause_share >= 0.9
    is_packed = is_fast_link or is_slow_link
    are_bursts = False if is_fast_link else None
    # If `rate` gives a packet's readings in the time without its pause, within 10%, it is a burst.
    if rate and abs(rate * seconds * (1 - pause_share) / max(size - 1, 1) - 1) < 0.1:
        is_packed = is_slow_link and not is_fast_link
        are_bursts = True
    elif rate and abs(rate / measured[0] - 1) <= RATE_TOLERANCE:
        is_packed = is_packed or pause_share > 1 / 3
        are_bursts = False
    if not is_packed or seconds > _MAX_PACKET_SECONDS:
        return None
    return Packets(even_stamps, firsts, round(size), measured[0], are_bursts)


def runs_backwards(stamps: Array) -> bool:
    """Return whether a log has its newest row first."""
    earlier = stamps[:-1]
    later = stamps[1:]
    return bool(np.count_nonzero(later < earlier) > np.count_nonzero(later > earlier))


def is_unix_time(values: Array) -> bool:
    """Return whether all `values` are dates within a year, in seconds or a smaller unit."""
    first, last = _SINCE_1970
    low = float(values.min())
    high = float(values.max())
    # 2% of a Unix time is about a year.
    return high < 1.02 * low and any(first < low * x < last for x in (1, 1e-3, 1e-6, 1e-9))


def note_unchecked_rate(model_rate: float | None, reason: str) -> str:
    """Return the remark that a log's rate was not compared with the `model_rate`."""
    return Code.RATE_NOT_CHECKED(
        against=f" against {model_rate:g} Hz" if model_rate else "", why=reason
    )


def _find_usual_step(steps: Array, share: float) -> float:
    """Return a quantile of the steps forward; `np.quantile` takes ten times as long for a few."""
    forward = steps[steps > 0]
    rank = int((len(forward) - 1) * share)
    return float(np.partition(forward, rank)[rank])


def _mean_period(steps: Array, usual_step: float) -> tuple[float, int]:
    """Return a log's mean sampling period, ignoring gaps, and the rows that it was measured on."""
    if steps.min() > 0 and steps.max() <= _GAP_FACTOR * usual_step:  # as in most logs
        return float(steps.sum()) / len(steps), len(steps)
    ticks = np.flatnonzero(steps)
    regular = (steps[ticks] > 0) & (steps[ticks] <= _GAP_FACTOR * usual_step)
    between = regular[1:] & regular[:-1]
    # A coarse clock tells nothing about the rows before its first tick and after its last.
    if len(ticks) < len(steps) and (rows := int(np.diff(ticks)[between].sum())):
        return float(steps[ticks[1:]][between].sum()) / rows, rows
    even = steps[np.abs(steps) <= _GAP_FACTOR * usual_step]
    return float(even.mean()) if even.sum() > 0 else usual_step, len(even)


def _format_occurrences(count: int) -> str:
    return "1 place" if count == 1 else f"{count:,} places"


def _guess_time_unit(stamps: Array, period: float, model_rate: float) -> str | None:
    """Guess the unit of time stamps that are `period` apart; return None if none is plausible.

    The unit is the one that gives roughly the `model_rate` in Hz, or else the one that makes the
    first stamp a Unix time between 2001 and 2096.
    """
    first, last = _SINCE_1970
    dated = (unit for unit in _UNITS if first < stamps[0] * SECONDS_IN[unit] < last)
    return _find_unit_for_rate(stamps, period, model_rate) or next(dated, None)


def _find_unit_for_rate(stamps: Array, period: float, rate: float) -> str | None:
    """Return the unit in which `stamps` that are `period` apart have roughly this `rate`."""

    def distance(unit: str) -> float:
        return abs(log(period) + log(SECONDS_IN[unit] * rate))

    nearest = min(_UNITS, key=distance)
    counts_rows = bool((np.diff(stamps) == 1).all())
    max_distance = RATE_TOLERANCE if counts_rows else log(_MAX_GUESS_RATIO)
    return nearest if distance(nearest) <= max_distance else None
