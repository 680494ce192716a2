"""Lowers quantised CONV_2D, DEPTHWISE_CONV_2D, TRANSPOSE_CONV and FULLY_CONNECTED.

Weights are int8 with one scale, or one for each channel. Activations are int8, or int16 if the
context is `wide`. The weights' output channels are on axis 3 in a depthwise layer, else on axis 0.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import Requantisation, ScalingS16, Shape4
from tinymlaas.compiler.layers.arithmetic import MAX_SHIFT, quantize_multiplier, reduce_multiplier
from tinymlaas.compiler.layers.scales import ratio
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower, as_nhwc
from tinymlaas.compiler.lower.windows import stride_dilation_padding
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

MAX_INT64_SHIFT = 7  # to the left, where accumulators have 64 bits
# Times a multiplier of 15 bits, a larger accumulator might not fit int64.
_MAX_ACCUMULATOR = 1 << 47
_INT32_BIAS = 2  # INT32 in the schema's TensorType; an operator without bias has it as an option
_CHANNELS = 3  # the axis of the channels in NHWC
# Stride, dilation and padding.
_Steps = tuple[layers.Pair, layers.Pair, tuple[int, int, int, int]]
# The types of bias that TFLM's int16 kernels take, where these are not int64 and int32.
_BIASES_S16 = {"DEPTHWISE_CONV_2D": (DType.INT64,), "TRANSPOSE_CONV": (DType.INT64, DType.INT16)}


def conv_shapes_and_weights(context: Context) -> tuple[Shape4, Shape4, Array, int]:
    """Return a convolution's input and output shapes, its weights, and their axis of channels."""
    context.check_arity((2, 3))
    source = as_nhwc(context.input())
    target = as_nhwc(context.output())
    weights = _weights(context, 4)
    in_channels = source[_CHANNELS]
    out_channels = target[_CHANNELS]
    channels = f"{in_channels} → {out_channels} channels"
    first_axis_size, _, _, last_axis_size = weights.shape
    if context.operator.name == "CONV_2D":
        groups, rest = divmod(in_channels, last_axis_size)
        if rest or first_axis_size % groups or first_axis_size != out_channels:
            raise CannotLower(f"weights {weights.shape} do not match {channels}")
        return source, target, weights, 0
    multiplier = context.options.depth_multiplier
    if first_axis_size != 1 or not last_axis_size == out_channels == in_channels * multiplier:
        raise CannotLower(
            f"weights {weights.shape} and depth multiplier {multiplier} do not match {channels}"
        )
    return source, target, weights, 3


def conv(context: Context) -> None:
    """Lower CONV_2D, in groups if weights read a part of the channels, and DEPTHWISE_CONV_2D."""
    source, target, weights, axis = conv_shapes_and_weights(context)
    geometry = stride_dilation_padding(context, source, target, weights.shape[1:3])
    if context.wide:
        int16_kind = layers.DepthwiseS16Layer if axis else layers.ConvS16Layer
        context.add(
            int16_kind(source, target, weights, _scaling_s16(context, weights, axis), *geometry)
        )
    else:
        kind = layers.DepthwiseLayer if axis else layers.ConvLayer
        bias, quant = _scaling_s8(context, target[_CHANNELS], axis)
        context.add(kind(source, target, weights, bias, quant, *geometry))


def dense_rows_and_weights(context: Context) -> tuple[int, Array]:
    """Return the number of rows of a FULLY_CONNECTED, and its weights [O, I]."""
    context.check_arity((2, 3))
    if context.options.weights_format != 0:
        raise CannotLower(f"weights in format {context.options.weights_format} are not supported")
    weights = _weights(context, 2)
    source = context.input().shape
    target = context.output().shape
    rows, rest = divmod(prod(source), weights.shape[1])
    if rest or prod(target) != rows * len(weights):
        raise CannotLower(f"weights {weights.shape} do not match {source} → {target}")
    return rows, weights


def dense(context: Context) -> None:
    """Lower FULLY_CONNECTED."""
    rows, weights = dense_rows_and_weights(context)
    channels, depth = weights.shape
    if context.wide:
        # There is no int16 dense layer, so each row becomes a pixel of a 1×1 convolution.
        shapes = (1, rows, 1, depth), (1, rows, 1, channels)
        scaling = _scaling_s16(context, weights)
        context.add(layers.ConvS16Layer(*shapes, weights[:, None, None], scaling))
    else:
        context.add(layers.DenseLayer(rows, weights, *_scaling_s8(context, channels)))


