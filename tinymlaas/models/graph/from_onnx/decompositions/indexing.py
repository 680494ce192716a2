"""Decompositions of operators that choose, mask or accumulate elements by their position."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_scalar_like,
    is_constant,
    reshape,
    set_output,
)
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

_MAX_CUMSUM = 256
"""The longest axis for CumSum, whose matrix has this number of elements squared."""


def one_hot(node: Node, rewriter: Rewriter) -> None:
    """Replace OneHot by comparisons with 0, 1, … depth - 1. Negative indices count from the end."""
    indices, depth_name, values = node.input
    depth = rewriter.constant(depth_name)
    if depth is None:
        raise UnsupportedModel("OneHot: the shape of its output depends on input values")
    shape = list(rewriter.shape(indices))
    axis = attributes(node).get("axis", -1) % (len(shape) + 1)
    count = int(depth.item())
    int_indices = rewriter.cast(indices, np.int64)
    size = rewriter.const(np.array(count, dtype=np.int64))
    zero = rewriter.const(np.array(0, dtype=np.int64))
    wrapped_indices = rewriter.add_op(
        "Where",
        rewriter.add_op("Less", int_indices, zero),
        rewriter.add_op("Add", int_indices, size),
        int_indices,
    )
    class_axis_shape = [1] * (len(shape) + 1)
    class_axis_shape[axis] = count
    numbers = rewriter.const(np.arange(count, dtype=np.int64).reshape(class_axis_shape))
    expanded_indices = reshape(rewriter, wrapped_indices, [*shape[:axis], 1, *shape[axis:]])
    off, on = (
        rewriter.add_op("Gather", values, rewriter.const(np.array(i, dtype=np.int64)))
        for i in (0, 1)
    )
    rewriter.add_op(
        "Where", rewriter.add_op("Equal", expanded_indices, numbers), on, off, outputs=node.output
    )


def compress(node: Node, rewriter: Rewriter) -> None:
    """Replace Compress with a constant condition by a Gather of the chosen elements."""
    condition = rewriter.constant(node.input[1])
    if condition is None:
        raise UnsupportedModel("Compress: the shape of its output depends on input values")
    x = node.input[0]
    axis = attributes(node).get("axis")
    if axis is None:
        x = reshape(rewriter, x, [int(np.prod(rewriter.shape(x)))])
        axis = 0
    positions = rewriter.const(np.flatnonzero(condition).astype(np.int64))
    rewriter.add_op("Gather", x, positions, outputs=node.output, axis=axis)


def cumsum(node: Node, rewriter: Rewriter) -> None:
    """Replace CumSum by a product with a triangular matrix of ones."""
    x, axis_name = node.input
    axis_value = rewriter.constant(axis_name)
    if axis_value is None:
        raise UnsupportedModel("CumSum: its axis must be a constant")
    attrs = attributes(node)
    shape = rewriter.shape(x)
    axis = int(axis_value.item()) % len(shape)
    if shape[axis] > _MAX_CUMSUM:
        raise UnsupportedModel(
            f"CumSum: an axis of more than {_MAX_CUMSUM} is not supported. Use a shorter axis"
        )
    matrix = np.triu(np.ones((shape[axis],) * 2), k=1 if attrs.get("exclusive", 0) else 0)
    if attrs.get("reverse", 0):
        matrix = matrix.T
    order = [n for n in range(len(shape)) if n != axis] + [axis]
    inverse_order = [order.index(n) for n in range(len(shape))]
    ones = rewriter.const(np.ascontiguousarray(matrix).astype(rewriter.dtype(x)))
    axis_last = rewriter.add_op("Transpose", x, perm=order)
    rows = reshape(rewriter, axis_last, [int(np.prod(shape)) // shape[axis], shape[axis]])
    sums = reshape(rewriter, rewriter.add_op("MatMul", rows, ones), rewriter.shape(axis_last))
    rewriter.add_op("Transpose", sums, outputs=node.output, perm=inverse_order)


def trilu(node: Node, rewriter: Rewriter) -> None:
    """Rewrite Trilu with a constant diagonal as a choice by a constant mask."""
    ones = np.ones(rewriter.shape(node.input[0])[-2:], rewriter.dtype(node.input[0]))
    mask = evaluate(node, [ones, *map(rewriter.constant, node.input[1:])], rewriter.opsets)
    if mask is None:
        return
    x = node.input[0]
    if rewriter.for_tflite:
        set_output(node, rewriter, rewriter.add_op("Mul", x, rewriter.const(mask[0])))
    else:  # a product would turn a masked infinity into NaN
        bool_mask = rewriter.const(mask[0].astype(np.bool_))
        rewriter.add_op("Where", bool_mask, x, add_scalar_like(rewriter, x, 0), outputs=node.output)


def pad(node: Node, rewriter: Rewriter) -> None:
    """Rewrite a Pad with a run-time fill value as a zero Pad and a Where that inserts the value."""
    if input_at(node, 2) and not is_constant(rewriter, node.input[2]):
        ones = rewriter.const(np.ones(rewriter.shape(node.input[0]), np.float32))
        padded, inside = (
            rewriter.add_op("Pad", x, node.input[1], "", *node.input[3:], **attributes(node))
            for x in (node.input[0], ones)
        )
        set_output(
            node,
            rewriter,
            rewriter.add_op("Where", rewriter.cast(inside, np.bool_), padded, node.input[2]),
        )


def hardmax(node: Node, rewriter: Rewriter) -> None:
    """Rewrite Hardmax as a comparison of each position with the ArgMax."""
    x = node.input[0]
    axis = attributes(node).get("axis", -1)
    axis_shape = [1] * len(rewriter.shape(x))
    axis_shape[axis] = -1
    numbers = rewriter.const(np.arange(rewriter.shape(x)[axis]).reshape(axis_shape))
    rewriter.cast(
        rewriter.add_op("Equal", rewriter.add_op("ArgMax", x, axis=axis), numbers),
        np.float32,
        node.output,
    )
