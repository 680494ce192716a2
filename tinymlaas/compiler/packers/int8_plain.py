"""Packs int8 layers for the kernels that multiply their weights as they are.

A channel's *parameters* are its bias, its multiplier and its shift.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import numpy as np

from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8 import Arrays, int8_packer
from tinymlaas.compiler.packers.layouts import (
    as_words,
    interleave,
    pack_blocks,
    pack_byte_blocks,
    pack_in_runs,
    pad_taps,
    vector_params,
)
from tinymlaas.models.arrays import Array


@int8_packer("int8-compact/1")
def pack_compact(
    folded: FoldedLayer,
    *,
    order: Literal["rows", "runs", "blocks"] = "rows",
    run: int = 1,
    turned: int = 0,
    params: Literal["rows", "columns", "packed", "bias"] = "rows",
    unsigned_weights: bool = False,
    unsigned_input: bool = False,
) -> Arrays:
    """Pack a layer's weights and its rescaling parameters as two arrays.

    Args:
        folded: The int8 layer, whose bias includes the input's zero point.
        order: ``rows`` stores one channel after another. ``runs`` interleaves four channels, `run`
            weights at a time. ``blocks`` interleaves them weight by weight, and pads the last
            block.
        run: Each row is padded to a multiple of this.
        turned: The window's height if it is stored column by column, and otherwise 0.
        params: The layout of the parameters.
        unsigned_weights: Whether 128 is added to each weight.
        unsigned_input: Whether the kernel adds 128 to each input.
    """
    folded = folded.for_unsigned_input() if unsigned_input else folded
    weights: Array = pad_taps(_turn(folded.weights, turned), run)
    if order == "runs":
        weights = pack_in_runs(weights, run)
    elif order == "blocks":
        weights = pack_blocks(np.pad(weights, ((0, -len(weights) % 4), (0, 0))), 4)
    # ``rows`` has each channel's parameters together, and ``columns`` all biases, then all
    # multipliers, then all shifts. ``packed`` puts bias and shift in one word. ``bias`` has no
    # scales.
    if params in ("rows", "columns"):
        numbers = folded.params() if params == "rows" else folded.params().T
    else:
        numbers = folded.packed_params() if params == "packed" else folded.bias
    stored = weights.view(np.uint8) ^ 0x80 if unsigned_weights else weights
    return {"weights": stored, "params": numbers}


def _turn(rows: Array, height: int) -> Array:
    """Transpose each filter of `height` rows to column order. A height of 0 changes nothing."""
    return rows.reshape(len(rows), height or 1, -1).swapaxes(1, 2).reshape(len(rows), -1)


@int8_packer("conv-1x4/1")
def pack_1x4(folded: FoldedLayer) -> Arrays:
    """Pack each channel's parameters and weights for a kernel that uses unsigned bytes (+128)."""
    params = folded.params().astype(np.int64)
    wide = pad_taps(folded.weights, 4).astype(np.int64)
    # Column 0 is the bias, which takes off what the inputs' 128 add to the sum.
    params[:, 0] -= 128 * wide.sum(axis=1)
    return {"weights": np.hstack([as_words(params), as_words(wide + 128, "u1")])}


@int8_packer("conv-4x4/1")
def pack_4x4(folded: FoldedLayer) -> Arrays:
    """Pack blocks of four channels: their biases and scales, then their interleaved weights."""
    params = interleave(4, as_words(folded.params())[:, None])
    return {"weights": np.hstack([params, pack_byte_blocks(folded.weights)])}


@int8_packer("conv-helium/1")
def pack_vectors(folded: FoldedLayer) -> Arrays:
    """Pack blocks of four channels: their biases and scales, then their weights 16 at a time."""
    rows = pad_taps(folded.weights, 16).reshape(len(folded.weights), -1, 16)
    return {"weights": np.hstack([vector_params(folded), interleave(4, as_words(rows, "i1"))])}


@int8_packer("depthwise-helium/1")
def pack_depthwise_vectors(folded: FoldedLayer, *, places: Sequence[int], turned: int) -> Arrays:
    """Pack an int8 depthwise layer in blocks of four channels, for a vector kernel.

    `places` has each weight's byte offset within its channel. `turned` is the filter's height if
    the filter is stored column by column, and otherwise 0.
    """
    numbers = np.column_stack([folded.bias, folded.multipliers, -folded.right])
    return {"weights": lay_out_depthwise_vectors(_turn(folded.weights, turned), numbers, places)}


def lay_out_depthwise_vectors(rows: Array, numbers: Array, places: Sequence[int]) -> Array:
    """Return blocks of four channels: their biases and scales (`numbers`), then their weights.

    `rows` has each channel's weights, and `places` each weight's byte offset within its channel.
    """
    missing = -len(rows) % 4
    span = max(places) + 1
    weights = np.zeros((len(rows) + missing, span), np.int8)
    weights[: len(rows), list(places)] = rows
    params = as_words(np.pad(numbers, ((0, missing), (0, 0)), mode="edge"))
    blocks = as_words(weights.reshape(-1, 4 * span), "i1")
    return np.hstack([interleave(4, params[:, :, None]), blocks])
