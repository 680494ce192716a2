"""Finds where a strided copy takes an element, from its index on either side of the copy."""

from __future__ import annotations

from dataclasses import dataclass
from math import prod

from tinymlaas.compiler.layers import Region
from tinymlaas.compiler.strides import merge
from tinymlaas.workers.compilers.gpu.language.expressions import (
    WORD_BYTES,
    Condition,
    Expr,
    all_of,
    is_below,
    offset,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel


@dataclass(frozen=True, order=True)
class _Axis:
    stride: int
    count: int
    other_stride: int


@dataclass(frozen=True)
class IndexMap:
    """Maps indices of one tensor to those of another; some indices have no counterpart.

    Attributes:
        axes: The axes of the copy, from the largest stride in the first tensor to the smallest.
        start: The least index in the first tensor.
        other_start: Its counterpart.
        size: The elements of the first tensor.
    """

    axes: tuple[_Axis, ...]
    start: int
    other_start: int
    size: int

    @classmethod
    def from_source(cls, region: Region, size: int) -> IndexMap | None:
        """Map the `size` elements that a copy may read; None if it may read one of them twice."""
        counts, strides = merge(region.counts, region.source_strides, region.target_strides)
        start = region.source_offset
        other_start = region.target_offset
        axes = []
        for count, stride, other_stride in zip(counts, *strides, strict=True):
            direction = -1 if stride < 0 else 1
            if stride < 0:
                start += (count - 1) * stride
                other_start += (count - 1) * other_stride
            axes.append(_Axis(direction * stride, count, direction * other_stride))
        reach = 0
        for axis in sorted(axes):
            if axis.stride <= reach:
                return None
            reach += (axis.count - 1) * axis.stride
        return cls(tuple(sorted(axes, reverse=True)), start, other_start, size)

    @classmethod
    def from_target(cls, region: Region, size: int) -> IndexMap | None:
        """Map the `size` elements that a copy may write; None if its axes are interleaved."""
        reverse = Region(
            source=region.source,
            counts=region.counts,
            source_strides=region.target_strides,
            target_strides=region.source_strides,
            source_offset=region.target_offset,
            target_offset=region.source_offset,
        )
        return cls.from_source(reverse, size)

    @property
    def keeps_words(self) -> bool:
        """Whether four bytes that share a word also do so in the other tensor."""
        if not self.axes:
            return False
        *outer_axes, last_axis = self.axes
        numbers = [self.start, self.other_start, last_axis.count]
        numbers += (stride for axis in outer_axes for stride in (axis.stride, axis.other_stride))
        is_contiguous = last_axis.stride == last_axis.other_stride == 1
        return is_contiguous and not any(number % WORD_BYTES for number in numbers)

    def locate(self, k: GpuKernel, index: Expr) -> tuple[Expr, Condition]:
        """Return the counterpart of `index`, and the condition that it has one."""
        conditions: list[Condition] = [index >= self.start if self.start else None]
        coordinates = []
        rest = index - self.start
        end = self.size - self.start  # of the rest
        for axis in self.axes:
            coordinates.append(k.let(rest // axis.stride))
            conditions.append(is_below(coordinates[-1], axis.count, -(-end // axis.stride)))
            rest = k.let(rest % axis.stride)
            end = axis.stride
        conditions.append(is_below(rest, 1, end))
        is_whole = prod(axis.count for axis in self.axes) == self.size
        condition = None if is_whole else all_of(*conditions)
        strides = [axis.other_stride for axis in self.axes]
        other_index = k.let(offset(coordinates, strides) + self.other_start)
        return other_index, None if condition is None else k.let(condition)
