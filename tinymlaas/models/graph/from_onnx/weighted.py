"""Reads ONNX convolutions and dense layers, folding in the per-channel scaling that follows them.

A layer's real weights are its `weights` times a *factor* for each output channel. For integer
weights, the factor includes their scale. *Steps* are quantised integers without a zero point.

An *updatable* module can be given retrained weights without new code, so every training of a model
must lead to the same operators.

`values.weights` holds each dequantised constant as its integers and their scales. With
`values.bound_sums`, no input may overflow the 32-bit sums of an int8 layer. `source` is the ONNX
name of a layer's input.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import prod

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Affine, Shape, Tensor, constant, indices
from tinymlaas.models.graph.accumulators import MAX_BIAS, Sums, span_of
from tinymlaas.models.graph.from_onnx.quantisation import affine_for
from tinymlaas.models.graph.from_onnx.values import (
    INT8,
    Refusal,
    Values,
    channels_last,
    move_axis_last,
)
from tinymlaas.models.graph.from_onnx.windows import WindowGeometry, read_windows
from tinymlaas.models.onnx.node_fields import Node, attributes, count_used_outputs, input_at

_MIN_INT8_WEIGHTS = 128  # fewer do not save the flash that their kernel takes
# How far a weight of 127 in place of 128 may move a result, in its quantisation steps. Numbers that
# are less than a step apart are still at most one step apart after rounding.
_NARROWING_ERROR = 0.9
_RESCALING_ERROR = 0.5  # the same for a channel that gets a coarser scale
# Keeps the factor of a batch normalisation's switched-off channel above 0.
_MIN_FACTOR = 1e-12
_EXTREMES = np.array([-128, 127])


@dataclass(frozen=True, eq=False)
class ScaledWeights:
    """The weights of a layer, with a factor and a real bias for each output channel.

    The first axis of `weights` is the output channel. `result` is the name of the ONNX value that
    the layer computes. If it is `dynamic`, the weights stay integers and a float input is quantised
    at run time.
    """

    weights: Array
    factors: Array
    bias: Array
    result: str
    dynamic: bool = False

    @property
    def options(self) -> dict[str, bool]:
        """The extra options that the layer's operator needs: a flag for dynamic quantisation."""
        return {"dynamic_quantize_linear": True} if self.dynamic else {}

    def int8_output_affine(self, values: Values, source: str) -> Affine | None:
        """Return the quantisation of the result if int8 weights and int32 sums can compute it."""
        if (sums_and_target := self._read_sums(values, source)) is None:
            return None
        sums, target = sums_and_target
        are_int8 = self.weights.min() >= -128 and self.weights.max() <= 127
        fits = are_int8 and _biases_and_results_fit_int32(sums)
        # Rounding the bias must leave the result within its one step.
        is_bias_accurate = (
            np.abs(sums.bias * sums.factors - self.bias / float(target.scale)).max() <= 0.5
        )
        overflows = values.bound_sums and sums.overflows().any()
        return target if fits and is_bias_accurate and not overflows else None

    def _read_sums(self, values: Values, source: str) -> tuple[Sums, Affine] | None:
        """Return the accumulators and the result's quantisation; None for a layer on floats."""
        affine = values.affine(source)
        weights = self.weights
        if self.dynamic or affine is None:
            return None
        if weights.dtype.kind != "i" or not (self.factors > 0).all():
            return None
        target = affine_for(values, [source], self.result)
        if target is None or not np.isfinite(self.bias * self.factors).all():
            return None
        rows = weights.reshape(len(weights), -1)
        bias = np.rint(self.bias / self.factors / float(affine.scale))
        factors = self.factors * float(affine.scale) / float(target.scale)
        return Sums(rows, bias, factors, span_of(affine)), target

    def fit_to_int8(self, values: Values, source: str) -> ScaledWeights:
        """Return the weights, slightly changed if that makes them an accurate int8 layer."""
        fitted = self._fit_sums(values, source)._clip_to_int8(values, source)
        return fitted if fitted is self or fitted.int8_output_affine(values, source) else self

    def _fit_sums(self, values: Values, source: str) -> ScaledWeights:
        """Return the weights with the channels rescaled or folded whose sums could overflow."""
        if not values.bound_sums or (sums_and_target := self._read_sums(values, source)) is None:
            return self
        sums, target = sums_and_target
        # Updatable modules of earlier releases compute such a layer in float. New weights for them
        # must lead to the same layer.
        stays_float = values.updatable and not _biases_and_results_fit_int32(sums)
        if stays_float or not sums.overflows().any():
            return self
        fitted, error = sums.fit(target)
        if error > _RESCALING_ERROR:
            return self
        bias = fitted.bias * fitted.factors * float(target.scale)
        return replace(
            self,
            weights=fitted.rows.reshape(self.weights.shape),
            factors=self.factors * (fitted.factors / sums.factors),
            bias=np.where(fitted.bias == sums.bias, self.bias, bias),
        )

    def _clip_to_int8(self, values: Values, source: str) -> ScaledWeights:
        """Return the filter with 127 for weights of 128, if it is then an accurate int8 layer.

        A negative factor turns a weight of −128 into 128, which int8 cannot hold. Where the error
        could be too large in one direction, the bias is moved just enough to make up for it.
        """
        if self.weights.dtype.kind != "i" or self.weights.max() != 128:
            return self
        clipped = replace(self, weights=np.minimum(self.weights, 127))
        affine = values.affine(source)
        target = clipped.int8_output_affine(values, source)
        if affine is None or target is None:
            return self
        lost_weight = (self.weights == 128).reshape(len(self.weights), -1).sum(
            axis=1
        ) * self.factors
        # Each channel's error if all inputs are at their least, and at their greatest.
        low, high = np.outer(affine.dequantise(_EXTREMES), lost_weight)
        limit = _NARROWING_ERROR * float(target.scale)
        if (high - low > 2 * limit).any():
            return self
        return replace(clipped, bias=self.bias + np.clip(0, high - limit, low + limit))

    @property
    def has_channel_factors(self) -> bool:
        """Whether any channel's factor differs from 1, so that `weights` are not the
        real weights.
        """
        return bool((self.factors != 1).any())

    @property
    def are_scaled_int8(self) -> bool:
        """Whether the weights are int8 that was cast to float, with scales after the product.

        torchao exports its weight-only quantisation so.
        """
        steps = self.weights
        if (
            steps.dtype.kind != "f"
            or steps.size < _MIN_INT8_WEIGHTS
            or not self.has_channel_factors
        ):
            return False
        return bool((np.rint(steps).clip(-128, 127) == steps).all())

    def weight_and_bias_tensors(
        self, values: Values, x: Tensor, axis: int = 0
    ) -> tuple[Tensor, Tensor]:
        """Return the weights, with their channels along `axis`, and the bias for the input `x`."""
        if self.dynamic:
            return self._weights_with_zero_points(axis), constant(self.bias)
        if x.affine is None:
            real = (self.weights.T * self.factors).T if self.has_channel_factors else self.weights
            return constant(real.swapaxes(0, axis)), constant(self.bias)
        has_one_scale = len(set(self.factors)) == 1 and not values.updatable
        scales = self.factors[:1] if has_one_scale else self.factors
        weights = constant(self.weights.swapaxes(0, axis), INT8)
        bias = indices(np.rint(self.bias / self.factors / float(x.affine.scale)))
        weights.affine = Affine.symmetric(scales, axis)
        bias.affine = Affine.symmetric(weights.affine.scales * x.affine.scale)
        return weights, bias

    def _weights_with_zero_points(self, axis: int) -> Tensor:
        """Return the weights as an int8 tensor, with a zero point for channels that exceed int8."""
        rows = self.weights.reshape(len(self.weights), -1)
        # The smallest shift that brings each channel's weights within -128 to 127.
        zeros = np.maximum(-128 - rows.min(axis=1), 0) + np.minimum(127 - rows.max(axis=1), 0)
        weights = constant((self.weights.T + zeros).T.swapaxes(0, axis), INT8)
        weights.affine = Affine(self.factors.astype(np.float32), zeros.astype(np.int64), axis)
        return weights


