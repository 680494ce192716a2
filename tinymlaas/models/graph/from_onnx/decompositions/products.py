"""Decompositions of operators that are matrix products: Gemm, Einsum and AffineGrid."""

from __future__ import annotations

from collections.abc import Sequence
from math import prod

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_float,
    add_ints,
    reshape,
    set_output,
)
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at


def gemm(node: Node, rewriter: Rewriter) -> None:
    """Rewrite Gemm as MatMul, Mul and Add."""
    attrs = attributes(node)
    a, b = (
        rewriter.add_op("Transpose", name) if attrs.get(flag) else name
        for name, flag in zip(node.input, ("transA", "transB"), strict=False)
    )

    def scaled(name: str, factor: str) -> str:
        return (
            name
            if attrs.get(factor, 1) == 1
            else rewriter.add_op("Mul", name, add_float(rewriter, attrs[factor]))
        )

    result = scaled(rewriter.add_op("MatMul", a, b), "alpha")
    if input_at(node, 2):
        result = rewriter.add_op("Add", result, scaled(node.input[2], "beta"))
    set_output(node, rewriter, result)


def affine_grid(node: Node, rewriter: Rewriter) -> None:
    """Rewrite AffineGrid as a MatMul of theta with the constant identity grid's points."""
    (batch, rank, _) = rewriter.shape(node.input[0])
    size = rewriter.constant(node.input[1])
    unmoved = evaluate(
        node, [np.eye(rank, rank + 1, dtype=np.float32)[None], size], rewriter.opsets
    )
    if unmoved is not None:
        # Append a 1 to each point (homogeneous coordinates), so that theta's last column shifts it.
        points = np.insert(unmoved[0][0].reshape(-1, rank), rank, 1, axis=1).astype(np.float32)
        moved = rewriter.add_op("MatMul", node.input[0], rewriter.const(points.T))
        last = rewriter.add_op("Transpose", moved, perm=[0, 2, 1])
        set_output(node, rewriter, reshape(rewriter, last, [batch, *unmoved[0].shape[1:]]))


def einsum(node: Node, rewriter: Rewriter) -> None:
    """Rewrite Einsum as matrix products from left to right, summing out unneeded indices.

    Raises UnsupportedModel if an operand repeats an index, as in ``ii->i``.
    """
    inputs_text, arrow, output_indices = (
        attributes(node)["equation"].replace(" ", "").partition("->")
    )
    ranks = [len(rewriter.shape(name)) for name in node.input]
    # Each axis that "..." stands for gets a digit as its index. The 3 is the length of "...".
    ellipsis_ranks = [
        rank - len(term) + 3 for term, rank in zip(inputs_text.split(","), ranks, strict=True)
    ]
    digits = "0123456789"[: max(ellipsis_ranks)] if "..." in inputs_text else ""
    terms = [
        t.replace("...", digits[len(digits) - n :])
        for t, n in zip(inputs_text.split(","), ellipsis_ranks)  # noqa: B905
    ]
    # Without "->", the output has the indices that occur once, in alphabetical order.
    if not arrow:
        output_indices = "..." + "".join(
            sorted(c for c in inputs_text if c.isalpha() and inputs_text.count(c) == 1)
        )
    output_indices = output_indices.replace("...", digits)
    if any(len(set(term)) < len(term) for term in terms):
        refusal = "cannot be quantised" if rewriter.for_tflite else "are not supported"
        raise UnsupportedModel(f"Einsum: diagonals {refusal}")
    x, x_indices = _sum_out_indices(
        rewriter, node.input[0], terms[0], "".join(terms[1:]) + output_indices
    )
    for number in range(1, len(terms)):
        needed_later = "".join(terms[number + 1 :]) + output_indices
        y, y_indices = _sum_out_indices(
            rewriter, node.input[number], terms[number], x_indices + needed_later
        )
        sizes = dict(zip(x_indices + y_indices, rewriter.shape(x) + rewriter.shape(y), strict=True))
        # An index of both operands is a batch axis if it is needed later, and else is summed out.
        batch, inner = (
            [c for c in x_indices if c in y_indices and (c in needed_later) is is_needed]
            for is_needed in (True, False)
        )
        rows, columns = (
            [c for c in x_indices if c not in y_indices],
            [c for c in y_indices if c not in x_indices],
        )
        left = _reshape_to_matrices(rewriter, x, x_indices, batch, rows, inner)
        right = _reshape_to_matrices(rewriter, y, y_indices, batch, inner, columns)
        x_indices = "".join(batch + rows + columns)
        product = rewriter.add_op("MatMul", left, right)
        x = reshape(
            rewriter, product, [*rewriter.shape(product)[:-2], *(sizes[c] for c in rows + columns)]
        )
    set_output(node, rewriter, _transpose_indices(rewriter, x, x_indices, output_indices))


def _sum_out_indices(rewriter: Rewriter, x: str, x_indices: str, needed: str) -> tuple[str, str]:
    """Sum `x` over the indices that are not `needed`; return the result and its indices."""
    if axes := [axis for axis, letter in enumerate(x_indices) if letter not in needed]:
        x = rewriter.add_op("ReduceSum", x, add_ints(rewriter, *axes), keepdims=0)
    return x, "".join(letter for letter in x_indices if letter in needed)


def _transpose_indices(
    rewriter: Rewriter, x: str, x_indices: str, new_indices: Sequence[str]
) -> str:
    """Transpose `x`, whose axes have the letters `x_indices`, into the order `new_indices`."""
    return (
        rewriter.add_op("Transpose", x, perm=[x_indices.index(letter) for letter in new_indices])
        if x_indices
        else x
    )


def _reshape_to_matrices(
    rewriter: Rewriter, x: str, x_indices: str, batch: list[str], *sides: list[str]
) -> str:
    """Arrange `x` as a batch of matrices. `sides` are the indices of the rows and columns."""
    sizes = dict(zip(x_indices, rewriter.shape(x), strict=True))
    shape = [*(sizes[c] for c in batch), *(prod(sizes[c] for c in side) for side in sides)]
    return reshape(
        rewriter, _transpose_indices(rewriter, x, x_indices, batch + sides[0] + sides[1]), shape
    )
