"""The layers in simple NumPy, according to TFLite's quantisation specification.

TFLM requantises with two roundings: a saturating rounding doubling high multiply, then a
rounding (half away from zero) division by a power of two.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers import (
    AddLayer,
    BilinearLayer,
    ConvLayer,
    ConvolutionS16,
    ConvS16Layer,
    DenseLayer,
    DepthwiseLayer,
    DepthwiseS16Layer,
    ElementwiseLayer,
    Layer,
    PoolLayer,
    PoolS16Layer,
    Requantisation,
    ScalingS16,
    TransposeConvLayer,
    TransposeConvS16Layer,
)
from tinymlaas.compiler.layers.matmul import MatMulLayer


def _wrap(value: np.ndarray) -> np.ndarray:
    return (value.astype(np.int64) & 0xFFFFFFFF).astype(np.uint32).view(np.int32).astype(np.int64)


def requantise(acc: np.ndarray, multiplier: np.ndarray, shift: np.ndarray) -> np.ndarray:
    """MultiplyByQuantizedMultiplier of int32 accumulators."""
    acc, multiplier, shift = (np.asarray(x, np.int64) for x in (acc, multiplier, shift))
    left, right = np.maximum(shift, 0), np.maximum(-shift, 0)
    product = _wrap(_wrap(acc) << left) * multiplier
    nudge = np.where(product >= 0, 1 << 30, 1 - (1 << 30))
    total = product + nudge
    high = np.where(total >= 0, total >> 31, -((-total) >> 31))
    mask = (np.int64(1) << right) - 1
    threshold = (mask >> 1) + (high < 0)
    return (high >> right) + ((high & mask) > threshold)


def _finish(acc: np.ndarray, quant: Requantisation) -> np.ndarray:
    scaled = requantise(acc, quant.multipliers, quant.shifts) + quant.output_zero_point
    return np.clip(scaled, quant.activation_min, quant.activation_max).astype(np.int8)


def _windows(x: np.ndarray, layer: ConvLayer | DepthwiseLayer | PoolLayer, kernel, dilation, fill):
    """Yield (ky, kx, the input each output sees at that tap), padding as `fill`."""
    top, left, bottom, right = layer.padding
    _, height, width, _ = layer.output_shape
    sy, sx = layer.stride
    padded = np.pad(x, ((0, 0), (top, bottom), (left, right), (0, 0)), constant_values=fill)
    for ky in range(kernel[0]):
        for kx in range(kernel[1]):
            y, c = ky * dilation[0], kx * dilation[1]
            yield ky, kx, padded[:, y : y + height * sy : sy, c : c + width * sx : sx, :]


def _finish_s16(acc: np.ndarray, scaling: ScalingS16) -> np.ndarray:
    acc, shifts = acc + scaling.bias, scaling.shifts.astype(np.int64)
    if scaling.short:
        scaled = requantise(acc, scaling.multipliers, shifts)
    else:
        scaled = (acc * scaling.multipliers + (1 << shifts - 1)) >> shifts
    return np.clip(scaled, scaling.activation_min, scaling.activation_max).astype(np.int16)


def _weighted(sums, layer, x: np.ndarray) -> np.ndarray:
    """Return the outputs of a layer whose `sums` take the inputs less their zero point."""
    x, weights = x.reshape(layer.input_shape).astype(np.int64), layer.weights.astype(np.int64)
    if isinstance(layer, ConvolutionS16):
        return _finish_s16(sums(layer, x, weights), layer.scaling)
    return _finish(sums(layer, x - layer.quant.input_zero_point, weights) + layer.bias, layer.quant)


def _conv(layer: ConvLayer, x: np.ndarray, weights: np.ndarray) -> np.ndarray:
    groups = x.shape[3] // weights.shape[3]
    taps, sums = _windows(x, layer, weights.shape[1:3], layer.dilation, 0), 0
    for ky, kx, seen in taps:
        parts = zip(np.split(seen, groups, 3), np.split(weights[:, ky, kx], groups), strict=True)
        sums += np.concatenate([inputs @ own.T for inputs, own in parts], 3)
    return sums


def _depthwise(layer: DepthwiseLayer, x: np.ndarray, weights: np.ndarray) -> np.ndarray:
    repeat = layer.output_shape[3] // layer.input_shape[3]
    taps = _windows(x, layer, weights.shape[1:3], layer.dilation, 0)
    return sum(np.repeat(seen, repeat, axis=3) * weights[0, ky, kx] for ky, kx, seen in taps)


def _transposed(layer: TransposeConvLayer, x: np.ndarray, weights: np.ndarray) -> np.ndarray:
    """Scatter each input over its window of the output, as TFLite's reference does."""
    acc = np.zeros(layer.output_shape, np.int64)
    for y, at, ky, kx in np.ndindex(*x.shape[1:3], *weights.shape[1:3]):
        row = y * layer.stride[0] + ky - layer.padding[0]
        column = at * layer.stride[1] + kx - layer.padding[1]
        if 0 <= row < acc.shape[1] and 0 <= column < acc.shape[2]:
            acc[:, row, column] += x[:, y, at] @ weights[:, ky, kx].T
    return acc