def _biases_and_results_fit_int32(sums: Sums) -> bool:
    """Return whether int32 holds each bias, and each result before it is clamped."""
    largest = 255 * np.abs(sums.rows).sum(axis=1) + np.abs(sums.bias)
    return bool(np.abs(sums.bias).max() < 2**31 - 1 and (largest * sums.factors).max() < 2**30)


def _weights(values: Values, name: str, order: Shape) -> tuple[Array, Array]:
    """Return weights in `order`, and a factor for each index of their first axis.

    Quantised weights stay integers if they have at most one scale for each such index.
    """
    if name in values.weights:
        steps, scales = (array.transpose(order) for array in values.weights[name])
        if scales.size == len(scales):
            return steps, np.ones(len(steps)) * scales.ravel()
    weights = values.require_constant(name, "weights").transpose(order)
    return weights, np.ones(len(weights))


def _fold_weights(
    values: Values, node: Node, weights: Array, factors: Array, axis: int
) -> ScaledWeights:
    """Return a layer's weights and bias, with following per-channel scales and offsets folded in.

    The layer's result has its channels along `axis`.
    """
    bias = np.zeros(len(weights))
    attrs = attributes(node)
    if input_at(node, 2):
        offsets = per_channel_values(
            values.require_constant(node.input[2], "bias"), (1, len(weights)), 1
        )
        if offsets is None:
            raise Refusal("its bias must be the same for all rows")
        bias = bias + offsets * attrs.get("beta", 1.0)
    factors = factors * attrs.get("alpha", 1.0)
    result = node.output[0]
    if attrs.get("alpha", 1.0) != 1 and _overflows_float32(weights, factors):
        raise Refusal("its weights times alpha are beyond float32")
    integers = weights.dtype.kind == "i"
    # A channel whose factor becomes 0 gets zero weights below, and its earlier factor as its scale.
    original_factors = factors
    while (reader := values.only_reader(result)) and (
        scale_offset := _match_scale_offset(values, reader, result, axis)
    ):
        if not integers and reader.op_type in ("Div", "Neg", "Sub"):
            break  # a float layer stays the same kind of layer, and keeps the model's rounding
        if _overflows_float32(weights, factors, scale_offset[0]) or _overflows_float32(
            bias, scale_offset[0]
        ):
            break  # infinite terms of both signs add up to NaN
        factors = factors * scale_offset[0]
        bias = bias * scale_offset[0] + scale_offset[1]
        result = reader.output[0]
    if integers and (factors <= 0).any():  # scales are positive, so the weights take the signs
        weights = (weights.T * np.sign(factors).astype(np.int64)).T
        factors = np.abs(np.where(factors == 0, original_factors, factors))
    return ScaledWeights(weights, factors, bias, result)


