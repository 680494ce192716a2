"""Finds takes of one length that follow each other in a log with nothing between them.

An Arduino sketch prints a fixed count of readings for each take, and the script that saves them may
drop the empty lines between them. The signal then jumps after each such count.
"""

from __future__ import annotations

from itertools import combinations
from math import ceil, gcd, lgamma, log

import numpy as np

from tinymlaas.models.arrays import Array

_MIN_TAKE_READINGS = 16
_MIN_TAKES = 4
_LARGEST_JUMPS = 5  # of which any three suggest a length
_MIN_JUMP_FACTOR = 2  # between a jump and the steps beside it
_JUMPING_SHARE = 0.8  # of the borders; a take may happen to begin where the last has ended
# Jumps count as borders only if noise would give them with a probability below this.
_MAX_CHANCE = 1e-8


def find_joined_takes(readings: Array) -> Array:
    """Return the rows at which a new take begins; none unless the `readings` plainly show that."""
    no_rows = np.zeros(0, int)
    if len(readings) < _MIN_TAKES * _MIN_TAKE_READINGS or not np.isfinite(readings).all():
        return no_rows
    steps = readings[1:] - readings[:-1]
    # A slow sensor that holds its value also jumps at regular times.
    steps = steps[:, 2 * np.count_nonzero(steps, axis=0) > len(steps)]
    if not steps.size:
        return no_rows
    steps = steps / np.abs(steps).mean(axis=0)
    sizes = np.abs(steps).sum(axis=1)
    # How the step before each row compares with its neighbours. A spike has two large steps.
    jumps = np.zeros(len(readings))
    jumps[2:-1] = sizes[1:-1] / np.maximum(np.maximum(sizes[:-2], sizes[2:]), 1e-9)
    largest = np.argpartition(jumps, -_LARGEST_JUMPS)[-_LARGEST_JUMPS:].tolist()
    # If three of the largest jumps are borders of takes, the length divides their row numbers.
    multiples = {gcd(*rows) for rows in combinations(largest, 3)}
    lengths = {
        length
        for multiple in multiples
        for length in range(_MIN_TAKE_READINGS, multiple + 1)
        if not multiple % length
    }
    # Take the shortest length at whose multiples the signal jumps.
    for length in sorted(lengths):
        starts = np.arange(length, len(readings) - 1, length)
        if len(starts) < _MIN_TAKES - 1 or _are_periodic(steps[starts - 1]):
            continue
        if any(_stand_out(jumps, starts, share) for share in (1, _JUMPING_SHARE)):
            return starts
    return no_rows


def _are_periodic(steps: Array) -> bool:
    """Return whether every second of the `steps` is alike, as in a sawtooth or a square wave."""
    return all(steps[first::2].std(axis=0).max() < _MIN_JUMP_FACTOR for first in (0, 1))


def _stand_out(jumps: Array, starts: Array, jumping_share: float) -> bool:
    """Return whether the `jumps` at this share of the `starts` are too large for chance.

    If a share p of all rows jump as much, m of k given rows do so with a chance below C(k, m) p^m.
    """
    count = len(starts)
    jumping_count = ceil(jumping_share * count)
    smallest = np.sort(jumps[starts])[-jumping_count]
    share = np.count_nonzero(jumps >= smallest) / len(jumps)
    log_choices = lgamma(count + 1) - lgamma(jumping_count + 1) - lgamma(count - jumping_count + 1)
    log_chance = log_choices + jumping_count * log(share)
    return bool(smallest >= _MIN_JUMP_FACTOR) and log_chance < log(_MAX_CHANCE)
