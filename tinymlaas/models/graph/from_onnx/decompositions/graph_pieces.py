"""Helpers that add common ONNX nodes (Reshape, Split, ...) in the form of the model's opset."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node

# From these opsets on, the sizes of a Split and the axes of a reduction are inputs, not attributes.
_SPLIT_INPUT_OPSET = 13
_REDUCE_INPUT_OPSET = 18


def add_ints(rewriter: Rewriter, *values: int) -> str:
    """Add a one-dimensional int64 constant to the ONNX graph; return its name."""
    return rewriter.const(np.array(values, dtype=np.int64))


def add_float(rewriter: Rewriter, value: float) -> str:
    """Add a float32 scalar constant to the ONNX graph; return its name."""
    return rewriter.const(np.array(value, dtype=np.float32))


def reshape(rewriter: Rewriter, name: str, shape: Sequence[int]) -> str:
    """Add a Reshape unless the shape is right already; return the result's name."""
    if rewriter.shape(name) == tuple(shape):
        return name
    return rewriter.add_op("Reshape", name, add_ints(rewriter, *shape))


def split(rewriter: Rewriter, name: str, sizes: Sequence[int], axis: int) -> list[str]:
    """Add a Split into `sizes` along `axis`; return the names of the parts."""
    if len(sizes) == 1:
        return [name]
    parts = [rewriter.fresh_name() for _ in sizes]
    if rewriter.opset < _SPLIT_INPUT_OPSET:
        rewriter.add_op("Split", name, outputs=parts, axis=axis, split=list(sizes))
    else:
        rewriter.add_op("Split", name, add_ints(rewriter, *sizes), outputs=parts, axis=axis)
    return parts


def unstack(rewriter: Rewriter, name: str, axis: int) -> list[str]:
    """Add a Split of `name` into slices along `axis`, without that axis; return their names."""
    shape = rewriter.shape(name)
    axis %= len(shape)
    rest = [*shape[:axis], *shape[axis + 1 :]]
    return [
        reshape(rewriter, part, rest) for part in split(rewriter, name, [1] * shape[axis], axis)
    ]


def stack(rewriter: Rewriter, names: Sequence[str], axis: int, outputs: Sequence[str] = ()) -> str:
    """Add ONNX nodes that stack tensors along a new axis; return the result's name."""
    shape = list(rewriter.shape(names[0]))
    axis %= len(shape) + 1
    wide = [reshape(rewriter, name, [*shape[:axis], 1, *shape[axis:]]) for name in names]
    return rewriter.add_op("Concat", *wide, outputs=outputs, axis=axis)


def reduce(rewriter: Rewriter, op_type: str, x: str, axes: Sequence[int]) -> str:
    """Add a reduction of `x` (not ReduceSum) that keeps its axes; return its name."""
    if rewriter.opset < _REDUCE_INPUT_OPSET:
        return rewriter.add_op(op_type, x, axes=list(axes), keepdims=1)
    return rewriter.add_op(op_type, x, add_ints(rewriter, *axes), keepdims=1)


def set_output(node: Node, rewriter: Rewriter, result: str) -> None:
    """Make `result` the first output of `node`, by adding an Identity with that output's name."""
    rewriter.add_op("Identity", result, outputs=node.output[:1])


def is_constant(rewriter: Rewriter, name: str) -> bool:
    """Return whether `name` is a constant, or is dequantised from one."""
    if rewriter.constant(name) is not None:
        return True
    writer = next((node for node in reversed(rewriter.nodes) if name in node.output), None)
    if writer is None or writer.op_type != "DequantizeLinear":
        return False
    return all(rewriter.constant(x) is not None for x in writer.input if x)


def per_channel_view(rewriter: Rewriter, name: str, x: str) -> str:
    """Reshape `name`, which has a value for each channel of `x`, to broadcast with `x`."""
    return reshape(rewriter, name, [*rewriter.shape(name), *[1] * (len(rewriter.shape(x)) - 2)])


def add_scalar_like(rewriter: Rewriter, x: str, value: float) -> str:
    """Add a scalar constant with the element type of `x`; return its name."""
    return rewriter.const(np.array(value, rewriter.dtype(x)))
