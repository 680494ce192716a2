"""Convolutions, dense layers and matrix products.

Sums of products are computed in a float type that holds them exactly, since NumPy multiplies
matrices of floats many times faster than those of integers.

`require` refuses a form that is not implemented. The results equal those of TFLM (TensorFlow Lite
for Microcontrollers) bit for bit.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.integer_interpreter.fixed_point import Multiplier, make_saturator
from tinymlaas.models.integer_interpreter.reader import (
    QUANTISED_TYPES,
    DeclaredOperator,
    DeclaredTensor,
    Kernel,
    require,
)
from tinymlaas.models.integer_interpreter.windows import InputWindows, leading_padding, read_strides

_MAX_PATCH_ELEMENTS = 1 << 22  # that a convolution copies at a time
_INT32 = 2  # in TensorType of schema.fbs


def choose_exact_type(x: DeclaredTensor, terms: int) -> type[np.floating[Any]]:
    """Return a float type in which no sum of `terms` products of `x` and a weight is rounded."""
    # float32 holds integers up to 2^24. Less its zero point, each int8 factor is at most 255.
    return np.float32 if x.type == "int8" and terms * 255 * 255 < 2**24 else np.float64


def per_tensor_multiplier(
    x: DeclaredTensor, weights: DeclaredTensor, output_scale: float
) -> Multiplier:
    """Return input scale × weight scale / `output_scale` as a fixed-point multiplier."""
    return Multiplier.from_real(x.scale * weights.scale / output_scale)


def _per_channel_multiplier(
    x: DeclaredTensor, weights: DeclaredTensor, output: DeclaredTensor
) -> Multiplier:
    require(weights.scales.size in (1, output.shape[-1]), "with these scales")
    scales = weights.scales.astype(np.float64)
    return Multiplier.from_real(x.scale * scales / output.scale)


def _make_finisher(
    node: DeclaredOperator, rescale: Multiplier, *, wide: bool
) -> Callable[[Any, Any], Any]:
    """Return a function that adds the bias to accumulators, then rescales and saturates them.

    With `wide`, the accumulators have 64 bits.
    """
    saturate = make_saturator(node.output, node.option("fusedActivationFunction"))

    def finish(sums: Array, bias: Array | None) -> Any:
        total = sums.astype(np.int64) if bias is None else sums.astype(np.int64) + bias
        return saturate(rescale.multiply_wide(total) if wide else rescale(total.astype(np.int32)))

    return finish


def _has_wide_sums(node: DeclaredOperator) -> bool:
    """Return whether the accumulators have 64 bits: for int16, unless the bias is int32."""
    bias = node.optional_input(2)
    narrow = bias.type == "int32" if bias else node.option("quantizedBiasType") == _INT32
    return node.output.type == "int16" and not narrow


def _check_operands(
    node: DeclaredOperator, source: int = 0
) -> tuple[DeclaredTensor, DeclaredTensor]:
    """Check the types; return the activations, which are input `source`, and the weights."""
    node.require_types(QUANTISED_TYPES, source)
    weights = node.input(1)
    require(weights.type == "int8", f"with weights in {weights.type}")
    return node.input(source), weights


def _prepare_fully_connected(node: DeclaredOperator) -> Kernel:
    """Return the kernel of a dense layer, whose weights may be computed at run time."""
    x, weights = _check_operands(node)
    require(not node.option("weightsFormat"), "with shuffled weights")
    depth = weights.shape[-1]
    per_channel = weights.scales.size > 1
    dtype = choose_exact_type(x, depth)
    offset = 0 if per_channel else weights.zero_point
    if per_channel:
        rescale = _per_channel_multiplier(x, weights, node.output)
    else:
        rescale = per_tensor_multiplier(x, weights, node.output.scale)
    finish = _make_finisher(node, rescale, wide=_has_wide_sums(node))
    constant = None if weights.data is None else np.subtract(weights.data, offset, dtype=dtype)

    def run(values: Array, runtime_weights: Array, bias: Array | None = None) -> Any:
        matrix = np.subtract(runtime_weights, offset, dtype=dtype) if constant is None else constant
        rows = np.subtract(values, x.zero_point, dtype=dtype).reshape(-1, depth)
        return finish(rows @ matrix.T, bias)

    return run


def _prepare_batch_matmul(node: DeclaredOperator) -> Kernel:
    node.require_types(QUANTISED_TYPES, 0, 1)
    x, y = node.input(0), node.input(1)
    rescale = per_tensor_multiplier(x, y, node.output.scale)
    finish = _make_finisher(node, rescale, wide=x.type == "int16")

    def run(a: Array, b: Array) -> Any:
        left = np.subtract(a, x.zero_point, dtype=np.float64)
        right = np.subtract(b, y.zero_point, dtype=np.float64)
        left = left.swapaxes(-1, -2) if node.option("adjX") else left
        right = right.swapaxes(-1, -2) if node.option("adjY") else right
        return finish(left @ right, None)

    return run


def _prepare_conv(node: DeclaredOperator) -> Kernel:
    """Return the kernel of a CONV_2D, as a matrix product of windows for each group (im2col)."""
    x, weights = _check_operands(node)
    filters, height, width, depth = weights.shape
    groups = x.shape[3] // depth
    terms = height * width * depth
    dtype = choose_exact_type(x, terms)
    windows = InputWindows(node, (height, width), dtype)
    matrices = weights.constant.reshape(groups, -1, terms).swapaxes(1, 2).astype(dtype)
    rescale = _per_channel_multiplier(x, weights, node.output)
    finish = _make_finisher(node, rescale, wide=_has_wide_sums(node))
    # Multiplying copies the windows, so the output is computed in pieces along its longer axis.
    axis = 1 + int(node.output.shape[2] > node.output.shape[1])
    pieces = min(-(-windows.view.size // _MAX_PATCH_ELEMENTS), node.output.shape[axis])
    parts = np.array_split(windows.view, pieces, axis)

    def multiply(part: Array) -> Any:
        patches = part.reshape(-1, height * width, groups, depth).transpose(2, 0, 1, 3)
        sums = patches.reshape(groups, -1, terms) @ matrices
        return sums.swapaxes(0, 1).reshape(*part.shape[:3], filters)

    def run(values: Array, _: Array, bias: Array | None = None) -> Any:
        np.subtract(values, x.zero_point, out=windows.inside, dtype=dtype)
        return finish(np.concatenate([multiply(part) for part in parts], axis), bias)

    return run


def _prepare_depthwise_conv(node: DeclaredOperator) -> Kernel:
    """Return the kernel of a DEPTHWISE_CONV_2D. A *tap* is one weight of its window."""
    x, weights = _check_operands(node)
    height, width = weights.shape[1:3]
    require(x.type == "int8" or _has_wide_sums(node), "in int16 with a bias in int32")
    dtype = choose_exact_type(x, height * width)
    windows = InputWindows(node, (height, width), dtype)
    taps = weights.constant.reshape(height, width, x.shape[3], -1).astype(dtype)
    rescale = _per_channel_multiplier(x, weights, node.output)
    finish = _make_finisher(node, rescale, wide=x.type == "int16")

    def run(values: Array, _: Array, bias: Array | None = None) -> Any:
        np.subtract(values, x.zero_point, out=windows.inside, dtype=dtype)
        # b: batch; y, x: output position; i, j: position in the window; c: channel; m: multiplier.
        sums = np.einsum("byxijc,ijcm->byxcm", windows.view, taps)
        return finish(sums.reshape(node.output.shape), bias)

    return run


def _prepare_transpose_conv(node: DeclaredOperator) -> Kernel:
    """Return the kernel of a TRANSPOSE_CONV.

    For each *tap*, a position in the filter, the input times its weights is added into a padded
    output, at intervals of the strides. The padding is then cropped.
    """
    x, weights = _check_operands(node, source=2)
    taps = weights.constant.astype(np.float64)
    size = weights.shape[1:3]
    (stride_y, stride_x) = read_strides(node)
    (batch, height, width, filters) = node.output.shape
    top = leading_padding(node, height, size[0], stride_y)
    left = leading_padding(node, width, size[1], stride_x)
    rows, columns = x.shape[1] * stride_y, x.shape[2] * stride_x
    padded_shape = batch, max(rows, height) + size[0], max(columns, width) + size[1], filters
    rescale = _per_channel_multiplier(x, weights, node.output)
    finish = _make_finisher(node, rescale, wide=x.type == "int16")

    def run(_shape: Array, _weights: Array, values: Array, bias: Array | None = None) -> Any:
        steps = np.subtract(values, x.zero_point, dtype=np.float64)
        sums = np.zeros(padded_shape)
        for i, j in np.ndindex(*size):
            sums[:, i : i + rows : stride_y, j : j + columns : stride_x] += steps @ taps[:, i, j].T
        return finish(sums[:, top : top + height, left : left + width], bias)

    return run


OPERATORS: dict[str, Callable[[DeclaredOperator], Kernel]] = {
    "BATCH_MATMUL": _prepare_batch_matmul,
    "CONV_2D": _prepare_conv,
    "DEPTHWISE_CONV_2D": _prepare_depthwise_conv,
    "FULLY_CONNECTED": _prepare_fully_connected,
    "TRANSPOSE_CONV": _prepare_transpose_conv,
}
