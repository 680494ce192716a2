"""Rewrites a program to compute only the new results when its input window slides by one hop.

A step that slides computes the end of its result from the ends of its inputs, and a history keeps
what earlier hops have computed of these. All other steps run as before, on whole histories.

A *hop* is the new data of one call. A tensor's `line` is its `Timeline`: `rows` of `span` elements,
which slide by `shift` in each hop. The first `stale` elements of a row depend on padding. `Needs`
say for each input of a step how many of the last elements of each row it reads.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.compiler.layers import Layer, MoveLayer, Region, ReshapeLayer
from tinymlaas.compiler.layers.history import HistoryLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.stream.rules import streaming_rule
from tinymlaas.compiler.stream.timeline import (
    CannotStream,
    Needs,
    Obstacle,
    StreamRule,
    Timeline,
    ceil_div,
)
from tinymlaas.compiler.strides import Shape
from tinymlaas.contract.front_ends.stream import Window
from tinymlaas.contract.tensors import TensorSpec


class StreamPlan:
    """Decides which steps of a program can stream, that is, compute only their newest results.

    By step index, `cuts` has the shortened layer that runs in each hop, and `blocked` says why a
    step cannot stream although its inputs do.
    """

    def __init__(
        self,
        program: Program,
        window: Window,
        inputs: Sequence[TensorSpec],
        *,
        recompute_all: bool = False,
    ) -> None:
        """Plan for a `window` over the model's `inputs`. With `recompute_all`, no step slides."""
        self._program = program
        self._recompute_all = recompute_all
        # The description and the timeline of each windowed input, by tensor number.
        self._specs = {program.inputs[position]: inputs[position] for position in window.inputs}
        self._starts = {n: _input_timeline(spec.shape, window) for n, spec in self._specs.items()}
        self._fresh: dict[int, int] = {}  # elements of each row that a hop computes
        self.cuts: dict[int, tuple[Layer, Needs]] = {}
        padded: set[int] = set()
        self._propagate_time_axis(padded)
        # Whether some layer joins several steps of time, as a convolution does.
        self.windowed = any(rule.windowed for rule in self._slides.values())
        # Blocking one step changes what the others need, so repeat until no more are blocked.
        while newly_padded := self._propagate_needed_lengths():
            padded |= newly_padded
            self._propagate_time_axis(padded)

    def _propagate_time_axis(self, padded: set[int]) -> None:
        """Propagate the time axis from the inputs through the steps, stopping at the
        `padded` ones.
        """
        values = self._program.values
        self._lines = dict(self._starts)
        # The rule of each step that can stream, by step index.
        self._slides: dict[int, StreamRule] = {}
        self.blocked: dict[int, CannotStream] = {}
        for index, step in enumerate(self._program.steps):
            varying = [n for n in step.inputs if values[n].data is None]
            if not any(n in self._lines for n in varying):
                continue
            try:
                if index in padded:
                    raise CannotStream(Obstacle.PADDING)
                has_one_plain_output = (
                    len(step.outputs) == 1 and not values[step.outputs[0]].persistent
                )
                if (
                    self._recompute_all
                    or not has_one_plain_output
                    or not all(n in self._lines for n in varying)
                ):
                    raise CannotStream
                lines = [self._lines.get(n) for n in step.inputs]
                self._slides[index] = streaming_rule(step.layer, lines, values[step.outputs[0]])
            except CannotStream as blocked:
                self.blocked[index] = blocked
            else:
                self._lines[step.outputs[0]] = self._slides[index].line

    def _propagate_needed_lengths(self) -> set[int]:
        """Work out, from the outputs backwards, how much of each step's result a hop needs.

        Returns the steps whose needed part depends on padding, and which therefore cannot stream.
        """
        lines = self._lines
        steps = self._program.steps
        needed = {n: lines[n].span for n in self._program.outputs if n in lines}
        self._fresh = {n: line.shift for n, line in self._starts.items()}
        self.cuts = {}
        padded: set[int] = set()
        for index, step in reversed(list(enumerate(steps))):
            needs: Needs = [lines[n].span if n in lines else None for n in step.inputs]
            if (slide := self._slides.get(index)) is not None:
                line = slide.line
                (result,) = step.outputs
                need = ceil_div(needed.get(result, 1), slide.unit) * slide.unit
                if need > line.span - line.stale:
                    padded.add(index)
                else:
                    self._fresh[result] = min(need, line.shift)
                    _, needs = self.cuts[index] = slide.cut(self._fresh[result])
            for number, count in zip(step.inputs, needs, strict=True):
                if count is not None:
                    needed[number] = max(needed.get(number, 0), count)
        return padded

    def saves_work(self, index: int) -> bool:
        """Return whether streaming lets step `index` compute less than its whole result in each
        hop.
        """
        (result, *_) = self._program.steps[index].outputs
        return index in self.cuts and self._fresh[result] < self._lines[result].span

    def build_program(self) -> Program:
        """Return the streaming program, which takes one hop of input in place of a whole window."""
        program = self._program
        lines = self._lines
        writer = _StreamingProgramBuilder(program, lines, self._fresh)
        for number, spec in self._specs.items():
            zero = spec.quantization.zero_point if spec.quantization else 0
            # `idle` is the byte that the input is taken to have been full of before the first hop.
            writer.values[number] = replace(writer.values[number], idle=zero % 256)
        for index, step in enumerate(program.steps):
            full_spans: Needs = [lines[n].span if n in lines else None for n in step.inputs]
            layer, needs = self.cuts.get(index, (step.layer, full_spans))
            inputs = tuple(map(writer.newest_elements_of, step.inputs, needs))
            writer.steps.append(replace(step, layer=layer, inputs=inputs))
        outputs = tuple(writer.whole_output_tensor(n) if n in lines else n for n in program.outputs)
        return replace(program, values=writer.values, steps=tuple(writer.steps), outputs=outputs)


