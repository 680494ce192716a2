"""Convolves and pools arrays of shape (batch, channels, *space), one tap at a time.

A tap is one position in the kernel.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import reduce

import numpy as np

from tinymlaas.models.arrays import Array


@dataclass(frozen=True)
class PaddedWindow:
    """A sliding window. `pads` has the padding before and after each axis of space."""

    size: Sequence[int]
    strides: Sequence[int]
    dilations: Sequence[int]
    pads: Sequence[tuple[int, int]]

    def taps(self, x: Array, padding: float) -> Iterator[Array]:
        """Yield, for each kernel tap, the input values that it covers at every output position."""
        padded = np.pad(x, [(0, 0), (0, 0), *self.pads], constant_values=padding)
        axes = list(zip(padded.shape[2:], self.size, self.strides, self.dilations, strict=True))
        for tap in np.ndindex(*self.size):
            parts = (
                slice(position * dilation, length - (size - 1 - position) * dilation, stride)
                for position, (length, size, stride, dilation) in zip(tap, axes, strict=True)
            )
            yield padded[(slice(None), slice(None), *parts)]


def convolve(x: Array, weights: Array, window: PaddedWindow) -> Array:
    """Return the convolution with `weights` of shape (results, channels of a group, *size)."""
    results, depth = weights.shape[:2]
    groups = x.shape[1] // depth
    by_tap = np.moveaxis(weights.reshape(groups, results // groups, depth, -1), -1, 0)
    products = (
        (w @ tap_inputs.reshape(len(x), groups, depth, -1)).reshape(
            len(x), results, *tap_inputs.shape[2:]
        )
        for w, tap_inputs in zip(by_tap, window.taps(x, 0), strict=True)
    )
    return np.asarray(reduce(np.add, products))


def max_pool(x: Array, window: PaddedWindow) -> Array:
    """Apply max pooling: return the maximum of each sliding window."""
    return np.asarray(reduce(np.maximum, window.taps(x, -np.inf)))


def average_pool(x: Array, window: PaddedWindow, *, count_padding: bool = False) -> Array:
    """Apply average pooling: return the mean of each sliding window."""
    counts = reduce(np.add, window.taps(np.ones_like(x[:1, :1]), int(count_padding)))
    return np.asarray(reduce(np.add, window.taps(x, 0)) / counts)