def _overflows_float32(numbers: Array, *factors: Array) -> bool:
    """Return whether float32 cannot hold `numbers` [channel, …] times each channel's `factors`."""
    largest = np.abs(numbers).reshape(len(numbers), -1).max(axis=1).astype(np.float64)
    with np.errstate(all="ignore"):
        return not np.isfinite(np.asarray(prod(factors, start=largest), np.float32)).all()


def per_channel_values(data: Array | None, shape: Shape, axis: int) -> Array | None:
    """Return the constant `data` flattened, if it is a scalar or varies only along `axis`.

    `shape` is that of the tensor to which it is broadcast. For other `data`, return None.
    """
    if data is None or data.ndim > len(shape):
        return None
    axis_size = ((1,) * (len(shape) - data.ndim) + data.shape)[axis]
    return data.ravel() if data.size == axis_size and axis_size in (1, shape[axis]) else None


def _match_scale_offset(
    values: Values, node: Node, name: str, axis: int
) -> tuple[Array, Array] | None:
    """Return factor and offset if `node` only applies these to each channel of `name`."""
    if node.op_type == "BatchNormalization" and axis == 1:
        return _batch_norm_scale_offset(values, node)
    if node.op_type == "Identity" and values.for_tflite:  # with which each rewrite ends
        return np.ones(1), np.zeros(1)
    if node.op_type == "Neg":
        return -np.ones(1), np.zeros(1)
    if node.op_type not in ("Add", "Div", "Mul", "Sub"):
        return None
    (other,) = (operand for operand in node.input if operand != name)
    data = per_channel_values(values.constant_value(other), values.shape(name), axis)
    return None if data is None else _as_scale_offset(node.op_type, data, node.input[0] == name)


def _as_scale_offset(operator: str, data: Array, comes_first: bool) -> tuple[Array, Array] | None:
    """Express Add, Sub, Mul or Div with the constant `data` as (factor, offset), or return None.

    `comes_first` says that the computed value is the left operand.
    """
    if operator == "Div":
        return (1 / data.astype(np.float64), np.zeros(1)) if comes_first and data.all() else None
    if operator == "Sub":
        return (np.ones(1), -data) if comes_first else (-np.ones(1), data)
    return (np.ones(1), data) if operator == "Add" else (data, np.zeros(1))


