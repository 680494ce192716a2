"""Stores a matrix of float weights so that one shift turns each into a fixed-point number.

A weight is a word of 32 bits: its signed significand, with a shift in the lowest five bits. Then
``word >> (word & 31)`` is the weight in units of ``2 ** (tap + channel - 31)``, where `tap` and
`channel` are exponents stored for each input and each output channel. The word keeps all the bits
of the float, so the kernel can recompute a sum if the fixed-point one is too coarse.

A weight that needs a shift of 31 or more counts as zero in fixed point. Its word has the shift 31,
and above that a sign, 8 bits of exponent and 18 bits of fraction.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers.float32 import ConvolutionF32, RecurrentF32Layer
from tinymlaas.compiler.packers.float32 import gate_matrices
from tinymlaas.compiler.packers.registry import CannotPack, packer
from tinymlaas.models.arrays import Array

MAX_TAPS = 128
"""How many products are added as integers before their sum is rounded to a float."""

_TINY_SHIFT = 31
_TINY_BITS = 19  # of the significand, whose leading bit is not stored
_TINY_BIAS = 148  # makes the exponent of the smallest subnormal 0
# Inputs are below 2**30 and a product loses 32 bits. So a sum fits 31 bits if the fixed-point
# weights add up to less than 4 * 2**31. The rest is room for rounding errors.
_MAX_WEIGHT_SUM = 3.99


@packer("conv-soft-float/1")
def pack_conv(layer: ConvolutionF32) -> dict[str, Array]:
    """Store the words and the exponents of the weights, and the biases."""
    _require_finite(layer.weights, layer.bias)
    words, exponents = encode(layer.weights.reshape(len(layer.weights), -1))
    return {"weights": words, "exponents": exponents, "bias": layer.bias}


@packer("recurrent-soft-float/1")
def pack_recurrent(layer: RecurrentF32Layer) -> dict[str, Array]:
    """Store an LSTM's peepholes, and each matrix with its exponents behind its words."""
    _require_finite(*layer.weights, *layer.biases)
    arrays = {} if layer.peepholes is None else {"peepholes": layer.peepholes}
    for name, (weights, bias) in gate_matrices(layer, joined=False).items():
        words, exponents = encode(weights)
        behind = np.pad(exponents, (0, -len(exponents) % 4)).view("<i4")
        arrays |= {f"{name}_weights": np.concatenate([words, behind]), f"{name}_bias": bias}
    return arrays


def _require_finite(*arrays: Array) -> None:
    if not all(np.isfinite(array).all() for array in arrays):
        raise CannotPack("it has NaN or infinity among its weights, as after a training diverged")


def encode(rows: Array) -> tuple[Array, Array]:
    """Encode finite float weights of shape [channel, tap], and return words and exponents.

    The int32 words are flattened from the shape [tap, channel]. The int8 exponents are those of the
    channels, followed by those of the taps.
    """
    magnitudes = np.abs(rows.astype(np.float64))
    # A tap's exponent brings its largest weight below 1. A channel's exponent then does the same
    # for the channel, and also keeps its sums within `_MAX_WEIGHT_SUM`.
    of_taps = _ceil_exponents(magnitudes.max(axis=0))
    scaled = np.ldexp(magnitudes, -of_taps)
    of_channels = _ceil_exponents(
        np.maximum(scaled.max(axis=1), _max_sums(scaled) / _MAX_WEIGHT_SUM)
    )
    fractions, exponents = np.frexp(magnitudes)
    shifts = of_channels[:, None] + of_taps - exponents
    # A float32 has 24 significant bits, so the low bits of the word are free for the shift.
    words = np.ldexp(np.copysign(fractions, rows), 31).astype(np.int64) + shifts
    tiny = shifts >= _TINY_SHIFT
    words[tiny] = _encode_tiny_weights(rows[tiny])
    words[rows == 0] = 0
    return words.T.astype(np.int32).ravel(), np.concatenate([of_channels, of_taps]).astype(np.int8)


def _ceil_exponents(magnitudes: Array) -> Array:
    """Return the exponents of the next powers of two, within the range of int8."""
    exponents: Array = np.frexp(np.clip(magnitudes, 2.0**-129, 2.0**126))[1]
    return exponents


def _max_sums(scaled: Array) -> Array:
    """Return for each channel the largest sum of `MAX_TAPS` adjacent weights.

    Padding cuts a window anywhere, so a part of a sum may begin at any tap.
    """
    running = np.cumsum(scaled, axis=1)
    running[:, MAX_TAPS:] -= running[:, :-MAX_TAPS].copy()
    largest: Array = running.max(axis=1)
    return largest


def _encode_tiny_weights(weights: Array) -> Array:
    """Return the words of weights that are zero in fixed point, as the module describes them."""
    fractions, exponents = np.frexp(np.abs(weights.astype(np.float64)))
    significands = np.rint(np.ldexp(fractions, _TINY_BITS)).astype(np.int64)
    # A significand that was rounded up to a power of two carries into the exponent.
    fields = ((exponents + _TINY_BIAS - 1) << (_TINY_BITS - 1)) + significands
    words: Array = (fields << 5) + _TINY_SHIFT - np.where(weights < 0, 1 << 31, 0)
    return words
