"""Finds the loop over time in layers made of nested loops (copies, arithmetic, reductions).

A streamed tensor's `line` is its `Timeline`: rows of `span` elements, each of which runs along
time. The first `stale` elements of a row depend on padding, and so do not simply slide.
In each call, or *hop*, a row slides by `shift` elements.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import prod

from tinymlaas.compiler.stream.timeline import (
    CannotStream,
    Timeline,
    ceil_div,
    groups_shifted_per_hop,
)
from tinymlaas.compiler.strides import Shape, merge

# One loop: its count at index 0, the operands' strides from index 1 on, and the target's at -1.
# That is why operands are numbered from 1 in this module, and the target is operand -1.
_Dimension = tuple[int, ...]


@dataclass(frozen=True)
class Operand:
    """A tensor that nested loops read from `offset` on; `line` is its time layout,
    unless constant.
    """

    line: Timeline | None
    strides: Shape
    offset: int = 0


@dataclass(frozen=True)
class StreamedLoopNest:
    """A layer's nested loops, restricted to the newest time steps for streaming.

    `operands` have the strides and offsets of the shortened tensors, and `needs` says how many of
    the last elements of each input row are read.
    """

    counts: Shape
    operands: tuple[Operand, ...]
    target: Operand
    needs: tuple[int | None, ...]


class LoopNest:
    """The nested loops of a layer that writes a tensor of `shape`, analysed for streaming.

    A loop with a target stride of 0 is a reduction.
    """

    def __init__(
        self, counts: Shape, operands: Sequence[Operand], target: Operand, shape: Shape
    ) -> None:
        """Find where time lies in the tensor that the loops write.

        Raises:
            CannotStream: the result does not slide with the input, so the layer cannot stream.
        """
        self._operands = operands
        self._target = target
        lines = self._lines = {
            n: operand.line for n, operand in enumerate(operands, 1) if operand.line
        }
        counts, strides = merge(counts, *(operand.strides for operand in (*operands, target)))
        dims: list[_Dimension] = list(zip(counts, *strides, strict=True))
        if not lines or any(stride < 0 for dim in dims for stride in dim):
            raise CannotStream
        # After this split, each loop either stays within a row or goes from row to row.
        for n, line in lines.items():
            dims = [part for dim in dims for part in _split_loop_at_rows(dim, n, line.span)]
        first = next(iter(lines))
        # Time is the loop with the largest stride among those that move within a row of the first
        # streamed operand and are no reductions.
        inside = [
            index for index, d in enumerate(dims) if 0 < d[first] < lines[first].span and d[-1]
        ]
        if not inside:  # one step of time is picked, or all are summed
            inside = [len(dims)]
            dims.append(
                (1, *(operand.line.shift if operand.line else 0 for operand in operands), 1)
            )
        self._dims = dims
        self._time = max(inside, key=lambda index: dims[index][first])
        # The elements of the result for each step of time.
        self.unit = dims[self._time][-1]
        self.line = self._result_timeline(shape)

    def _result_timeline(self, shape: Shape) -> Timeline:
        """Return the result's time layout. All streamed operands must slide at the same rate."""
        time = self._dims[self._time]
        # By how many iterations of the time loop each operand slides in a hop.
        rates = set[int]()
        stale = 0
        for n, operand in enumerate(self._operands, 1):
            if (line := operand.line) is None:
                if time[n]:  # such as an embedding of the position
                    raise CannotStream
                continue
            start = operand.offset % line.span
            # The last element that the loops read must lie in the same row as the first.
            last = start + (time[0] - 1) * time[n] + self._max_offset_in_row(n, line.span)
            if not time[n] or last >= line.span:
                raise CannotStream
            rates.add(groups_shifted_per_hop(line, time[n]))
            stale = max(stale, ceil_div(line.stale - start, time[n]))
        span = self._result_row_length(shape)
        if len(rates) > 1:
            raise CannotStream
        # The time steps at a row's start that these loops do not write count as stale too.
        stale += span // self.unit - time[0]
        return Timeline(prod(shape) // span, span, rates.pop() * self.unit, stale * self.unit)

    def _max_offset_in_row(self, operand: int, span: int) -> int:
        """Return the largest offset within a row of `operand` that the non-time loops add."""
        other_dims = (dim for index, dim in enumerate(self._dims) if index != self._time)
        return sum((dim[0] - 1) * dim[operand] for dim in other_dims if dim[operand] % span)

    def _result_row_length(self, shape: Shape) -> int:
        """Return the row length of the streamed result; the loops must write the end of
        each row.
        """
        count = self._dims[self._time][0]
        unit = self.unit
        offset = self._target.offset
        # Try the length that the time loop writes, and then the sizes of the trailing axes.
        for span in (count * unit, *(prod(shape[axis:]) for axis in reversed(range(len(shape))))):
            is_divisible = span % unit == 0 and prod(shape) % span == 0
            reaches_end = offset % span // unit + count == span // unit
            if (
                is_divisible
                and reaches_end
                and offset % unit + self._max_offset_in_row(-1, span) < unit
            ):
                return span
        raise CannotStream

    def restrict_to_newest(self, fresh: int) -> StreamedLoopNest:
        """Return the loops that write the last `fresh` elements of each row, and nothing else."""
        time = self._dims[self._time]
        count = fresh // self.unit
        counts = tuple(count if index == self._time else d[0] for index, d in enumerate(self._dims))
        operands = []
        needs = list[int | None]()
        for n, operand in enumerate(self._operands, 1):
            if (line := operand.line) is None:
                operands.append(Operand(None, tuple(dim[n] for dim in self._dims), operand.offset))
                needs.append(None)
                continue
            row, start = divmod(operand.offset, line.span)
            # The row's elements from the first that the last `count` iterations read.
            need = line.span - start - (time[0] - count) * time[n]
            operands.append(Operand(None, self._operand_strides(n, line.span, need), row * need))
            needs.append(need)
        span = self.line.span
        offset = self._target.offset
        target_offset = offset // span * fresh + offset % self.unit
        target = Operand(None, self._operand_strides(-1, span, fresh), target_offset)
        return StreamedLoopNest(counts, tuple(operands), target, tuple(needs))

    def _operand_strides(self, operand: int, span: int, length: int) -> Shape:
        """Return an operand's strides once its rows have this `length`."""
        return tuple(
            dim[operand]
            if index == self._time or dim[operand] % span
            else dim[operand] // span * length
            for index, dim in enumerate(self._dims)
        )


def _split_loop_at_rows(dim: _Dimension, operand: int, span: int) -> list[_Dimension]:
    """Split a loop that crosses rows of `operand` into an outer loop over rows and an inner one."""
    count = dim[0]
    stride = dim[operand]
    if not 0 < stride < span <= stride * (count - 1):
        return [dim]
    inner, rest = divmod(span, stride)
    if rest or count % inner:
        raise CannotStream
    return [(count // inner, *(step * inner for step in dim[1:])), (inner, *dim[1:])]
