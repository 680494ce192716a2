"""Decompositions of reductions and of LogSoftmax."""

from __future__ import annotations

from functools import reduce as fold

import numpy as np

from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_float,
    add_ints,
    reduce,
    reshape,
    set_output,
    split,
)
from tinymlaas.models.onnx.graph_walk import Rewrite, Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

MAX_FACTORS = 16
"""The most factors that ReduceProd multiplies one by one. Each takes a layer."""


def make_reduction_rewrite(inner: str, outer: str = "Identity") -> Rewrite:
    """Return a rewrite of a reduction as ``outer(ReduceSum(inner(x)))``; Mul squares x."""

    def rewrite(node: Node, rewriter: Rewriter) -> None:
        attrs = attributes(node)
        x = node.input[0]
        axes = [add_ints(rewriter, *attrs.pop("axes"))] if "axes" in attrs else node.input[1:]
        terms = rewriter.add_op(inner, *[x] * (2 if inner == "Mul" else 1))
        set_output(
            node,
            rewriter,
            rewriter.add_op(outer, rewriter.add_op("ReduceSum", terms, *axes, **attrs)),
        )

    return rewrite


def reduced_axes(node: Node, rewriter: Rewriter) -> list[int]:
    """Return the `axes` of a node such as ReduceSum, from 0; [] if absent or not constant."""
    axes_input = rewriter.constant(input_at(node, 1))
    axes = attributes(node).get("axes", []) if axes_input is None else axes_input.ravel().tolist()
    return [axis % len(rewriter.shape(node.input[0])) for axis in axes]


def global_pool(node: Node, rewriter: Rewriter) -> None:
    """Rewrite GlobalMaxPool or GlobalAveragePool as a ReduceMax or ReduceMean over spatial axes.

    A reduction needs no particular axis order, and has its own output scale.
    """
    x = node.input[0]
    kind = "ReduceMax" if node.op_type == "GlobalMaxPool" else "ReduceMean"
    set_output(node, rewriter, reduce(rewriter, kind, x, range(2, len(rewriter.shape(x)))))


def _all_reduced_axes(node: Node, rewriter: Rewriter) -> list[int] | None:
    """Return the axes that a reduction removes; None if they are computed at run time."""
    if input_at(node, 1) and rewriter.constant(node.input[1]) is None:
        return None
    axes = reduced_axes(node, rewriter)
    if axes or attributes(node).get("noop_with_empty_axes"):
        return axes
    return list(range(len(rewriter.shape(node.input[0]))))


def log_sum_exp(node: Node, rewriter: Rewriter) -> None:
    """Rewrite ReduceLogSumExp, subtracting the maximum first so that exp cannot overflow."""
    x = node.input[0]
    op = rewriter.add_op
    if (axes := _all_reduced_axes(node, rewriter)) is None:
        return
    if not axes:
        set_output(node, rewriter, x)
        return
    limit = float(np.finfo(np.float32).max)  # an infinite maximum would give inf - inf, or NaN
    largest = op(
        "Clip",
        reduce(rewriter, "ReduceMax", x, axes),
        add_float(rewriter, -limit),
        add_float(rewriter, limit),
    )
    total = op("ReduceSum", op("Exp", op("Sub", x, largest)), add_ints(rewriter, *axes))
    result = op("Add", op("Log", total), largest)
    set_output(node, rewriter, reshape(rewriter, result, rewriter.infer_shape(node)))


def log_softmax(node: Node, rewriter: Rewriter) -> None:
    """Rewrite LogSoftmax as d − log Σ exp d, where d is the input less its maximum."""
    x = node.input[0]
    op = rewriter.add_op
    axis = attributes(node).get("axis", -1)
    below = op("Sub", x, reduce(rewriter, "ReduceMax", x, [axis]))
    total = op("ReduceSum", op("Exp", below), add_ints(rewriter, axis))
    op("Sub", below, op("Log", total), outputs=node.output)


def product(node: Node, rewriter: Rewriter) -> None:
    """Rewrite ReduceProd as multiplications of slices. A long axis is halved repeatedly first."""
    x = node.input[0]
    if (axes := _all_reduced_axes(node, rewriter)) is None:
        return
    for axis in axes:
        while (count := rewriter.shape(x)[axis]) > MAX_FACTORS:
            first, second, *odd = split(rewriter, x, [count // 2] * 2 + [1] * (count % 2), axis)
            x = rewriter.add_op("Mul", first, second)
            x = rewriter.add_op("Concat", x, *odd, axis=axis) if odd else x
        x = fold(lambda a, b: rewriter.add_op("Mul", a, b), split(rewriter, x, [1] * count, axis))
    set_output(node, rewriter, reshape(rewriter, x, rewriter.infer_shape(node)))
