"""Decompositions of operators that are matrix products: Gemm, Einsum and AffineGrid."""

from __future__ import annotations

from collections.abc import Sequence
from math import prod

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.graph.from_onnx.decompositions.graph_pieces import (
    add_float,
    add_ints,
    reshape,
    set_output,
)
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at


def gemm(node: Node, walk: Rewriter) -> None:
    """Rewrite Gemm as MatMul, Mul and Add."""
    given = attributes(node)
    a, b = (
        walk.add_op("Transpose", name) if given.get(flag) else name
        for name, flag in zip(node.input, ("transA", "transB"), strict=False)
    )

    def scaled(name: str, factor: str) -> str:
        return (
            name
            if given.get(factor, 1) == 1
            else walk.add_op("Mul", name, add_float(walk, given[factor]))
        )

    result = scaled(walk.add_op("MatMul", a, b), "alpha")
    if input_at(node, 2):
        result = walk.add_op("Add", result, scaled(node.input[2], "beta"))
    set_output(node, walk, result)


def affine_grid(node: Node, walk: Rewriter) -> None:
    """Rewrite AffineGrid as a MatMul of theta with the constant identity grid's points."""
    (batch, rank, _), size = walk.shape(node.input[0]), walk.constant(node.input[1])
    unmoved = evaluate(node, [np.eye(rank, rank + 1, dtype=np.float32)[None], size], walk.opsets)
    if unmoved is not None:
        points = np.insert(unmoved[0][0].reshape(-1, rank), rank, 1, axis=1).astype(np.float32)
        moved = walk.add_op("MatMul", node.input[0], walk.const(points.T))
        last = walk.add_op("Transpose", moved, perm=[0, 2, 1])
        set_output(node, walk, reshape(walk, last, [batch, *unmoved[0].shape[1:]]))


def einsum(node: Node, walk: Rewriter) -> None:
    """Rewrite Einsum as matrix products from left to right, summing out unneeded indices.

    Raises UnsupportedModel if an operand repeats an index, as in ``ii->i``.
    """
    given, arrow, wanted = attributes(node)["equation"].replace(" ", "").partition("->")
    ranks = [len(walk.shape(name)) for name in node.input]
    dots = [rank - len(term) + 3 for term, rank in zip(given.split(","), ranks, strict=True)]
    digits = "0123456789"[: max(dots)] if "..." in given else ""
    terms = [t.replace("...", digits[len(digits) - n :]) for t, n in zip(given.split(","), dots)]  # noqa: B905
    if not arrow:
        wanted = "..." + "".join(sorted(c for c in given if c.isalpha() and given.count(c) == 1))
    wanted = wanted.replace("...", digits)
    if any(len(set(term)) < len(term) for term in terms):
        why = "cannot be quantised" if walk.for_tflite else "are not supported"
        raise UnsupportedModel(f"Einsum: diagonals {why}")
    x, has = _sum_out_indices(walk, node.input[0], terms[0], "".join(terms[1:]) + wanted)
    for number in range(1, len(terms)):
        later = "".join(terms[number + 1 :]) + wanted
        y, other = _sum_out_indices(walk, node.input[number], terms[number], has + later)
        sizes = dict(zip(has + other, walk.shape(x) + walk.shape(y), strict=True))
        batch, inner = (
            [c for c in has if c in other and (c in later) is kept] for kept in (True, False)
        )
        rows, columns = [c for c in has if c not in other], [c for c in other if c not in has]
        left = _reshape_to_matrices(walk, x, has, batch, rows, inner)
        right = _reshape_to_matrices(walk, y, other, batch, inner, columns)
        has = "".join(batch + rows + columns)
        product = walk.add_op("MatMul", left, right)
        x = reshape(walk, product, [*walk.shape(product)[:-2], *(sizes[c] for c in rows + columns)])
    set_output(node, walk, _transpose_indices(walk, x, has, wanted))


def _sum_out_indices(walk: Rewriter, x: str, has: str, needed: str) -> tuple[str, str]:
    if axes := [axis for axis, letter in enumerate(has) if letter not in needed]:
        x = walk.add_op("ReduceSum", x, add_ints(walk, *axes), keepdims=0)
    return x, "".join(letter for letter in has if letter in needed)


def _transpose_indices(walk: Rewriter, x: str, has: str, wanted: Sequence[str]) -> str:
    return walk.add_op("Transpose", x, perm=[has.index(letter) for letter in wanted]) if has else x


def _reshape_to_matrices(
    walk: Rewriter, x: str, has: str, batch: list[str], *sides: list[str]
) -> str:
    sizes = dict(zip(has, walk.shape(x), strict=True))
    shape = [*(sizes[c] for c in batch), *(prod(sizes[c] for c in side) for side in sides)]
    return reshape(walk, _transpose_indices(walk, x, has, batch + sides[0] + sides[1]), shape)
