"""Gives each reading a time of its own, where several have one time stamp.

There are two causes. A coarse clock cuts off its digits, so the readings follow their stamp. A
receiver stamps a packet when it arrives, so the readings precede their stamp. A coarse clock shows
only whole multiples of its step, and packets arrive at any time.

`seconds` are sorted stamps, and `rate` is the number of readings in a second.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array

_MAX_PACKET_PERIODS = 0.2  # between two stamps of one packet
_MIN_PACKETS = 3
_ROUND_TOLERANCE = 0.001  # of a coarse clock's step
_MIN_ROUND_SHARE = 0.9
_MAX_DELAY_SHARE = 0.75  # of the time between packets; a later one follows a loss
_SMOOTHED_PACKETS = 15


def count_packet_readings(seconds: Array, rate: float, *, beside_packets: bool = False) -> int:
    """Return the usual number of readings in a packet; 0 if the stamps are not of arrivals.

    `beside_packets` says that another sensor of the recording sends packets. Round stamps are then
    arrivals too, unless they are whole seconds apart.
    """
    lasts = _find_last_rows(seconds, rate)
    if len(lasts) < _MIN_PACKETS or (size := int(np.median(np.diff(lasts)))) < 2:
        return 0
    # Rounding removes float64's error in a date, which would add up over the ticks since 1970.
    step = max(round(float(np.median(np.diff(seconds[lasts]))), 6), 1e-6)
    if beside_packets and step < 1:
        return size
    ticks = seconds[lasts] / step
    is_round = np.abs(ticks - np.rint(ticks)) < _ROUND_TOLERANCE
    return 0 if is_round.mean() >= _MIN_ROUND_SHARE else size


def spread_equal_stamps(seconds: Array, rate: float, *, are_packets: bool) -> tuple[Array, float]:
    """Return a rising time for each reading, and the rate that these times have."""
    if not are_packets:
        return _spread_after_ticks(seconds, rate), rate
    lasts = _find_last_rows(seconds, rate)
    # The time since the previous packet is that of this one's readings, unless some were lost.
    steps = np.diff(seconds[lasts])
    sizes = np.diff(lasts)
    delays = steps - sizes * np.median(steps / sizes)
    is_whole = delays < _MAX_DELAY_SHARE * np.median(steps)
    rate = float(sizes[is_whole].sum() / steps[is_whole].sum())
    return _spread_before_arrivals(seconds, lasts, rate), rate


def _find_last_rows(seconds: Array, rate: float) -> Array:
    return np.flatnonzero(np.diff(seconds, append=np.inf) * rate > _MAX_PACKET_PERIODS)


def _spread_before_arrivals(seconds: Array, lasts: Array, rate: float) -> Array:
    """Return the times of a steady sensor whose packets arrive with the rows `lasts`."""
    steady_seconds = np.arange(len(seconds)) / rate
    # A running median removes the link's jitter, and keeps the jump at a lost packet.
    lags = np.pad(seconds[lasts] - steady_seconds[lasts], _SMOOTHED_PACKETS // 2, "edge")
    windows = np.lib.stride_tricks.sliding_window_view(lags, _SMOOTHED_PACKETS)
    row_lags = np.median(windows, axis=1).repeat(np.diff(lasts, prepend=-1))
    # Where the lag falls, readings stay at least half a period apart.
    return np.asarray(np.maximum.accumulate(row_lags + steady_seconds / 2) + steady_seconds / 2)


def _spread_after_ticks(seconds: Array, rate: float) -> Array:
    """Return times at which the readings with one stamp follow each other until the next stamp."""
    firsts = np.flatnonzero(np.diff(seconds, prepend=-np.inf))
    counts = np.diff(firsts, append=len(seconds))
    steps = np.minimum(np.diff(seconds[firsts], append=np.inf) / counts, 1 / rate)
    ranks = np.arange(len(seconds)) - firsts.repeat(counts)
    starts = seconds[firsts]
    if counts[0] > 1 and len(starts) > 1:  # the log has begun between two ticks of its clock
        starts[0] = starts[1] - counts[0] * steps[0]
    return np.asarray(starts.repeat(counts) + ranks * steps.repeat(counts))
