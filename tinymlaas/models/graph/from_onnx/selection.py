"""Readers for TopK and NonMaxSuppression."""

from __future__ import annotations

import numpy as np

from tinymlaas.models.graph import Tensor
from tinymlaas.models.graph.from_onnx.values import (
    Refusal,
    Values,
    identity_order,
    move_axis_last,
    permute,
)
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

_INT64 = np.dtype(np.int64)


def top_k(values: Values, node: Node) -> None:
    """Read TopK with a constant k. Quantised values are compared without dequantising them."""
    attrs = attributes(node)
    order = move_axis_last(values.axis_order(node.input[0]), attrs.get("axis", -1))
    x = values.get(node.input[0], order)
    shape = permute(values.shape(node.output[0]), order)
    if not 0 < shape[-1] <= x.shape[-1]:
        raise Refusal(f"it cannot keep {shape[-1]} of {x.shape[-1]} elements")
    results = Tensor(shape, x.dtype, affine=x.affine), Tensor(shape, _INT64)
    values.append_operator("TOP_K", [x], results, largest=attrs.get("largest", 1))
    for name, result in zip(node.output, results, strict=True):
        values.put(name, result, order)


def non_max_suppression(values: Values, node: Node) -> None:
    """Read NonMaxSuppression and the Pad, Slice and Reshape after it as one operator.

    Those nodes give the result a fixed shape; see `onnx.suppression`.
    """
    last = node
    for kind in ("Pad", "Slice", "Reshape"):
        last = values.only_reader(last.output[0])
        if last is None or last.op_type != kind:
            raise Refusal("the shape of its output depends on input values")
    # Inputs 3 and 4 are ONNX's iou_threshold and score_threshold.
    overlap, threshold = (
        float(values.require_constant(name, "thresholds").item())
        if (name := input_at(node, position))
        else None
        for position in (3, 4)
    )
    selected_boxes = values.graph.add(
        "SUPPRESSION",
        *(values.get_operand(name, identity_order(3), None) for name in node.input[:2]),
        shape=values.shape(last.output[0]),
        dtype=_INT64,
        overlap=overlap or 0.0,
        threshold=threshold,
        centred=bool(attributes(node).get("center_point_box")),
    )
    values.put(last.output[0], selected_boxes)
