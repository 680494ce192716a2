"""Spectral features of motion, step for step as ``features/motion.c.j2`` computes them.

For each axis: its mean, its standard deviation, and log10 of the power spectral density by Welch's
method with the defaults of `scipy.signal.welch`.
"""

from __future__ import annotations

from math import log2, sqrt

import numpy as np

from tinymlaas.contract.front_ends.feature_keys import Definition
from tinymlaas.models.arrays import Array
from tinymlaas.models.features import tables
from tinymlaas.models.features.arithmetic import ARITHMETICS, isqrt
from tinymlaas.models.features.fourier import Fourier
from tinymlaas.models.features.mel import MIN_ENERGY, PER_OCTAVE, iter_batches, to_windows

_LISTED = 3  # the number of clipped axes that a message names


class MotionPlan:
    """The tables and constants that compute spectral features of a motion sensor's signal.

    `units` has, for each feature, the real value of a 1 in the result of `unscaled`. `gains` has
    a row for each sensor axis. `found` is the definition of the features.
    """

    def __init__(self, definition: Definition) -> None:
        """Precompute the window, FFT and gain tables for a `definition` of motion features."""
        self.found = definition
        self.arithmetic = arithmetic = ARITHMETICS[definition.arithmetic]
        self.fourier = Fourier(definition.fft, arithmetic)
        window = tables.window(definition, definition.fft)
        self.window = arithmetic.to_table(window)
        # Welch's method averages the spectra of segments that overlap by half.
        self.segments = range(
            0, definition.window - definition.fft + 1, definition.fft - definition.fft // 2
        )
        # Dividing by this turns the sum of the segments' energies into a power spectral density.
        density = definition.sample_rate * (window**2).sum() * len(self.segments)
        # A resolution is the real value of one sensor count. A `halved` FFT doubles its results.
        gains = [
            (resolution / (1 + self.fourier.halved)) ** 2 / density
            for resolution in definition.resolutions
        ]
        # Each bin stands for its mirror image too, except the one at half the sample rate.
        sides = [1 + (2 * bin_ != definition.fft) for bin_ in definition.bins]
        self.gains = np.array(
            [
                [arithmetic.encode_log2(log2(gain * side_count)) for side_count in sides]
                for gain in gains
            ]
        )
        # The lowest log2 of a density.
        self.floor = arithmetic.encode_log2(log2(max(definition.log_floor, MIN_ENERGY)))
        log_units = [arithmetic.log_unit * PER_OCTAVE[definition.log]] * len(sides)
        # The raw mean counts in 1/256. So does the raw deviation, which is the root of a sum of
        # squares that is not yet divided by the window's length.
        steps = [resolution / 256 for resolution in definition.resolutions]
        self.units = np.ravel(
            [[step, step / sqrt(definition.window), *log_units] for step in steps]
        )

    def unscaled(self, signal: Array, start: int, frames: int) -> Array:
        """Compute unscaled features [clips, frames, width] of motion [clips, samples, axes]."""
        blocks = iter_batches(to_windows(signal, start, frames, self.found))
        parts = [
            self._axis_features(b.reshape(-1, self.found.window).astype(np.int64)) for b in blocks
        ]
        return np.concatenate(parts).reshape(len(signal), frames, self.found.width)

    def _axis_features(self, windows: Array) -> Array:
        """Return mean, deviation and log spectrum of each row, which is one axis of a window."""
        arithmetic = self.arithmetic
        bins = self.found.bins
        sums = arithmetic.constant(0)
        for first in self.segments:
            segment = windows[:, first : first + self.found.fft]
            centred = arithmetic.convert_centred_samples(segment * 256 - _window_means(segment))
            frames, exponents = arithmetic.scale_for_fft(arithmetic.multiply(centred, self.window))
            energies = arithmetic.energy(*self.fourier.transform(frames), exponents, 2)
            sums = arithmetic.add(sums, energies[:, bins.start : bins.stop])
        gains = np.tile(self.gains, (len(windows) // self.found.axes, 1))
        logs = np.maximum(arithmetic.log2(sums) + gains, self.floor)
        spread = isqrt(((windows * 256 - _window_means(windows)) ** 2).sum(axis=1, keepdims=True))
        # The other features do not depend on the mean.
        means = np.zeros_like(spread) if self.found.remove_dc else _window_means(windows)
        return np.concatenate([means, spread, logs], axis=1, dtype=logs.dtype)


def clipping_text(definition: Definition, signal: Array) -> str:
    """Describe the axes on which `signal` exceeds the sensor's range; empty if there are none.

    `signal` is [..., axes], in real units. The text continues a sentence that names the signal.
    """
    rows = signal.reshape(-1, definition.axes)
    limits = 32768 * np.array(definition.resolutions)
    counts = np.count_nonzero((rows > limits) | (rows < -limits), axis=0)
    excesses = [
        f"{counts[axis]:,} of {len(rows):,} samples of axis {axis} beyond ±{limits[axis]:g}"
        for axis in np.flatnonzero(counts)
    ]
    if not excesses:
        return ""
    if 2 * counts.max() > len(rows):
        axis = int(counts.argmax())
        return (
            f"has {counts[axis] / len(rows):.0%} of the samples of axis {axis} beyond "
            f"±{limits[axis]:g}, where the sensor's range ends. They were clipped. Convert the "
            "readings to the unit of the training, such as from mg to g"
        )
    remainder = f" and of {len(excesses) - _LISTED} more axes" if len(excesses) > _LISTED else ""
    return (
        f"has {', '.join(excesses[:_LISTED])}{remainder}, where the sensor's range ends. They were "
        "clipped. For a wider range, make resolution a list with a step for each axis"
    )


def _window_means(windows: Array) -> Array:
    """Return the mean of each window of sensor samples, in units of 1/256, rounded down."""
    return np.asarray(windows.sum(axis=1, keepdims=True) * 256 // windows.shape[1])
