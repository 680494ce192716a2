"""Lowers operators with float32 outputs, whose weights are float32 or (dynamic range) int8."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.compiler.layers.float32 import (
    BinaryF32Layer,
    ConvF32Layer,
    ConvolutionF32,
    DepthwiseF32Layer,
    GroupedConvF32Layer,
    PoolF32Layer,
    QuantizeRowsLayer,
    ReduceF32Layer,
    SoftmaxF32Layer,
)
from tinymlaas.compiler.lower import (
    activations,
    convolution_and_dense,
    elementwise,
    functions,
    matmul,
    pooling,
    recurrent,
    reductions,
    transposed_f32,
)
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_type
from tinymlaas.compiler.lower.windows import stride_dilation_padding
from tinymlaas.contract.tensors import DType


def _conv(context: Context) -> None:
    """Lower CONV_2D or DEPTHWISE_CONV_2D."""
    source, target, weights, axis = convolution_and_dense.conv_shapes_and_weights(context)
    # `axis` is that of the weights' output channels: 3 in a depthwise layer, and otherwise 0.
    grouped = not axis and weights.shape[3] != source[3]
    if grouped and weights.dtype == np.int8:
        raise CannotLower("groups are not supported in a float32 convolution with int8 weights")
    stride, dilation, padding = stride_dilation_padding(context, source, target, weights.shape[1:3])
    bias = context.bias(2, target[3], DType.FLOAT32)
    affine = context.input(1).affine
    # TFLite has one CONV_2D for weights with a scale for each channel, and one for the others.
    per_channel = not axis and affine is not None and len(set(affine.scales)) > 1
    kind = DepthwiseF32Layer if axis else GroupedConvF32Layer if grouped else ConvF32Layer
    layer = kind(
        source,
        target,
        weights,
        bias,
        context.bounds(),
        stride,
        dilation,
        padding,
        # Multiply a sum by the channel's scale and then by the input's, not by their product.
        in_turn=per_channel,
    )
    _add_weighted(context, layer, axis=axis, asymmetric=per_channel or bool(axis))


def _dense(context: Context) -> None:
    """Lower FULLY_CONNECTED: as a 1×1 convolution, or with computed weights as a product."""
    if context.input(1).data is None:
        matmul.dense_as_matmul_f32(context)
        return
    rows, weights = convolution_and_dense.dense_rows_and_weights(context)
    bias = context.bias(2, len(weights), DType.FLOAT32)
    layer = ConvF32Layer(
        input_shape=(rows, 1, 1, weights.shape[1]),
        output_shape=(rows, 1, 1, len(weights)),
        weights=weights[:, None, None],
        bias=bias,
        bounds=context.bounds(),
    )
    layer = replace(layer, int8_weights=bool(context.options.int8_weights))
    _add_weighted(context, layer, axis=0, asymmetric=context.options.asymmetric_quantize_inputs)


def _add_weighted(context: Context, layer: ConvolutionF32, *, axis: int, asymmetric: bool) -> None:
    """Add a float layer with weights; if those are int8, first a step that quantises its input.

    `axis` is that of the weights' output channels. With `asymmetric`, the input gets a zero point.
    """
    if layer.weights.dtype != np.int8:
        context.add(layer)
        return
    rows = layer.input_shape[0]
    channels = layer.output_shape[3]
    # The layer may come from ONNX's DynamicQuantizeLinear, whose weights can have zero points.
    as_onnx = bool(context.options.dynamic_quantize_linear)
    affine = context.input(1).affine
    scales = convolution_and_dense.weight_scales(context, channels, axis, symmetric=not as_onnx)
    if as_onnx and affine is not None:
        has_zero_points = affine.zero_points.any() or context.options.has_zero_points
        zero_points = affine.zero_points if has_zero_points else None
        layer = replace(layer, in_turn=False, zero_points=zero_points)
    # The quantised input less its zero point, and the scale of each row.
    quantised_input = (
        context.new_tensor("steps", layer.input_shape, DType.INT16),
        context.new_tensor("scales", (rows,), DType.FLOAT32),
    )
    size = prod(layer.input_shape[1:])
    context.add(
        QuantizeRowsLayer(rows, size, asymmetric or as_onnx, as_onnx), outputs=quantised_input
    )
    context.add(replace(layer, scales=np.broadcast_to(scales, channels)), quantised_input)


def _pool(context: Context) -> None:
    context.add(PoolF32Layer(*pooling.pool_geometry(context), context.bounds()))


def _binary(context: Context) -> None:
    strides = elementwise.operand_strides(context)
    require_type(context.input(1), DType.FLOAT32)
    kind = context.operator.name.lower()
    layer = BinaryF32Layer(kind, context.output().shape, strides, context.bounds())
    context.add(layer, context.operator.inputs)


def _reduce(context: Context) -> None:
    context.add(ReduceF32Layer(*reductions.split_axes(context), context.operator.name == "MEAN"))


def _softmax(context: Context) -> None:
    size = context.input().shape[-1]
    beta = context.options.beta
    context.add(SoftmaxF32Layer(activations.checked_element_count(context) // size, size, beta))


LOWERINGS: dict[str, Callable[[Context], None]] = {
    "BATCH_MATMUL": matmul.matmul_f32,
    "CONV_2D": _conv,
    "DEPTHWISE_CONV_2D": _conv,
    "FULLY_CONNECTED": _dense,
    "SOFTMAX": _softmax,
    "SQUARED_DIFFERENCE": _binary,
    "TRANSPOSE_CONV": transposed_f32.transpose_conv,
    "UNIDIRECTIONAL_SEQUENCE_LSTM": recurrent.lstm_f32,
    **dict.fromkeys(("AVERAGE_POOL_2D", "MAX_POOL_2D"), _pool),
    **dict.fromkeys(("ADD", "DIV", "MAXIMUM", "MINIMUM", "MUL", "PRELU", "SUB"), _binary),
    **dict.fromkeys(("MEAN", "SUM"), _reduce),
    **dict.fromkeys(functions.FLOAT_FUNCTIONS, functions.lower_float_function),
}
