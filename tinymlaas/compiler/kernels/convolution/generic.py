"""Convolutions of int8 and int16, plain and transposed, as calls of the kernel library.

That library has CMSIS-NN's interface and names. It is our own C, unless the compiler is `cmsis-nn`.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.cmsis_call import CmsisCall, channel_constants, conv_call
from tinymlaas.compiler.kernels.common.code import KernelCode, braces, library_call
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.int16 import acc32_call, acc64_call, is_narrow
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.updatable import const_qualifiers


def conv_s8(layer: layers.ConvLayer, prefix: str, *, updatable: bool = False) -> CmsisCall:
    """Return `layer` as a call of ``arm_convolve_wrapper_s8``."""
    return conv_call(layer, prefix, "arm_convolve_wrapper_s8", "conv", updatable=updatable)


def conv_s16(layer: layers.ConvolutionS16, prefix: str, context: KernelContext) -> KernelCode:
    """Return an int16 convolution as a call of ``nn_gemm_s16``, or for 64-bit
    sums ``nn_conv_s16``.
    """
    sizes = (*layer.input_shape, *layer.output_shape[1:], *layer.weights.shape[1:3])
    steps = (*layer.stride, *layer.dilation, *layer.padding[:2])
    depth = layer.weights.shape[3]
    # Groups, and sums that may need more than 32 bits, take the kernel with 64-bit accumulators.
    if depth != layer.input_shape[3] or not is_narrow(layer, context):
        return acc64_call(layer, prefix, context)
    taps = round_up(layer.weights.size // len(layer.weights), 4)
    # A 1×1 window is read directly from the input, if its channels are a multiple of four.
    same = layer.input_shape[:3] == layer.output_shape[:3]
    direct = same and taps == depth and not any(layer.padding)
    code = acc32_call(layer, prefix, "gemm", (*sizes, *steps, int(direct)), context)
    # Otherwise windows are copied to scratch, which takes four bytes for each input of a window.
    return replace(code, scratch_bytes=0 if direct else 4 * taps)


def transpose_conv_s8(
    layer: layers.TransposeConvLayer, prefix: str, context: KernelContext
) -> KernelCode:
    """Return `layer` as a call of ``nn_transpose_conv_s8``, which needs no buffers."""
    q = layer.quant
    call = "nn_transpose_conv_s8"
    sizes = (*layer.input_shape, *layer.output_shape[1:], *layer.weights.shape[1:3])
    numbers = (*sizes, *layer.stride, *layer.padding, q.input_zero_point, q.output_zero_point)
    params = braces(*numbers, q.activation_min, q.activation_max)
    body = [
        f"{const_qualifiers(context.updatable)} nn_transpose_conv params = {params};",
        f"{call}(&params, {prefix}_w, {prefix}_b, {prefix}_m, {prefix}_s, in, out);",
    ]
    factors = channel_constants(q, len(layer.bias))
    return library_call(prefix, call, body, w=layer.weights, b=layer.bias, **factors)
