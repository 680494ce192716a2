"""Packs layers with int16 activations, whose sums have 32 bits ("narrow") or 64 ("wide").

To pack a layer is to arrange its trained values in the order that a kernel reads. A `short` scaling
has the multipliers and shifts of an int8 layer; any other has multipliers of 15 bits.

For a module that can take new weights, the flag ``general`` selects a slower kernel that suits any
values.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from tinymlaas.compiler.layers import ConvolutionS16, DepthwiseS16Layer, ScalingS16
from tinymlaas.compiler.layers.arithmetic import reduce_multiplier
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.compiler.packers.int8_plain import lay_out_depthwise_vectors
from tinymlaas.compiler.packers.layouts import Int8, as_words, interleave, pack_blocks, pad_taps
from tinymlaas.compiler.packers.registry import packer
from tinymlaas.models.arrays import Array

Arrays = dict[str, Array]
_MIN_SHIFT_BITS = 17  # of narrow layers: 16 bits go with the multiplication, one with rounding


def rows_of(layer: ConvolutionS16) -> Int8:
    """Return a layer's weights with one row for each output channel."""
    rows = np.moveaxis(layer.weights, 3 if isinstance(layer, DepthwiseS16Layer) else 0, 0)
    return rows.reshape(len(rows), -1)


def sums_fit_int32(layer: ConvolutionS16) -> bool:
    """Return whether a layer's sums fit 32 bits for any input, and its scales suit such sums.

    One channel decides for all. Unlike one of int8, a quiet channel of int16 is seldom constant, so
    its bias cannot be replaced, and the kernels for 32 bits have no other way to add it.
    """
    scaling = layer.scaling
    # An int16 input has a magnitude of at most 2^15.
    max_abs_products = np.abs(rows_of(layer).astype(np.int64)).sum(axis=1) << 15
    fits = bool(np.all(max_abs_products + np.abs(scaling.bias) < 1 << 31))
    return fits and not scaling.short and bool(np.all(scaling.shifts >= _MIN_SHIFT_BITS))


def _narrow_params(scaling: ScalingS16) -> Array:
    """Return two words for each channel: the bias, and multiplier × 2^16 + right shift − 17."""
    scales = (scaling.multipliers.astype(np.int64) << 16) + scaling.shifts - _MIN_SHIFT_BITS
    return np.stack([scaling.bias, scales], axis=1).astype(np.int32)


def _vector_params(scaling: ScalingS16) -> Array:
    """Return each channel's bias, multiplier × 2^16 and left shift."""
    return np.column_stack([scaling.bias, scaling.multipliers << 16, 16 - scaling.shifts])


def _lay_out_gemm(layer: ConvolutionS16) -> Arrays:
    """Lay out a convolution for ``nn_gemm_s16``, in blocks of two channels.

    A last channel without a partner has every four taps in the order 0, 2, 1, 3.
    """
    padded = pad_taps(rows_of(layer), 4).copy()
    if len(padded) % 2:
        padded[-1] = padded[-1].reshape(-1, 4)[:, [0, 2, 1, 3]].reshape(-1)
    return {"w": pack_blocks(padded, 2), "p": _narrow_params(layer.scaling)}


def _lay_out_taps(layer: ConvolutionS16) -> Arrays:
    """Lay out a depthwise layer for ``nn_taps_s16``, in blocks of two channels."""
    return {"w": pack_blocks(rows_of(layer), 2), "p": _narrow_params(layer.scaling)}


def _lay_out_vectors(layer: ConvolutionS16, *, wide: bool) -> Arrays:
    """Lay out a convolution for Helium: blocks of four channels, eight weights at a time.

    Each block begins with its biases and scales. If `wide`, a bias takes two words.
    """
    scaling = layer.scaling
    rows = rows_of(layer)
    wide_params = np.column_stack(
        (scaling.bias, scaling.bias >> 32, scaling.multipliers, scaling.shifts)
    )
    numbers = as_words(wide_params if wide else _vector_params(scaling))[:, :, None]
    vectors = as_words(pad_taps(rows, 8).reshape(len(rows), -1, 8), "i1")
    return {"weights": np.hstack([interleave(4, numbers), interleave(4, vectors)])}


def _depthwise_rows(layer: ConvolutionS16, turned: bool) -> Int8:
    """Return each channel's window as a row; column by column if `turned`."""
    weights: Int8 = layer.weights[0].transpose((2, 1, 0) if turned else (2, 0, 1))
    return weights.reshape(len(weights), -1)


def _lay_out_tiles(layer: ConvolutionS16, *, turned: bool) -> Arrays:
    """Lay out a depthwise layer for `depthwise.tiles`; if `turned`, column by column."""
    return {"weights": _depthwise_rows(layer, turned), "params": _narrow_params(layer.scaling)}


def _lay_out_runs(layer: ConvolutionS16, *, turned: bool, places: Sequence[int]) -> Arrays:
    """Lay out a depthwise layer for `depthwise.helium`; `places` has each weight's offset."""
    rows = _depthwise_rows(layer, turned)
    return {"weights": lay_out_depthwise_vectors(rows, _vector_params(layer.scaling), places)}


LAYOUTS: dict[str, Callable[..., Arrays]] = {
    "gemm": _lay_out_gemm,
    "taps": _lay_out_taps,
    "vectors": _lay_out_vectors,
    "tiles": _lay_out_tiles,
    "runs": _lay_out_runs,
}


@packer("scaling-s16/1")
def pack_scaling(layer: ConvolutionS16) -> Arrays:
    """Pack biases and scales in the layout of ``nn_scaling_s16``, which suits any values."""
    scaling = layer.scaling
    if scaling.short:
        return {"b": scaling.bias.astype(np.int32), "m": scaling.multipliers, "s": scaling.shifts}
    # A multiplier of 15 bits shares its word with the shift.
    return {"b": scaling.bias, "m": scaling.multipliers + (scaling.shifts << 16)}


@packer("layer-s16/1")
def pack_layer(layer: ConvolutionS16, *, layout: str, low: int, **options: Any) -> Arrays:
    """Return an int16 layer's constant arrays by name, arranged by ``LAYOUTS[layout]``.

    The fast kernel clamps to [`low`, 32767]. If the layer has other bounds or its sums could
    overflow, the flag ``general`` is set. The first array then holds the weights in their original
    order.
    """
    arrays = LAYOUTS[layout](layer, **options)
    scaling = layer.scaling
    suits_fast_kernel = (scaling.activation_min, scaling.activation_max) == (low, 32767)
    suits_fast_kernel = suits_fast_kernel and (options.get("wide") or sums_fit_int32(layer))
    if not suits_fast_kernel:
        key, first_array = next(iter(arrays.items()))
        arrays[key] = np.frombuffer(
            layer.weights.tobytes().ljust(first_array.nbytes, b"\0"), first_array.dtype
        )
    return arrays | {"general": np.array([not suits_fast_kernel], np.uint8)}


@packer("matmul-factor-s16/1")
def pack_short_factor(layer: MatMulLayer) -> Arrays:
    """Pack the 15-bit multiplier and the right shift that rescale a product of two int16."""
    return {"short": np.array([reduce_multiplier(layer.factor[0]), 15 - layer.factor[1]], np.int32)}
