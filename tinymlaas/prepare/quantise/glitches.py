"""Finds outliers among the calibration samples that would spoil the quantisation ranges.

A range is the extremes of all samples, so one failed reading can leave a handful of int8 steps for
all the others. Percentiles would cure that, but they also clip healthy data and rare classes. So
whole samples are left out instead, and only those that are unmistakably far from all others.

- A glitch lies beyond the range of the other samples by more than four times that range, in the
  whole input or in one channel.
- At most one sample in 200 can be one in each direction, and there must be 30 samples or more.
- Samples are kept if a quarter of their class is that far out, so a rare class with large values is
  not clipped. Without labels, the float model's answers are the classes. If the model has no
  classes, samples are kept if there are several and they are large throughout.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np

from tinymlaas.models.arrays import Array

_MIN_SAMPLES = 30
_SAMPLES_PER_GLITCH = 200  # what is more frequent is part of the data
# An outlier lies beyond the range of the other samples by more than this many times that range.
_MARGIN_IN_RANGES = 4.0
# A longer axis is not taken to be one of channels.
_MAX_CHANNELS = 64
_MIN_SHARE_OF_CLASS = 0.25  # if such a share of a class is far out, the class really is large
# A real signal has at least this many distinct values out of range, as a share of its elements.
_MIN_SHARE_OF_ELEMENTS = 0.25
_MIN_ELEMENTS = 8


def find_outlier_samples(samples: Sequence[Sequence[Array]], classes: Array | None) -> list[int]:
    """Return the indices of the calibration samples that are extreme outliers, such as bad
    readings.

    `classes` has a class for each sample, if the model has classes: its label, or else the float
    model's answer.
    """
    if len(samples) < _MIN_SAMPLES:
        return []
    max_glitches = max(1, len(samples) // _SAMPLES_PER_GLITCH)
    is_glitch = np.zeros(len(samples), bool)
    for values in zip(*samples, strict=True):
        if values[0].dtype.kind != "f" or not values[0].size:
            continue
        extremes = list(_sample_extremes(values))
        is_outlier = _outlier_mask(extremes, max_glitches, np.zeros_like(is_glitch))
        if is_outlier.any():
            # Outliers that look real widen the ordinary range, and the test is repeated.
            is_genuine = (
                _strong_signal_mask(values, is_outlier)
                if classes is None
                else _typical_for_class_mask(classes, is_outlier)
            )
            is_glitch |= _outlier_mask(extremes, max_glitches, is_genuine)
    # The limit holds for each direction. With more outliers than that, none is left out.
    return np.flatnonzero(is_glitch).tolist() if is_glitch.sum() <= 2 * max_glitches else []


def _sample_extremes(values: Sequence[Array]) -> Iterator[tuple[Array, Array]]:
    """Yield the samples' minima and maxima: of the whole input, then by channel of each short axis.

    Channels matter because each may have its own unit, which the model then scales.
    """
    shape = values[0].shape
    for channel_axis in (
        None,
        *(axis for axis, size in enumerate(shape) if 1 < size <= _MAX_CHANNELS),
    ):
        axes = tuple(axis for axis in range(len(shape)) if axis != channel_axis)
        yield (
            np.array([np.ravel(array.min(axes)) for array in values], np.float64),
            np.array([np.ravel(array.max(axes)) for array in values], np.float64),
        )


def _outlier_mask(
    extremes: Sequence[tuple[Array, Array]], max_glitches: int, trusted: Array
) -> Array:
    """Return a mask of the samples far outside the range of the other and the `trusted` samples."""
    is_outlier = np.zeros(len(trusted), bool)
    for lows, highs in extremes:
        rising = np.sort(lows, axis=0)
        falling = np.sort(highs, axis=0)[::-1]
        # The ordinary range leaves out the `max_glitches` most extreme samples on each side.
        low = np.minimum(rising[max_glitches], lows[trusted].min(axis=0, initial=np.inf))
        high = np.maximum(falling[max_glitches], highs[trusted].max(axis=0, initial=-np.inf))
        margin = _MARGIN_IN_RANGES * (high - low)
        # A channel that mostly rests, such as a picture's corner, has no typical range.
        # It varies if the upper quartile of its maxima exceeds the lower quartile of its minima.
        varies = falling[len(is_outlier) // 4] > rising[len(is_outlier) // 4]
        is_outlier |= (varies & ((lows < low - margin) | (highs > high + margin))).any(axis=1)
    return is_outlier


def _typical_for_class_mask(classes: Array, is_outlier: Array) -> Array:
    """Return a mask of the outliers whose class often has such values, so that they are real."""
    _, numbers = np.unique(classes, return_inverse=True)
    large = np.bincount(numbers, is_outlier) >= _MIN_SHARE_OF_CLASS * np.bincount(numbers)
    return np.asarray(is_outlier & large[numbers])


def _strong_signal_mask(values: Sequence[Array], is_outlier: Array) -> Array:
    """Return a mask of the outliers that look like real strong signals, not spikes or faults.

    One such sample alone is more likely in the wrong unit.
    """
    ordinary_samples = [
        sample for sample, is_far in zip(values, is_outlier, strict=True) if not is_far
    ] or values
    low, high = (
        min(sample.min() for sample in ordinary_samples),
        max(sample.max() for sample in ordinary_samples),
    )
    broad = np.zeros_like(is_outlier)
    for index in np.flatnonzero(is_outlier):
        outside = values[index][(values[index] < low) | (values[index] > high)]
        broad[index] = len(np.unique(outside)) >= _MIN_SHARE_OF_ELEMENTS * max(
            values[index].size, _MIN_ELEMENTS
        )
    return broad if broad.sum() > 1 else np.zeros_like(is_outlier)
