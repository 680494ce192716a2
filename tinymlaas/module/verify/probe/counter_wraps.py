"""Finds how often a cycle counter has wrapped during a run."""

from __future__ import annotations

from collections.abc import Sequence

_STEP = 1 << 17  # the cycles by which each period is shorter than the one before
SYSTICK_PERIODS = tuple((1 << 24) - n * _STEP for n in range(3))
"""The periods with which a run is repeated if SysTick has wrapped."""
_JITTER = _STEP // 8  # how much equal runs may differ
_MAX_WRAPS = 1000


def total_cycles_from_periods(counts: Sequence[int]) -> int | None:
    """Return the total cycles of a run, from its count modulo each of `SYSTICK_PERIODS`.

    This works like a vernier scale: with a shorter period, each wrap leaves a larger remainder. It
    needs no second clock. The result is None if the runs differ too much in their durations.
    """

    def fits(cycles: int, count: int, period: int) -> bool:
        difference = (cycles - count) % period
        return min(difference, period - difference) <= _JITTER

    for wraps in range(_MAX_WRAPS):
        cycles = wraps * SYSTICK_PERIODS[0] + counts[0]
        if all(fits(cycles, *reading) for reading in zip(counts, SYSTICK_PERIODS, strict=True)):
            return cycles
    return None


def total_cycles(count: int, period: int, seconds: float, hertz: float) -> int:
    """Return the total cycles that equal `count` modulo `period` and best match `seconds`."""
    return count + period * max(round((seconds * hertz - count) / period), 0)
