"""Generates the CMSIS-NN calls for int8 dense layers and all kinds of int8 convolutions.

Tensors are [batch, height, width, channels], and filters [outputs, height, width, inputs].
`site.tree` is the CMSIS-NN release, and `site.vectors` says that the target has Helium.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.cmsis_call import (
    conv_call,
    params_struct,
    tile_of,
    weighted_call,
)
from tinymlaas.compiler.kernels.convolution.generic import conv_s8
from tinymlaas.compiler.kernels.dense.generic import dense_s8
from tinymlaas.compiler.kernels.depthwise.generic import depthwise_s8
from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.cmsis_nn.calls.call import Call, CallSite, NoKernel
from tinymlaas.workers.compilers.source_trees.arm_buffers import pad_for_helium
from tinymlaas.workers.compilers.source_trees.arm_tree import FIXED_CROPPED_ROWS

_MAX_SCATTER_CHANNELS = 16  # input channels: REVERSE_TCOL_EFFICIENT_THRESHOLD


def conv(layer: layers.ConvLayer, site: CallSite) -> Call:
    """Generate an int8 convolution's CMSIS-NN call: the fast wrapper, where it is correct."""
    grouped = layer.weights.shape[3] != layer.input_shape[3]
    if not grouped and _wrapper_handles_padding(layer, site):
        call = conv_s8(layer, site.function)
        return Call.of(call, site.buffer_size(call.kernel))
    kernel = site.require("arm_convolve_s8")
    if grouped and not site.tree.source_contains(kernel, "groups"):
        raise NoKernel(f"CMSIS-NN {site.tree.release} has no convolution in groups")
    call = conv_call(layer, site.function, kernel, "conv")
    if site.tree.has_parameter(kernel, "upscale_dims"):
        call = replace(call, call=_call_statement(kernel, site, after_bias="0, "))
    return Call.of(call, pad_for_helium(f"{kernel}_get_buffer_size(&input, &filter)"))


def depthwise(layer: layers.DepthwiseLayer, site: CallSite) -> Call:
    """Generate an int8 depthwise convolution's CMSIS-NN call: the wrapper, where it is correct."""
    if _wrapper_handles_padding(layer, site):
        call = depthwise_s8(layer, site.function)
        return Call.of(call, site.buffer_size(call.kernel))
    kernel = "arm_depthwise_conv_s8"
    depth_multiplier = layer.output_shape[3] // layer.input_shape[3]
    return Call.of(
        conv_call(layer, site.function, site.require(kernel), "dw_conv", depth_multiplier), "0"
    )


