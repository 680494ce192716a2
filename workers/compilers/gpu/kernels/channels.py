"""What the GPU kernels of layers with weights share: how they multiply, and finish a channel."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers import Requantisation
from tinymlaas.compiler.layers.float32 import ConvolutionF32, DepthwiseF32Layer
from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.gpu.kernels.fixed_point import rescale
from tinymlaas.workers.compilers.gpu.kernels.float_elements import bound
from tinymlaas.workers.compilers.gpu.kernels.product import Finisher
from tinymlaas.workers.compilers.gpu.language.expressions import (
    FLOAT,
    Expr,
    Index,
    call,
    clamp,
    to_float,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel
from tinymlaas.workers.compilers.gpu.language.tensors import GpuTensor, constant


def multiply_add(a: Expr, b: Expr, total: Expr, *, in_order: bool = False) -> Expr:
    """Return a × b + `total`. With `in_order`, floats round twice, as in TFLite's own kernels."""
    return call("nn_fma", a, b, total) if a.type == FLOAT and not in_order else total + a * b


def list_weights(layer: ConvolutionF32) -> Array:
    """Return a float layer's weights; those of a dynamic-range layer as int32 around zero."""
    if layer.scales is None:
        return layer.weights
    zero_points = 0 if layer.zero_points is None else layer.zero_points
    if not isinstance(layer, DepthwiseF32Layer):  # whose channels are the last axis
        zero_points = np.reshape(zero_points, (-1, 1, 1, 1))
    return (layer.weights.astype(np.int32) - zero_points).astype(np.int32)


def load_requantiser(k: GpuKernel, quant: Requantisation, bias: Array, channel: Expr) -> Finisher:
    """Load a channel's numbers; return what adds the bias to its sum, rescales it and clamps it."""

    def load(array: Array) -> Index:
        if (array == array.flat[0]).all():
            return int(array.flat[0])
        return constant(k, array.astype(np.int32))[channel]

    channel_bias = load(bias.astype(np.int32))
    multiplier = load(quant.multipliers)
    shift = load(quant.shifts)

    def finish(total: Expr) -> Expr:
        value = rescale(k, total + channel_bias, multiplier, shift) + quant.output_zero_point
        return clamp(value, quant.activation_min, quant.activation_max)

    return finish


def load_float_finisher(
    k: GpuKernel,
    layer: ConvolutionF32,
    further_inputs: tuple[GpuTensor, ...],
    pixel: Expr,
    channel: Expr,
) -> Finisher:
    """Load what a float layer adds to a sum; return what adds that, and applies the bounds.

    `further_inputs` are the input's scales and a residual, where the layer has them.
    """
    _, height, width, channels = layer.output_shape
    summands = [constant(k, layer.bias)[channel]]
    if layer.residual:
        summands.append(further_inputs[-1][pixel * channels + channel])
    # Dynamic-range quantisation: the sum is of integers, with a scale for each output channel and
    # each image. `in_turn` selects the order of the products, which changes the rounding.
    factors = []
    if layer.scales is not None:
        factors = [constant(k, layer.scales)[channel], further_inputs[0][pixel // (height * width)]]
        factors = factors if layer.in_turn else [factors[0] * factors[1]]

    def finish(total: Expr) -> Expr:
        value = total if total.type == FLOAT else to_float(total)
        for factor in factors:
            value *= factor
        for summand in summands:
            value += summand
        return bound(k, value, layer.bounds)

    return finish
