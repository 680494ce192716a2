"""Converts evenly spaced samples to another rate, with a low-pass filter against aliasing.

The filter is a sinc under a Kaiser window. It keeps frequencies up to 90% of the lower rate's
Nyquist frequency, and attenuates those above that Nyquist frequency by 75 dB or more.
It is written here because NumPy has none, and SciPy is no dependency of an installation.
"""

from __future__ import annotations

from collections.abc import Callable
from fractions import Fraction
from functools import lru_cache
from math import ceil

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from tinymlaas.contract.errors import UsageError
from tinymlaas.models.arrays import Array

MAX_RATIO = 1000
# The filter's half width, in samples of the lower rate.
_REACH = 50
_CUTOFF = 0.95  # of the lower Nyquist frequency
_KAISER_BETA = 7.9
# The most filters for the positions between two samples of the lower rate.
_PHASES = 8192
# The size of the table from which Kaiser's window is interpolated.
_WINDOW_POINTS = 1 << 14
_BLOCK = 1 << 17  # products that are computed at once


@lru_cache(maxsize=16)
def _find_step(rate: float, target_rate: float) -> Fraction:
    """Return the input samples per output sample."""
    return (Fraction(rate) / Fraction(target_rate)).limit_denominator(1 << 20)


class Resampler:
    """Computes any part of a signal at the `target_rate` from the samples around that part.

    Time is the first axis, and both signals begin at the same instant. The first and the last
    sample are repeated beyond the ends, so an offset such as gravity does not ring there.
    """

    def __init__(self, rate: float, target_rate: float, name: str = "the recording") -> None:
        """Prepare to resample; raise `UsageError` if the rates differ by over `MAX_RATIO` times."""
        if not 0 < target_rate / MAX_RATIO <= rate <= target_rate * MAX_RATIO:
            raise UsageError(
                f"{name}: cannot be resampled from {rate:,.10g} Hz to {target_rate:,.10g} Hz: the "
                f"rates may differ by a factor of at most {MAX_RATIO:,}"
            )
        self._step = _find_step(float(rate), float(target_rate))

    def out_length(self, samples: int) -> int:
        """Return the length after resampling of a signal that has `samples` samples."""
        return -(-samples * self._step.denominator // self._step.numerator)

    def resample_range(
        self, read: Callable[[int, int], Array], length: int, first: int, count: int
    ) -> Array:
        """Return `count` samples of the result, from number `first` on, as floats.

        `read(start, count)` gives samples of the original, which has `length` in all. It is called
        once, and the memory that is needed beside its samples and the result is constant.
        """
        if self._step == 1:
            return _as_float_array(read(first, count))
        # Output n lies at n × down / up in the input. Read the inputs that the filters reach.
        phases, taps = _measure_filters(self._step)
        down, up = self._step.as_integer_ratio()
        start = first * down // up - taps // 2 + 1
        stop = (first + max(count, 1) - 1) * down // up + taps // 2 + 1
        original = _as_float_array(read(max(start, 0), min(stop, length) - max(start, 0)))
        margins = [(max(-start, 0), max(stop - length, 0)), *[(0, 0)] * (original.ndim - 1)]
        windows = sliding_window_view(np.pad(original, margins, "edge"), taps, axis=0)
        # A short recording may have a rate of its own, and needs few of the filters.
        filters = _polyphase_filters(self._step).astype(original.dtype) if count > phases else None
        resampled = np.empty((count, *original.shape[1:]), original.dtype)
        block = max(_BLOCK // max(windows[0].size, 1), 1)
        for offset in range(0, count, block):
            numbers = np.arange(first + offset, first + min(offset + block, count), dtype=np.int64)
            # Each output lies `rest` / `up` of a step after the input sample `before`. `rows` has
            # the filter that is nearest to that position.
            before, rest = np.divmod(numbers * down, up)
            rows = (rest * phases + up // 2) // up
            if filters is None:
                weights = _design_filters(self._step, rows).astype(original.dtype)
            else:
                weights = filters[rows]
            around = windows[before - first * down // up]
            resampled[offset : offset + block] = np.einsum("n...t,nt->n...", around, weights)
        return resampled


def resample(samples: Array, rate: float, target_rate: float, name: str = "the recording") -> Array:
    """Return `samples`, [time, ...], at the `target_rate`: float64 if they are, or else float32.

    Raises:
        UsageError: see `Resampler`.
    """
    resampler = Resampler(rate, target_rate, name)
    if not len(samples):
        return _as_float_array(samples)
    total = resampler.out_length(len(samples))
    return resampler.resample_range(
        lambda start, count: samples[start : start + count], len(samples), 0, total
    )


def _as_float_array(samples: Array) -> Array:
    return samples if samples.dtype == np.float64 else samples.astype(np.float32, copy=False)


@lru_cache(maxsize=8)
def _polyphase_filters(step: Fraction) -> Array:
    """Return the polyphase filter bank for `step` input samples per output sample.

    It is [phases + 1, taps]. Row i interpolates at i / phases of the way from one input sample to
    the next.
    """
    return _design_filters(step, np.arange(_measure_filters(step)[0] + 1))


def _measure_filters(step: Fraction) -> tuple[int, int]:
    """Return the phases and the taps of the filter bank for `step`."""
    scale = min(1 / float(step), 1.0)
    return min(step.denominator, ceil(_PHASES * scale)), 2 * ceil(_REACH / scale)


def _design_filters(step: Fraction, rows: Array) -> Array:
    """Return these `rows` of `_polyphase_filters`."""
    phases, taps = _measure_filters(step)
    half = taps // 2
    distance = np.arange(1 - half, half + 1) - rows[:, None] / phases
    shares = np.abs(distance) / half
    # Bessel's function would take most of the time. Interpolating it errs by 1e-8.
    if (phases + 1) * taps > _WINDOW_POINTS:
        window = np.interp(shares, np.linspace(0, 1, _WINDOW_POINTS), _tabulate_window())
    else:
        window = _kaiser_window(shares)
    weights = np.sinc(_CUTOFF * min(1 / float(step), 1.0) * distance) * window
    return np.asarray(weights / weights.sum(axis=1, keepdims=True))


@lru_cache(maxsize=1)
def _tabulate_window() -> Array:
    return _kaiser_window(np.linspace(0, 1, _WINDOW_POINTS))


def _kaiser_window(shares: Array) -> Array:
    """Return Kaiser's window at these `shares` of its half width, from 0 to 1."""
    return np.asarray(np.i0(_KAISER_BETA * np.sqrt(1 - shares**2)))
