"""Follows the elements of a tensor back through the steps that only copy them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.compiler.layers import Layer, MoveLayer, Region, ReshapeLayer, ScatterLayer
from tinymlaas.compiler.layers.constant_evaluation import evaluate
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.strides import contiguous
from tinymlaas.models.arrays import Array


def list_positions(value: Value) -> Array:
    """Return the indices 0, 1, …, n - 1 for a tensor of n elements."""
    return np.arange(prod(value.shape), dtype=np.int32)


def is_copy(program: Program, step: Step) -> bool:
    """Return whether a step only copies its inputs' elements, into a tensor that is not state."""
    layer = step.layer
    result = program.values[step.outputs[0]]
    if result.persistent or any(program.values[n].dtype != result.dtype for n in step.inputs):
        return False
    if isinstance(layer, ScatterLayer) or (isinstance(layer, MoveLayer) and layer.fill is None):
        return layer.itemsize == result.dtype.itemsize
    return isinstance(layer, ReshapeLayer)


def find_source(program: Program, step: Step, positions: Array) -> tuple[int, Array] | None:
    """Return the input from which a copying step takes its output elements at `positions`.

    Their positions in that input are returned too. The result is None if they come from several
    inputs.
    """
    layer = step.layer
    if isinstance(layer, ScatterLayer):
        # A scatter copies all of input 0, and then writes its region over that.
        full_copy = Region(0, (layer.size,), (1,), (1,))
        layer = MoveLayer(layer.size, layer.itemsize, (full_copy, layer.region))
    if not isinstance(layer, MoveLayer):
        return step.inputs[0], positions
    # Number the elements of all inputs consecutively, and run the copy on these numbers.
    starts = np.cumsum([0, *(prod(program.values[n].shape) for n in step.inputs)])
    numbered = np.split(np.arange(starts[-1], dtype=np.int32), starts[1:-1])
    origins = np.asarray(evaluate(replace(layer, itemsize=4), numbered))[positions]
    # The inputs that hold the lowest and the highest of these numbers.
    first, last = np.searchsorted(starts, [origins.min(), origins.max()], side="right") - 1
    return (step.inputs[first], origins - starts[first]) if first == last else None


class CopyTracer:
    """Finds the earlier tensors of a program that hold the same elements as a later one."""

    def __init__(self, program: Program) -> None:
        self._program = program
        # The copying steps, by the number of the tensor that they write.
        self.copies = {step.outputs[0]: step for step in program.steps if is_copy(program, step)}

    def trace(self, number: int, positions: Array) -> Iterator[tuple[int, Array]]:
        """Follow the elements at `positions` of tensor `number` back through copying steps.

        It yields that tensor and each earlier one that holds them all, with their positions in it.
        """
        origin: tuple[int, Array] | None = (number, positions)
        while origin is not None:
            yield origin
            step = self.copies.get(origin[0])
            origin = find_source(self._program, step, origin[1]) if step else None


def make_selection(source: Value, positions: Array) -> Layer | None:
    """Return a layer that copies the elements at `positions`; None if they lack regular strides."""
    if np.array_equal(positions, list_positions(source)):
        return ReshapeLayer(source.nbytes)
    counts: tuple[int, ...] = ()
    strides: tuple[int, ...] = ()
    starts = positions
    # Recover the nested loops, innermost first. Each is a run of equal differences.
    while len(starts) > 1:
        steps = np.diff(starts)
        count = int(np.argmax(np.append(steps != steps[0], True))) + 1
        if len(starts) % count or (np.diff(starts.reshape(-1, count)) != steps[0]).any():
            return None
        counts = (count, *counts)
        strides = (int(steps[0]), *strides)
        starts = starts[::count]
    counts = counts or (1,)
    region = Region(0, counts, strides or (1,), contiguous(counts), int(positions[0]))
    return MoveLayer(len(positions), source.dtype.itemsize, (region,))
