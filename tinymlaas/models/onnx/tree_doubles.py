"""Converts a tree model that was exported for float64 to float32, the widest type of a module.

Each threshold is rounded in the direction that keeps the result of its comparison for every float32
input. So the trees reach the same leaves, and only the sums are rounded differently.
"""

from __future__ import annotations

from itertools import count
from math import inf, isnan, nan
from typing import Any

import numpy as np

from tinymlaas.models.onnx.node_fields import Node
from tinymlaas.models.onnx.nodes import Builder, rename_in_node, rewrite_nodes
from tinymlaas.models.onnx.tree_reading import MODES
from tinymlaas.models.onnx.trees import OPERATORS

NOTE = "the model's trees use float64: the module takes and returns float32, and computes in it"
# The codes of these types in onnx.TensorProto.
_FLOAT = 1
_DOUBLE = 11
# For each comparison, the direction in which its threshold is rounded.
_DIRECTIONS = {"BRANCH_LEQ": -inf, "BRANCH_GT": -inf, "BRANCH_LT": inf, "BRANCH_GTE": inf}


def has_double_trees(model: Any) -> bool:
    """Return whether the ``ModelProto`` `model` has trees, and inputs or trees of float64."""
    trees = [node for node in model.graph.node if node.op_type in OPERATORS]
    return bool(trees) and bool(_doubles(model.graph.input) or any(map(_double_tensors, trees)))


def with_float32_io(model: Any) -> Any:
    """Return a copy of `model` that takes and returns float32, but still computes in float64.

    It is what the converted model is checked against.
    """
    from onnx import helper

    copy = type(model)()
    copy.CopyFrom(model)
    graph = copy.graph
    constants = {tensor.name for tensor in graph.initializer}
    inputs = [
        graph_input for graph_input in _doubles(graph.input) if graph_input.name not in constants
    ]
    outputs = _doubles(graph.output)
    float64_names = {value.name: f"{value.name} as float64" for value in (*inputs, *outputs)}
    node_indices = count()

    def compute_in_float64(node: Node, nodes: Builder) -> bool:
        node_index = next(node_indices)
        if node_index == 0:
            for value in inputs:
                nodes.add("Cast", value.name, output=float64_names[value.name], to=_DOUBLE)
        rename_in_node(node, float64_names)
        if node.op_type in OPERATORS and _double_tensors(node):  # onnxruntime wants one type
            node.input[0] = nodes.add("Cast", *node.input, output=f"trees {node_index}", to=_DOUBLE)
        nodes.append(node)
        return True

    rewrite_nodes(graph, compute_in_float64)
    graph.node.extend(
        helper.make_node("Cast", [float64_names[v.name]], [v.name], to=_FLOAT) for v in outputs
    )
    del graph.value_info[:]
    for value in (*inputs, *outputs):
        value.type.tensor_type.elem_type = _FLOAT
    if all(opset.domain for opset in copy.opset_import):
        copy.opset_import.add(domain="", version=13)
    return copy


def round_doubles(model: Any) -> None:
    """Change every float64 in the main graph of `model` to float32, also trees' thresholds."""
    graph = model.graph
    for value in _doubles((*graph.input, *graph.output, *graph.value_info)):
        value.type.tensor_type.elem_type = _FLOAT
    tensors = list(graph.initializer)
    for node in graph.node:
        if node.op_type in OPERATORS:
            _round_thresholds(node)
        tensors += _double_tensors(node).values()
        for attribute in node.attribute:
            if (node.op_type, attribute.name, attribute.i) == ("Cast", "to", _DOUBLE):
                attribute.i = _FLOAT
    for tensor in tensors:
        if tensor.data_type == _DOUBLE:
            _store(tensor, _to_array(tensor))


def _round_thresholds(node: Node) -> None:
    """Round a tree node's thresholds to float32, and drop the set members that float32 lacks."""
    tensors = _double_tensors(node)
    thresholds = tensors.get("nodes_splits") or tensors.get("nodes_values_as_tensor")
    if thresholds is None:
        return
    stored = next(attribute for attribute in node.attribute if attribute.name == "nodes_modes")
    modes = [text.decode() for text in stored.strings] or [MODES[n] for n in _to_array(stored.t)]
    pairs = zip(_to_array(thresholds).tolist(), modes, strict=True)
    _store(thresholds, [_rounded(value, _DIRECTIONS.get(mode)) for value, mode in pairs])
    if members := tensors.get("membership_values"):  # NaN ends a set
        values = _to_array(members).tolist()
        _store(
            members,
            [member for member in values if isnan(member) or not isnan(_rounded(member, None))],
        )


def _rounded(value: float, towards: float | None) -> float:
    """Round `value` to float32 in the direction `towards`, which is +inf or -inf.

    If `towards` is None, a value that float32 cannot hold exactly becomes NaN and matches nothing.
    """
    with np.errstate(over="ignore"):
        nearest = float(np.float32(value))
    if nearest == value:
        return value
    if towards is None:
        return nan
    if (nearest > value) == (towards > 0):
        return nearest
    return float(np.nextafter(np.float32(nearest), np.float32(towards)))


def _doubles(values: Any) -> list[Any]:
    return [value for value in values if value.type.tensor_type.elem_type == _DOUBLE]


def _double_tensors(node: Node) -> dict[str, Any]:
    return {
        attribute.name: attribute.t
        for attribute in node.attribute
        if attribute.t.data_type == _DOUBLE
    }


def _to_array(tensor: Any) -> Any:
    from onnx import numpy_helper

    return numpy_helper.to_array(tensor)


def _store(tensor: Any, values: Any) -> None:
    from onnx import numpy_helper

    with np.errstate(over="ignore"):
        tensor.CopyFrom(numpy_helper.from_array(np.asarray(values, np.float32), tensor.name))