def conv(values: Values, node: Node, *, dynamic: bool = False) -> None:
    """Read a 1-D or 2-D ONNX Conv; with `dynamic`, its float input is quantised at run time."""
    (name, kernel) = node.input[:2]
    shape = values.shape(node.input[1])
    windows = read_windows(node, values.shape(name), values.shape(node.output[0]), shape[2:])
    order = channels_last(len(shape))
    image = (shape[0], *windows.size, shape[1])
    if values.constant_value(kernel) is not None:
        layer = _fold_weights(values, node, *_weights(values, kernel, order), 1)
        layer = replace(layer, weights=layer.weights.reshape(image), dynamic=dynamic)
        add_conv(values, name, windows, layer, "" if kernel in values.weights else kernel)
        return
    # The weights are computed at run time, so the convolution is in float.
    x = values.graph.reshape(values.get_operand(name, order, None), windows.source)
    weights = values.graph.reshape(values.get_operand(kernel, order, None), image)
    if _is_depthwise(windows, image):
        weights = values.graph.transpose(weights, (3, 1, 2, 0))
    bias = [constant(values.require_constant(node.input[2], "bias"))] if input_at(node, 2) else []
    values.put(node.output[0], _add_conv(values, windows, image, None, x, weights, *bias), order)


def _is_depthwise(windows: WindowGeometry, ohwi: Shape) -> bool:
    return ohwi[3] == 1 < windows.source[3]


def add_conv(
    values: Values, name: str, windows: WindowGeometry, layer: ScaledWeights, kernel: str = ""
) -> None:
    """Add a convolution of the value `name` with OHWI weights.

    If these are the model's float constant `kernel`, all its readers share one tensor.
    """
    layer = layer.fit_to_int8(values, name)
    target = layer.int8_output_affine(values, name)
    order = channels_last(len(values.shape(name)))
    x = values.graph.reshape(values.get_operand(name, order, target), windows.source)
    # TFLite has the channels of depthwise weights on the last axis, and of others on the first.
    axis = 3 if _is_depthwise(windows, layer.weights.shape) else 0
    weights, bias = layer.weight_and_bias_tensors(values, x, axis)
    if kernel and not layer.has_channel_factors:
        weights = values.filters.setdefault((kernel, axis), weights)
    output = _add_conv(
        values, windows, layer.weights.shape, target, x, weights, bias, **layer.options
    )
    values.put(layer.result, output, order)


def _add_conv(
    values: Values,
    windows: WindowGeometry,
    ohwi: Shape,
    target: Affine | None,
    *inputs: Tensor,
    **extra_options: bool,
) -> Tensor:
    """Add a CONV_2D or DEPTHWISE_CONV_2D of `inputs`, and return its output.

    `ohwi` is the shape of the weights as (outputs, height, width, inputs). `target` is the
    quantisation of an int8 result, or None for floats.
    """
    operator = "CONV_2D"
    options = windows.options() | windows.dilation_options() | extra_options
    if _is_depthwise(windows, ohwi):
        operator = "DEPTHWISE_CONV_2D"
        options["depth_multiplier"] = windows.target[3] // windows.source[3]
    return values.add(operator, *inputs, shape=windows.target, affine=target, **options)


def conv_transpose(values: Values, node: Node) -> None:
    """Read ConvTranspose. TFLite's has no groups or dilations, so zeros in the weights emulate
    them.
    """
    name = node.input[0]
    shape = values.shape(node.input[1])
    groups = attributes(node).get("group", 1)
    # The windows are those of the convolution from the output back to the input.
    windows = read_windows(node, values.shape(node.output[0]), values.shape(name), shape[2:])
    weights, factors = _weights(values, node.input[1], (1, *range(2, len(shape)), 0))
    # Spread the weights over a kernel that is zero between dilated taps and between the groups.
    grouped = weights.reshape(shape[1], *windows.size, groups, -1)
    spans = [(n - 1) * apart + 1 for n, apart in zip(windows.size, windows.dilation, strict=True)]
    kernel = np.zeros((groups, shape[1], *spans, *grouped.shape[3:]), weights.dtype)
    rows, columns = windows.dilation
    for group in range(groups):
        kernel[group, :, ::rows, ::columns, group] = grouped[:, :, :, group]
    ungrouped_kernel = kernel.reshape(-1, *spans, shape[0])
    layer = _fold_weights(values, node, ungrouped_kernel, np.tile(factors, groups), 1).fit_to_int8(
        values, name
    )
    target = layer.int8_output_affine(values, name)
    order = channels_last(len(shape))
    x = values.graph.reshape(values.get_operand(name, order, target), windows.target)
    filters, bias = layer.weight_and_bias_tensors(values, x)
    inputs = (indices(windows.source), filters, x, bias)
    options = windows.options()
    output = values.add("TRANSPOSE_CONV", *inputs, shape=windows.source, affine=target, **options)
    values.put(layer.result, output, order)


