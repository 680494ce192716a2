"""Rewrites the distance loops of k-nearest-neighbour models as whole-array ONNX operators.

skl2onnx writes them as a Scan with a step for each training sample, or as onnxruntime's CDist.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from tinymlaas.models.onnx.node_fields import attributes
from tinymlaas.models.onnx.nodes import Builder

# The opset from which each reduction takes its axes as an input, and not as an attribute.
_AXES_ARE_INPUTS = {"ReduceSum": 13, "ReduceSumSquare": 18}
# The operators in the body of a Scan, for Euclidean, Manhattan and Minkowski distances.
_DISTANCE_BODIES = (
    ["Sub", "ReduceSumSquare"],
    ["Sub", "Abs", "ReduceSum"],
    ["Sub", "Abs", "Pow", "ReduceSum"],
)


def _reduce_last_axis(nodes: Builder, kind: str, value: str) -> str:
    if nodes.opset < _AXES_ARE_INPUTS[kind]:
        return nodes.add(kind, value, axes=[-1], keepdims=0)
    return nodes.add(kind, value, nodes.constant([-1], np.int64), keepdims=0)


def _add_point_differences(nodes: Builder, x: str, points: str) -> str:
    """Add nodes that subtract each stored point from each row: [points, rows, features]."""
    return nodes.add("Sub", x, nodes.add("Unsqueeze", points, nodes.constant([1], np.int64)))


def cdist(node: Any, nodes: Builder, node_attributes: dict[str, Any]) -> bool:
    """Rewrite onnxruntime's CDist, the Euclidean or squared distance of rows to points."""
    metric = node_attributes.get("metric", b"sqeuclidean")
    if metric not in (b"euclidean", b"sqeuclidean"):
        return False
    sums = _reduce_last_axis(nodes, "ReduceSumSquare", _add_point_differences(nodes, *node.input))
    rows_by_points = nodes.add("Transpose", sums, perm=[1, 0])
    nodes.add(
        "Sqrt" if metric == b"euclidean" else "Identity", rows_by_points, output=node.output[0]
    )
    return True


def vectorise_scan(node: Any, nodes: Builder, constants: Mapping[str, Any]) -> bool:
    """Vectorise an ONNX Scan that computes distances to stored points, one point per step.

    `constants` are the graph's initializers. Return False if `node` is any other kind of Scan.
    """
    from onnx import numpy_helper

    scan_attributes = attributes(node)
    if scan_attributes.keys() != {"body", "num_scan_inputs"} or len(node.input) != 2:
        return False
    body = scan_attributes["body"]
    points = constants.get(node.input[1])
    if (len(body.input), len(body.output)) != (2, 2):
        return False
    # A Gaussian process scales its points first, so they are no initializer.
    # `rank` is that of the points, which must be a matrix.
    rank = 1 + len(body.input[1].type.tensor_type.shape.dim) if points is None else len(points.dims)
    copied_from = {n.output[0]: n.input[0] for n in body.node if n.op_type == "Identity"}
    steps = [
        body_node for body_node in body.node if body_node.op_type not in ("Identity", "Constant")
    ]
    if [body_node.op_type for body_node in steps] not in _DISTANCE_BODIES or (
        rank,
        len(node.output),
    ) != (
        2,
        2,
    ):
        return False
    visible_constants = {**constants, **{tensor.name: tensor for tensor in body.initializer}}
    visible_constants |= {
        n.output[0]: n.attribute[0].t for n in body.node if n.op_type == "Constant"
    }
    state, point = (body_input.name for body_input in body.input)
    # The body must pass its state on unchanged, and its operators must form one path from the
    # state to the second output.
    expected_sources = [state, state, *(body_node.output[0] for body_node in steps)]
    sources = [
        body.output[0].name,
        *(body_node.input[0] for body_node in steps),
        body.output[1].name,
    ]
    parameters = [name for body_node in steps[1:] for name in body_node.input[1:]]
    is_one_path = [copied_from.get(name, name) for name in sources] == expected_sources and steps[
        0
    ].input[1] == point
    if not is_one_path or not visible_constants.keys() >= set(parameters):
        return False
    # The reduction must remove the feature axis of a [rows, features] state.
    values = {name: numpy_helper.to_array(visible_constants[name]) for name in parameters}
    reduction = attributes(last := steps[-1])
    axes = values[last.input[1]].tolist() if last.input[1:] else reduction.get("axes")
    is_matrix = len(body.input[0].type.tensor_type.shape.dim) == 2
    if not is_matrix or axes not in ([1], [-1]) or reduction.get("keepdims", 1):
        return False
    value = _add_point_differences(nodes, *node.input)
    for step in steps[1:-1]:
        operands = (nodes.constant(values[name], values[name].dtype) for name in step.input[1:])
        value = nodes.add(step.op_type, value, *operands)
    nodes.add("Identity", _reduce_last_axis(nodes, last.op_type, value), output=node.output[1])
    nodes.add("Identity", node.input[0], output=node.output[0])
    return True
