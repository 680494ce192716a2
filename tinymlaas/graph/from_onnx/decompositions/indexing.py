"""Decompositions of operators that choose, mask or accumulate elements by their position."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.graph.from_onnx.decompositions.graph_pieces import (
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


def one_hot(node: Node, walk: Rewriter) -> None:
    """Replace OneHot by comparisons with 0, 1, … depth - 1. Negative indices count from the end."""
    indices, depth_name, values = node.input
    depth = walk.constant(depth_name)
    if depth is None:
        raise UnsupportedModel("OneHot: the shape of its output depends on input values")
    shape = list(walk.shape(indices))
    axis = attributes(node).get("axis", -1) % (len(shape) + 1)
    count = int(depth.item())
    whole = walk.cast(indices, np.int64)
    size = walk.const(np.array(count, dtype=np.int64))
    zero = walk.const(np.array(0, dtype=np.int64))
    back = walk.add_op(
        "Where", walk.add_op("Less", whole, zero), walk.add_op("Add", whole, size), whole
    )
    classes = [1] * (len(shape) + 1)
    classes[axis] = count
    numbers = walk.const(np.arange(count, dtype=np.int64).reshape(classes))
    wide = reshape(walk, back, [*shape[:axis], 1, *shape[axis:]])
    off, on = (
        walk.add_op("Gather", values, walk.const(np.array(i, dtype=np.int64))) for i in (0, 1)
    )
    walk.add_op("Where", walk.add_op("Equal", wide, numbers), on, off, outputs=node.output)


def compress(node: Node, walk: Rewriter) -> None:
    """Replace Compress with a constant condition by a Gather of the chosen elements."""
    condition = walk.constant(node.input[1])
    if condition is None:
        raise UnsupportedModel("Compress: the shape of its output depends on input values")
    x, axis = node.input[0], attributes(node).get("axis")
    if axis is None:
        x, axis = reshape(walk, x, [int(np.prod(walk.shape(x)))]), 0
    chosen = walk.const(np.flatnonzero(condition).astype(np.int64))
    walk.add_op("Gather", x, chosen, outputs=node.output, axis=axis)


def cumsum(node: Node, walk: Rewriter) -> None:
    """Replace CumSum by a product with a triangular matrix of ones."""
    x, axis_name = node.input
    axis_value = walk.constant(axis_name)
    if axis_value is None:
        raise UnsupportedModel("CumSum: its axis must be a constant")
    attrs, shape = attributes(node), walk.shape(x)
    axis = int(axis_value.item()) % len(shape)
    if shape[axis] > _MAX_CUMSUM:
        raise UnsupportedModel(f"CumSum: an axis of more than {_MAX_CUMSUM} is not supported")
    matrix = np.triu(np.ones((shape[axis],) * 2), k=1 if attrs.get("exclusive", 0) else 0)
    if attrs.get("reverse", 0):
        matrix = matrix.T
    order = [n for n in range(len(shape)) if n != axis] + [axis]
    back = [order.index(n) for n in range(len(shape))]
    ones = walk.const(np.ascontiguousarray(matrix).astype(walk.dtype(x)))
    last = walk.add_op("Transpose", x, perm=order)
    rows = reshape(walk, last, [int(np.prod(shape)) // shape[axis], shape[axis]])
    sums = reshape(walk, walk.add_op("MatMul", rows, ones), walk.shape(last))
    walk.add_op("Transpose", sums, outputs=node.output, perm=back)


def trilu(node: Node, walk: Rewriter) -> None:
    """Rewrite Trilu with a constant diagonal as a choice by a constant mask."""
    ones = np.ones(walk.shape(node.input[0])[-2:], walk.dtype(node.input[0]))
    mask = evaluate(node, [ones, *map(walk.constant, node.input[1:])], walk.opsets)
    if mask is None:
        return
    x = node.input[0]
    if walk.for_tflite:
        set_output(node, walk, walk.add_op("Mul", x, walk.const(mask[0])))
    else:  # a product would turn a masked infinity into NaN
        kept = walk.const(mask[0].astype(np.bool_))
        walk.add_op("Where", kept, x, add_scalar_like(walk, x, 0), outputs=node.output)


def pad(node: Node, walk: Rewriter) -> None:
    """Rewrite a Pad with a run-time fill value as a zero Pad and a Where that inserts the value."""
    if input_at(node, 2) and not is_constant(walk, node.input[2]):
        ones = walk.const(np.ones(walk.shape(node.input[0]), np.float32))
        padded, inside = (
            walk.add_op("Pad", x, node.input[1], "", *node.input[3:], **attributes(node))
            for x in (node.input[0], ones)
        )
        set_output(
            node, walk, walk.add_op("Where", walk.cast(inside, np.bool_), padded, node.input[2])
        )


def hardmax(node: Node, walk: Rewriter) -> None:
    """Rewrite Hardmax as a comparison of each position with the ArgMax."""
    x, axis = node.input[0], attributes(node).get("axis", -1)
    along = [1] * len(walk.shape(x))
    along[axis] = -1
    numbers = walk.const(np.arange(walk.shape(x)[axis]).reshape(along))
    walk.cast(
        walk.add_op("Equal", walk.add_op("ArgMax", x, axis=axis), numbers), np.float32, node.output
    )
