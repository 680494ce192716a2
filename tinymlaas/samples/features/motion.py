"""Spectral features of motion, step for step as ``features/motion.c.j2`` computes them.

For each axis: its mean, its standard deviation, and log10 of the power spectral density by Welch's
method with the defaults of `scipy.signal.welch`.
"""

from __future__ import annotations

from math import log2, sqrt

import numpy as np

from tinymlaas.contract.front_ends.feature_keys import Definition
from tinymlaas.models.arrays import Array
from tinymlaas.samples.features import tables
from tinymlaas.samples.features.arithmetic import ARITHMETICS, isqrt
from tinymlaas.samples.features.fourier import Fourier
from tinymlaas.samples.features.mel import MIN_ENERGY, PER_OCTAVE, iter_batches, to_windows

_LISTED = 3


class MotionPlan:
    """The tables and constants that compute spectral features of a motion sensor's signal.

    `units` has, for each feature, the real value of a 1 in the result of `unscaled`. `gains` has
    a row for each sensor axis.
    """

    def __init__(self, definition: Definition) -> None:
        """Precompute the window, FFT and gain tables for a `definition` of motion features."""
        self.found = definition
        self.arithmetic = numbers = ARITHMETICS[definition.arithmetic]
        self.fourier = Fourier(definition.fft, numbers)
        window = tables.window(definition, definition.fft)
        self.window = numbers.to_table(window)
        self.segments = range(
            0, definition.window - definition.fft + 1, definition.fft - definition.fft // 2
        )
        density = definition.sample_rate * (window**2).sum() * len(self.segments)
        gains = [
            (resolution / (1 + self.fourier.halved)) ** 2 / density
            for resolution in definition.resolutions
        ]
        # Each bin stands for its mirror image too, except the one at half the sample rate.
        sides = [1 + (2 * bin_ != definition.fft) for bin_ in definition.bins]
        self.gains = np.array(
            [[numbers.encode_log2(log2(g * side_count)) for side_count in sides] for g in gains]
        )
        self.floor = numbers.encode_log2(log2(max(definition.log_floor, MIN_ENERGY)))
        levels = [numbers.log_unit * PER_OCTAVE[definition.log]] * len(sides)
        steps = [resolution / 256 for resolution in definition.resolutions]
        self.units = np.ravel([[step, step / sqrt(definition.window), *levels] for step in steps])

    def unscaled(self, signal: Array, start: int, frames: int) -> Array:
        """Compute unscaled features [clips, frames, width] of motion [clips, samples, axes]."""
        blocks = iter_batches(to_windows(signal, start, frames, self.found))
        parts = [
            self._axis_features(b.reshape(-1, self.found.window).astype(np.int64)) for b in blocks
        ]
        return np.concatenate(parts).reshape(len(signal), frames, self.found.width)

    def _axis_features(self, windows: Array) -> Array:
        """Return mean, deviation and log spectrum of each row, which is one axis of a window."""
        numbers = self.arithmetic
        bins = self.found.bins
        sums = numbers.constant(0)
        for first in self.segments:
            part = windows[:, first : first + self.found.fft]
            centred = numbers.convert_centred_samples(part * 256 - _window_means(part))
            frames, exponents = numbers.scale_for_fft(numbers.multiply(centred, self.window))
            energies = numbers.energy(*self.fourier.transform(frames), exponents, 2)
            sums = numbers.add(sums, energies[:, bins.start : bins.stop])
        gains = np.tile(self.gains, (len(windows) // self.found.axes, 1))
        logs = np.maximum(numbers.log2(sums) + gains, self.floor)
        spread = isqrt(((windows * 256 - _window_means(windows)) ** 2).sum(axis=1, keepdims=True))
        return np.concatenate([_window_means(windows), spread, logs], axis=1, dtype=logs.dtype)


def clipping_text(definition: Definition, signal: Array) -> str:
    """Describe the axes on which `signal` exceeds the sensor's range; empty if there are none.

    `signal` is [..., axes], in real units. The text continues a sentence that names the signal.
    """
    rows = signal.reshape(-1, definition.axes)
    ends = 32768 * np.array(definition.resolutions)
    counts = np.count_nonzero((rows > ends) | (rows < -ends), axis=0)
    over = [
        f"{counts[axis]:,} of {len(rows):,} samples of axis {axis} beyond ±{ends[axis]:g}"
        for axis in np.flatnonzero(counts)
    ]
    if not over:
        return ""
    remainder = f" and of {len(over) - _LISTED} more axes" if len(over) > _LISTED else ""
    return (
        f"has {', '.join(over[:_LISTED])}{remainder}, where the sensor's range ends: they were "
        "clipped; resolution may be a list with a step for each axis"
    )


def _window_means(windows: Array) -> Array:
    """Return the mean of each window of sensor samples, in units of 1/256, rounded down."""
    return np.asarray(windows.sum(axis=1, keepdims=True) * 256 // windows.shape[1])
