"""Rewrites the layer normalisations that onnxruntime's optimisers fuse.

They put LayerNormalization into ONNX's own domain even before opset 17, where onnx refuses it, and
SimplifiedLayerNormalization too. onnxruntime defines them among its contrib operators.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.models.onnx.node_fields import input_at
from tinymlaas.models.onnx.nodes import Builder, iter_graphs, rewrite_nodes
from tinymlaas.models.onnx.operator_sets import DEFAULT_DOMAINS, default_opset

_STANDARD_OPSET = 17  # the first that has LayerNormalization
_AXES_INPUT_OPSET = 18  # the first in which the axes of ReduceMean are an input
# The default epsilons of LayerNormalization and of SkipLayerNormalization.
_EPSILON = 1e-5
_SKIP_EPSILON = 1e-12


def replace_fused_normalisations(model: Any) -> bool:
    """Replace these operators by standard ones; return whether `model` had any.

    A node that is malformed, or also gives its mean or deviation, stays and is refused later.
    """
    opset = default_opset(model) or 0
    changed = False
    for number, graph in enumerate(iter_graphs(model.graph) if opset else ()):
        nodes = Builder(opset, f"tinymlaas_normalisation_{number}")
        changed |= rewrite_nodes(graph, _replace_normalisation, nodes)
    return changed


def _replace_normalisation(node: Any, nodes: Builder) -> bool:
    """Add standard nodes in place of a fused normalisation; return False for other nodes."""
    if len(node.input) < 2 or not node.output or any(node.output[1:3]):
        return False
    if (node.domain, node.op_type) == ("com.microsoft", "SkipLayerNormalization"):
        x, skip, scale, shift, bias = (input_at(node, position) for position in range(5))
        x = nodes.add("Add", x, bias) if bias else x
        # The optional fourth output is this sum, before it is normalised.
        x = nodes.add("Add", x, skip, output=node.output[3] if node.output[3:] else "")
        y = _normalise(node, nodes, x, _SKIP_EPSILON)
    elif node.domain in DEFAULT_DOMAINS and (
        node.op_type == "SimplifiedLayerNormalization"
        or (node.op_type == "LayerNormalization" and nodes.opset < _STANDARD_OPSET)
    ):
        x, scale, shift = (input_at(node, position) for position in range(3))
        y = _normalise(node, nodes, x, _EPSILON)
    else:
        return False
    if shift:
        nodes.add("Add", nodes.add("Mul", y, scale), shift, output=node.output[0])
    else:
        nodes.add("Mul", y, scale, output=node.output[0])
    return True


def _normalise(node: Any, nodes: Builder, x: str, default_epsilon: float) -> str:
    """Add nodes that give `x` a mean square of 1, from the `axis` of `node` to the last."""

    def mean(values: str) -> str:
        if nodes.opset < _AXES_INPUT_OPSET:
            return nodes.add("ReduceMean", values, axes=[-1])
        return nodes.add("ReduceMean", values, nodes.constant([-1], np.int64))

    axis = next((attribute.i for attribute in node.attribute if attribute.name == "axis"), -1)
    epsilon = next(
        (attribute.f for attribute in node.attribute if attribute.name == "epsilon"),
        default_epsilon,
    )
    rows = x if axis == -1 else nodes.add("Flatten", x, axis=axis)
    if node.op_type != "SimplifiedLayerNormalization":
        rows = nodes.add("Sub", rows, mean(rows))
    variance = nodes.add("Add", mean(nodes.add("Mul", rows, rows)), nodes.constant(epsilon))
    rows = nodes.add("Div", rows, nodes.add("Sqrt", variance))
    return rows if axis == -1 else nodes.add("Reshape", rows, nodes.add("Shape", x))
