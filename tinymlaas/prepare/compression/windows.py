"""Sliding windows over NHWC images for convolutions and pools, and their gradients."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph.operators import SAME

Pair = tuple[int, int]


@dataclass(frozen=True)
class KernelWindow:
    """The geometry of a kernel that slides over an image of `size`, with `pads` around
    each axis.
    """

    size: Pair
    kernel: Pair
    stride: Pair
    dilation: Pair
    pads: tuple[Pair, Pair]

    @classmethod
    def of(cls, options: Mapping[str, Any], kernel: tuple[int, ...], x: Array) -> KernelWindow:
        """Return the window of an operator with TFLite's `options` on the images `x`."""
        stride = options["stride_h"], options["stride_w"]
        dilation = options.get("dilation_h_factor", 1), options.get("dilation_w_factor", 1)

        def pad(axis: int) -> Pair:
            size = x.shape[1 + axis]
            kernel_span = (kernel[axis] - 1) * dilation[axis] + 1
            total = max((size - 1) // stride[axis] * stride[axis] + kernel_span - size, 0)
            return (total // 2, total - total // 2) if options["padding"] == SAME else (0, 0)

        return cls(x.shape[1:3], (kernel[0], kernel[1]), stride, dilation, (pad(0), pad(1)))

    def span(self, axis: int) -> int:
        """Return the distance in pixels between the kernel's first and last element
        along `axis`.
        """
        return (self.kernel[axis] - 1) * self.dilation[axis]

    def count_positions(self, axis: int) -> int:
        """Return the number of windows along `axis`."""
        return (self.size[axis] + sum(self.pads[axis]) - self.span(axis) - 1) // self.stride[
            axis
        ] + 1

    def backprop_window(self) -> KernelWindow:
        """Return the window that backpropagates a stride-1 convolution, given the
        flipped kernel.
        """
        rows, columns = (
            (self.span(axis) - before, self.span(axis) - after)
            for axis, (before, after) in enumerate(self.pads)
        )
        size = self.count_positions(0), self.count_positions(1)
        return KernelWindow(size, self.kernel, self.stride, self.dilation, (rows, columns))

    def patches(self, x: Array, fill: float = 0.0) -> Array:
        """Return all windows of the images `x`, as (samples, rows, columns, window h,
        w, channels).
        """
        if self.pads == ((0, 0), (0, 0)):
            return self._strided_window_view(np.ascontiguousarray(x))
        padded_images = self._new_padded_buffer(x, fill)
        self._crop_padding(padded_images)[...] = x
        return self._strided_window_view(padded_images)

    def sum_tap_grads(self, like: Array, tap: Callable[[int, int], Array]) -> Array:
        """Sum the gradients `tap(row, column)` of all kernel positions into images shaped as
        `like`.
        """
        padded_gradient = self._new_padded_buffer(like, 0.0)
        view = self._strided_window_view(padded_gradient)
        for row, column in np.ndindex(*self.kernel):
            view[:, :, :, row, column] += tap(row, column)
        return self._crop_padding(padded_gradient)

    def sum_patch_grads(self, like: Array, taps: Array) -> Array:
        """Sum the per-window gradients `taps` back into images shaped as `like`."""
        # Overlapping windows must be added tap by tap. Others can be assigned all at once.
        if any(self.count_positions(a) > 1 and self.stride[a] <= self.span(a) for a in (0, 1)):
            taps = np.broadcast_to(taps, (*taps.shape[:3], *self.kernel, taps.shape[5]))
            return self.sum_tap_grads(like, lambda row, column: taps[:, :, :, row, column])
        padded_gradient = self._new_padded_buffer(like, 0.0)
        self._strided_window_view(padded_gradient)[...] = taps
        return self._crop_padding(padded_gradient)

    def _new_padded_buffer(self, x: Array, fill: float) -> Array:
        height, width = (size + sum(pads) for size, pads in zip(self.size, self.pads, strict=True))
        return np.full((len(x), height, width, x.shape[3]), fill, x.dtype)

    def _crop_padding(self, padded_images: Array) -> Array:
        (top, _), (left, _) = self.pads
        return padded_images[:, top : top + self.size[0], left : left + self.size[1]]

    def _strided_window_view(self, padded_images: Array) -> Array:
        count, height, width, depth = padded_images.shape
        element_bytes = padded_images.itemsize
        pixel_bytes, row_bytes = depth * element_bytes, width * depth * element_bytes
        # This takes a fifth of the time of `as_strided`, which counts for small layers.
        return np.ndarray(
            (count, self.count_positions(0), self.count_positions(1), *self.kernel, depth),
            padded_images.dtype,
            padded_images,
            strides=(
                *(height * row_bytes, row_bytes * self.stride[0], pixel_bytes * self.stride[1]),
                *(row_bytes * self.dilation[0], pixel_bytes * self.dilation[1], element_bytes),
            ),
        )
