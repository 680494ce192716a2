"""Rewrites ONNX's dynamic and blocked quantisation operators, which have no integer kernel.

In *blocked* quantisation, each run of ``block_size`` elements along one axis has its own scale.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_float,
    add_ints,
    reshape,
)
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

_STEPS = 255  # between the least and the greatest uint8


def dynamic_quantize_linear(node: Node, rewriter: Rewriter) -> None:
    """Replace DynamicQuantizeLinear(x), whose scale covers the range of x and 0.

    If that range is empty the scale is 1, as in onnxruntime. ONNX's definition divides by 0.
    """
    x = node.input[0]
    zero = add_float(rewriter, 0)
    low, high = (
        rewriter.add_op(op, rewriter.add_op(f"Reduce{op}", x, keepdims=0), zero)
        for op in ("Min", "Max")
    )
    span = rewriter.add_op("Sub", high, low)
    steps = rewriter.add_op("Div", span, add_float(rewriter, _STEPS))
    scale = rewriter.add_op(
        "Where", rewriter.add_op("Equal", span, zero), add_float(rewriter, 1), steps
    )
    limits = (zero, add_float(rewriter, _STEPS))
    offset = rewriter.add_op(
        "Round",
        rewriter.add_op(
            "Clip", rewriter.add_op("Div", rewriter.add_op("Neg", low), scale), *limits
        ),
    )
    value = rewriter.add_op(
        "Add", rewriter.add_op("Round", rewriter.add_op("Div", x, scale)), offset
    )
    results = (rewriter.add_op("Clip", value, *limits), scale, offset)
    # The outputs are the uint8 values, the float32 scale and the uint8 zero point.
    for name, result, kind in zip(node.output, results, ("u1", "f4", "u1"), strict=False):
        if name:
            rewriter.cast(result, kind, [name])


def quantize_linear(node: Node, rewriter: Rewriter) -> None:
    """Replace a blocked QuantizeLinear: repeat each scale over its block, then compute
    saturate(round(x / scale) + zero_point) for each element.
    """
    from onnx.helper import tensor_dtype_to_np_dtype

    attrs = attributes(node)
    x = node.input[0]
    scale = node.input[1]
    zero = input_at(node, 2)
    if rewriter.constant(scale) is None and scale not in rewriter.inputs:
        raise UnsupportedModel(
            "QuantizeLinear: its scale is computed from the input, and may be 0: "
            "use DynamicQuantizeLinear"
        )
    if not attrs.get("block_size"):
        return
    steps = rewriter.add_op(
        "Round", rewriter.add_op("Div", x, _repeat_scales(node, rewriter, scale))
    )
    dtype = rewriter.dtype(zero) if zero else np.dtype(np.uint8)
    if attrs.get("output_dtype"):
        dtype = tensor_dtype_to_np_dtype(attrs["output_dtype"])
    if zero:
        steps = rewriter.add_op(
            "Add", steps, _repeat_scales(node, rewriter, rewriter.cast(zero, np.float32))
        )
    low, high = add_float(rewriter, np.iinfo(dtype).min), add_float(rewriter, np.iinfo(dtype).max)
    # C does not define the integer of a NaN, as of 0 / 0; onnxruntime gives the lowest.
    numbers = rewriter.add_op("Where", rewriter.add_op("Greater", steps, low), steps, low)
    rewriter.cast(rewriter.add_op("Clip", numbers, low, high), dtype, node.output)


def dequantize_linear(node: Node, rewriter: Rewriter) -> None:
    """Replace a blocked DequantizeLinear by (x - zero_point) × scale, each scale repeated."""
    if attributes(node).get("block_size"):
        value = rewriter.cast(node.input[0], np.float32)
        if zero := input_at(node, 2):
            value = rewriter.add_op(
                "Sub", value, _repeat_scales(node, rewriter, rewriter.cast(zero, np.float32))
            )
        rewriter.add_op(
            "Mul", value, _repeat_scales(node, rewriter, node.input[1]), outputs=node.output
        )


def _repeat_scales(node: Node, rewriter: Rewriter, scale: str) -> str:
    """Repeat each element of `scale` over its block, cut to the size of the node's input."""
    attrs = attributes(node)
    x = node.input[0]
    shape = rewriter.shape(scale)
    axis = attrs.get("axis", 1) % len(shape)
    block = attrs["block_size"]
    repeated = [*shape[: axis + 1], block, *shape[axis + 1 :]]
    merged = [*shape[:axis], shape[axis] * block, *shape[axis + 1 :]]

    wide = reshape(rewriter, scale, [*shape[: axis + 1], 1, *shape[axis + 1 :]])
    spread = reshape(
        rewriter, rewriter.add_op("Expand", wide, add_ints(rewriter, *repeated)), merged
    )
    size = rewriter.shape(x)[axis]
    return rewriter.add_op(
        "Slice", spread, add_ints(rewriter, 0), add_ints(rewriter, size), add_ints(rewriter, axis)
    )
