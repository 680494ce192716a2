"""Packs int8 layers for the fast kernels of Arm's dual MAC.

The packers are for updatable modules, which reserve room for a fixed number of corrections (see
`weight_pairs`). Other modules choose a layout that suits their weights, and call the same layout
functions.

The dual MAC adds two products of int16 in one instruction. The numbers 8 and 2 that are passed to
`fit_scale` say that a kernel's sums are 2^8 or 2^2 times the accumulator. Its result, `scale`
below, is a pair: the biases, and each channel's multiplier, offset and shift.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.packers import weight_pairs as pairs
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8 import Arrays, int8_packer
from tinymlaas.compiler.packers.layouts import Int8, Words, as_words, fill_up, interleave, pad_taps
from tinymlaas.compiler.packers.scale import fit_scale
from tinymlaas.models.arrays import Array

DENSE_BLOCK = 8
# Twice the matrix G of Winograd's F(2×2, 3×3), so that all its elements are integers.
_TWICE_G = np.array([[2, 0, 0], [1, 1, 1], [1, -1, 1], [0, 0, 2]])
# The order of a 3×3 filter's taps, two to a register: the first two of each row, and then the last
# column. The last tap is repeated to fill its register.
_REGISTER_TAP_ORDER = [0, 1, 3, 4, 6, 7, 2, 5, 8, 8]


def order_taps(weights: Int8, run: int) -> Int8:
    """Reorder each row of weights for a kernel that reads four inputs at a time.

    Inputs are contiguous in runs of `run`. The taps that are left over from each run, such as the
    last 2 of 6, move to the front of the row.
    """
    runs = weights.reshape(len(weights), -1, run)
    full_words, leftover_taps = (
        part.reshape(len(weights), -1) for part in np.split(runs, [run & ~3], 2)
    )
    return np.hstack([pad_taps(leftover_taps, 4), full_words])


def lay_out_conv(words: Words, numbers: Array, wrapped: Array | None) -> Words:
    """Interleave packed weights (`words`) and rescaling `numbers` in blocks of two channels.

    `wrapped` marks the −128 weights that overflow when packed. If it is given, each block is
    followed by corrections for them. A correction addresses its input by a byte offset from the end
    of the four pixels' inputs.
    """
    stream = interleave(2, words, as_words(numbers)[:, None])
    if wrapped is None:
        return stream
    # The inputs are int16, interleaved for four pixels: 8 bytes a tap, and 32 for four taps.
    end = 8 * wrapped.shape[1]
    return pairs.append_corrections(stream, 2, wrapped, lambda tap: tap // 4 * 32 + tap % 4 - end)


def lay_out_depthwise(weights: Int8, bias: Array, numbers: Array, bits: int = 2) -> Words:
    """Return a row for each channel of a 3×3 depthwise layer: bias, rescaling `numbers`, weights.

    The bias and the weights are multiplied by 2^`bits`, and the weights are stored as int16.
    """
    params = as_words(np.column_stack([bias << bits, numbers]))
    return np.hstack(
        [params, as_words(weights.astype(np.int64)[:, _REGISTER_TAP_ORDER] << bits, "<i2")]
    )


def lay_out_winograd(weights: Int8, bias: Array, numbers: Array) -> Words:
    """Apply Winograd's transform to 3×3 filters, and pack them in blocks of two channels.

    Each block also holds its biases and its rescaling `numbers`.
    """
    channels = len(weights)
    taps = weights.reshape(channels, 3, 3, -1).astype(np.int64)
    # G × filter × Gᵀ, for each output channel o and input channel c.
    transformed = np.einsum("ay,oyxc,bx->oabc", _TWICE_G, taps, _TWICE_G)
    # Of every four input channels, the two even ones share a word, and so do the two odd ones.
    even_then_odd = transformed.reshape(channels, -1, 4)[:, :, [0, 2, 1, 3]]
    words = as_words(even_then_odd.reshape(channels, -1, 2), "<i2")
    return interleave(2, words, as_words(np.column_stack([4 * bias, numbers]))[:, None])


@int8_packer("conv-dual-mac/1", any_scale=True)
def pack_conv(folded: FoldedLayer, *, run: int, corrections: int) -> Arrays | None:
    """Pack an int8 convolution for the dual MAC; None if its scales or weights do not suit that.

    Some weights of −128 need a correction at run time. Room is reserved for `corrections` of them.
    `run` is the number of a window's inputs that are contiguous in memory.
    """
    if (scale := _fit_with_sign(folded, 8)) is None:
        return None
    weights = order_taps(folded.weights, run)
    words = pairs.pack_weight_pairs(weights, scale[0])
    return _with_corrections(words, scale[1], weights, corrections)


@int8_packer("conv-dual-mac-parts/1")
def pack_conv_in_parts(folded: FoldedLayer, *, run: int, corrections: int) -> Arrays | None:
    """Pack a convolution whose rows are too long for one 24-bit sum, and are summed in parts.

    `run` inputs of a window are contiguous in memory. The result is None if more than `corrections`
    weights of −128 need a correction at run time.
    """
    weights = order_taps(folded.weights, run)
    words = pairs.split_into_parts(weights, for_any_weights=True).words
    return _with_corrections(words, folded.params(), weights, corrections)


def _with_corrections(words: Words, numbers: Array, weights: Int8, room: int) -> Arrays | None:
    """Lay out a convolution with space for `room` corrections; None if it needs more."""
    bare = lay_out_conv(words, numbers, None)
    stream = lay_out_conv(words, numbers, pairs.find_wrapped_weights(weights))
    # Each block has one more word, which counts its corrections.
    filled = fill_up(stream, bare.size + len(bare) + room)
    return None if filled is None else {"weights": filled}


@int8_packer("dense-dual-mac/1", any_scale=True)
def pack_dense(folded: FoldedLayer, *, in_parts: bool, corrections: int) -> Arrays | None:
    """Pack a dense layer's weights in blocks of eight channels, and its scales in a second array.

    Room is reserved to correct up to `corrections` weights of −128 at run time. `in_parts` splits
    long rows so that their sums cannot overflow. The result is None if the layer does not suit.
    """
    params: Array
    if in_parts and folded.narrow:
        words = pairs.split_into_parts(folded.weights, for_any_weights=True).words
        params = folded.params()
    elif not in_parts and (scale := fit_scale(folded, 8, signed=True)):
        words = pairs.pack_weight_pairs(folded.weights, scale[0])
        params = as_words(scale[1])
    else:
        return None
    bare = interleave(DENSE_BLOCK, words)
    wrapped = pairs.find_wrapped_weights(folded.weights)
    stream = pairs.append_corrections(bare, DENSE_BLOCK, wrapped)
    filled = fill_up(stream, bare.size + len(bare) + corrections)
    return None if filled is None else {"weights": filled, "params": params}


@int8_packer("depthwise-dual-mac/1", any_scale=True)
def pack_depthwise(folded: FoldedLayer) -> Arrays | None:
    """Pack a 3×3 int8 depthwise layer for the dual MAC; None if it cannot be rescaled exactly."""
    scale = _fit_with_sign(folded, 2)
    return scale and {"weights": lay_out_depthwise(folded.weights, *scale)}


@int8_packer("conv-winograd/1", any_scale=True)
def pack_winograd(folded: FoldedLayer) -> Arrays | None:
    """Pack a 3×3 convolution's Winograd-transformed weights; None if no rescaling is exact."""
    scale = fit_scale(folded, 2, signed=True)
    return scale and {"weights": lay_out_winograd(folded.weights, *scale)}


def _fit_with_sign(folded: FoldedLayer, bits: int) -> tuple[Array, Array] | None:
    """Return the channels' biases, and a row of (multiplier, offset, shift) for each channel.

    256 is subtracted from each shift if the kernel must correct the rounding of negative sums. Sums
    are scaled by 2^`bits`. The result is None if no parameters are exact.
    """
    scale = fit_scale(folded, bits, signed=folded.signed)
    return scale and (scale[0], scale[1] - [0, 0, 256 * folded.signed])
