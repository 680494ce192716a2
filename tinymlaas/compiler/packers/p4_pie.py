"""Packs new weights for the ESP32-P4's updatable modules of tinymlaas 0.8.0 and before.

They sum 16 channels at a time, and rescale in scalar code.
For a channel's multiplier M and right shift s, TFLite's
result is (sum × M ± 2^30 + 2^(30 + s)) >> (31 + s), with the sign of the sum. If 4 × sum fits a
word, the high word of its product with M has all the bits that this needs. The constants say which
channels take TFLite's own steps instead, so the code is exact for all scales and weights.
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
_MAX_SUM = 1 << 29  # four times a smaller sum fits a signed word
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
    max_abs_sum = np.abs(bias) + 128 * np.abs(weights, dtype=np.int16).sum(axis=1, dtype=np.int64)
    right = -quant.shifts.astype(np.int64)
    in_one_product = (right > 0) & (right <= _MAX_SHIFT) & (max_abs_sum < _MAX_SUM)
    # Any other channel gets TFLite's own shift less `PLAIN_SHIFT`. The negative number tells the
    # kernel to take TFLite's steps.
    shifts = np.where(in_one_product, right, -right - PLAIN_SHIFT)
    params = np.stack(np.broadcast_arrays(bias, quant.multipliers, shifts), axis=1).astype("<i4")
    param_blocks = np.pad(params, ((0, -len(weights) % LANES), (0, 0))).reshape(-1, 3 * LANES)
    output_params = [quant.output_zero_point, quant.activation_min, quant.activation_max, 0]
    input_zero_vector = np.full(VECTOR_BYTES, quant.input_zero_point, np.int8)
    header = np.concatenate([np.array(output_params, "<i4").view(np.int8), input_zero_vector])
    by_tap = pad_taps(weights.T, LANES)
    weight_blocks = (by_tap[:, start : start + LANES] for start in range(0, len(weights), LANES))
    # The header comes first, and then each block's parameters before its weights.
    return {
        "weights": np.pad(
            interleave(header, param_blocks.view(np.int8), weight_blocks), (0, _SPARE_BYTES)
        )
    }
