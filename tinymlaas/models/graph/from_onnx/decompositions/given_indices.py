"""Rewrites ONNX operators that read or write at given indices in terms of Gather."""

from __future__ import annotations

from collections.abc import Sequence
from math import prod

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_ints,
    reduce,
    reshape,
    set_output,
)
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at


def _wrap_indices(rewriter: Rewriter, indices: str, sizes: int | Sequence[int]) -> str:
    """Return `indices` as int64 modulo `sizes`, so that negative ones count from the end."""
    return rewriter.add_op(
        "Mod", rewriter.cast(indices, np.int64), rewriter.const(np.array(sizes, np.int64))
    )


def gather_elements(node: Node, rewriter: Rewriter) -> None:
    """Rewrite GatherElements with run-time indices as a Gather from the flattened input.

    In our compiler, an index out of range reads the nearest element.
    """
    (x, indices) = node.input
    axis = attributes(node).get("axis", 0)
    if rewriter.constant(indices) is not None:
        return
    if not rewriter.for_tflite:
        size = rewriter.shape(x)[axis]
        least, greatest = (rewriter.const(np.array(bound, np.int64)) for bound in (-size, size - 1))
        indices = rewriter.add_op(
            "Min", rewriter.add_op("Max", rewriter.cast(indices, np.int64), least), greatest
        )
    set_output(node, rewriter, _add_gather_elements(rewriter, x, indices, axis))


