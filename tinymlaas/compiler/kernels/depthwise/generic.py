"""Depthwise convolutions of int8 and int16 as calls of the kernel library."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.cmsis_call import CmsisCall, conv_call
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.int16 import acc32_call, acc64_call, is_narrow

_MAX_TAPS = 32  # of a depthwise layer: NN_MOST_TAPS_S16


def depthwise_s8(
    layer: layers.DepthwiseLayer, prefix: str, *, updatable: bool = False
) -> CmsisCall:
    """Return `layer` as a call of ``arm_depthwise_conv_wrapper_s8``."""
    multiplier = layer.output_shape[3] // layer.input_shape[3]
    return conv_call(
        layer, prefix, "arm_depthwise_conv_wrapper_s8", "dw_conv", multiplier, updatable=updatable
    )


def depthwise_s16(layer: layers.ConvolutionS16, prefix: str, context: KernelContext) -> KernelCode:
    """Return `layer` as a call of ``nn_taps_s16``, or of ``nn_depthwise_conv_s16``."""
    sizes = (*layer.input_shape, *layer.output_shape[1:3])
    channels = layer.output_shape[3]
    steps = (*layer.weights.shape[1:3], *layer.stride, *layer.dilation, *layer.padding[:2])
    taps = layer.weights.size // channels
    # A depth multiplier, a large window, or sums beyond 32 bits need 64-bit accumulators.
    if channels > layer.input_shape[3] or taps > _MAX_TAPS or not is_narrow(layer, context):
        return acc64_call(layer, prefix, context)
    code = acc32_call(layer, prefix, "taps", (*sizes, *steps), context, f"{taps}, ")
    return replace(code, scratch_bytes=2 * channels)
