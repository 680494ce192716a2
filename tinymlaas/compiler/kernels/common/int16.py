"""Writes calls of the int16 kernels, whose accumulators have 32 bits ("narrow") or 64 ("wide").

An updatable module gets the kernel that such a layer usually has, and the wide one for weights
that do not suit that.

A layer's scaling is `short` if it follows the rule of int8 layers, as TFLite does for a bias of
int32. Otherwise its multipliers have 15 bits, and are applied to a sum of 64 bits.
"""

from __future__ import annotations

from dataclasses import replace
from textwrap import indent
from typing import Any

import numpy as np

from tinymlaas.compiler.kernels.common.code import (
    Constant,
    KernelCode,
    body_of,
    braces,
    library_call,
)
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.masked_fields import (
    RuntimeNumber,
    mask_fields,
    with_masked_fields,
)
from tinymlaas.compiler.kernels.common.updatable import packed_constants, unmasked
from tinymlaas.compiler.layers import (
    ConvolutionS16,
    DepthwiseS16Layer,
    ScalingS16,
    TransposeConvS16Layer,
)
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.compiler.packers import int16 as packers
from tinymlaas.compiler.strides import Shape

INT16_IN_AND_OUT = "(const int16_t *)in, (int16_t *)out"
# The most inputs of a result with which an updatable module gets the narrow kernel. So many int16
# inputs sum to less than 2^31 if the weights' magnitudes average less than 64, as trained ones do.
_MAX_NARROW_TAPS = 1024


def is_narrow(layer: ConvolutionS16, context: KernelContext) -> bool:
    """Return whether a layer gets a kernel with sums of 32 bits."""
    if not context.updatable:
        return packers.sums_fit_int32(layer)
    taps = layer.weights.size // layer.output_shape[3]
    return not layer.scaling.short and taps <= _MAX_NARROW_TAPS


def usual_scaling(layer: ConvolutionS16, context: KernelContext) -> ScalingS16:
    """Return a layer's scaling with the bounds that its kernel has as constants.

    An updatable module's kernel assumes the usual bounds. The upper one is 32767, since calibration
    maps the top of a ReLU6 to that. The lower one is 0 after a ReLU, and otherwise -32768.
    """
    scaling = unmasked(layer).scaling
    if not context.updatable:
        return scaling
    low = 0 if scaling.activation_min == 0 else -32768
    return replace(scaling, activation_min=low, activation_max=32767)


def pack_int16_constants(
    prefix: str, layer: ConvolutionS16, layout: str, context: KernelContext, **options: object
) -> tuple[Constant, ...]:
    """Return a layer's constants in a `layout` of `packers.int16`. The first has the weights."""
    if context.updatable:
        low = usual_scaling(layer, context).activation_min
        return packed_constants(
            prefix, packers.pack_layer, layer, context, layout=layout, low=low, **options
        )
    arrays = packers.LAYOUTS[layout](layer, **options)
    return tuple(Constant(f"{prefix}_{key}", array) for key, array in arrays.items())


def add_int16_fallback(
    code: KernelCode, layer: ConvolutionS16, context: KernelContext
) -> KernelCode:
    """Complete a kernel whose constants come from `pack_int16_constants`.

    In an updatable module, this adds a fallback to the kernel with 64-bit accumulators. It runs if
    the packer has set the flag ``general``. Other kernels are returned unchanged.
    """
    if not context.updatable:
        return code
    masked, numbers = mask_fields(layer, code.function, context)
    general = _call_wide_kernel(
        masked, code.function, context, f"(const int8_t *){code.constants[0].name}"
    )
    branch = indent(f"{general.body.statements}  return;\n", "  ")
    statements = f"  if (*{code.function}_general) {{\n{branch}  }}\n{code.body.statements}"
    return replace(
        code,
        body=replace(code.body, statements=statements),
        constants=(*code.constants, *general.constants, *numbers),
        library=(*code.library, *general.library),
        in_place=False,
    )


