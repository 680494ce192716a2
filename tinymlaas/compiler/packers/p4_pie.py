"""Packs int8 layers for the ESP32-P4's vector unit, which sums 16 channels at a time.

The sums are rescaled in scalar code. For a right shift s, TFLite's result is
(sum × M ± 2^30 + 2^(30 + s)) >> (31 + s), with the sign of the sum. If 4 × sum fits a word, the
high word of its product with M has all the bits that this needs. The constants say which channels
take TFLite's own steps instead, so the code is exact for all scales and weights.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.packers.int8 import Weighted, rows_of
from tinymlaas.compiler.packers.layouts import pad_taps
from tinymlaas.compiler.packers.pie import PLAIN_SHIFT, VECTOR_BYTES, interleave
from tinymlaas.compiler.packers.registry import packer
from tinymlaas.models.arrays import Array

LANES = VECTOR_BYTES
_MAX_SHIFT = 22  # with more, the zero point would not fit a word beside the product
_MAX_SUM = 1 << 29
_SPARE_BYTES = 2 * VECTOR_BYTES  # loads run two vectors ahead


@packer("weighted-p4-pie/1")
def pack_weighted(layer: Weighted) -> dict[str, Array]:
    """Pack a convolution, depthwise or dense layer in blocks of 16 channels.

    Two vectors come first: the output's zero point and bounds as words, and the input's zero point
    in every byte. A block has each channel's bias, multiplier and shift, and a vector for each tap.
    """
    weights = rows_of(layer)
    quant = layer.quant
    bias = layer.bias - quant.input_zero_point * weights.sum(axis=1, dtype=np.int64)
    reach = np.abs(bias) + 128 * np.abs(weights, dtype=np.int16).sum(axis=1, dtype=np.int64)
    right = -quant.shifts.astype(np.int64)
    in_one_product = (right > 0) & (right <= _MAX_SHIFT) & (reach < _MAX_SUM)
    shifts = np.where(in_one_product, right, -right - PLAIN_SHIFT)
    scales = np.stack(np.broadcast_arrays(bias, quant.multipliers, shifts), axis=1).astype("<i4")
    groups = np.pad(scales, ((0, -len(weights) % LANES), (0, 0))).reshape(-1, 3 * LANES)
    output = [quant.output_zero_point, quant.activation_min, quant.activation_max, 0]
    padding = np.full(VECTOR_BYTES, quant.input_zero_point, np.int8)
    shared = np.concatenate([np.array(output, "<i4").view(np.int8), padding])
    by_tap = pad_taps(weights.T, LANES)
    blocks = (by_tap[:, start : start + LANES] for start in range(0, len(weights), LANES))
    return {"weights": np.pad(interleave(shared, groups.view(np.int8), blocks), (0, _SPARE_BYTES))}
