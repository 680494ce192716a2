"""Layers of int16 activations as calls of ``nn_`` kernels."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.c_code import KernelCode, braces, library_call
from tinymlaas.compiler.graph import Array
from tinymlaas.compiler.kernel_calls.float_products import in_blocks
from tinymlaas.compiler.layers import (
    ConvolutionS16,
    PoolS16Layer,
    ScalingS16,
    SoftmaxS16Layer,
)
from tinymlaas.compiler.lookup_tables_s16 import exponential, reciprocal
from tinymlaas.compiler.strides import Shape

_ENDS = "(const int16_t *)in, (int16_t *)out"


_MOST_TAPS = 32  # of a depthwise layer: NN_MOST_TAPS_S16
_LEAST_SHIFT = 17  # of narrow layers: 16 bits go with the multiplication, one with rounding


def conv(layer: ConvolutionS16, prefix: str) -> KernelCode:
    """Return `layer` as a call of ``nn_gemm_s16``, or of ``nn_conv_s16`` where it is not narrow."""
    sizes = (*layer.input_shape, *layer.output_shape[1:], *layer.weights.shape[1:3])
    steps = (*layer.stride, *layer.dilation, *layer.padding[:2])
    rows, depth = layer.weights.reshape(len(layer.weights), -1), layer.weights.shape[3]
    if depth != layer.input_shape[3] or not _narrow(rows, layer.scaling):
        return _wide_call(layer, prefix, "nn_conv_s16", (*sizes, depth, *steps))
    padded = np.pad(rows, ((0, 0), (0, -rows.shape[1] % 4)))
    if len(rows) % 2:
        padded[-1] = padded[-1].reshape(-1, 4)[:, [0, 2, 1, 3]].reshape(-1)
    same = layer.input_shape[:3] == layer.output_shape[:3]
    direct = same and padded.shape[1] == depth and not any(layer.padding)
    code = _narrow_call(layer.scaling, prefix, "nn_gemm_s16", (*sizes, *steps, int(direct)), padded)
    return replace(code, scratch_bytes=0 if direct else 4 * padded.shape[1])


def depthwise(layer: ConvolutionS16, prefix: str) -> KernelCode:
    """Return `layer` as a call of ``nn_taps_s16``, or of ``nn_depthwise_conv_s16``."""
    sizes, channels = (*layer.input_shape, *layer.output_shape[1:3]), layer.output_shape[3]
    steps = (*layer.weights.shape[1:3], *layer.stride, *layer.dilation, *layer.padding[:2])
    rows, multiplier = layer.weights.reshape(-1, channels).T, channels // layer.input_shape[3]
    if multiplier > 1 or rows.shape[1] > _MOST_TAPS or not _narrow(rows, layer.scaling):
        return _wide_call(layer, prefix, "nn_depthwise_conv_s16", (*sizes, multiplier, *steps))
    taps = f"{rows.shape[1]}, "
    code = _narrow_call(layer.scaling, prefix, "nn_taps_s16", (*sizes, *steps), rows, taps)
    return replace(code, scratch_bytes=2 * channels)


def transpose_conv(layer: ConvolutionS16, prefix: str) -> KernelCode:
    """Return `layer` as a call of ``nn_transpose_conv_s16``."""
    sizes = (*layer.input_shape, *layer.output_shape[1:], *layer.weights.shape[1:3])
    steps = (*layer.stride, *layer.padding[:2])
    return _wide_call(layer, prefix, "nn_transpose_conv_s16", (*sizes, *steps))


def _narrow(weights: NDArray[np.int8], scaling: ScalingS16) -> bool:
    """Return whether sums over rows of `weights` fit 32 bits for any input."""
    reach = np.abs(weights.astype(np.int64)).sum(axis=1) << 15
    fits = bool(np.all(reach + np.abs(scaling.bias) < 1 << 31))
    return fits and not scaling.short and bool(np.all(scaling.shifts >= _LEAST_SHIFT))


def _narrow_call(
    scaling: ScalingS16, prefix: str, call: str, shape: Shape, rows: Array, more: str = ""
) -> KernelCode:
    """Return a call whose weights are those of pairs of `rows` in turn.

    Its parameters are [channel, 2]: bias, and multiplier × 2^16 + right shift − 17.
    """
    scales = (scaling.multipliers.astype(np.int64) << 16) + scaling.shifts - _LEAST_SHIFT
    params = np.stack([scaling.bias, scales], axis=1).astype(np.int32)
    numbers = braces(*shape, scaling.activation_min, scaling.activation_max)
    body = [
        f"static const {call}_shape shape = {numbers};",
        f"{call}(&shape, {more}{prefix}_w, {prefix}_p, {_ENDS}, (int16_t *)scratch);",
    ]
    return library_call(prefix, call, body, w=in_blocks(rows, 2), p=params)


def _wide_call(layer: ConvolutionS16, prefix: str, call: str, shape: Shape) -> KernelCode:
    """Return a call that takes a ``nn_scaling_s16``."""
    scaling, bias = layer.scaling, layer.scaling.bias.astype(np.int32)
    arrays: dict[str, Array] = {"b": bias, "m": scaling.multipliers, "s": scaling.shifts}
    biases, scales = f"{prefix}_b, 0", f"{prefix}_m, {prefix}_s"
    if (bias != scaling.bias).any():
        arrays["b"], biases = scaling.bias, f"0, {prefix}_b"
    if not scaling.short:
        arrays["m"], scales = scaling.multipliers + (arrays.pop("s") << 16), f"{prefix}_m, 0"
    numbers = braces(biases, scales, scaling.activation_min, scaling.activation_max)
    body = [
        f"static const {call}_shape shape = {braces(*shape)};",
        f"const nn_scaling_s16 scaling = {numbers};",
        f"{call}(&shape, &scaling, {prefix}_w, {_ENDS});",
    ]
    return library_call(prefix, call, body, w=layer.weights, **arrays)


def pool(layer: PoolS16Layer, prefix: str) -> KernelCode:
    """Return `layer` as a call of ``nn_pool_s16``."""
    pool = layer.pool
    shape = (*pool.input_shape, *pool.output_shape[1:3], *pool.window)
    numbers = (*shape, *pool.stride, *pool.padding[:2], pool.activation_min, pool.activation_max)
    body = [
        f"static const nn_pool_s16_shape shape = {braces(*numbers)};",
        f"nn_pool_s16(&shape, {int(pool.kind == 'max')}, {_ENDS});",
    ]
    return library_call(prefix, "nn_pool_s16", body)


def softmax(layer: SoftmaxS16Layer, prefix: str) -> KernelCode:
    """Return `layer` as a call of ``nn_softmax_s16``."""
    numbers = f"{layer.rows}, {layer.size}, {layer.multiplier}, {layer.shift}"
    body = [f"nn_softmax_s16({numbers}, {prefix}_e, {prefix}_r, {_ENDS});"]
    code = library_call(prefix, "nn_softmax_s16", body, e=exponential(), r=reciprocal())
    return replace(code, in_place=True)