def gemm(values: Values, node: Node) -> None:
    """Read Gemm with constant weights."""
    attrs = attributes(node)
    weights = _weights(values, node.input[1], (0, 1) if attrs.get("transB") else (1, 0))
    layer = _fold_weights(values, node, *weights, 1)
    _add_dense(values, node.input[0], (1, 0) if attrs.get("transA") else (0, 1), layer, (0, 1))


def dense(values: Values, node: Node, side: int, *, dynamic: bool = False) -> None:
    """Read a MatMul whose input at `side` is a constant matrix as a FULLY_CONNECTED."""
    name = node.input[1 - side]
    axis = len(values.shape(name)) - 2 + side
    weights = _weights(values, node.input[side], (1, 0) if side else (0, 1))
    order = move_axis_last(values.axis_order(name), axis)
    layer = replace(_fold_weights(values, node, *weights, axis), dynamic=dynamic)
    _add_dense(values, name, order, layer, order)


def _add_dense(values: Values, name: str, order: Shape, layer: ScaledWeights, after: Shape) -> None:
    """Add a FULLY_CONNECTED of the value `name`.

    The input is read in the axis `order`, which ends with the features. `after` is the axis order
    of the result.
    """
    layer = layer.fit_to_int8(values, name)
    target = layer.int8_output_affine(values, name)
    x = values.get_operand(name, order, target)
    weights, bias = layer.weight_and_bias_tensors(values, x)
    inputs = (x, weights, bias) if target or layer.bias.any() else (x, weights)
    shape = (*x.shape[:-1], len(layer.bias))
    options = layer.options
    if layer.are_scaled_int8 and not values.for_tflite:
        options["int8_weights"] = True
    output = values.add("FULLY_CONNECTED", *inputs, shape=shape, affine=target, **options)
    values.put(layer.result, output, after)


def _batch_norm_scale_offset(values: Values, node: Node) -> tuple[Array, Array] | None:
    """Return factor and offset of a BatchNormalization with constant statistics."""
    parameters = [data for data in map(values.constant_value, node.input[1:]) if data is not None]
    attrs = attributes(node)
    if len(parameters) != 4 or count_used_outputs(node) > 1 or attrs.get("training_mode"):
        return None
    scale, bias, mean, variance = (data.astype(np.float64) for data in parameters)
    factor = scale / np.sqrt(variance + attrs.get("epsilon", 1e-5))
    return factor, bias - mean * factor


def batch_normalization(values: Values, node: Node) -> None:
    """Read a BatchNormalization that could not be folded into a preceding layer's weights."""
    name = node.input[0]
    scale_offset = _batch_norm_scale_offset(values, node)
    if scale_offset is None:
        raise Refusal("its statistics must be constant")
    # On int8, this is a depthwise convolution with one weight (tap) for each channel. The largest
    # weight gives the smallest factor, and so the finest steps for the bias.
    taps = np.where(scale_offset[0] < 0, -127, 127)
    layer = ScaledWeights(
        taps.reshape(-1, 1, 1, 1), scale_offset[0] / taps, scale_offset[1], node.output[0]
    )
    if values.updatable and (source := values.affine(name)):
        # Training may switch a channel off. Its tap is then smaller, so that its bias still fits.
        min_factors = np.maximum(
            np.abs(scale_offset[1]) / float(source.scale) / MAX_BIAS, _MIN_FACTOR
        )
        factors = np.maximum(layer.factors, min_factors)
        taps = np.rint(scale_offset[0] / factors).astype(np.int64)
        layer = replace(layer, weights=taps.reshape(-1, 1, 1, 1), factors=factors)
    layer = layer.fit_to_int8(values, name)
    if layer.int8_output_affine(values, name):  # a depthwise filter of one tap
        batch, channels, *sizes = values.shape(name)
        image = (batch, 1, prod(sizes), channels)
        add_conv(values, name, WindowGeometry(image, image, (1, 1)), layer)
        return
    order = values.axis_order(name)
    x = values.get_operand(name, order, None)
    for operator, data in zip(("MUL", "ADD"), scale_offset, strict=True):
        channel_values = constant(data.reshape([-1 if axis == 1 else 1 for axis in order]), FLOAT)
        x = values.graph.add(operator, x, channel_values)
    values.put(node.output[0], x, order)
