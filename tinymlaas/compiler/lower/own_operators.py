"""Lowers the operators that TFLite lacks. The ONNX reader has checked their shapes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.compiler.layers import (
    BilinearLayer,
    LutLayer,
    Region,
    ReshapeLayer,
    ResizeNearestLayer,
    ScatterLayer,
)
from tinymlaas.compiler.layers.classical import DistanceLayer, SvmLayer, TreesLayer
from tinymlaas.compiler.layers.constant_evaluation import strided_indices
from tinymlaas.compiler.layers.features import FilterBankLayer, FourierLayer
from tinymlaas.compiler.layers.float32 import (
    UNBOUNDED,
    ActivationF32Layer,
    ConvF32Layer,
    DepthwiseF32Layer,
    RecurrentF32Layer,
)
from tinymlaas.compiler.layers.selection import NonMaxSuppressionLayer, TopKLayer
from tinymlaas.compiler.lower import indexing, plain
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower, as_nhwc, require_type
from tinymlaas.compiler.lower.windows import stride_dilation_padding
from tinymlaas.compiler.strides import contiguous
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

_FRACTION = 1 << 10  # the bilinear kernel's weight that stands for 1


def _reject_foreign_operator(context: Context) -> None:
    """Refuse an operator that the reader could not translate, with the reader's reason."""
    raise CannotLower(context.options.reason)


def _lower_lookup_table(context: Context) -> None:
    context.add(LutLayer(prod(context.input().shape), context.options.table))


def _lower_as_reshape(context: Context) -> None:
    context.add(ReshapeLayer(context.input().nbytes))


def _lower_float_activation(context: Context) -> None:
    """Lower CLIP, HARD_SIGMOID or SCALED_ELU to a function with its parameters and bounds."""
    require_type(context.input(), DType.FLOAT32)
    size = prod(context.input().shape)
    options = context.options
    match context.operator.name:
        case "CLIP":
            layer = ActivationF32Layer("clamp", size, (), (options.low, options.high))
        case "HARD_SIGMOID":
            layer = ActivationF32Layer("affine", size, (options.alpha, options.beta), (0.0, 1.0))
        case _:
            layer = ActivationF32Layer("elu", size, (options.alpha, options.gamma))
    context.add(layer)


def _lower_padded_average_pool(context: Context) -> None:
    """Lower an average pool that counts its padding, as a convolution with equal weights."""
    require_type(context.input(), DType.FLOAT32)
    options = context.options
    source = as_nhwc(context.input())
    target = as_nhwc(context.output())
    size = options.filter_height, options.filter_width
    _, dilation, padding = steps = stride_dilation_padding(context, source, target, size)
    # The tuple `size` is repeated to match the padding: top, left, bottom, right.
    sides = zip(padding, options.counted, size * 2, strict=True)
    # `counted` is how much of each side's padding counts in the average. All of it must.
    uncounted = any(pad > counted_pad or pad >= window for pad, counted_pad, window in sides)
    if not options.average or uncounted or max(dilation) > 1:
        raise CannotLower("dilations and windows beyond the padding are not supported")
    weights = np.full((1, *size, source[3]), 1 / prod(size), np.float32)
    kind = DepthwiseF32Layer if source[3] > 1 else ConvF32Layer
    context.add(kind(source, target, weights, np.zeros(source[3], np.float32), UNBOUNDED, *steps))


def _lower_resize(context: Context) -> None:
    """Lower an int8 image resize to a nearest-neighbour or a bilinear layer."""
    require_type(context.input(), DType.INT8)
    source = as_nhwc(context.input())
    target = as_nhwc(context.output())
    if max(*source[1:3], *target[1:3]) > np.iinfo(np.int16).max:
        raise CannotLower(f"{source} and {target} have more than 32,767 rows or columns")
    rows, columns = map(_interpolation_neighbours, context.options.matrices)
    # Column 2 is the upper neighbour's weight. If all are 0, the lower one is simply copied.
    if rows[:, 2].any() or columns[:, 2].any():
        context.add(BilinearLayer(source, rows, columns))
    else:
        context.add(
            ResizeNearestLayer(
                source, *(neighbours[:, 0].astype(np.uint16) for neighbours in (rows, columns))
            )
        )


def _interpolation_neighbours(matrix: Array) -> Array:
    """Convert an interpolation matrix to (lower index, upper index, upper's weight in
    1/1024) rows.
    """
    used = np.abs(matrix) > 1e-9
    if used.sum(axis=1).max() > 2 or matrix.min() < 0 or not np.allclose(matrix.sum(axis=1), 1):
        raise CannotLower(
            "only the nearest element, or a mean of two neighbours, is supported for resizing"
        )
    lower, upper = used.argmax(axis=1), matrix.shape[1] - 1 - used[:, ::-1].argmax(axis=1)
    shares = np.where(upper > lower, matrix[np.arange(len(matrix)), upper], 0)
    return np.array([lower, upper, np.rint(shares * _FRACTION)], np.int16).T


