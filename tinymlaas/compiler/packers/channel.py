"""Treats the rescaling of one int8 channel as a staircase, from its sums to its results.

A *threshold* is the least sum that reaches a result. As long as no sum wraps, results rise with the
sums. So two rescalings are equal if they have the same thresholds within a channel's range of sums,
and agree at both ends of that range.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import product

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.layers.arithmetic import requantize
from tinymlaas.compiler.packers.fold import FoldedLayer

Int64 = NDArray[np.int64]
# How many steps `shorten_shift` moves from the nearest multiplier, in the order of its tries.
_MULTIPLIER_CHANGES = sorted(range(-64, 65), key=abs)
_MIN_SPREAD = 128  # that of a single weight of 1
_MAX_SUM = 2**31 - 1


@dataclass(frozen=True)
class Channel:
    """A channel's multiplier and right shift, and the zero point and bounds of its results."""

    multiplier: int
    right: int
    zero: int
    low: int
    high: int

    @staticmethod
    def from_layer(folded: FoldedLayer, index: int) -> Channel:
        """Return the channel `index` of a layer."""
        return Channel(
            multiplier=int(folded.multipliers[index]),
            right=int(folded.right[index]),
            zero=folded.output_zero,
            low=folded.low,
            high=folded.high,
        )

    def requantise(self, sums: Int64) -> Int64:
        """Return the int8 results of `sums`."""
        scaled = requantize(sums, self.multiplier, -self.right)
        return np.asarray(np.clip(scaled + self.zero, self.low, self.high))

    def find_thresholds(self, levels: Int64) -> Int64:
        """Return the least sum whose result is at least each of `levels`.

        This undoes TFLite's two roundings. The shift rounds halves away from zero, and the product
        before it, (sum × 2^left × multiplier + 2^30) >> 31, rounds them upwards.
        """
        products = levels - self.zero
        if self.right > 0:
            products = (products << self.right) - (1 << self.right - 1) + (products <= 0)
        factor = self.multiplier << max(0, -self.right)
        return np.asarray(-(((1 << 30) - (products << 31)) // factor))

    def shorten_shift(self, bias: int, spread: int, right: int) -> tuple[int, int] | None:
        """Return a multiplier for the shorter shift `right`, and what to add to the bias with it.

        They give the same results for all sums within `spread` of `bias`. The multiplier loses
        bits, so this can fail, and then returns None. So it does if all those results are equal.
        """
        ends = np.array([bias - spread, bias + spread])
        least, greatest = self.requantise(ends)
        if least == greatest:
            return None
        levels = np.arange(least + 1, greatest + 1)
        thresholds = self.find_thresholds(levels)
        nearest = self.multiplier >> self.right - right
        # A coarse step stretches the whole range of sums by an eighth of a unit.
        coarse_step = max(1, nearest // (16 * max(spread, _MIN_SPREAD)))
        for step, change in product((1, coarse_step), _MULTIPLIER_CHANGES):
            other = replace(self, multiplier=nearest + step * change, right=right)
            distances = other.find_thresholds(levels) - thresholds
            other_ends = ends + distances[0]
            if (distances != distances[0]).any() or np.abs(other_ends).max() > _MAX_SUM:
                continue
            if other.requantise(other_ends).tolist() == [least, greatest]:
                return other.multiplier, int(distances[0])
        return None
