"""Finds where the event, such as a spoken word, lies in a recording with only one label.

The envelope is the signal's mean change in each block of readings. Its 20th percentile is the
floor, which stands for the quiet parts. A take is one recording.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array

_ENVELOPE_BLOCKS = 50
_MIN_BLOCK_READINGS = 4
_MIN_CONTRAST = 2.5  # the most active block over the quiet ones, in a take that has a pause
_BLOCK_SECONDS = 0.05
_MIN_PAUSE_SECONDS = 0.4
_MAX_EVENT_SECONDS = 4.0
_MIN_REPETITIONS = 3
_MIN_REPEATED_CONTRAST = 5.0
_MIN_STRENGTH = 0.2  # relative to a strong repetition; weaker bursts are clicks or bumps


def _measure_envelope(readings: Array, block: int) -> Array:
    """Return how much the signal changes in each `block` of readings; all axes weigh the same."""
    count = (len(readings) - 1) // block
    changes = np.abs(np.diff(readings[: count * block + 1], axis=0))
    by_axis = changes.reshape(count, block, -1).mean(axis=1)
    return np.asarray((by_axis / np.maximum(by_axis.mean(axis=0), 1e-30)).sum(axis=1))


def find_active_part(readings: Array) -> tuple[int, int]:
    """Return the start and end of the event in a recording, without the quiet around it."""
    block = max(len(readings) // _ENVELOPE_BLOCKS, _MIN_BLOCK_READINGS)
    if len(readings) <= block:
        return 0, len(readings)
    envelope = _measure_envelope(readings, block)
    floor = np.sort(envelope)[len(envelope) // 5]
    if envelope.max() <= _MIN_CONTRAST * floor:
        return 0, len(readings)
    # Sum up what rises clearly above the quiet level. The event is the middle 96% of that sum.
    activity = np.maximum(envelope - floor - 0.1 * (envelope.max() - floor), 0).cumsum()
    first, last = np.searchsorted(activity / activity[-1], (0.02, 0.98)).tolist()
    return first * block, (last + 1) * block


def find_repetitions(readings: Array, rate: float) -> list[tuple[int, int]]:
    """Return the start and end of each event, if a long recording has several between pauses.

    An example is ten seconds in which someone says a word five times. Other recordings give [].
    """
    block = max(round(_BLOCK_SECONDS * rate), _MIN_BLOCK_READINGS)
    if len(readings) <= max(_MAX_EVENT_SECONDS * rate, block):
        return []
    envelope = _measure_envelope(readings, block)
    floor, peak = np.quantile(envelope, (0.2, 0.97))
    if peak <= _MIN_REPEATED_CONTRAST * floor:
        return []
    # A burst is a run of blocks clearly above the floor, without a long pause between them.
    active = np.flatnonzero(envelope > 2 * floor + 0.05 * peak)
    is_pause = np.diff(active) > max(_MIN_PAUSE_SECONDS * rate / block, 3)
    bursts = np.split(active, np.flatnonzero(is_pause) + 1)
    min_burst_strength = _MIN_STRENGTH * np.quantile(
        [envelope[burst].sum() for burst in bursts], 0.75
    )
    # Each span gets one more block at both ends.
    spans = [
        (max(int(burst[0]) - 1, 0) * block, (int(burst[-1]) + 2) * block)
        for burst in bursts
        if envelope[burst].sum() >= min_burst_strength
    ]
    are_brief = all(end - start <= _MAX_EVENT_SECONDS * rate for start, end in spans)
    return spans if are_brief and len(spans) >= _MIN_REPETITIONS else []
