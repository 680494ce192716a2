"""RESIZE_NEAREST_NEIGHBOR and RESIZE_BILINEAR."""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.layers import BilinearLayer, ResizeNearestLayer, Shape4
from tinymlaas.compiler.layers.arithmetic import round_half_away
from tinymlaas.compiler.lower.context import Context, OperatorOptions
from tinymlaas.compiler.lower.tensor_checks import (
    CannotLower,
    as_nhwc,
    require_affine,
    require_type,
)
from tinymlaas.contract.tensors import DType

_FRACTION = 1 << 10  # stands for 1: bilinear positions and weights have 10 fraction bits


def _shapes(
    context: Context, index_type: type[np.integer[Any]], dtype: DType
) -> tuple[Shape4, Shape4]:
    """Check a resize of `dtype` elements, and return its input and output shapes.

    `index_type` is the integer type in which the layer's tables store row and column indices.
    """
    context.check_arity(2)
    source = as_nhwc(context.input())
    target = as_nhwc(context.output())
    context.check_shapes((source[0], *context.const_ints(1, "size"), source[3]) == target)
    max_side = int(np.iinfo(index_type).max)  # of the tables
    if max(*source[1:3], *target[1:3]) > max_side:
        raise CannotLower(f"{source} and {target} have more than {max_side:,} rows or columns")
    require = require_type if dtype is DType.FLOAT32 else require_affine
    require(context.input(), dtype)
    require(context.output(), dtype)
    return source, target


def nearest(context: Context) -> None:
    """Lower RESIZE_NEAREST_NEIGHBOR."""
    dtype = DType.FLOAT32 if context.output().element_type is DType.FLOAT32 else context.dtype
    source, target = _shapes(context, np.uint16, dtype)
    source_indices = (
        nearest_indices(source[axis], target[axis], context.options) for axis in (1, 2)
    )
    # The layer copies bytes, so wider elements count as more channels.
    in_bytes = (*source[:3], source[3] * dtype.itemsize)
    context.add(
        ResizeNearestLayer(in_bytes, *(indices.astype(np.uint16) for indices in source_indices))
    )


def nearest_indices(size: int, output: int, options: OperatorOptions) -> NDArray[np.int32]:
    """Return the input position of each output position, in float32 as TFLite computes it."""
    aligned = options.align_corners and output > 1
    span, steps = (size - 1, output - 1) if aligned else (size, output)
    centres = np.arange(output, dtype=np.float32) + (0.5 if options.half_pixel_centers else 0)
    real = centres * (np.float32(span) / np.float32(steps))
    positions = round_half_away(real) if options.align_corners else np.floor(real)
    return np.array(np.minimum(positions, size - 1), np.int32)


def bilinear(context: Context) -> None:
    """Lower RESIZE_BILINEAR."""
    options = context.options
    if options.align_corners and options.half_pixel_centers:
        raise CannotLower(
            "aligned corners and half-pixel centres exclude each other: a bilinear resize may "
            "set only one of align_corners and half_pixel_centers"
        )
    source, target = _shapes(context, np.int16, DType.INT8)
    rows, columns = (_bilinear_indices(source[axis], target[axis], options) for axis in (1, 2))
    context.add(BilinearLayer(source, rows, columns))


def _bilinear_indices(size: int, output: int, options: OperatorOptions) -> NDArray[np.int16]:
    """Return (lower, upper, weight of upper in 1/1024) for each output position."""
    aligned = options.align_corners and output > 1
    span, steps = (size - 1, output - 1) if aligned else (size, output)
    # The input distance between two outputs, rounded, and the first position, both in 1/1024.
    scale = (_FRACTION * span + steps // 2) // steps
    first = scale // 2 - _FRACTION // 2 if options.half_pixel_centers else 0
    scaled = first + np.arange(output) * scale
    lower = np.maximum(scaled // _FRACTION, 0)
    if lower[-1] >= size:  # TFLite's rounded steps lead beyond the input, and it reads other memory
        raise CannotLower(f"{output} rows or columns from {size} are too many for 10 fraction bits")
    upper = np.minimum((scaled + _FRACTION - 1) // _FRACTION, size - 1)
    return np.array([lower, upper, scaled - _FRACTION * lower], np.int16).T