def _pool(layer: PoolLayer, x: np.ndarray) -> np.ndarray:
    taps = [
        (seen, inside)
        for (_, _, seen), (_, _, inside) in zip(
            _windows(x.astype(np.int64), layer, layer.window, (1, 1), 0),
            _windows(np.ones(x.shape, np.int64), layer, layer.window, (1, 1), 0),
            strict=True,
        )
    ]
    if layer.kind == "max":
        result = np.full(layer.output_shape, -32768, np.int64)
        for seen, inside in taps:
            result = np.where(inside > 0, np.maximum(result, seen), result)
    else:
        total = sum(seen for seen, _ in taps)
        count = sum(inside for _, inside in taps)
        half = count // 2
        result = np.where(total > 0, (total + half) // count, -((half - total) // count))
    return np.clip(result, layer.activation_min, layer.activation_max).astype(x.dtype)


def _bilinear(layer: BilinearLayer, x: np.ndarray) -> np.ndarray:
    total = x.astype(np.int64)
    for axis, table in ((1, layer.rows), (2, layer.columns)):
        lower, upper, weight = table.astype(np.int64).T
        weight = weight.reshape(-1, *[1] * (3 - axis))
        total = total.take(lower, axis) * (1024 - weight) + total.take(upper, axis) * weight
    return (np.sign(total) * ((abs(total) + (1 << 19)) >> 20)).astype(np.int8)


def _matmul_s16(layer: MatMulLayer, x: np.ndarray, y: np.ndarray) -> np.ndarray:
    """TFLite keeps 15 bits of the multiplier for sums of 64 bits."""
    x, y = (a.swapaxes(-1, -2) if t else a for a, t in zip((x, y), layer.turned, strict=True))
    multiplier, shift = min((layer.factor[0] + (1 << 15)) >> 16, 32767), 15 - layer.factor[1]
    sums = x.astype(np.int64) @ y.astype(np.int64).swapaxes(-1, -2)
    return ((sums * multiplier + (1 << shift - 1)) >> shift).clip(-32768, 32767).astype(np.int16)


def _matmul_s8(layer: MatMulLayer, x: np.ndarray, y: np.ndarray) -> np.ndarray:
    x, y = (a.swapaxes(-1, -2) if t else a for a, t in zip((x, y), layer.turned, strict=True))
    first, second, zero = layer.zero_points
    sums = (x.astype(np.int64) - first) @ (y.astype(np.int64) - second).swapaxes(-1, -2)
    return (requantise(sums, *layer.factor) + zero).clip(-128, 127).astype(np.int8)


def _binary(layer: ElementwiseLayer, x: np.ndarray, y: np.ndarray) -> np.ndarray:
    """Operands have the result's shape."""
    a, b = (v.astype(np.int64) - z for v, z in zip((x, y), layer.input_zero_points, strict=True))
    *inputs, output = zip(layer.multipliers, layer.shifts, strict=True)
    if layer.kind == "mul":
        value = a * b
    else:
        a, b = (requantise(v << layer.left_shift, *f) for v, f in zip((a, b), inputs, strict=True))
        value = a - b if layer.kind == "sub" else (a - b) ** 2
    total = requantise(value, *output) + layer.output_zero_point
    return np.clip(total, layer.activation_min, layer.activation_max).astype(np.int8)


def _add(layer: AddLayer, x: np.ndarray, y: np.ndarray) -> np.ndarray:
    m, s = layer.multipliers, layer.shifts
    zeros = layer.input_zero_points
    terms = [
        requantise((v.astype(np.int64) - z) << layer.left_shift, m[i], s[i])
        for i, (v, z) in enumerate(zip((x, y), zeros, strict=True))
    ]
    total = requantise(terms[0] + terms[1], m[2], s[2]) + layer.output_zero_point
    return np.clip(total, layer.activation_min, layer.activation_max).astype(np.int8)


def evaluate(layer: Layer, *inputs: np.ndarray) -> np.ndarray:
    """Return what `layer` computes, shaped as its output."""
    match layer:
        case ConvLayer() | ConvS16Layer():
            return _weighted(_conv, layer, inputs[0])
        case DepthwiseLayer() | DepthwiseS16Layer():
            return _weighted(_depthwise, layer, inputs[0])
        case TransposeConvLayer() | TransposeConvS16Layer():
            return _weighted(_transposed, layer, inputs[0])
        case DenseLayer():
            x = inputs[0].reshape(layer.batch, -1).astype(np.int64)
            acc = (x - layer.quant.input_zero_point) @ layer.weights.T.astype(np.int64)
            return _finish(acc + layer.bias, layer.quant)
        case PoolLayer():
            return _pool(layer, inputs[0].reshape(layer.input_shape))
        case PoolS16Layer():
            return _pool(layer.pool, inputs[0])
        case BilinearLayer():
            return _bilinear(layer, inputs[0])
        case MatMulLayer():
            return (_matmul_s8 if layer.dtype == "int8" else _matmul_s16)(layer, *inputs)
        case ElementwiseLayer():
            return _binary(layer, *inputs)
        case AddLayer():
            return _add(layer, inputs[0], inputs[1])
