"""BATCH_MATMUL of int8, int16 and float32, and FULLY_CONNECTED with computed weights.

A `MatMulLayer` multiplies [rows, depth] by the transpose of [columns, depth]. An operand is
`turned` if it has its depth first. `outer` are the batch axes, and `context.wide` means int16.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.compiler.layers.arithmetic import MAX_SHIFT, quantize_multiplier
from tinymlaas.compiler.layers.float32 import UNBOUNDED, BinaryF32Layer
from tinymlaas.compiler.layers.matmul import BiasedMatMulLayer, MatMulF32Layer, MatMulLayer
from tinymlaas.compiler.layers.scales import RANGES, ratio
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.convolution_and_dense import MAX_INT64_SHIFT, dense
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_type
from tinymlaas.compiler.strides import broadcast_strides
from tinymlaas.contract.tensors import DType


def matmul(context: Context) -> None:
    """Lower BATCH_MATMUL of integers."""
    context.add(integer_matmul_layer(context), context.operator.inputs)


def matmul_f32(context: Context) -> None:
    """Lower BATCH_MATMUL of floats."""
    layer = _build_matmul_layer(context, MatMulF32Layer, DType.FLOAT32)
    require_type(context.input(1), DType.FLOAT32)
    context.add(layer, context.operator.inputs)


def integer_matmul_layer(context: Context) -> MatMulLayer:
    """Return the matrix multiplication layer for an int8 or int16 BATCH_MATMUL."""
    return _with_scales(context, _build_matmul_layer(context, MatMulLayer, context.dtype))


def dense_or_matmul(context: Context) -> None:
    """Lower FULLY_CONNECTED of integers; with computed int8 weights, as a matrix product."""
    if context.input(1).data is not None or context.wide:
        dense(context)
        return
    layer = _with_scales(context, _build_dense_product(context, MatMulLayer, DType.INT8))
    bias = context.bias(2, layer.columns, DType.INT32)
    low, high = context.int_bounds()
    operands = context.operator.inputs[:2]
    if not bias.any() and (low, high) == RANGES[DType.INT8]:
        context.add(layer, operands)
        return
    biased = BiasedMatMulLayer(
        rows=layer.rows,
        columns=layer.columns,
        depth=layer.depth,
        zero_points=layer.zero_points,
        factor=layer.factor,
        activation_min=low,
        activation_max=high,
    )
    context.add(biased, [*operands, context.new_tensor("bias", bias.shape, DType.INT32, bias)])


def dense_as_matmul_f32(context: Context) -> None:
    """Lower FULLY_CONNECTED of floats with computed weights, as converters write attention."""
    layer = _build_dense_product(context, MatMulF32Layer, DType.FLOAT32)
    shape = (layer.rows, layer.columns)
    operands = context.operator.inputs[:2]
    if context.has_input(2):
        bias = context.input(2)
        require_type(bias, DType.FLOAT32)
        context.check_shapes(prod(bias.shape) == layer.columns)
    elif context.bounds() != UNBOUNDED:
        bias = context.new_tensor("bias", shape[1:], DType.FLOAT32, np.zeros(shape[1], np.float32))
    else:
        context.add(layer, operands)
        return
    product = context.new_tensor("product", shape, DType.FLOAT32)
    strides = broadcast_strides(shape, shape), broadcast_strides(shape[1:], shape)
    context.add(layer, operands, [product])
    context.add(BinaryF32Layer("add", shape, strides, context.bounds()), [product, bias])


def _build_dense_product(context: Context, kind: type[MatMulLayer], dtype: DType) -> MatMulLayer:
    """Return the matrix product, of class `kind`, of a FULLY_CONNECTED without its bias."""
    context.check_arity((2, 3))
    weights = context.input(1)
    if weights.element_type is not dtype or context.options.weights_format:
        raise CannotLower("its weights must be constant")
    columns, depth = weights.shape
    rows, rest = divmod(prod(context.input().shape), depth)
    context.check_shapes(not rest and prod(context.output().shape) == rows * columns)
    # There are no batch axes and so no strides over them, and neither operand is turned.
    return kind((), ((), ()), rows, columns, depth, (False, False), dtype)


def _with_scales(context: Context, layer: MatMulLayer) -> MatMulLayer:
    """Return `layer` with the operator's zero points and its requantisation factor."""
    left, right, result = map(context.quantisation, (*map(context.input, (0, 1)), context.output()))
    real = ratio(left, result, right.scale)
    factor = quantize_multiplier(real, MAX_INT64_SHIFT if context.wide else MAX_SHIFT)
    zeros = left.zero_point, right.zero_point, result.zero_point
    return replace(layer, zero_points=zeros, factor=factor)


def _build_matmul_layer(context: Context, kind: type[MatMulLayer], dtype: DType) -> MatMulLayer:
    """Return the layer, of class `kind`, for the shapes and options of a BATCH_MATMUL."""
    context.check_arity(2)
    left_shape = context.input(0).shape
    right_shape = context.input(1).shape
    if min(len(left_shape), len(right_shape)) < 2:
        raise CannotLower("its inputs must be matrices")
    turned = bool(context.options.adj_x), not context.options.adj_y
    # `[:-3:-1]` is the last two dimensions, swapped.
    rows, depth = left_shape[:-3:-1] if turned[0] else left_shape[-2:]
    columns, right_depth = right_shape[:-3:-1] if turned[1] else right_shape[-2:]
    outer = np.broadcast_shapes(left_shape[:-2], right_shape[:-2])
    context.check_shapes(depth == right_depth and context.output().shape == (*outer, rows, columns))
    strides = broadcast_strides(left_shape[:-2], outer), broadcast_strides(right_shape[:-2], outer)
    return kind(outer, strides, rows, columns, depth, turned, dtype)
