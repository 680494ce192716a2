"""Operators on two tensors: ADD, SUB, MUL, DIV, MINIMUM, MAXIMUM, PRELU and SQUARED_DIFFERENCE.

With broadcasting, of int8 or int16; TFLite computes both alike.
"""

from __future__ import annotations

from math import prod

import numpy as np

from tinymlaas.compiler.layers import AddLayer, ElementwiseLayer, Layer
from tinymlaas.compiler.layers.arithmetic import quantize_multiplier
from tinymlaas.compiler.layers.scales import RANGES, ratio
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_affine
from tinymlaas.compiler.strides import Shape, broadcast_strides
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Affine
from tinymlaas.models.graph.divisions import division_factor

# The bits by which TFLite shifts both inputs to the left before it rescales them, for precision.
_LEFT_SHIFTS = {"add": (20, 15), "sub": (20, 15), "squared_difference": (7, 0)}  # int8, int16
_MAX_DIVISION_SHIFT = 21  # beyond it, TFLite would shift by a negative number of bits


def operand_strides(context: Context) -> tuple[Shape, Shape]:
    """Return the strides of both inputs over the output."""
    context.check_arity(2)
    first_shape = context.input(0).shape
    second_shape = context.input(1).shape
    target = context.output().shape
    try:
        strides = broadcast_strides(first_shape, target), broadcast_strides(second_shape, target)
        size = prod(np.broadcast_shapes(first_shape, second_shape))
    except ValueError as error:
        raise CannotLower(str(error)) from None
    if size != prod(target):
        raise CannotLower(
            f"input shapes {first_shape} and {second_shape} do not match output shape {target}"
        )
    return strides


def binary(context: Context) -> None:
    """Lower a quantised element-wise operator on two tensors. PRELU's slopes are always int8."""
    strides = operand_strides(context)
    shape = context.output().shape
    kind = context.operator.name.lower()
    (first_affine, output_affine) = context.input_output_quantisation()
    prelu = kind == "prelu"
    second_input = context.input(1)
    second_affine = (
        require_affine(second_input, DType.INT8) if prelu else context.quantisation(second_input)
    )
    dtypes = context.dtype, DType.INT8 if prelu else context.dtype
    if kind in ("minimum", "maximum"):
        if not (first_affine.equals(second_affine) and first_affine.equals(output_affine)):
            raise CannotLower("its tensors must have the same quantisation")
        context.add(ElementwiseLayer(kind, shape, strides, dtypes=dtypes), context.operator.inputs)
        return
    # `context.wide` is true for int16, and as an index selects the second number.
    left_shift = _LEFT_SHIFTS.get(kind, (0, 0))[context.wide]
    real_factors = _multipliers(kind, first_affine, second_affine, output_affine, left_shift)
    multipliers, shifts = zip(*map(quantize_multiplier, real_factors), strict=True)
    input_zero_points = (first_affine.zero_point, second_affine.zero_point)
    clamp = RANGES[context.dtype] if prelu or kind == "squared_difference" else context.int_bounds()
    low, high = clamp
    layer: Layer = ElementwiseLayer(
        kind,
        shape,
        strides,
        input_zero_points=input_zero_points,
        output_zero_point=output_affine.zero_point,
        multipliers=multipliers,
        shifts=shifts,
        left_shift=left_shift,
        activation_min=low,
        activation_max=high,
        dtypes=dtypes,
    )
    # An int8 sum without broadcasting has a layer of its own.
    if kind == "add" and not context.wide and context.input().shape == second_input.shape:
        layer = AddLayer(
            prod(shape),
            input_zero_points=input_zero_points,
            output_zero_point=output_affine.zero_point,
            multipliers=multipliers,
            shifts=shifts,
            left_shift=left_shift,
            activation_min=low,
            activation_max=high,
        )
    context.add(layer, context.operator.inputs)


def divide(context: Context) -> None:
    """Lower DIV of int8."""
    strides = operand_strides(context)
    first, second = (require_affine(x, DType.INT8) for x in context.operator.inputs)
    target = require_affine(context.output(), DType.INT8)
    factor = division_factor(first, second, target)
    multiplier, shift = quantize_multiplier(factor, max_shift=_MAX_DIVISION_SHIFT)
    low, high = context.int_bounds()
    layer = ElementwiseLayer(
        "div",
        context.output().shape,
        strides,
        input_zero_points=(first.zero_point, second.zero_point),
        output_zero_point=target.zero_point,
        multipliers=(multiplier,),
        shifts=(shift,),
        activation_min=low,
        activation_max=high,
    )
    context.add(layer, context.operator.inputs)


def _multipliers(
    kind: str, first: Affine, second: Affine, target: Affine, shift: int
) -> list[float]:
    """Return the multipliers with which a quantised ADD, MUL or the like rescales its values.

    They follow from the scales of its two inputs and its output, and are not yet in fixed point.
    """
    if kind == "mul":
        return [ratio(first, target, second.scale)]
    if kind == "prelu":
        return [ratio(first, target), ratio(first, target, second.scale)]
    # As in TFLite, both inputs go to twice the larger scale, and the result to the output's.
    twice_max_scale = 2 * float(max(first.scale, second.scale))
    output_multiplier = twice_max_scale / ((1 << shift) * float(target.scale))
    if kind == "squared_difference":
        output_multiplier = (
            twice_max_scale * twice_max_scale / ((1 << 2 * shift) * float(target.scale))
        )
    elif output_multiplier >= 1:
        raise CannotLower("its output scale is too small for its input scales")
    return [
        float(first.scale) / twice_max_scale,
        float(second.scale) / twice_max_scale,
        output_multiplier,
    ]
