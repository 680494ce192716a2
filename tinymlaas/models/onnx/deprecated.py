"""Rewrites GroupNormalization of opsets 18 to 20, which onnxruntime runs and onnx refuses.

It has a scale and a bias for each group, and so is InstanceNormalization with a channel for each.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes
from tinymlaas.models.onnx.operator_sets import DEFAULT_DOMAINS, default_opset

_OPSETS = range(18, 21)


def replace_deprecated_nodes(model: Any) -> bool:
    """Replace the deprecated GroupNormalization nodes of `model`; return whether it had any.

    Malformed nodes are left for the ONNX checker to reject.
    """
    opset = default_opset(model) or 0
    if opset not in _OPSETS:
        return False
    return rewrite_nodes(model.graph, _replace_group_norm, Builder(opset, "tinymlaas_groups"))


def _replace_group_norm(node: Any, nodes: Builder) -> bool:
    """Add the replacement of a well-formed GroupNormalization; return False for other nodes."""
    groups = next(
        (attribute.i for attribute in node.attribute if attribute.name == "num_groups"), 0
    )
    is_group_norm = node.op_type == "GroupNormalization" and node.domain in DEFAULT_DOMAINS
    if not (is_group_norm and groups > 0 and (len(node.input), len(node.output)) == (3, 1)):
        return False
    epsilon = {
        attribute.name: attribute.f for attribute in node.attribute if attribute.name == "epsilon"
    }
    rows = nodes.add("Reshape", node.input[0], nodes.constant([0, groups, -1], np.int64))
    rows = nodes.add("InstanceNormalization", rows, *node.input[1:], **epsilon)
    nodes.add("Reshape", rows, nodes.add("Shape", node.input[0]), output=node.output[0])
    return True