def _recurrent(context: Context) -> None:
    """Lower one direction of ONNX's LSTM or GRU, whose input is [steps, batch, depth]."""
    options = context.options
    (steps, batch, _) = context.input().shape
    # Inputs 1 to 4 are constants. Any further ones are the initial states.
    input_weights, recurrent_weights, input_bias, recurrent_bias = (
        context.constant(position, "weights") for position in range(1, 5)
    )
    flags = options.backwards, options.reset_after, options.sequence
    layer = RecurrentF32Layer(
        options.kind,
        steps,
        batch,
        (input_weights, recurrent_weights),
        (input_bias, recurrent_bias),
        *flags,
    )
    peepholes = np.array(options.peepholes, np.float32) if options.peepholes else None
    layer = replace(layer, gate_clip=options.gate_clip, peepholes=peepholes)
    context.add(layer, [context.input(), *context.operator.inputs[5:]])


def _lower_filter_bank(context: Context) -> None:
    (*outer, depth) = context.input().shape
    width = context.output().shape[-1]
    context.add(FilterBankLayer((prod(outer), depth), (prod(outer), width), context.options.bands))


def _lower_point_distances(context: Context) -> None:
    points = context.constant(1, "points")
    context.add(DistanceLayer(context.input().shape[0], points, context.options.power))


def _lower_tree_ensemble(context: Context) -> None:
    (*rows, features) = context.input().shape
    outputs = context.operator.outputs
    ensemble = context.options.ensemble
    labelled = len(outputs) > 1
    context.add(TreesLayer(prod(rows), features, ensemble, labelled))


def _top_k(context: Context) -> None:
    (*rows, length) = context.input().shape
    top_count = context.output().shape[-1]
    dtype = require_type(context.input(), *DType)
    context.add(
        TopKLayer(prod(rows), length, top_count, context.options.largest, dtype, DType.INT64)
    )


def _lower_non_max_suppression(context: Context) -> None:
    batch, classes, boxes = context.input(1).shape
    max_boxes = context.output().shape[0] // (batch * classes)
    layer = NonMaxSuppressionLayer(batch, classes, boxes, max_boxes, **context.operator.options)
    context.add(layer, context.operator.inputs)


def _scatter(context: Context) -> None:
    """Lower an assignment to a slice, which is how PyTorch uses ScatterND."""
    targets = context.options.targets.ravel()
    rest = targets
    counts = list[int]()
    strides = list[int]()
    # Recover the loops of the slice, innermost first. Each is a run of equal differences.
    while len(rest) > 1:
        steps = np.diff(rest)
        count = 1 + int(np.argmax(np.append(steps != steps[0], True)))
        counts.insert(0, count)
        strides.insert(0, int(steps[0]))
        rest = rest[::count]
    if not np.array_equal(rest[0] + strided_indices(counts, strides), targets):
        raise CannotLower("its indices must be those of a slice")
    # Input 1, the update, is read in order, and written to the slice that starts at `rest[0]`.
    region = Region(1, tuple(counts), contiguous(counts), tuple(strides), 0, int(rest[0]))
    x = context.input()
    context.add(ScatterLayer(prod(x.shape), x.dtype.itemsize, region), context.operator.inputs)


_FUNCTIONS = ("CLIP", "HARD_SIGMOID", "SCALED_ELU")
LOWERINGS: dict[str, Callable[[Context], None]] = {
    **dict.fromkeys(_FUNCTIONS, _lower_float_activation),
    "BANDS": _lower_filter_bank,
    "DISTANCES": _lower_point_distances,
    "FMOD": plain.float_remainder,
    "FOREIGN": _reject_foreign_operator,
    "FOURIER": lambda context: context.add(FourierLayer(**context.operator.options)),
    "GENERAL_POOL_2D": _lower_padded_average_pool,
    "IS_NAN": plain.is_nan,
    "LOOKUP": _lower_lookup_table,
    "RECURRENT": _recurrent,
    "RELABEL": _lower_as_reshape,
    "RESAMPLE": _lower_resize,
    "SCATTER": _scatter,
    "SCATTER_AT": indexing.scatter_nd,
    "SUPPRESSION": _lower_non_max_suppression,
    "SVM": lambda c: c.add(SvmLayer(c.input().shape[0], **c.operator.options)),
    "TAKE": indexing.gather,
    "TOP_K": _top_k,
    "TREES": _lower_tree_ensemble,
}
# For the lists of supported operators: those above that take int8, floats, or any type.
INT8_OPERATORS = ("RESAMPLE", "SCATTER")
FLOAT_OPERATORS = (*_FUNCTIONS, "FOURIER", "RECURRENT", "SCATTER")
ANY_TYPE_OPERATORS = ("SCATTER", "TOP_K")
C_KERNEL_ONLY_OPERATORS = ("IS_NAN", "SCATTER_AT", "SUPPRESSION", "SVM", "TOP_K", "TREES")
"""Operators whose layers have C kernels only: neither Arm's library nor a GPU computes them."""
