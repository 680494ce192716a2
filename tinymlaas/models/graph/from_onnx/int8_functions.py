"""Finds the float tensors whose elements are each a function of one int8 value.

Such a function has only 256 results, however many nodes compute it: SiLU is a Sigmoid and a Mul.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from math import prod
from typing import NamedTuple

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Operator, Tensor, constant
from tinymlaas.models.graph.from_onnx.quantisation import EVERY_INT8
from tinymlaas.models.graph.from_onnx.values import INT8, ElementwiseNode, Formula, Values
from tinymlaas.models.onnx.node_evaluation import evaluate

SLICES = ("SLICE", "STRIDED_SLICE")
_MAX_STEPS = 200  # each function lists all its steps, so a longer chain would take quadratic time


class _Step(NamedTuple):
    """One node of a function. Without `operands`, its `formula` gets the function's argument."""

    formula: Formula
    operands: tuple[Tensor, ...] = ()


@dataclass(frozen=True)
class Int8Function:
    """A tensor as a function of the int8 tensor `source`, which may have another shape.

    Attributes:
        source: The tensor that has the argument for each element.
        results: The values for the integers −128 to 127.
        steps: The step that computes each tensor on the way, in order. The last gives the result.
    """

    source: Tensor
    results: Array
    steps: Mapping[Tensor, _Step]

    def to_graph(self) -> Graph:
        """Return the float operators that compute the function from the dequantised `source`."""
        graph = Graph([Tensor(self.source.shape)])
        copies = dict[Tensor, Tensor]()
        for result, step in self.steps.items():
            operands = [copies.get(x, x) for x in step.operands] or graph.inputs
            copies[result] = step.formula(graph, *operands)
            graph.outputs = [copies[result]]
        return graph


def find_function(
    values: Values, graph: Graph, operator: Operator, functions: Mapping[Tensor, Int8Function]
) -> Int8Function | None:
    """Return the result of `operator` as a function, given the `functions` of earlier tensors.

    A slice or a transpose of a function is that function of the moved source. The operator that
    moves the source is added to `graph`.
    """
    result = operator.outputs[0]
    if result in values.elementwise_nodes:
        return _apply_node(values, graph, values.elementwise_nodes[result], result, functions)
    if operator.name == "DEQUANTIZE":
        return _dequantise(graph, operator.inputs[0], result)
    if operator.name not in ("RESHAPE", "TRANSPOSE", *SLICES):
        return None
    x, *parameters = operator.inputs
    if x not in functions or len(functions[x].steps) >= _MAX_STEPS:
        return None
    function = functions[x]
    source = function.source
    if operator.name != "RESHAPE":
        operands = graph.reshape(source, x.shape), *parameters
        source = graph.add_move(operator.name, *operands, shape=result.shape, **operator.options)
    return replace(function, source=source, steps={**function.steps, result: _Step(_keep, (x,))})


def _keep(_: Graph, x: Tensor) -> Tensor:
    return x


def _skip_reshapes(graph: Graph, x: Tensor) -> Tensor:
    """Return the tensor that `x` is reshaped from."""
    while reshape := graph.find_producer(x, "RESHAPE"):
        x = reshape.inputs[0]
    return x


def _dequantise(graph: Graph, x: Tensor, result: Tensor) -> Int8Function | None:
    """Return the function whose `result` is the dequantised `x`."""
    if x.dtype != INT8 or x.affine is None or x.data is not None or result.dtype != FLOAT:
        return None
    reals = x.affine.dequantise(EVERY_INT8)
    lookup = graph.find_producer(x, "LOOKUP")
    # A Relu is read as int8 even if no QuantizeLinear follows, so it may be a part of a function.
    is_relu = lookup and lookup.origin.part == "Relu" and x.source is None
    if lookup and is_relu and lookup.inputs[0].affine == x.affine:
        step = _Step(lambda parts, argument: parts.add("RELU", argument))
        return Int8Function(lookup.inputs[0], reals.clip(0), {result: step})
    return Int8Function(x, reals, {result: _Step(_keep)})


def _apply_node(
    values: Values,
    graph: Graph,
    elementwise: ElementwiseNode,
    result: Tensor,
    functions: Mapping[Tensor, Int8Function],
) -> Int8Function | None:
    """Return the function that a node computes from scalars and from functions of one source."""
    node, names, operands, formula = elementwise
    arrays = {name: _read_scalar(values, name) for name in node.input if name}
    sources = list[Tensor]()
    steps = dict[Tensor, _Step]()
    step_operands = []
    for name, x in zip(names, operands, strict=True):
        if x in functions and prod(x.shape) == prod(result.shape):
            sources.append(functions[x].source)
            steps |= functions[x].steps
            arrays[name] = functions[x].results
            step_operands.append(x)
        elif (scalar := arrays[name]) is not None:
            step_operands.append(constant(scalar, scalar.dtype))
        else:
            return None
    if len({_skip_reshapes(graph, x) for x in sources}) != 1 or len(steps) >= _MAX_STEPS:
        return None
    outputs = evaluate(node, [arrays.get(name) for name in node.input], values.rewriter.opsets)
    if outputs is None:
        return None
    steps[result] = _Step(formula, tuple(step_operands))
    return Int8Function(sources[0], outputs[0], steps)


def _read_scalar(values: Values, name: str) -> Array | None:
    """Return the one number of which the constant `name` consists, or None."""
    data = values.constant_value(name)
    if data is None or not data.size or (data != data.flat[0]).any():
        return None
    return np.asarray(data.flat[0], values.dtype(name))