def _add_gather_elements(rewriter: Rewriter, x: str, indices: str, axis: int) -> str:
    """Return the value of GatherElements(`x`, `indices`, `axis`), built from a flat Gather."""
    shape = rewriter.shape(x)
    # A flat index is a constant part for all other axes, plus the run-time index times its stride.
    base_coordinates = np.indices(rewriter.shape(indices))
    base_coordinates[axis] = 0
    stride = rewriter.const(np.array(prod(shape[axis:]) // shape[axis], np.int64))
    axis_offsets = rewriter.add_op("Mul", _wrap_indices(rewriter, indices, shape[axis]), stride)
    flat_indices = rewriter.add_op(
        "Add", axis_offsets, rewriter.const(np.ravel_multi_index(tuple(base_coordinates), shape))
    )
    return rewriter.add_op("Gather", reshape(rewriter, x, [prod(shape)]), flat_indices)


def dynamic_slice_as_gather(node: Node, rewriter: Rewriter) -> None:
    """Rewrite x[start : start + length] along one axis as a Gather.

    The start is computed at run time, and the length is a constant.
    """
    x, start, end = node.input[:3]
    if rewriter.constant(end) is not None or rewriter.shape(end) != (1,):
        return
    end_writer = next((writer for writer in reversed(rewriter.nodes) if end in writer.output), None)
    if end_writer is None or end_writer.op_type != "Add" or start not in end_writer.input:
        return
    length = rewriter.constant(
        end_writer.input[1] if start == end_writer.input[0] else end_writer.input[0]
    )
    axis = rewriter.constant(input_at(node, 3) or add_ints(rewriter, 0))
    step = rewriter.constant(input_at(node, 4) or add_ints(rewriter, 1))
    if length is not None and axis is not None and step is not None:
        offsets = rewriter.const(np.arange(0, length.item(), step.item(), length.dtype))
        positions = _wrap_indices(
            rewriter, rewriter.add_op("Add", start, offsets), rewriter.shape(x)[axis.item()]
        )
        rewriter.add_op("Gather", x, positions, outputs=node.output, axis=axis.item())


def scatter(node: Node, rewriter: Rewriter) -> None:
    """Rewrite ScatterND and ScatterElements as a Gather from the data joined with the updates.

    A scatter with a reduction is left as it is.
    """
    (x, indices, updates) = node.input
    attrs = attributes(node)
    if attrs.get("reduction", "none") != "none":
        return
    shape = rewriter.shape(x)
    if rewriter.constant(indices) is not None:
        # Scatter the elements' own numbers at compile time, to learn the source of each result.
        old, new = (
            np.arange(prod(rewriter.shape(n))).reshape(rewriter.shape(n)) for n in (x, updates)
        )
        source_indices = evaluate(
            node, [old, rewriter.constant(indices), new + old.size], rewriter.opsets
        )
        if source_indices is not None:
            _add_concat_and_gather(node, rewriter, x, updates, source_indices[0])
    elif node.op_type == "ScatterElements":
        set_output(
            node,
            rewriter,
            _scatter(rewriter, x, indices, updates, attrs.get("axis", 0) % len(shape)),
        )
    else:
        # ScatterND: merge the indexed axes into one, and scatter whole rows along it.
        indexed_sizes = shape[: rewriter.shape(indices)[-1]]
        strides = add_ints(
            rewriter, *(prod(indexed_sizes[axis + 1 :]) for axis in range(len(indexed_sizes)))
        )
        axis_offsets = rewriter.add_op(
            "Mul", _wrap_indices(rewriter, indices, indexed_sizes), strides
        )
        indices = reshape(
            rewriter, rewriter.add_op("ReduceSum", axis_offsets, add_ints(rewriter, -1)), [-1, 1]
        )
        rows, update_rows = (
            reshape(rewriter, name, [-1, prod(shape[len(indexed_sizes) :])])
            for name in (x, updates)
        )
        set_output(
            node,
            rewriter,
            reshape(rewriter, _scatter(rewriter, rows, indices, update_rows, 0), shape),
        )


def tensor_scatter(node: Node, rewriter: Rewriter) -> None:
    """Rewrite TensorScatter in either mode.

    Indices always wrap around. That is also right for the linear mode, in which ONNX does not allow
    writes past the end.
    """
    x, updates = node.input[:2]
    rank = len(rewriter.shape(x))
    axis = attributes(node).get("axis", -2) % rank
    starts = reshape(rewriter, input_at(node, 2) or add_ints(rewriter, 0), [-1, *[1] * (rank - 1)])
    steps = np.arange(rewriter.shape(updates)[axis]).reshape(-1, *[1] * (rank - axis - 1))
    set_output(
        node,
        rewriter,
        _scatter(rewriter, x, rewriter.add_op("Add", starts, rewriter.const(steps)), updates, axis),
    )


def _scatter(rewriter: Rewriter, x: str, indices: str, updates: str, axis: int) -> str:
    """Return `x` with `updates` written at the run-time `indices` along `axis`.

    `indices` is broadcast over the other axes. If an index occurs twice, the last update wins.
    """
    op = rewriter.add_op
    shape = rewriter.shape(x)
    indices = op(
        "Unsqueeze", _wrap_indices(rewriter, indices, shape[axis]), add_ints(rewriter, axis)
    )
    ones = [1] * (len(shape) - axis - 1)
    # Number the old elements and then the updates. Each position takes the highest number that is
    # written to it, which is its index in `x` joined with `updates`.
    old = rewriter.const(np.arange(shape[axis]).reshape(-1, 1, *ones))
    new = rewriter.const(np.arange(rewriter.shape(updates)[axis]).reshape(-1, *ones) + shape[axis])
    last = reduce(
        rewriter, "ReduceMax", op("Where", op("Equal", indices, old), new, old), [axis + 1]
    )
    # Adding zeros broadcasts the indices to the full shape of `x`.
    sources = op(
        "Add",
        op("Squeeze", last, add_ints(rewriter, axis + 1)),
        rewriter.const(np.zeros(shape, np.int64)),
    )
    return _add_gather_elements(rewriter, op("Concat", x, updates, axis=axis), sources, axis)


def max_unpool(node: Node, rewriter: Rewriter) -> None:
    """Rewrite MaxUnpool with constant indices as a Gather from a zero joined with the input."""
    if (indices := rewriter.constant(node.input[1])) is not None:
        output_shape = rewriter.constant(node.input[2]) if input_at(node, 2) else None
        source_indices = np.zeros(
            rewriter.infer_shape(node) if output_shape is None else output_shape, np.int64
        )
        source_indices.flat[indices.ravel()] = np.arange(indices.size) + 1
        _add_concat_and_gather(
            node, rewriter, rewriter.const(np.zeros(1, FLOAT)), node.input[0], source_indices
        )


def _add_concat_and_gather(
    node: Node, rewriter: Rewriter, first: str, second: str, positions: Array
) -> None:
    """Compute `node` by gathering `positions` from `first` and `second`, flattened and joined."""
    flat = [reshape(rewriter, name, [prod(rewriter.shape(name))]) for name in (first, second)]
    rewriter.add_op(
        "Gather",
        rewriter.add_op("Concat", *flat, axis=0),
        rewriter.const(positions),
        outputs=node.output,
    )