class _StreamingProgramBuilder:
    """Builds the streaming program. A sliding tensor's number now names only its newest part."""

    def __init__(self, program: Program, lines: dict[int, Timeline], fresh: dict[int, int]) -> None:
        # The original tensors, with their shapes for a whole window.
        self._recompute_all = program.values
        self._lines = lines
        self._fresh = fresh
        # Maps (tensor, count) to the value that holds the last `count` elements of its rows.
        self._ends = {(number, count): number for number, count in fresh.items()}
        # The highest tensor number in use.
        self._last = max(program.values)
        self.values = {
            **program.values,
            **{n: self._shorten(n, count) for n, count in fresh.items()},
        }
        self.steps: list[Step] = []

    def _shorten(self, number: int, count: int) -> Value:
        value = self._recompute_all[number]
        return replace(
            value, shape=_cut_time_axis(value.shape, self._lines[number].rows, count), source=None
        )

    def _add_step(self, layer: Layer, source: int, value: Value, origin: str) -> int:
        self._last += 1
        self.values[self._last] = value
        self.steps.append(Step(layer, (source,), (self._last,), origin))
        return self._last

    def newest_elements_of(self, number: int, count: int | None) -> int:
        """Return the value with the last `count` elements of each row of value `number`."""
        if count is None:
            return number
        if (number, count) not in self._ends:
            value = self._shorten(number, count)
            rows = self._lines[number].rows
            fresh = self._fresh[number]
            size = value.dtype.itemsize
            layer: Layer
            if count > fresh:
                # More is needed than a hop computes, so a persistent history collects it.
                zeros = np.zeros(rows * count, value.dtype.value)
                value = replace(value, initial=zeros, uniform=True)
                layer = HistoryLayer(rows, count * size, fresh * size)
                origin = "history"
            else:
                # Less is needed: copy the last `count` of each row's `fresh` elements.
                region = Region(0, (rows, count), (fresh, 1), (count, 1), fresh - count)
                layer = MoveLayer(rows * count, size, (region,))
                origin = "newest"
            self._ends[number, count] = self._add_step(layer, number, value, origin)
        return self._ends[number, count]

    def whole_output_tensor(self, number: int) -> int:
        """Return a whole sliding tensor as a model output, copied if it lies in a
        history buffer.
        """
        tensor = self.newest_elements_of(number, self._lines[number].span)
        if not self.values[tensor].persistent:
            return tensor
        value = replace(self._recompute_all[number], source=None)
        return self._add_step(ReshapeLayer(value.nbytes), tensor, value, "copy")


def _input_timeline(shape: Shape, window: Window) -> Timeline:
    column = prod(shape[window.axis + 1 :])
    return Timeline(prod(shape[: window.axis]), window.length * column, window.hop * column)


def _cut_time_axis(shape: Shape, rows: int, count: int) -> Shape:
    """Return the shape of a tensor of `shape` once its time axis is cut to `count` elements
    a row.
    """
    for axis, size in enumerate(shape):
        column = prod(shape[axis + 1 :])
        if size > 1 and prod(shape[:axis]) == rows and count % column == 0:
            return (*shape[:axis], count // column, *shape[axis + 1 :])
    return rows, count
