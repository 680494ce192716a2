"""Computes values of an ONNX graph that depend on shapes only.

Exporters write ``x.view(x.size(0), -1)`` as Shape → Gather → Concat → Reshape. onnx's own data
propagation follows such computations only for some operators and versions.
"""

from __future__ import annotations

from math import prod
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes

_MAX_ELEMENTS = 1024
"""Shapes are short: anything longer is data, and not worth computing."""
_FOLDED_OPERATORS = frozenset(
    (
        *("Add", "Cast", "Ceil", "Concat", "ConstantOfShape", "Div", "Equal", "Expand", "Flatten"),
        *("Floor", "Gather", "Greater", "Identity", "Less", "Max", "Min", "Mod", "Mul", "Neg"),
        *("And", "Not", "Or"),
        *("Range", "ReduceMax", "ReduceMin", "ReduceProd", "ReduceSum", "Reshape", "Slice"),
        *("Split", "Squeeze", "Sub", "Tile", "Transpose", "Unsqueeze", "Where"),
    )
)


def fold_shapes(graph: Any, shapes: dict[str, tuple[int, ...]], opset: int) -> bool:
    """Replace nodes whose values follow from `shapes` and constants by initializers.

    Changes `graph`, a ``GraphProto``; `shapes` holds all known static shapes. Returns whether
    anything changed. Nodes that cannot be computed stay.
    """
    from onnx import numpy_helper

    read = {name for node in graph.node if node.op_type in _FOLDED_OPERATORS for name in node.input}
    constants = {
        tensor.name: numpy_helper.to_array(tensor)
        for tensor in graph.initializer
        if tensor.name in read and prod(tensor.dims) <= _MAX_ELEMENTS
    }

    def replace_by_initializers(node: Any, _: Builder) -> bool:
        values = _fold_node(node, constants, shapes, opset)
        if values is None:
            return False
        folded_outputs = dict(zip(node.output, values, strict=False))
        constants.update(folded_outputs)
        graph.initializer.extend(
            numpy_helper.from_array(value, name) for name, value in folded_outputs.items() if name
        )
        return True

    return rewrite_nodes(graph, replace_by_initializers)


def _fold_node(
    node: Any, constants: dict[str, Array], shapes: dict[str, tuple[int, ...]], opset: int
) -> list[Array] | None:
    """Constant-fold an ONNX node: return its outputs, or None if they are not yet known."""
    from onnx.helper import make_opsetid

    if node.domain not in ("", "ai.onnx"):
        return None
    if node.op_type in ("Shape", "Size"):
        shape = shapes.get(node.input[0])
        return None if shape is None else [_evaluate_shape_or_size(node, shape)]
    if node.op_type == "Constant":
        return _constant_node_value(node)
    if node.op_type not in _FOLDED_OPERATORS or not constants.keys() >= {
        name for name in node.input if name
    }:
        return None
    inputs = [constants.get(name) for name in node.input]
    values = evaluate(node, inputs, [make_opsetid("", opset)], max_elements=_MAX_ELEMENTS)
    if values is None or len(values) != len(node.output):
        return None
    return None if any(array.dtype == object for array in values) else values


def _evaluate_shape_or_size(node: Any, shape: tuple[int, ...]) -> Array:
    if node.op_type == "Size":
        return np.array(prod(shape), np.int64)
    bounds = {attribute.name: attribute.i for attribute in node.attribute}
    return np.array(shape[bounds.get("start", 0) : bounds.get("end")], np.int64)


def _constant_node_value(node: Any) -> list[Array] | None:
    from onnx import numpy_helper

    (attribute,) = node.attribute
    if attribute.name == "value" and prod(attribute.t.dims) <= _MAX_ELEMENTS:
        return [numpy_helper.to_array(attribute.t)]
    if attribute.name == "value_int":
        return [np.array(attribute.i, np.int64)]
    if attribute.name == "value_ints":
        return [np.array(attribute.ints, np.int64)]
    return None
