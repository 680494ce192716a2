"""Packs layers for the SIMD kernels of application processors, with a channel in each lane.

The *plane* is the kernel's padded copy of its input. A layer is `narrow` if its shifts are to the
right, and twice its sums fit 32 bits.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers.float32 import ConvolutionF32
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8 import Arrays, int8_packer
from tinymlaas.compiler.packers.registry import packer
from tinymlaas.models.arrays import Array

QUAD_BLOCK = 16  # channels
_MAX_ACCUMULATOR_BITS = 29  # x86 multiplies a sum by four before it rescales it


@packer("conv-simd-f32/1")
def pack_floats(layer: ConvolutionF32, *, depthwise: bool, runs: int, width: int) -> Arrays:
    """Pack a float layer in blocks of `width` channels. A window has `runs` contiguous parts."""
    channels = len(layer.bias)
    rows = layer.weights.reshape(-1, channels).T if depthwise else layer.weights
    params = layer.bias if layer.scales is None else np.stack([layer.bias, layer.scales], axis=1)
    return _lay_out(rows.reshape(channels, runs, -1), params, width, depthwise=depthwise)


@int8_packer("conv-simd/1")
def pack_int8(
    folded: FoldedLayer, *, depthwise: bool, runs: int, width: int, modest: bool
) -> Arrays | None:
    """Pack an int8 layer in blocks of `width` channels. A window has `runs` contiguous parts.

    With `modest`, the kernel uses `simd_requantisation`. The result is then None if the layer's
    sums are too large for that.
    """
    scales = simd_requantisation(folded) if modest else (folded.multipliers, folded.right)
    if scales is None:
        return None
    # The plane has the inputs less their zero point, which `fold_bias` has put into the bias.
    bias = folded.bias + folded.input_zero * folded.weights.sum(axis=1, dtype=np.int32)
    params = np.stack([bias, *scales], axis=1).astype(np.int32)
    return _lay_out(folded.weights.reshape(len(bias), runs, -1), params, width, depthwise=depthwise)


def _lay_out(runs: Array, params: Array, width: int, *, depthwise: bool) -> Arrays:
    """Interleave the weights `runs` [channel, run, tap] and `params` in blocks of `width` channels.

    Integer weights become int16 if `depthwise`, and otherwise stay adjacent in pairs.
    """
    integer = runs.dtype.kind == "i"
    together = 2 if integer and not depthwise else 1
    runs = np.pad(runs, ((0, 0), (0, 0), (0, runs.shape[2] % together)))
    weights = pack_lanes(runs.astype(np.int16) if integer and depthwise else runs, width, together)
    return {"weights": weights, "params": pack_lanes(params, width, 1)}


@int8_packer("conv-quads/1")
def pack_quads(
    folded: FoldedLayer, *, runs: int, offset: int, modest: bool = True
) -> Arrays | None:
    """Pack an int8 layer for a SIMD kernel that multiplies four weights of a channel at once.

    A window has `runs` contiguous parts. Each channel gets two biases: one for int16 inputs, and
    one for bytes with `offset` added. `modest` is as in `pack_int8`.
    """
    scales = simd_requantisation(folded) if modest else (folded.multipliers, folded.right)
    if scales is None:
        return None
    totals = folded.weights.sum(axis=1, dtype=np.int64)
    # A plane of int16 has the inputs less their zero point.
    biases = folded.bias + folded.input_zero * totals, folded.bias - offset * totals
    params = np.column_stack([biases[0], *scales, biases[1]]).astype(np.int32)
    return {
        "weights": _lay_out_quads(folded.weights, runs),
        "params": pack_lanes(params, QUAD_BLOCK, 1),
    }


@packer("conv-quads-dynamic/1")
def pack_dynamic_quads(layer: ConvolutionF32, *, runs: int) -> Arrays:
    """Pack the weights of a dynamically quantised layer as `pack_quads` does.

    A channel's ``params`` are the sum and the zero point of its weights, and its ``factors`` are
    its bias and scale.
    """
    assert layer.scales is not None  # noqa: S101 - for the type checker
    totals = layer.weights.reshape(len(layer.bias), -1).sum(axis=1, dtype=np.int32)
    zero_points = np.broadcast_to(
        0 if layer.zero_points is None else layer.zero_points, len(totals)
    )
    params = np.column_stack([totals, zero_points]).astype(np.int32)
    factors = np.column_stack([layer.bias, layer.scales]).astype(np.float32)
    return {
        "weights": _lay_out_quads(layer.weights, runs),
        "params": pack_lanes(params, QUAD_BLOCK, 1),
        "factors": pack_lanes(factors, QUAD_BLOCK, 1),
    }


def _lay_out_quads(weights: Array, runs: int) -> Array:
    """Fill each of a filter's `runs` up to whole quads, and interleave these in blocks."""
    rows = weights.reshape(len(weights), runs, -1)
    quads = np.pad(rows, ((0, 0), (0, 0), (0, -rows.shape[2] % 4)))
    return pack_lanes(quads, QUAD_BLOCK, 4)


def simd_requantisation(folded: FoldedLayer) -> tuple[Array, Array] | None:
    """Return each channel's multiplier and right shift for SIMD requantisation.

    The result is None if a scale is extreme, or a sum can exceed 29 bits. A channel with a longer
    shift always gives zero, so it gets the multiplier 0.
    """
    max_abs_sum = np.abs(folded.bias.astype(np.int64))
    max_abs_sum += 128 * np.abs(folded.weights.astype(np.int64)).sum(axis=1)
    if not folded.narrow or max_abs_sum.max() >> _MAX_ACCUMULATOR_BITS:
        return None
    is_always_zero = folded.right > _MAX_ACCUMULATOR_BITS
    return np.where(is_always_zero, 0, folded.multipliers), np.where(
        is_always_zero, 1, folded.right
    )


def pack_lanes(rows: Array, width: int, together: int) -> Array:
    """Interleave per-channel constants in blocks of `width` channels, for SIMD loads.

    `together` numbers of each channel stay adjacent. The last block is filled with copies of the
    last channel.
    """
    padded_rows = np.pad(
        rows.reshape(len(rows), -1), ((0, -len(rows) % width), (0, 0)), mode="edge"
    )
    return (
        padded_rows.reshape(len(padded_rows) // width, width, -1, together)
        .transpose(0, 2, 1, 3)
        .ravel()
    )
