"""MatMul, which is a dense layer if one operand is a constant matrix.

`values.weights` has the constants that the model stores as quantised integers.

A matrix is *banded* if the weights of each output are zero outside one short run of inputs.
"""

from __future__ import annotations

from math import prod

import numpy as np

from tinymlaas.models.graph import FLOAT
from tinymlaas.models.graph.from_onnx.quantisation import (
    affine_for,
    affine_unless_overflow,
    can_sum,
    real_span,
)
from tinymlaas.models.graph.from_onnx.values import Values, identity_order, move_axis_last, permute
from tinymlaas.models.graph.from_onnx.weighted import dense
from tinymlaas.models.onnx.node_fields import Node

_MAX_BAND_SHARE = 0.25  # the largest share of a matrix that its bands may cover


def matmul(values: Values, node: Node) -> None:
    """Read MatMul."""
    # `side` is the position of the constant operand. The usual case, x @ weights, is tried first.
    for side in (1, 0):
        name = node.input[side]
        other = node.input[1 - side]
        is_constant = name in values.weights or values.rewriter.constant(name) is not None
        if not is_constant or len(values.shape(name)) != 2 or len(values.shape(other)) < 2 - side:
            continue
        # A banded matrix is looked for only after a Fourier transform, where mel filters occur.
        if values.has_spectrum and _try_add_banded_matmul(values, node, side):
            return
        # Weights on the left (side 0) may cost two transpositions. Our compiler accepts that only
        # for quantised weights, to keep their scales.
        if side or values.for_tflite or name in values.weights:
            dense(values, node, side)
            return
    _add_batch_matmul(values, node)


def _add_batch_matmul(values: Values, node: Node) -> None:
    """Add a BATCH_MATMUL. An operand whose last two axes are stored swapped stays so."""
    depth = values.shape(node.input[0])[-1]
    # `target` is the quantisation of an int8 product. It is None, for a float product, if a result
    # or a sum could overflow int32.
    largest = depth * prod(real_span(values, name) for name in node.input)
    target = affine_unless_overflow(affine_for(values, node.input, node.output[0]), largest)
    if not can_sum(values, depth, node.input):
        target = None
    operands = []
    transposed = []
    shapes = []
    for side, name in enumerate(node.input):
        stored = values.axis_order(name)
        shape = values.shape(name)
        if len(shape) == 1:
            shape = (*shape, 1) if side else (1, *shape)
            operands.append(values.graph.reshape(values.get_operand(name, stored, target), shape))
            transposed.append(False)
        else:
            *outer, rows, columns = identity_order(len(shape))
            transposed.append(stored.index(columns) < stored.index(rows))
            order = (*outer, columns, rows) if transposed[-1] else (*outer, rows, columns)
            operands.append(values.get_operand(name, order, target))
        shapes.append(shape)
    left, right = shapes
    shape = (*np.broadcast_shapes(left[:-2], right[:-2]), left[-2], right[-1])
    options = {"adj_x": transposed[0], "adj_y": transposed[1]}
    product = values.add("BATCH_MATMUL", *operands, shape=shape, affine=target, **options)
    values.put(node.output[0], product)


def _try_add_banded_matmul(values: Values, node: Node, side: int) -> bool:
    """Read a MatMul as a sparse BANDS operator if its constant matrix is banded, like mel filters.

    Returns whether it did. `side` is the position of the constant among the inputs.
    """
    from tinymlaas.models.features.tables import SparseFilterBank

    matrix = values.rewriter.constant(node.input[side])
    name = node.input[1 - side]
    rank = len(values.shape(name))
    if matrix is None or matrix.dtype != FLOAT or rank < 2:
        return False
    bands = SparseFilterBank.from_dense(matrix.T if side else matrix)
    if not 0 < bands.weights.size <= _MAX_BAND_SHARE * matrix.size:
        return False
    # The summed axis is the last (-1) for x @ matrix, and the one before (-2) for matrix @ x.
    order = move_axis_last(identity_order(rank), side - 2)
    x = values.get_operand(name, order, None)
    shape = permute(values.shape(node.output[0]), order)
    values.put(node.output[0], values.add("BANDS", x, shape=shape, affine=None, bands=bands), order)
    return True
