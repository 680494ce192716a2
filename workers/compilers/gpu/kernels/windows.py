"""Finds the input pixels under the window of a convolution or a pool, in a GPU kernel."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import prod

from tinymlaas.compiler.layers import Pair, Shape4
from tinymlaas.workers.compilers.gpu.language.expressions import (
    Condition,
    Expr,
    all_of,
    call,
    clamp,
    is_below,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel


@dataclass(frozen=True, kw_only=True)
class Window:
    """A window that slides over NHWC images. Pixels and taps are counted row by row.

    Attributes:
        input_shape: The input's (images, height, width, channels).
        output_shape: The same for the output.
        size: The window's taps: (vertical, horizontal).
        stride: Its step, in pixels.
        padding: The pixels above and to the left of the input.
        dilation: The distance between its taps, in pixels.
        is_transposed: Whether it slides over the output instead, to which `padding` then belongs.
    """

    input_shape: Shape4
    output_shape: Shape4
    size: Sequence[int]
    stride: Pair = (1, 1)
    padding: Sequence[int] = (0, 0)
    dilation: Pair = (1, 1)
    is_transposed: bool = False

    @property
    def taps(self) -> int:
        """The number of taps."""
        return prod(self.size)

    def locate(self, k: GpuKernel, pixel: Expr, tap: Expr) -> tuple[Expr, Condition]:
        """Return the input pixel under a `tap` of an output `pixel`, and that it is no padding."""
        is_pointwise = self.taps == 1 and self.stride == (1, 1) and not any(self.padding)
        if is_pointwise and self.input_shape[:3] == self.output_shape[:3]:
            return pixel, None
        image, *positions = k.unravel_index(pixel, self.output_shape[:3])
        taps = k.unravel_index(tap, self.size)
        y, has_row = self._locate_on_axis(k, 0, positions[0], taps[0])
        x, has_column = self._locate_on_axis(k, 1, positions[1], taps[1])
        condition = all_of(has_row, has_column)
        return self._flatten(k, image, y, x), None if condition is None else k.let(condition)

    def locate_nearest(self, k: GpuKernel, pixel: Expr, tap: Expr) -> Expr:
        """Return the input pixel under a `tap`, or for padding the nearest pixel of the image."""
        image, *positions = k.unravel_index(pixel, self.output_shape[:3])
        taps = k.unravel_index(tap, self.size)
        coordinates = []
        for axis in (0, 1):
            coordinate, is_inside = self._locate_on_axis(k, axis, positions[axis], taps[axis])
            last = self.input_shape[1 + axis] - 1
            coordinates.append(coordinate if is_inside is None else clamp(coordinate, 0, last))
        return self._flatten(k, image, *coordinates)

    def count_pixels(self, k: GpuKernel, pixel: Expr) -> Expr:
        """Return how many taps of a pool's window at an output `pixel` are no padding."""
        _, *positions = k.unravel_index(pixel, self.output_shape[:3])
        lengths = []
        for axis, position in enumerate(positions):
            start = position * self.stride[axis] - self.padding[axis]
            end = call("min", start + self.size[axis], self.input_shape[1 + axis])
            lengths.append(end - call("max", start, 0))
        return k.let(lengths[0] * lengths[1])

    def _flatten(self, k: GpuKernel, image: Expr, y: Expr, x: Expr) -> Expr:
        _, height, width, _ = self.input_shape
        return k.let((image * height + y) * width + x)

    def _locate_on_axis(
        self, k: GpuKernel, axis: int, position: Expr, tap: Expr
    ) -> tuple[Expr, Condition]:
        length = self.input_shape[1 + axis]
        stride = self.stride[axis]
        padding = self.padding[axis]
        if self.is_transposed:
            distance = k.let(position + padding - tap)
            coordinate = k.let(distance // stride)
            is_on_pixel = (distance % stride).equals(0)
            return coordinate, all_of(distance >= 0, is_on_pixel, coordinate < length)
        coordinate = k.let(position * stride + tap * self.dilation[axis] - padding)
        last_start = (self.output_shape[1 + axis] - 1) * stride - padding
        end = last_start + (self.size[axis] - 1) * self.dilation[axis] + 1
        is_past_padding = coordinate >= 0 if padding > 0 else None
        return coordinate, all_of(is_past_padding, is_below(coordinate, length, end))