def read_transposed_conv(
    context: Context,
) -> tuple[Context, layers.Shape4, layers.Shape4, Array, _Steps]:
    """Return a TRANSPOSE_CONV's context with a convolution's operands, shapes, weights and steps.

    Its own inputs are output shape, weights OHWI, data, bias.
    """
    context.check_arity((3, 4))
    _, filters, data, *bias = context.operator.inputs
    context = replace(context, operator=replace(context.operator, inputs=[data, filters, *bias]))
    source = as_nhwc(context.input())
    target = as_nhwc(context.output())
    weights = _weights(context, 4)
    in_channels = source[_CHANNELS]
    out_channels = target[_CHANNELS]
    if (weights.shape[3], len(weights)) != (in_channels, out_channels):
        raise CannotLower(
            f"weights {weights.shape} do not match {in_channels} → {out_channels} channels"
        )
    # The padding is that of the convolution from the output back to the input.
    images = (source[0], *target[1:]), (target[0], *source[1:])
    steps = stride_dilation_padding(context, *images, weights.shape[1:3])
    return context, source, target, weights, steps


def transpose_conv(context: Context) -> None:
    """Lower a quantised TRANSPOSE_CONV."""
    context, source, target, weights, steps = read_transposed_conv(context)
    stride, _, padding = steps
    if context.wide:
        scaling = _scaling_s16(context, weights)
        context.add(layers.TransposeConvS16Layer(source, target, weights, scaling, *steps))
    else:
        scales = _scaling_s8(context, target[_CHANNELS])
        context.add(
            layers.TransposeConvLayer(source, target, weights, *scales, stride, padding[:2])
        )


def _weights(context: Context, rank: int) -> Array:
    """Return the constant weights, of `rank` axes: int8, or also float32 if the output is."""
    real = (DType.FLOAT32,) if context.output().element_type is DType.FLOAT32 else ()
    weights = context.constant(1, "weights", DType.INT8, *real)
    if weights.ndim != rank:
        raise CannotLower(f"weights of shape {weights.shape} are not supported")
    return weights


def _requant_factors(
    context: Context, channels: int, axis: int, max_shift: int = MAX_SHIFT
) -> Array:
    """Return multipliers and shifts from accumulator to output: one, or one for each channel."""
    source, target = context.input_output_quantisation()
    reals = [ratio(source, target, scale) for scale in weight_scales(context, channels, axis)]
    return np.array([quantize_multiplier(real, max_shift) for real in reals], np.int32).T


def _scaling_s8(context: Context, channels: int, axis: int = 0) -> tuple[Array, Requantisation]:
    """Return an int8 layer's bias, and the parameters that requantise its accumulators."""
    source, target = (affine.zero_point for affine in context.input_output_quantisation())
    multipliers, shifts = _requant_factors(context, channels, axis)
    quant = Requantisation(source, target, multipliers, shifts, *context.int_bounds())
    return context.bias(2, channels, DType.INT32), quant


def _scaling_s16(context: Context, weights: Array, axis: int = 0) -> ScalingS16:
    """Return an int16 layer's requantisation; an int32 bias selects 32-bit accumulators."""
    channels = weights.shape[axis]
    kinds = _BIASES_S16.get(context.operator.name, (DType.INT64, DType.INT32))
    has_32_bit_sums = context.options.quantized_bias_type == _INT32_BIAS
    if context.has_input(2):
        has_32_bit_sums = context.input(2).element_type is DType.INT32
    factors = _requant_factors(
        context, channels, axis, MAX_SHIFT if has_32_bit_sums else MAX_INT64_SHIFT
    )
    multipliers, shifts = np.broadcast_to(factors, (2, channels))
    bias = context.bias(2, channels, *kinds).astype(np.int64)
    if not has_32_bit_sums:
        # No sum exceeds |bias| + Σ|weight| × 2^15, since an input is at most 2^15.
        rows = np.moveaxis(weights, axis, 0).reshape(channels, -1).astype(float)
        if (abs(bias.astype(float)) + abs(rows).sum(axis=1) * 2**15 >= _MAX_ACCUMULATOR).any():
            raise CannotLower(
                "its biases need more than 47 bits, which the int16 kernel cannot rescale"
            )
        multipliers = np.array([reduce_multiplier(int(m)) for m in multipliers], np.int32)
        # The multiplier now has 15 fraction bits, and the shift is to the right.
        shifts = 15 - shifts
    return ScalingS16(bias, multipliers, shifts, has_32_bit_sums, *context.int_bounds())


def weight_scales(context: Context, channels: int, axis: int, *, symmetric: bool = True) -> Array:
    """Return the scale of the weights, or one for each of their `channels` along `axis`."""
    affine = context.input(1).affine
    if affine is None:
        raise CannotLower("its weights are not quantised")
    if len(affine.scales) != 1 and (len(affine.scales) != channels or affine.axis != axis):
        raise CannotLower(
            f"{len(affine.scales)} weight scales along axis {affine.axis} do not match the channels"
        )
    if not np.all(np.isfinite(affine.scales)) or np.any(affine.scales < 0):
        raise CannotLower("a weight scale is negative or not finite")
    if symmetric and np.any(affine.zero_points):
        raise CannotLower("the zero point of its weights must be 0")
    return affine.scales
