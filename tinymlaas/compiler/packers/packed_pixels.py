"""Packs weights for the RV32 convolution in which one multiplication serves two pixels.

RV32 has no multiply-accumulate, so a product takes two instructions. With the inputs of two pixels
in one word, as x0 + 65536 x1, those two instructions compute both products. Each half of the word
holds the sum of a group of four taps, provided that the magnitudes of their weights add up to at
most 255. After each group the halves are added to sums of 32 bits.

Trained weights seldom exceed that limit. Where a group does, its largest weight is changed by 127,
and a correction adds the missing products.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8 import Arrays, int8_packer
from tinymlaas.compiler.packers.layouts import (
    Words,
    as_words,
    fill_up,
    interleave,
    pack_byte_blocks,
    pad_taps,
)
from tinymlaas.models.arrays import Array

GROUP = 4  # taps
CORRECTION = 127
_MAX_GROUP_WEIGHT_SUM = 255  # the largest sum of |weights|; times an input of 128 it fits int16
MAX_TAPS = 1 << 12  # a correction has 13 bits for its tap, which it counts back from the end
_MAX_CORRECTIONS_PER_GROUP = 0.4  # corrections per group; with more, packing no longer saves time


@int8_packer("conv-packed-pixels/1")
def pack_weights(folded: FoldedLayer, *, corrections: int | None) -> Arrays | None:
    """Return the words that ``fast_product_packed_s8.c.j2`` reads; None if the layer is unsuited.

    They have room for so many `corrections`; if None, for those that the layer needs.

    A block of four channels has each one's bias, multiplier and shift, then a word for each tap,
    then its corrections of 16 bits. The upper half of its first shift counts the corrections.
    """
    weights = pad_taps(folded.weights, GROUP).astype(np.int64)
    max_abs_sum = np.abs(folded.bias.astype(np.int64)) + 128 * np.abs(weights).sum(axis=1)
    if weights.shape[1] > MAX_TAPS or max_abs_sum.max() >= 1 << 29:  # the sums are taken times four
        return None
    channel, tap, negative = _shrink_largest_weights(weights)
    if corrections is None and len(tap) > _MAX_CORRECTIONS_PER_GROUP * weights.size / GROUP:
        return None
    params = np.column_stack([folded.bias, folded.multipliers, folded.right])
    heads = interleave(4, as_words(params)[:, None])
    rows = pack_byte_blocks(weights.astype(np.int8))
    parts: list[Array] = []
    for number, (head, row) in enumerate(zip(heads, rows, strict=True)):
        first = min(4 * number, len(weights) - 4)  # the last block overlaps the one before
        in_block = (channel >= first) & (channel < first + 4)
        taps_from_end = tap[in_block] - weights.shape[1]
        # A correction holds, from the top: the tap, counted back from the row's end (13 bits); the
        # channel in the block (2 bits); and the weight's sign.
        block_corrections = (
            taps_from_end << 3 | (channel[in_block] - first) << 1 | negative[in_block]
        )
        # Word 2 is the shift of the block's first channel.
        head[2] |= len(block_corrections) << 16
        parts += (
            head,
            row,
            as_words(np.pad(block_corrections, (0, len(block_corrections) % 2)), "<u2"),
        )
    stream: Words | None = np.concatenate(parts)
    # A word holds two corrections, and each block may leave half a word unused.
    if corrections is not None:
        stream = fill_up(
            np.concatenate(parts), heads.size + rows.size + (corrections + len(rows)) // 2
        )
    return None if stream is None else {"weights": stream}


def _shrink_largest_weights(weights: Array) -> tuple[Array, Array, Array]:
    """Shrink the largest `weights` in place until each group of four sums to at most 255 in
    magnitude.

    Returns:
        For each reduction its channel, its tap, and whether the weight was negative.
    """
    groups = weights.reshape(len(weights), -1, GROUP)
    reductions = [np.empty((3, 0), np.int64)]
    while (excess := np.abs(groups).sum(axis=2) > _MAX_GROUP_WEIGHT_SUM).any():
        channel, group = np.nonzero(excess)
        tap = GROUP * group + np.abs(groups[excess]).argmax(axis=1)
        reductions.append(np.stack([channel, tap, weights[channel, tap] < 0]))
        weights[channel, tap] -= CORRECTION * np.sign(weights[channel, tap])
    channels, taps, negative = np.hstack(reductions)
    return channels, taps, negative
