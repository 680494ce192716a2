"""Rewrites ONNX operators that read or write at given indices in terms of Gather."""

from __future__ import annotations

from collections.abc import Sequence
from math import prod

import numpy as np

from tinymlaas.graph import FLOAT
from tinymlaas.graph.from_onnx.decompositions.graph_pieces import (
    add_ints,
    reduce,
    reshape,
    set_output,
)
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at


def _wrap_indices(walk: Rewriter, at: str, sizes: int | Sequence[int]) -> str:
    """Return the indices `at` as int64 modulo `sizes`, so that negative ones count from the end."""
    return walk.add_op("Mod", walk.cast(at, np.int64), walk.const(np.array(sizes, np.int64)))


def gather_elements(node: Node, walk: Rewriter) -> None:
    """Rewrite GatherElements with run-time indices as a Gather from the flattened input.

    In our compiler, an index out of range reads the nearest element.
    """
    (x, at), axis = node.input, attributes(node).get("axis", 0)
    if walk.constant(at) is not None:
        return
    if not walk.for_tflite:
        size = walk.shape(x)[axis]
        least, most = (walk.const(np.array(each, np.int64)) for each in (-size, size - 1))
        at = walk.add_op("Min", walk.add_op("Max", walk.cast(at, np.int64), least), most)
    set_output(node, walk, _add_gather_elements(walk, x, at, axis))


def _add_gather_elements(walk: Rewriter, x: str, at: str, axis: int) -> str:
    """Return the value of GatherElements(`x`, `at`, `axis`), built from a flat Gather."""
    shape, firsts = walk.shape(x), np.indices(walk.shape(at))
    firsts[axis] = 0
    stride = walk.const(np.array(prod(shape[axis:]) // shape[axis], np.int64))
    steps = walk.add_op("Mul", _wrap_indices(walk, at, shape[axis]), stride)
    places = walk.add_op("Add", steps, walk.const(np.ravel_multi_index(tuple(firsts), shape)))
    return walk.add_op("Gather", reshape(walk, x, [prod(shape)]), places)


def dynamic_slice_as_gather(node: Node, walk: Rewriter) -> None:
    """Rewrite x[start : start + length] along one axis as a Gather.

    The start is computed at run time, and the length is a constant.
    """
    x, start, end = node.input[:3]
    if walk.constant(end) is not None or walk.shape(end) != (1,):
        return
    added = next((each for each in reversed(walk.nodes) if end in each.output), None)
    if added is None or added.op_type != "Add" or start not in added.input:
        return
    length = walk.constant(added.input[1] if start == added.input[0] else added.input[0])
    axis = walk.constant(input_at(node, 3) or add_ints(walk, 0))
    step = walk.constant(input_at(node, 4) or add_ints(walk, 1))
    if length is not None and axis is not None and step is not None:
        steps = walk.const(np.arange(0, length.item(), step.item(), length.dtype))
        places = _wrap_indices(walk, walk.add_op("Add", start, steps), walk.shape(x)[axis.item()])
        walk.add_op("Gather", x, places, outputs=node.output, axis=axis.item())


def scatter(node: Node, walk: Rewriter) -> None:
    """Rewrite ScatterND and ScatterElements as a Gather from the data joined with the updates.

    A scatter with a reduction is left as it is.
    """
    (x, at, updates), attrs = node.input, attributes(node)
    if attrs.get("reduction", "none") != "none":
        return
    shape = walk.shape(x)
    if walk.constant(at) is not None:
        old, new = (np.arange(prod(walk.shape(n))).reshape(walk.shape(n)) for n in (x, updates))
        places = evaluate(node, [old, walk.constant(at), new + old.size], walk.opsets)
        if places is not None:
            _add_concat_and_gather(node, walk, x, updates, places[0])
    elif node.op_type == "ScatterElements":
        set_output(node, walk, _scatter(walk, x, at, updates, attrs.get("axis", 0) % len(shape)))
    else:
        outer = shape[: walk.shape(at)[-1]]
        strides = add_ints(walk, *(prod(outer[axis + 1 :]) for axis in range(len(outer))))
        steps = walk.add_op("Mul", _wrap_indices(walk, at, outer), strides)
        at = reshape(walk, walk.add_op("ReduceSum", steps, add_ints(walk, -1)), [-1, 1])
        rows, put = (reshape(walk, name, [-1, prod(shape[len(outer) :])]) for name in (x, updates))
        set_output(node, walk, reshape(walk, _scatter(walk, rows, at, put, 0), shape))


def tensor_scatter(node: Node, walk: Rewriter) -> None:
    """Rewrite TensorScatter in either mode.

    Indices always wrap around. That is also right for the linear mode, in which ONNX does not allow
    writes past the end.
    """
    x, updates = node.input[:2]
    rank = len(walk.shape(x))
    axis = attributes(node).get("axis", -2) % rank
    starts = reshape(walk, input_at(node, 2) or add_ints(walk, 0), [-1, *[1] * (rank - 1)])
    steps = np.arange(walk.shape(updates)[axis]).reshape(-1, *[1] * (rank - axis - 1))
    set_output(
        node, walk, _scatter(walk, x, walk.add_op("Add", starts, walk.const(steps)), updates, axis)
    )


def _scatter(walk: Rewriter, x: str, at: str, updates: str, axis: int) -> str:
    """Return `x` with `updates` written at the run-time indices `at` along `axis`.

    `at` is broadcast over the other axes. If an index occurs twice, the last update wins.
    """
    op, shape = walk.add_op, walk.shape(x)
    at = op("Unsqueeze", _wrap_indices(walk, at, shape[axis]), add_ints(walk, axis))
    ones = [1] * (len(shape) - axis - 1)
    old = walk.const(np.arange(shape[axis]).reshape(-1, 1, *ones))
    new = walk.const(np.arange(walk.shape(updates)[axis]).reshape(-1, *ones) + shape[axis])
    last = reduce(walk, "ReduceMax", op("Where", op("Equal", at, old), new, old), [axis + 1])
    sources = op(
        "Add", op("Squeeze", last, add_ints(walk, axis + 1)), walk.const(np.zeros(shape, np.int64))
    )
    return _add_gather_elements(walk, op("Concat", x, updates, axis=axis), sources, axis)


def max_unpool(node: Node, walk: Rewriter) -> None:
    """Rewrite MaxUnpool with constant indices as a Gather from a zero joined with the input."""
    if (at := walk.constant(node.input[1])) is not None:
        output_shape = walk.constant(node.input[2]) if input_at(node, 2) else None
        places = np.zeros(
            walk.infer_shape(node) if output_shape is None else output_shape, np.int64
        )
        places.flat[at.ravel()] = np.arange(at.size) + 1
        _add_concat_and_gather(node, walk, walk.const(np.zeros(1, FLOAT)), node.input[0], places)


def _add_concat_and_gather(
    node: Node, walk: Rewriter, first: str, second: str, places: Array
) -> None:
    """Compute `node` by gathering `places` from `first` and `second`, flattened and joined."""
    flat = [reshape(walk, name, [prod(walk.shape(name))]) for name in (first, second)]
    walk.add_op(
        "Gather", walk.add_op("Concat", *flat, axis=0), walk.const(places), outputs=node.output
    )