def _wrapper_handles_padding(layer: layers.Convolution, site: CallSite) -> bool:
    """Return whether CMSIS-NN's convolution wrappers handle this layer's padding correctly.

    The padding may come from ONNX or a fused PAD, but the wrappers' shortcuts assume TFLite's: at
    most half a window on each side. With Helium, arm_convolve_1_x_n_s8.c (99f736a) is only reliable
    for an unpadded row that is read to its end, or for SAME with a stride of 1.
    """
    window_span = [
        (layer.weights.shape[1 + axis] - 1) * layer.dilation[axis] + 1 for axis in (0, 1)
    ]
    if any(pad > window_span[side % 2] // 2 for side, pad in enumerate(layer.padding)):
        return False
    row_padding = (
        (layer.output_shape[2] - 1) * layer.stride[1] + window_span[1] - layer.input_shape[2]
    )
    is_one_row = (
        isinstance(layer, layers.ConvLayer)
        and layer.input_shape[1] == window_span[0] == 1 < window_span[1]
    )
    is_unpadded_or_same = row_padding == 0 or (
        layer.stride[1] == 1 and row_padding == window_span[1] - 1
    )
    return (
        not is_one_row
        or not site.vectors
        or (is_unpadded_or_same and layer.padding[1] == row_padding // 2)
    )


def dense(layer: layers.DenseLayer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call for an int8 dense layer.

    Before release 7, per-channel scales need a convolution kernel instead.
    """
    call = dense_s8(layer, site.function)
    if not site.tree.defines(call.kernel):
        channels, depth = layer.weights.shape
        input_shape = (1, layer.batch, 1, depth)
        output_shape = (1, layer.batch, 1, channels)
        weights = layer.weights[:, None, None]
        return conv(
            layers.ConvLayer(input_shape, output_shape, weights, layer.bias, layer.quant), site
        )
    sums = row_sums(layer.weights, layer.quant.input_zero_point, layer.bias, site)
    return Call.of(call, site.buffer_size("arm_fully_connected_s8", "&filter"), sums)


def row_sums(weights: Array, zero_point: int, bias: Array | int, site: CallSite) -> Array:
    """Return the row sums of `weights` that CMSIS-NN's Helium dense kernels take.

    Since release 7 they are multiplied by the input's offset, and include the bias.
    """
    rows: Array = weights.sum(axis=1, dtype="int32")
    return (
        bias - zero_point * rows
        if site.tree.has_parameter("arm_vector_sum_s8", "rhs_offset")
        else rows
    )


def transpose_conv(layer: layers.TransposeConvLayer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call for an int8 transposed convolution, which release 7 changed."""
    kernel = site.require("arm_transpose_conv_s8")
    quant = layer.quant
    axes = zip(layer.input_shape[1:3], layer.weights.shape[1:3], layer.stride, strict=True)
    # The output's height and width before cropping, and what is `cut` from the end of each.
    uncropped = [(size - 1) * stride + window for size, window, stride in axes]
    cut = [uncropped[axis] - layer.output_shape[1 + axis] - layer.padding[axis] for axis in (0, 1)]
    if site.tree.defines("arm_transpose_conv_wrapper_s8"):
        kernel = "arm_transpose_conv_wrapper_s8"
        buffers = _rolling_buffer_sizes(layer, cut, site)
    else:
        size = f"{kernel}_get_buffer_size(&input, &filter, &output)"
        buffers = {"ctx": size, "ctx2": "4 * output.h * output.w * output.c"}
    offsets = -quant.input_zero_point, quant.output_zero_point
    steps = map(tile_of, (layer.stride, layer.padding, tuple(cut), (1, 1)))
    params = params_struct("transpose_conv", quant, *offsets, *steps)
    shapes = layer.input_shape, layer.weights.shape, layer.output_shape
    call = weighted_call(layer, site.function, kernel, params, shapes)
    call = replace(call, call=_call_statement(kernel, site, contexts="&ctx, &ctx2"))
    return replace(Call.of(call, ""), buffers=buffers)


def _rolling_buffer_sizes(
    layer: layers.TransposeConvLayer, cut: list[int], site: CallSite
) -> dict[str, str]:
    """Return the scratch buffer sizes for CMSIS-NN 7's transposed convolution.

    `cut` rows and columns are left off the output's end. With many channels the kernel flips the
    filter and convolves; otherwise it accumulates rows in a ring buffer.
    """
    name = "arm_transpose_conv_s8"
    if layer.input_shape[3] > _MAX_SCATTER_CHANNELS and max(layer.stride) <= 2:
        return {
            "ctx": pad_for_helium(f"{name}_get_buffer_size(&params, &input, &filter, &output)"),
            "ctx2": f"{name}_get_reverse_conv_buffer_size(&params, &input, &filter)",
        }
    (height, width) = layer.weights.shape[1:3]
    (down, across) = layer.stride
    writes_cropped_rows = cut[0] > height - down and not site.tree.source_contains(
        *FIXED_CROPPED_ROWS
    )
    if writes_cropped_rows or cut[0] < min(0, height - down) or cut[1] < min(0, width - across):
        raise NoKernel(f"{name} writes another number of rows or columns than this output has")
    if layer.padding[0] % down and not site.tree.source_contains(name, "rows_to_flush"):
        raise NoKernel(
            f"{name} of {site.tree.release} is wrong for this padding; Arm has fixed it since"
        )
    # As the kernel uses it. Before 8.1, its size function takes the vertical stride for both.
    columns = (layer.input_shape[2] - 1) * across + max(width, across)
    return {"ctx": f"4 * {columns * max(height, down)} * output.c", "ctx2": "0"}


def _call_statement(
    kernel: str, site: CallSite, contexts: str = "&ctx", after_bias: str = ""
) -> str:
    return (
        f"{kernel}({contexts}, &params, &quant, &input, in, &filter, {site.function}_w, &bias, "
        f"{site.function}_b, {after_bias}&output, out);"
    )
