"""TFLite models that grow operator by operator, and that can be joined into one."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np

from tests.support.compiler.operators.options import CallOnceOptions, VarHandleOptions
from tests.support.models.tflite.writer import (
    TfliteBuilder,
    make_quantisation,
    make_table,
    tensor_type,
)


@dataclass(frozen=True, eq=False)
class T:
    """One tensor. `data` makes it a constant; it has one scale, or one for each channel."""

    shape: tuple[int, ...]
    dtype: str = "int8"
    scale: float | Sequence[float] | None = None
    zero: int | Sequence[int] = 0
    data: np.ndarray | None = None
    axis: int = 0
    variable: bool = False


@dataclass(frozen=True, eq=False)
class Op:
    """One operator over tensor numbers of its model."""

    name: str
    inputs: tuple[int, ...]
    outputs: tuple[int, ...]
    options: object = None


@dataclass
class Model:
    """A model to which a test adds tensors and operators."""

    tensors: list[T] = field(default_factory=list)
    operators: list[Op] = field(default_factory=list)
    inputs: list[int] = field(default_factory=list)
    outputs: list[int] = field(default_factory=list)
    others: list[Model] = field(default_factory=list)  # subgraphs 1, 2, …

    def add(self, tensor: T) -> int:
        self.tensors.append(tensor)
        return len(self.tensors) - 1

    def input(self, tensor: T) -> int:
        self.inputs.append(self.add(tensor))
        return self.inputs[-1]

    def op(self, name: str, inputs: Sequence[int], output: T, options: object = None) -> int:
        number = self.add(output)
        self.operators.append(Op(name, tuple(inputs), (number,), options))
        return number

    def absorb(self, other: Model) -> None:
        """Add all of `other`, which keeps its own variables."""
        shift, graphs, tag = len(self.tensors), len(self.others), f"_{len(self.operators)}"
        self.tensors += other.tensors
        moved = [_moved(op, shift, graphs, tag) for op in other.operators]
        # what fills variables must come before all that uses one
        first = [op for op in moved if op.name == "CALL_ONCE"]
        self.operators[:0] = first
        self.operators += [op for op in moved if op not in first]
        self.inputs += [n + shift for n in other.inputs]
        self.outputs += [n + shift for n in other.outputs]
        for graph in other.others:
            operators = [_moved(op, 0, graphs, tag) for op in graph.operators]
            self.others.append(dataclasses.replace(graph, operators=operators))

    def to_bytes(self) -> bytes:
        builder = TfliteBuilder(aligned=True)
        *former_graphs, last_graph = self, *self.others
        for graph in former_graphs:
            _add_subgraph(builder, graph)
            builder.end_subgraph(graph.inputs, graph.outputs)
        _add_subgraph(builder, last_graph)
        return builder.bytes(last_graph.inputs, last_graph.outputs)


def _moved(op: Op, shift: int, graphs: int, tag: str) -> Op:
    options = op.options
    if isinstance(options, VarHandleOptions):
        options = dataclasses.replace(options, shared_name=options.shared_name + tag)
    if isinstance(options, CallOnceOptions):
        index = options.init_subgraph_index + graphs
        options = dataclasses.replace(options, init_subgraph_index=index)
    inputs = tuple(n if n < 0 else n + shift for n in op.inputs)
    return Op(op.name, inputs, tuple(n + shift for n in op.outputs), options)


def _add_subgraph(builder: TfliteBuilder, graph: Model) -> None:
    for number, tensor in enumerate(graph.tensors):
        data = None
        if tensor.data is not None:
            data = np.asarray(tensor.data, tensor.dtype)
            assert data.shape == tensor.shape
        quantisation = None
        if tensor.scale is not None:
            quantisation = make_quantisation(tensor.scale, tensor.zero, tensor.axis)
        builder.tensor(
            f"t{number}",
            tensor.shape,
            tensor_type(tensor.dtype),
            data,
            quantization=quantisation,
            variable=tensor.variable,
        )
    for op in graph.operators:
        builder.operator(op.name, op.inputs, op.outputs, _to_table(op.options))


def _to_table(options: object) -> object:
    """Return the schema's table for an instance of a class in `options.py`, or None for None."""
    if options is None:
        return None
    fields = {
        re.sub("_(.)", lambda match: match[1].upper(), name): value
        for name, value in vars(options).items()
    }
    return make_table(type(options).__name__, **fields)
