"""Recognises clocks, counters and marks by the values of one column of one log."""

from __future__ import annotations

import numpy as np

from tinymlaas.data.samples.numbers import is_whole
from tinymlaas.models.arrays import Array

# A stepwise column changes in at most this share of the rows.
_RARE_CHANGES = 0.02
# This share of a clock's changes go up; the others start it anew with each recording.
_RISING = 0.95
# The share of the steps that must follow a pattern.
_STEADY = 0.8
# Steps are equal if they differ from their median by less than this share of it.
_JITTER = 0.25


def is_stepwise(values: Array) -> bool:
    """Return whether a column has whole numbers that seldom change, as labels do."""
    changes = np.count_nonzero(np.diff(values))
    return is_whole(values) and bool(changes <= _RARE_CHANGES * len(values))


def is_rising(values: Array) -> bool:
    """Return whether a column's values nearly always rise, like a time stamp or a counter."""
    steps = np.diff(values)
    ups = np.count_nonzero(steps > 0)
    downs = np.count_nonzero(steps < 0)
    # A counter mostly rises by 1; some of its numbers may have been discarded. Any other column
    # must rise in more than a quarter of its rows.
    is_counter = ups > 2 and 2 * np.count_nonzero(steps == 1) > ups
    return bool(ups >= _RISING * (ups + downs) and (is_counter or ups > len(steps) / 4))


def never_falls(values: Array) -> bool:
    """Return whether a column rises several times and never falls, as the stamps of packets do."""
    steps = np.diff(values)
    return bool((steps >= 0).all() and np.count_nonzero(steps) > 2)


def is_ticking(values: Array) -> bool:
    """Return whether most changes of a column are one step up, at equal distances.

    Such a clock may be coarser than the readings, and may often start anew.
    """
    steps = np.diff(values)
    ticks = np.flatnonzero(steps)
    return len(ticks) > 2 and _is_steady(steps[ticks]) and _is_steady(np.diff(ticks))


def _is_steady(steps: Array) -> bool:
    median_step = np.median(steps)
    return bool(np.mean(np.abs(steps - median_step) < _JITTER * median_step) >= _STEADY)


def runs_one_way(values: Array) -> bool:
    """Return whether a column is constant, or most of its changes have one direction."""
    signs = np.sign(np.diff(values))
    return bool(max((signs > 0).sum(), (signs < 0).sum()) >= _STEADY * np.count_nonzero(signs))


def follows_steps(values: Array, stamps: Array) -> bool:
    """Return whether a column is the time between the `stamps`, or the rate that they give."""
    steps = np.diff(stamps)
    readings = values[1:][steps > 0]
    steps = steps[steps > 0]
    if len(steps) < 3 or not np.ptp(readings):
        return False
    if is_whole(readings) and np.median(steps) > 2 and (np.abs(readings - steps) <= 1).all():
        return True  # the steps were rounded
    # Only uneven steps are evidence. There, a duration divided by the step is constant, as is a
    # rate multiplied by it.
    is_uneven = ~np.isclose(steps, np.median(steps), rtol=0.01, atol=0)
    return bool(is_uneven.any()) and any(
        np.median(ratios) > 0
        and np.isclose(ratios[is_uneven], np.median(ratios), rtol=0.002, atol=0).mean() >= _STEADY
        for ratios in (readings / steps, readings * steps)
    )
