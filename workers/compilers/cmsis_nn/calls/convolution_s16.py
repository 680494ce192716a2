"""Generates the CMSIS-NN calls for int16 convolutions and dense layers.

`scaling.short` refers to the accumulator. A short layer has an int32 bias and 32-bit sums, and its
multipliers already have the 31 bits that CMSIS-NN takes. Any other layer has an int64 bias and
64-bit sums, and its 15-bit multipliers must be widened.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.cmsis_call import (
    channel_quant_params,
    dims_structs,
    params_struct,
    tile_of,
)
from tinymlaas.compiler.kernels.common.code import braces
from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.cmsis_nn.calls.call import (
    IN_S16,
    OUT_S16,
    Call,
    CallSite,
    NoKernel,
)


def widen_multiplier(multiplier: int, right_shift: int) -> tuple[int, int]:
    """Widen a 15-bit requantisation multiplier to the 31 bits that CMSIS-NN reduces again."""
    return multiplier << 16, 15 - right_shift


def conv(layer: layers.ConvS16Layer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call for an int16 convolution, or for an equivalent dense layer."""
    scaling = layer.scaling
    (channels, height, width, depth) = layer.weights.shape
    if depth != layer.input_shape[3]:
        raise NoKernel("CMSIS-NN has no int16 convolution in groups")
    rows = layer.input_shape[1]
    is_matrix = (layer.input_shape, layer.output_shape) == (
        (1, rows, 1, depth),
        (1, rows, 1, channels),
    )
    is_pointwise = (height, width) == layer.stride == (1, 1) and not any(layer.padding)
    # The dense kernel takes only one multiplier for all channels, and only an int64 bias.
    if (
        is_matrix
        and is_pointwise
        and len(set(_requant_factors(scaling))) == 1
        and not scaling.short
    ):
        return _dense(layer, site)
    kernel = site.require("arm_convolve_wrapper_s16")
    if not site.tree.has_parameter(kernel, "cmsis_nn_bias_data"):
        return _conv_call(layer, site, kernel, "conv")
    # The struct holds the bias array, and a flag that says whether its elements are int32.
    bias_struct = braces(f"{site.function}_b", int(scaling.short))
    return _conv_call(layer, site, kernel, "conv", biases=bias_struct)


def depthwise(layer: layers.DepthwiseS16Layer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call for an int16 depthwise convolution."""
    kernel = site.require("arm_depthwise_conv_wrapper_s16")
    return _conv_call(layer, site, kernel, "dw_conv", layer.output_shape[3] // layer.input_shape[3])


def _requant_factors(scaling: layers.ScalingS16) -> list[tuple[int, int]]:
    pairs = zip(scaling.multipliers.tolist(), scaling.shifts.tolist(), strict=True)
    return list(pairs) if scaling.short else [widen_multiplier(*pair) for pair in pairs]


def _conv_call(
    layer: layers.ConvolutionS16,
    site: CallSite,
    kernel: str,
    kind: str,
    *extra_fields: int,
    biases: str = "",
) -> Call:
    """Generate a CMSIS-NN int16 convolution call, plain or depthwise according to `kind`.

    `extra_fields` go into its parameter struct. `biases` initialises a bias struct, if the
    kernel takes one.
    """
    scaling = layer.scaling
    prefix = site.function
    if scaling.short and not biases:
        raise NoKernel(f"{kernel} of {site.tree.release} takes no bias of int32")
    steps = map(tile_of, (layer.stride, layer.padding, layer.dilation))
    multipliers, shifts = np.array(_requant_factors(scaling), np.int32).T
    bias: Array = scaling.bias.astype(np.int32) if scaling.short else scaling.bias
    return Call(
        [
            *channel_quant_params(prefix),
            *([f"const cmsis_nn_bias_data biases = {biases};"] if biases else []),
            _call_statement(kernel, prefix, "&biases" if biases else f"{prefix}_b"),
        ],
        [
            # The input's and the output's offsets are 0, since int16 tensors are symmetric.
            params_struct(kind, scaling, 0, 0, *extra_fields, *steps),
            *dims_structs(
                input=layer.input_shape,
                filter=layer.weights.shape,
                bias=(1, 1, 1, len(bias)),
                output=layer.output_shape,
            ),
        ],
        {"ctx": site.buffer_size(kernel)},
        {"w": layer.weights, "b": bias, "m": multipliers, "s": shifts},
    )


def _dense(layer: layers.ConvS16Layer, site: CallSite) -> Call:
    kernel = site.require("arm_fully_connected_s16")
    prefix = site.function
    (_, rows, _, depth) = layer.input_shape
    channels = len(layer.weights)
    factor = braces(*_requant_factors(layer.scaling)[0])
    structs = [
        # The offsets of the input, the weights and the output are all 0.
        params_struct("fc", layer.scaling, 0, 0, 0),
        f"static const cmsis_nn_per_tensor_quant_params quant = {factor};",
        *dims_structs(
            input=(rows, 1, 1, depth),
            filter=(depth, 1, 1, channels),
            bias=(1, 1, 1, channels),
            output=(rows, 1, 1, channels),
        ),
    ]
    arrays: dict[str, Array] = {"w": layer.weights, "b": layer.scaling.bias}
    size = site.buffer_size(kernel, "&filter")
    return Call([_call_statement(kernel, prefix, f"{prefix}_b")], structs, {"ctx": size}, arrays)


def _call_statement(kernel: str, prefix: str, bias: str) -> str:
    return (
        f"{kernel}(&ctx, &params, &quant, &input, {IN_S16}, &filter, {prefix}_w, &bias, {bias}, "
        f"&output, {OUT_S16});"
    )
