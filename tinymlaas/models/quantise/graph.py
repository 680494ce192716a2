"""A model in TFLite's operators, in a form that is easy to build and to rewrite."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from math import prod
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array

Shape = tuple[int, ...]
FLOAT = np.dtype(np.float32)
PLAIN_RANK = 4
"""Kernels of all interpreters take this many dimensions."""


@dataclass(frozen=True)
class Scale:
    """Real = step × (integer − zero), with one step, or one for each index of `axis`."""

    steps: tuple[float, ...]
    zero: int = 0
    axis: int = 0


@dataclass(eq=False)
class Tensor:
    """A value; a constant if it has `data`."""

    shape: Shape
    dtype: np.dtype[Any] = FLOAT
    data: Array | None = None
    scale: Scale | None = None


@dataclass(eq=False)
class Operator:
    """`options` are named as in the schema's objects; `origin` is a place in the user's file."""

    name: str
    inputs: list[Tensor]
    outputs: list[Tensor]
    options: dict[str, Any] = field(default_factory=dict)
    origin: str = ""


def constant(value: Any, dtype: Any = FLOAT) -> Tensor:
    """Return a tensor that holds `value`."""
    data = np.asarray(value, dtype)
    return Tensor(data.shape, data.dtype, data)


def indices(value: Any) -> Tensor:
    """Return a constant of axes, sizes or positions."""
    return constant(value, np.int32)


Rule = Callable[["Graph", Operator], Tensor | None]
"""Adds what replaces an operator and returns its result, or returns None to keep it."""


class Graph:
    """Operators in the order in which they run. `origin` is given to those that are added."""

    def __init__(self, inputs: Sequence[Tensor]) -> None:
        self.inputs = list(inputs)
        self.outputs: list[Tensor] = []
        self.operators: list[Operator] = []
        self.writers: dict[Tensor, Operator] = {}
        self.origin = ""
        self._readers: dict[Tensor, int] = {}

    def append(self, operator: Operator) -> None:
        """Add an operator whose inputs exist."""
        self.operators.append(operator)
        self.writers |= dict.fromkeys(operator.outputs, operator)

    def add(
        self,
        name: str,
        *inputs: Tensor,
        shape: Sequence[int] | None = None,
        dtype: Any = None,
        **options: Any,
    ) -> Tensor:
        """Add an operator and return its result, by default like its inputs after broadcasting."""
        if shape is None:
            shape = np.broadcast_shapes(*(each.shape for each in inputs))
        result = Tensor(tuple(map(int, shape)), np.dtype(dtype or inputs[0].dtype))
        self.append(Operator(name, list(inputs), [result], options, self.origin))
        return result

    def reshape(self, x: Tensor, shape: Sequence[int]) -> Tensor:
        """Return `x` in `shape`."""
        if x.shape == tuple(shape):
            return x
        if x.data is not None:
            return constant(x.data.reshape(shape), x.dtype)
        return self.add("RESHAPE", x, indices(shape), shape=shape)

    def transpose(self, x: Tensor, order: Sequence[int]) -> Tensor:
        """Return `x` with its axes in `order`; if no element moves, that is a reshape."""
        if x.data is not None:
            return constant(x.data.transpose(order), x.dtype)
        shape = [x.shape[axis] for axis in order]
        long = [axis for axis in order if x.shape[axis] != 1]
        ranks = [sorted(long).index(axis) for axis in long]
        if ranks == sorted(ranks):
            return self.reshape(x, shape)
        if len(shape) <= PLAIN_RANK:
            return self.add("TRANSPOSE", x, indices(order), shape=shape)
        # Axes that stay neighbours become one.
        runs = [
            tuple(long[place] for place in places)
            for _, places in groupby(range(len(long)), lambda place: ranks[place] - place)
        ]
        sizes = {run: prod(x.shape[axis] for axis in run) for run in sorted(runs)}
        merged = self.reshape(x, list(sizes.values()))
        fewer = indices([list(sizes).index(run) for run in runs])
        moved = self.add("TRANSPOSE", merged, fewer, shape=[sizes[run] for run in runs])
        return self.reshape(moved, shape)

    def slice(self, x: Tensor, ranges: Sequence[range]) -> Tensor:
        """Return the elements of `x` in a range of each axis."""
        if all(taken == range(size) for taken, size in zip(ranges, x.shape, strict=True)):
            return x
        begin, shape = indices([each.start for each in ranges]), [len(each) for each in ranges]
        if all(each.step == 1 for each in ranges):
            return self.add("SLICE", x, begin, indices(shape), shape=shape)
        end, steps = indices([r.stop for r in ranges]), indices([r.step for r in ranges])
        to_the_first = sum(1 << axis for axis, each in enumerate(ranges) if each.stop < 0)
        return self.add("STRIDED_SLICE", x, begin, end, steps, shape=shape, endMask=to_the_first)

    def pad(self, x: Tensor, pads: Sequence[Sequence[int]], value: float = 0.0) -> Tensor:
        """Return `x` with so many of `value` before and after each axis."""
        if not np.any(pads):
            return x
        shape = [size + sum(both) for size, both in zip(x.shape, pads, strict=True)]
        if value == 0:
            return self.add("PAD", x, indices(pads), shape=shape)
        return self.add("PADV2", x, indices(pads), constant(value, x.dtype), shape=shape)

    def dense(self, x: Tensor, weights: Array) -> Tensor:
        """Return the product of each row of `x` with `weights` of (outputs, inputs)."""
        rows = self.reshape(x, (prod(x.shape[:-1]), x.shape[-1]))
        shape = (rows.shape[0], len(weights))
        product = self.add("FULLY_CONNECTED", rows, constant(weights), shape=shape)
        return self.reshape(product, (*x.shape[:-1], len(weights)))

    def writer(self, x: Tensor, *names: str) -> Operator | None:
        """Return the operator that computes `x`, if it is one of `names`."""
        found = self.writers.get(x)
        return found if found is not None and found.name in names else None

    def readers(self) -> Counter[Tensor]:
        """Count the operators that read each tensor; being an output counts too."""
        read = Counter(x for each in self.operators for x in dict.fromkeys(each.inputs))
        return read + Counter(self.outputs)

    def read_once(self, x: Tensor) -> bool:
        """Tell a rule whether `x` has a single reader."""
        return self._readers.get(x, 1) == 1

    def rewritten(self, rule: Rule) -> Graph:
        """Return the graph with `rule` applied to each operator, without what nothing reads."""
        new, replaced = Graph(self.inputs), dict[Tensor, Tensor]()
        readers = new._readers = dict(self.readers())
        for old in self.operators:
            inputs = [replaced.get(x, x) for x in old.inputs]
            operator = Operator(old.name, inputs, old.outputs, old.options, old.origin)
            new.origin = old.origin
            result = rule(new, operator)
            if result is None:
                new.append(operator)
            else:
                replaced[old.outputs[0]] = result
                readers[result] = readers.get(result, 1) + readers.get(old.outputs[0], 0) - 1
        return new.part([replaced.get(x, x) for x in self.outputs])

    def part(self, outputs: Sequence[Tensor]) -> Graph:
        """Return the graph of the operators that `outputs` need."""
        needed, kept = set(outputs), []
        for operator in reversed(self.operators):
            if needed.intersection(operator.outputs):
                needed.update(operator.inputs)
                kept.append(operator)
        found = Graph(self.inputs)
        found.outputs = list(outputs)
        for operator in reversed(kept):
            found.append(operator)
        return found