def acc32_call(
    layer: ConvolutionS16,
    prefix: str,
    layout: str,
    shape: Shape,
    context: KernelContext,
    extra_arguments: str = "",
) -> KernelCode:
    """Return the call of ``nn_<layout>_s16``, which has 32-bit accumulators.

    `shape` has the first fields of its shape struct. `extra_arguments` is C text with the
    arguments that are passed after that struct, each followed by a comma.
    """
    scaling = usual_scaling(layer, context)
    call = f"nn_{layout}_s16"
    numbers = braces(*shape, scaling.activation_min, scaling.activation_max)
    body = [
        f"static const {call}_shape shape = {numbers};",
        f"{call}(&shape, {extra_arguments}{prefix}_w, {prefix}_p, "
        f"{INT16_IN_AND_OUT}, (int16_t *)scratch);",
    ]
    constants = pack_int16_constants(prefix, layer, layout, context)
    return add_int16_fallback(
        KernelCode(prefix, body_of(body), constants, library=(f"{call}.c",)), layer, context
    )


def short_factor(
    layer: MatMulLayer, prefix: str, context: KernelContext
) -> tuple[list[Any], tuple[Constant, ...]]:
    """Return the multiplier and right shift of a product of int16, and their constants."""
    (short,) = packed_constants(prefix, packers.pack_short_factor, layer, context)
    if context.updatable:
        return [RuntimeNumber(f"{short.name}[{index}]") for index in (0, 1)], (short,)
    return short.data.tolist(), ()


def acc64_call(layer: ConvolutionS16, prefix: str, context: KernelContext) -> KernelCode:
    """Return the call of the kernel with 64-bit accumulators, which takes any values."""
    return with_masked_fields(_call_wide_kernel, layer, prefix, context)


def _call_wide_kernel(
    layer: ConvolutionS16, prefix: str, context: KernelContext, weights: str = ""
) -> KernelCode:
    """Write the call. `weights` is the C of their address, if they are stored already."""
    call, shape = _describe_wide_kernel(layer)
    scaling = layer.scaling
    (bias, *scales) = packed_constants(prefix, packers.pack_scaling, layer, context)
    # Biases that fit int32 are stored in half the flash.
    if not context.updatable and (bias.data.astype(np.int32) == scaling.bias).all():
        bias = replace(bias, data=bias.data.astype(np.int32))
    # The C struct has one pointer for biases of int32, and one for biases of int64.
    biases = f"{bias.name}, 0" if bias.data.dtype == np.int32 else f"0, {bias.name}"
    factors = f"{prefix}_m, {f'{prefix}_s' if scaling.short else 0}"
    # The fields of ``nn_scaling_s16``. Only a short scaling has its own array of shifts.
    numbers = braces(biases, factors, scaling.activation_min, scaling.activation_max)
    body = [
        f"static const {call}_shape shape = {braces(*shape)};",
        f"const nn_scaling_s16 scaling = {numbers};",
        f"{call}(&shape, &scaling, {weights or f'{prefix}_w'}, {INT16_IN_AND_OUT});",
    ]
    code = library_call(prefix, call, body, **({} if weights else {"w": layer.weights}))
    return replace(code, constants=(*code.constants, bias, *scales))


def _describe_wide_kernel(layer: ConvolutionS16) -> tuple[str, Shape]:
    """Return the name of a layer's kernel with 64-bit accumulators, and its shape's numbers."""
    source = layer.input_shape
    (*target, channels) = layer.output_shape[1:]
    *window, depth = layer.weights.shape[1:]
    steps: Shape = (*layer.stride, *layer.dilation, *layer.padding[:2])
    if isinstance(layer, DepthwiseS16Layer):
        return "nn_depthwise_conv_s16", (*source, *target, channels // source[3], *window, *steps)
    if isinstance(layer, TransposeConvS16Layer):
        steps = (*layer.stride, *layer.padding[:2])
        return "nn_transpose_conv_s16", (*source, *target, channels, *window, *steps)
    return "nn_conv_s16", (*source, *target, channels, *window, depth, *steps)
