"""Packs int8 weights for the dual MAC: two weights a and b as the int16 256 a + b.

``convolution/fast_product_2x4_s8.c.j2`` explains why. The form has two limits:

- With a = −128 and b < 0 the pair wraps, and a counts as +128. A list of corrections names each
  such weight, and the kernel takes 256 times its input off the sum.
- Sums are 256 times as large, so they have 24 bits. Longer rows are summed in parts.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np

from tinymlaas.compiler.packers.layouts import Int8, Words, as_words, interleave, pad_taps
from tinymlaas.models.arrays import Array

MOSTLY_WRAPPED = "a quarter or more of its weights are -128"
MAX_WHOLE_TAPS = 896
"""Longer rows are summed in parts in an updatable module, since trained ones may overflow."""
_MAX_SUM = 1 << 23
_MAX_PART_TAPS = 496  # a multiple of 16, whose products stay below that sum
_MAX_WRAPPED_SHARE = 1 / 8  # with more corrections, a compact kernel is as fast


def pack_weight_pairs(weights: Int8, bias: Array) -> Words:
    """Pack each channel as its accumulator's initial value, followed by its int8 weights.

    Two neighbouring weights a and b become the int16 256 a + b. The initial value includes the
    bias. The result has 32-bit words, with the shape [channel, word, 1].
    """
    padded = pad_taps(weights, 4)
    pairs = 256 * padded[:, 0::2].astype(np.int32) + padded[:, 1::2]
    start = 256 * bias.astype(np.int64) - 127 * padded[:, 1::2].sum(axis=1, dtype=np.int64)
    return np.hstack([as_words(start[:, None]), as_words(pairs, "<i2")])[:, :, None]


def sums_fit_24_bits(weights: Int8) -> bool:
    """Return whether no input can make a row's sum, without its bias, overflow."""
    return bool(128 * np.abs(weights, dtype=np.int16).sum(axis=1).max() < _MAX_SUM)


@dataclass(frozen=True, eq=False)
class Parts:
    """Long rows of weights, split into `count` parts of `taps` weights so that no sum overflows.

    The parts include no bias.

    The last part ends with the row, and has zeros where it overlaps the one before. `words` are
    the parts one after the other, each as `pack_weight_pairs` returns it.
    """

    count: int
    taps: int
    words: Words


def split_into_parts(weights: Int8, *, for_any_weights: bool = False) -> Parts:
    """Split the rows of `weights` into parts whose dot products fit 24 bits, and pack them.

    With `for_any_weights`, the split depends only on the rows' length, so later weights fit it too.
    """
    padded = pad_taps(weights, 4)
    length = padded.shape[1]
    count = 1 if not for_any_weights and sums_fit_24_bits(padded) else -(-length // _MAX_PART_TAPS)
    taps = length if count == 1 else 16 * -(-length // (16 * count))
    *parts, last = np.split(padded, range(taps, length, taps), axis=1)
    parts.append(np.pad(last, ((0, 0), (taps - last.shape[1], 0))))
    zeros = np.zeros(len(padded), np.int32)
    return Parts(len(parts), taps, np.hstack([pack_weight_pairs(part, zeros) for part in parts]))


def find_wrapped_weights(weights: Int8) -> Array:
    """Return a mask [channel, tap] of the −128 weights that wrap to +128 when packed in pairs."""
    padded = pad_taps(weights, 4)
    wrapped = np.zeros(padded.shape, bool)
    wrapped[:, 0::2] = (padded[:, 0::2] == -128) & (padded[:, 1::2] < 0)
    return wrapped


def is_mostly_wrapped(wrapped: Array) -> bool:
    """Return whether so many weights overflow when packed in pairs that another kernel is better.

    `wrapped` marks those weights. Each costs a correction at run time.
    """
    return bool(wrapped.mean() > _MAX_WRAPPED_SHARE)


def room_for_corrections(weights: Int8) -> int:
    """Return for how many −128 weights an updatable layer reserves run-time corrections.

    Quantisers that use −128 give it to one weight of a channel, or to the few that they clip.
    """
    return len(weights) + weights.size // 256


def append_corrections(
    blocks: Words, size: int, wrapped: Array, position: Callable[[Array], Array] = np.asarray
) -> Words:
    """Append to each block of `size` channels a list of the weights that the kernel must correct.

    `wrapped` marks those weights: they are −128, but count as +128 once packed. A list has its
    length, and then a word for each weight: 8 times the `position` of its index in the row, plus
    its channel in the block.
    """
    channels = interleave(size, np.arange(len(wrapped), dtype=np.uint32)[:, None, None])
    stream: list[Words] = []
    for block, block_channels in zip(blocks, channels, strict=True):
        channel, tap = np.nonzero(wrapped[block_channels])
        stream += block, as_words(np.append(len(tap), 8 * position(tap) + channel))
    return np.concatenate(stream)
