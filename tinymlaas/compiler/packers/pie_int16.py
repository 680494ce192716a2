"""Packs convolutions of int16 for the ESP32-S3's vector unit.

A depthwise layer multiplies whole inputs. In any other, an input is
256 × its high byte + (its low byte − 128) + 128, and the last term goes into the bias.
Sums are rescaled in 16-bit digits as in `pie`, with one rounding. If one of eight channels needs
more than 32 bits or has an extreme scale, a flag has them rescaled in plain C.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers import ConvolutionS16, ConvS16Layer, DepthwiseS16Layer
from tinymlaas.compiler.packers.int16 import rows_of
from tinymlaas.compiler.packers.layouts import Int8, pad_taps
from tinymlaas.compiler.packers.pie import (
    HALF_DIGIT,
    LANES,
    MAX_SUM,
    interleave,
    split_by_taps,
    split_digits,
)
from tinymlaas.compiler.packers.registry import packer
from tinymlaas.models.arrays import Array

# The range of right shifts that the vector unit applies. It shifts all lanes by `_WHOLE_SHIFT`, and
# each multiplier is shifted left to make up the difference.
_MIN_SHIFT = 16
_WHOLE_SHIFT = 48


@packer("conv-s16-pie/1")
def pack_conv_s16(layer: ConvS16Layer, *, column: int, spare: int) -> dict[str, Array]:
    """Pack shared numbers, and then for every eight channels their rescaling and their weights.

    ``fast_rescale_s16.c.j2`` declares the layout. Each channel's weights are padded to `column`
    bytes, and `spare` zero bytes follow the last.
    """
    weights = rows_of(layer)
    layer_header, block_params = _pack_scaling(layer, input_offset=128)
    rows = pad_taps(weights, column)
    blocks = (rows[start : start + LANES] for start in range(0, len(rows), LANES))
    return {"weights": np.pad(interleave(layer_header, block_params, blocks), (0, spare))}


@packer("depthwise-s16-pie/1")
def pack_depthwise_s16(layer: DepthwiseS16Layer) -> dict[str, Array]:
    """Pack shared numbers, and for every eight channels their rescaling and interleaved weights.

    The first three vectors are those that the windows of int8 read: −2^15, the padding, and 1.
    """
    weights = rows_of(layer)
    layer_header, block_params = _pack_scaling(layer, input_offset=0)
    window_numbers = np.repeat(np.array([-HALF_DIGIT, 0, 1], "<i2"), LANES).view(np.int8)
    header = np.concatenate([window_numbers, layer_header])
    return {"weights": interleave(header, block_params, split_by_taps(weights))}


def _pack_scaling(layer: ConvolutionS16, *, input_offset: int) -> tuple[Int8, Int8]:
    """Return the shared bytes, and those of every eight channels.

    The kernel's inputs lack `input_offset`, for which the bias makes up.
    """
    weights = rows_of(layer)
    scaling = layer.scaling
    max_abs_sum = np.abs(scaling.bias) + (
        np.abs(weights, dtype=np.int16).sum(1, dtype=np.int64) << 15
    )
    folded_bias = scaling.bias + input_offset * weights.sum(1, dtype=np.int64)
    bias, max_abs_sum, multiplier, shift = (
        np.pad(per_channel.astype(np.int64), (0, -len(weights) % LANES), "edge").reshape(-1, LANES)
        for per_channel in (folded_bias, max_abs_sum, scaling.multipliers, scaling.shifts)
    )
    fits = (max_abs_sum < MAX_SUM) & (shift >= _MIN_SHIFT) & (shift <= _WHOLE_SHIFT)
    # Whether the vector unit rescales each block of eight channels. A `short` scaling follows the
    # rule of int8 layers, which only the plain C applies.
    in_lanes = fits.all(axis=1, keepdims=True) & (not scaling.short)
    # With this in the bias, the sum's low digit becomes signed when its top bit is flipped.
    bias = bias + in_lanes * HALF_DIGIT
    fields = (
        *split_digits(multiplier << in_lanes * (_WHOLE_SHIFT - shift), 3),
        bias.astype("<u4"),
        (bias >> 32).astype("<i2"),
        shift.astype(np.int8),
        in_lanes.repeat(LANES, axis=1),
    )
    block_params = np.hstack([field.view(np.int8) for field in fields])
    numbers = [-HALF_DIGIT, -1, scaling.activation_min, scaling.activation_max]
    # Each of these shared numbers fills one vector.
    layer_header = np.repeat(np.array(numbers, "<i2"), LANES).view(np.int8)
    return layer_header, block_params
