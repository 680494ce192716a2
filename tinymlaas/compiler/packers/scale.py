"""Turns TFLite's requantisation into one multiplication, one shift and a saturation.

TFLite computes y = (acc × m + 2^30) >> 31, then (y − (y < 0) + 2^(r−1)) >> r, then adds the zero
point z. Shifts that round down can be merged. So with the accumulator times 2^b, b ≥ 2, the result
is the high word of its product with m, plus 2^(b−2) + (2z + 1) × 2^(r+b−2), shifted by r + b − 1.
A negative accumulator takes 2^(b−1) off that, which does not matter after a ReLU.
With r ≤ 0 TFLite rounds only once, and the first addend is left out.

Here acc is a channel's accumulator, m its multiplier, r its right shift, and b the argument `bits`.
A channel's `spread` is the most by which its products can move the accumulator from the bias.
"""

from __future__ import annotations

from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.packers.channel import Channel
from tinymlaas.compiler.packers.fold import FoldedLayer

Int64 = NDArray[np.int64]
_MAX_FITTED_SHIFT = 22  # so that all int8 and a few more, shifted left, fit 32 bits
_TRIED_BIASES = 1024


def choose_scale(folded: FoldedLayer, bits: int) -> tuple[Int64, Int64] | None:
    """Return the biases and `scale_numbers` of a layer, or if these overflow, its `fit_scale`."""
    numbers = scale_numbers(folded, bits, signed=folded.signed)
    if numbers is None:
        return fit_scale(folded, bits, signed=folded.signed)
    return folded.bias.astype(np.int64), numbers


def scale_numbers(folded: FoldedLayer, bits: int, *, signed: bool) -> Int64 | None:
    """Return the multiplier, offset and shift that rescale each channel; None if they overflow.

    Accumulators are scaled by 2^`bits`. The kernel corrects negative ones if it is `signed`.
    Training leaves channels whose tiny weights cannot change the result, beside a huge bias. Their
    sums may overflow, since they get a multiplier of 0.
    """
    numbers, fits = _derive_numbers(folded, bits, signed)
    if fits.all():
        return numbers
    bias = folded.bias.astype(np.int64)
    spread = folded.spread
    least, greatest = folded.requantise(np.stack([bias - spread, bias + spread]))
    monotonic = np.abs(bias) + spread << (-folded.right.astype(np.int64)).clip(0) < 1 << 30
    if not np.all(fits | ((least == greatest) & monotonic)):
        return None
    # The multiplier, offset and shift with which a channel always gives `least`.
    constant = np.broadcast_arrays(0, 2 * least + 1 << bits, bits + 1)
    return np.where(fits[:, None], numbers, np.stack(constant, axis=1))


def fit_scale(folded: FoldedLayer, bits: int, *, signed: bool) -> tuple[Int64, Int64] | None:
    """Return each channel's bias, and its multiplier, offset and shift as in `scale_numbers`.

    The formula fails for a tiny or a large scale. For such a channel, a search finds another bias
    and numbers that give exactly the same outputs. The result is None if that search fails.
    """
    numbers, fits = _derive_numbers(folded, bits, signed)
    bias = folded.bias.astype(np.int64)
    spread = folded.spread
    monotonic = folded.is_monotonic
    for c in np.flatnonzero(~fits):
        channel = Channel.from_layer(folded, int(c))
        solution = (
            _search_numbers(channel, int(bias[c]), int(spread[c]), bits) if monotonic[c] else None
        )
        if solution is None:
            return None
        bias[c] = solution[0]
        numbers[c] = solution[1:]
    return bias, numbers


def _derive_numbers(
    folded: FoldedLayer, bits: int, signed: bool
) -> tuple[Int64, NDArray[np.bool_]]:
    """Compute each channel's rescaling multiplier, offset and shift, and whether they are exact."""
    max_abs_sum = np.abs(folded.bias.astype(np.int64)) + folded.spread
    right = folded.right.astype("i8")
    shift = right + bits - 1
    # The two addends of the formula in the module's docstring.
    offset = (right > 0) * (1 << bits - 2) + ((2 * folded.output_zero + 1) << shift.clip(1) - 1)
    fits = (
        (max_abs_sum < 1 << 31 - bits) & (shift > 0) & (shift < 32) & ((right > 0) | (not signed))
    )
    fits &= (max_abs_sum + 1 << bits - 1) + np.abs(offset) < 1 << 31
    return np.stack([folded.multipliers, offset, shift], axis=1), fits


# The choice of kernels asks for each layer several times, and a search takes milliseconds.
@lru_cache(4096)
def _search_numbers(
    channel: Channel, bias: int, spread: int, bits: int
) -> tuple[int, int, int, int] | None:
    """Search for a bias, multiplier, offset and shift that give a channel's exact int8 outputs.

    The sum of products lies within ±`spread`, and the new bias keeps the accumulator from being
    negative. The result is None if the search fails.
    """
    exact_shift = channel.right + bits - 1
    extremes = np.array([-spread, spread])
    output_range = channel.requantise(bias + extremes)
    levels = np.arange(output_range[0] + 1, output_range[1] + 1)
    if exact_shift < 1 or not len(levels) or 2 * spread + _TRIED_BIASES >= 1 << 31 - bits:
        return None
    first = channel.find_thresholds(levels) - bias
    below = first - 1
    shift = min(exact_shift, _MAX_FITTED_SHIFT)
    biases = spread + np.arange(_TRIED_BIASES)[:, None]
    multiplier = channel.multiplier >> exact_shift - shift

    def high(products: Int64) -> Int64:
        """Return the high word of the scaled accumulator times the multiplier, for each bias."""
        return (products + biases << bits) * multiplier >> 32

    # For each bias, the smallest offset with which each sum in `first` reaches its level.
    # It is exact if no sum in `below` does so, both extremes agree, and nothing overflows.
    offsets = ((levels << shift) - high(first)).max(axis=1, keepdims=True)
    totals = high(extremes) + offsets
    is_exact = (high(below) + offsets >> shift < levels).all(axis=1)
    is_exact &= ((totals >> shift).clip(channel.low, channel.high) == output_range).all(axis=1)
    is_exact &= (np.abs(np.hstack([totals, offsets])) < 1 << 31).all(axis=1)
    best = int(is_exact.argmax())
    return (spread + best, multiplier, int(offsets[best, 0]), shift) if is_exact[best] else None
