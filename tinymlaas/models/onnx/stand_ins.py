"""Gives operators whose shapes onnx cannot infer a stand-in with results of the same shape.

These have no inference of their own (``has_type_and_shape_inference_function`` of their schemas).
onnx expands some to their definition, but not for a single node, and not always with success.
"""

from __future__ import annotations

from typing import Any

from tinymlaas.models.onnx import support_vectors, trees
from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes
from tinymlaas.models.onnx.operator_sets import DEFAULT_DOMAINS

# The stand-in, and how many of the inputs it takes.
_STAND_INS = {
    "GreaterOrEqual": ("Greater", 2),
    "GroupNormalization": ("Tanh", 1),
    "LessOrEqual": ("Less", 2),
    "MeanVarianceNormalization": ("Tanh", 1),
}


def shape_inference_stand_in(node: Any) -> Any:
    """Return a substitute node for ONNX shape inference, or `node` if it needs none."""
    from onnx.helper import make_node

    if node.op_type in support_vectors.WRITERS:
        return support_vectors.shape_inference_stand_in(node)
    if node.op_type in trees.OPERATORS:
        return trees.shape_inference_stand_in(node)
    if node.op_type not in _STAND_INS or node.domain not in DEFAULT_DOMAINS:
        return node
    operator, inputs = _STAND_INS[node.op_type]
    return make_node(operator, node.input[:inputs], node.output, node.name)


def with_stand_ins(model: Any) -> Any:
    """Return an ONNX model for shape inference, with substitutes for uninferable nodes."""
    replaced = {*_STAND_INS, *support_vectors.WRITERS, *trees.OPERATORS}
    if not any(node.op_type in replaced for node in model.graph.node):
        return model
    copy = type(model)()
    copy.CopyFrom(model)
    rewrite_nodes(copy.graph, _put_stand_in)
    return copy


def _put_stand_in(node: Any, nodes: Builder) -> bool:
    stand_in = shape_inference_stand_in(node)
    nodes.append(stand_in)
    return stand_in is not node
