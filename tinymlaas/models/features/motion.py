"""Spectral features of motion, step for step as ``features/motion.c.j2`` computes them.

For each axis: its mean, its standard deviation, and log10 of the power spectral density by Welch's
method with the defaults of `scipy.signal.welch`.
"""

from __future__ import annotations

from math import log2, sqrt

import numpy as np

from tinymlaas.contract.feature_keys import Definition
from tinymlaas.models.arrays import Array
from tinymlaas.models.features import tables
from tinymlaas.models.features.arithmetic import ARITHMETICS, root
from tinymlaas.models.features.fourier import Fourier
from tinymlaas.models.features.mel import LEAST_ENERGY, PER_OCTAVE, framed, in_blocks


class MotionPlan:
    """The numbers of a front end. `units` has the size of 1 in what `raw` returns."""

    def __init__(self, found: Definition) -> None:
        """Make the tables."""
        self.found = found
        self.arithmetic = numbers = ARITHMETICS[found.arithmetic]
        self.fourier = Fourier(found.fft, numbers)
        window = tables.window(found, found.fft)
        self.window = numbers.table(window)
        self.segments = range(0, found.window - found.fft + 1, found.fft - found.fft // 2)
        density = found.sample_rate * (window**2).sum() * len(self.segments)
        gain = (found.resolution / (1 + self.fourier.halved)) ** 2 / density
        # Each bin stands for its mirror image too, except the one at half the sample rate.
        sides = [1 + (2 * bin_ != found.fft) for bin_ in found.bins]
        self.gains = np.array([numbers.logarithm(log2(gain * each)) for each in sides])
        self.floor = numbers.logarithm(log2(max(found.log_floor, LEAST_ENERGY)))
        step, unit = found.resolution / 256, numbers.log_unit * PER_OCTAVE[found.log]
        self.units = np.tile([step, step / sqrt(found.window), *[unit] * len(sides)], found.axes)

    def raw(self, signal: Array, start: int, frames: int) -> Array:
        """Return [clips, frames, width] for `signal` [clips, samples, axes], from `start` on."""
        blocks = in_blocks(framed(signal, start, frames, self.found))
        parts = [self._axes(b.reshape(-1, self.found.window).astype(np.int64)) for b in blocks]
        return np.concatenate(parts).reshape(len(signal), frames, self.found.width)

    def _axes(self, windows: Array) -> Array:
        numbers, bins = self.arithmetic, self.found.bins
        sums = numbers.constant(0)
        for first in self.segments:
            part = windows[:, first : first + self.found.fft]
            centred = numbers.centred(part * 256 - _mean(part))
            frames, exponents = numbers.scaled(numbers.times(centred, self.window))
            energies = numbers.energy(*self.fourier.of(frames), exponents, 2)
            sums = numbers.add(sums, energies[:, bins.start : bins.stop])
        logs = np.maximum(numbers.log2(sums) + self.gains, self.floor)
        spread = root(((windows * 256 - _mean(windows)) ** 2).sum(axis=1, keepdims=True))
        return np.concatenate([_mean(windows), spread, logs], axis=1, dtype=logs.dtype)


def _mean(windows: Array) -> Array:
    """Return the mean in 256ths, rounded down."""
    return np.asarray(windows.sum(axis=1, keepdims=True) * 256 // windows.shape[1])
