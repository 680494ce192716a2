"""Rewrites ONNX's dynamic and blocked quantisation operators, which have no integer kernel."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.graph.from_onnx.decompositions.graph_pieces import add_float, add_ints, reshape
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

_STEPS = 255


def dynamic_quantize_linear(node: Node, walk: Rewriter) -> None:
    """Replace DynamicQuantizeLinear(x), whose scale covers the range of x and 0.

    If that range is empty the scale is 1, as in onnxruntime. ONNX's definition divides by 0.
    """
    x, zero = node.input[0], add_float(walk, 0)
    low, high = (
        walk.add_op(op, walk.add_op(f"Reduce{op}", x, keepdims=0), zero) for op in ("Min", "Max")
    )
    span = walk.add_op("Sub", high, low)
    steps = walk.add_op("Div", span, add_float(walk, _STEPS))
    scale = walk.add_op("Where", walk.add_op("Equal", span, zero), add_float(walk, 1), steps)
    limits = (zero, add_float(walk, _STEPS))
    offset = walk.add_op(
        "Round", walk.add_op("Clip", walk.add_op("Div", walk.add_op("Neg", low), scale), *limits)
    )
    value = walk.add_op("Add", walk.add_op("Round", walk.add_op("Div", x, scale)), offset)
    results = (walk.add_op("Clip", value, *limits), scale, offset)
    for name, result, kind in zip(node.output, results, ("u1", "f4", "u1"), strict=False):
        if name:
            walk.cast(result, kind, [name])


def quantize_linear(node: Node, walk: Rewriter) -> None:
    """Replace a blocked QuantizeLinear: repeat each scale over its block, then compute
    saturate(round(x / scale) + zero_point) for each element.
    """
    from onnx.helper import tensor_dtype_to_np_dtype

    attrs = attributes(node)
    x, scale, zero = node.input[0], node.input[1], input_at(node, 2)
    if walk.constant(scale) is None and scale not in walk.inputs:
        raise UnsupportedModel(
            "QuantizeLinear: its scale is computed from the input, and may be 0: "
            "use DynamicQuantizeLinear"
        )
    if not attrs.get("block_size"):
        return
    steps = walk.add_op("Round", walk.add_op("Div", x, _repeat_scales(node, walk, scale)))
    dtype = walk.dtype(zero) if zero else np.dtype(np.uint8)
    if attrs.get("output_dtype"):
        dtype = tensor_dtype_to_np_dtype(attrs["output_dtype"])
    if zero:
        steps = walk.add_op("Add", steps, _repeat_scales(node, walk, walk.cast(zero, np.float32)))
    low, high = add_float(walk, np.iinfo(dtype).min), add_float(walk, np.iinfo(dtype).max)
    # C does not define the integer of a NaN, as of 0 / 0; onnxruntime gives the lowest.
    numbers = walk.add_op("Where", walk.add_op("Greater", steps, low), steps, low)
    walk.cast(walk.add_op("Clip", numbers, low, high), dtype, node.output)


def dequantize_linear(node: Node, walk: Rewriter) -> None:
    """Replace a blocked DequantizeLinear by (x - zero_point) × scale, each scale repeated."""
    if attributes(node).get("block_size"):
        value = walk.cast(node.input[0], np.float32)
        if zero := input_at(node, 2):
            value = walk.add_op(
                "Sub", value, _repeat_scales(node, walk, walk.cast(zero, np.float32))
            )
        walk.add_op("Mul", value, _repeat_scales(node, walk, node.input[1]), outputs=node.output)


def _repeat_scales(node: Node, walk: Rewriter, scale: str) -> str:
    """Repeat each element of `scale` over its block, cut to the size of the node's input."""
    attrs, x, shape = attributes(node), node.input[0], walk.shape(scale)
    axis, block = attrs.get("axis", 1) % len(shape), attrs["block_size"]
    repeated = [*shape[: axis + 1], block, *shape[axis + 1 :]]
    merged = [*shape[:axis], shape[axis] * block, *shape[axis + 1 :]]

    wide = reshape(walk, scale, [*shape[: axis + 1], 1, *shape[axis + 1 :]])
    spread = reshape(walk, walk.add_op("Expand", wide, add_ints(walk, *repeated)), merged)
    size = walk.shape(x)[axis]
    return walk.add_op(
        "Slice", spread, add_ints(walk, 0), add_ints(walk, size), add_ints(walk, axis)
    )
