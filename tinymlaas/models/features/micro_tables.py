"""The tables of the micro front end, with the roundings of the C that makes them at its start.

TFLM computes them in float32, TensorFlow's operator partly in float64. A few weights of the filters
differ by 1 between the two, and so do some features.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.contract.feature_keys import Definition
from tinymlaas.models.arrays import Array

_F = np.float32
# fdlibm's ln 2 in two parts, and its series of (log((1 + s) / (1 − s)) − 2s) / s in s².
_LN2 = _F(0.69313812256), _F(9.0580006145e-06)
_SERIES = (0.1479819864, 0.15313838422, 0.1818357259, 0.22222198546, 0.28571429849, 0.4, 2 / 3)


def window(found: Definition) -> Array:
    """Return the Hann window in 4,096ths, sampled between its whole places."""
    real = _precision(found)
    step = _F(real(np.pi) * 2 / real(found.window))
    angles = real(step) * (np.arange(found.window, dtype=real) + 0.5)
    cosines = np.cos(angles.astype(np.float64)).astype(real)
    return _twelve_bits((0.5 - 0.5 * cosines).astype(_F).astype(real))


def filters(found: Definition) -> Array:
    """Return the weights [bands, bins] in 4,096ths."""
    real = _precision(found)

    def mels(hertz: Any) -> Any:
        ratio = np.asarray(hertz, _F).astype(real) / real(700)
        return (1127 * (_log1p(ratio) if real is _F else np.log1p(ratio))).astype(_F)

    points, (low, high) = found.fft // 2, mels([found.low, found.high])
    corners = low + (high - low) / _F(found.bands + 1) * np.arange(found.bands + 2, dtype=_F)
    each = _F(found.sample_rate / 2 / points)
    bins = np.arange(int(real(1.5) + _F(found.low) / each), points)
    places = mels(bins.astype(_F) * each)
    side = np.searchsorted(corners[1:], places)  # a bin falls in the band before, and rises in this
    bins, places, side = (part[side <= found.bands] for part in (bins, places, side))
    falling = ((corners[side + 1] - places) / (corners[side + 1] - corners[side])).astype(real)
    matrix = np.zeros((found.bands + 2, points), np.int16)
    matrix[side, bins], matrix[side + 1, bins] = _twelve_bits(falling), _twelve_bits(1 - falling)
    return matrix[1:-1]


def gains(found: Definition, fraction_bits: int) -> Array:
    """Return value, slope and curvature of the gain, for noise levels of 0 to 32 bits."""
    first = np.array([0, *(1 << bits for bits in range(32))])
    ends = np.stack([first, first + first // 2, 2 * first]).astype(_F)
    levels = ends / _F(2.0**fraction_bits) + _F(found.pcan_offset)
    powers = (levels.astype(np.float64) ** float(_F(-found.pcan_strength))).astype(_F)
    start, middle, end = np.minimum(powers * _F(1 << found.gain_bits) + 0.5, 32767).astype(np.int64)
    slope = 4 * (middle - start) - (end - start)
    return np.stack([start, slope, end - start - slope], axis=1).astype(np.int16)


def _precision(found: Definition) -> Any:
    return _F if found.tables == "tflm" else np.float64


def _twelve_bits(values: Array) -> Array:
    return np.asarray(np.floor(values * 4096 + 0.5), np.int16)


def _log1p(x: Array) -> Array:
    """Return ``log1pf`` of x ≥ 0 with the last bit that it has in newlib and in glibc before 2.41.

    Both have it from fdlibm: 1 + x is 2^k × (1 + f), and `lost` is what rounding took from it.
    """
    whole, small = 1 + x, x < _F(0.41422)
    fraction, k = np.frexp(whole)
    lost = np.where(k > 1, 1 - (whole - x), x - (whole - 1)) / whole
    low = fraction.view(np.int32) < 0x3F3504F7
    f = np.where(small, x, np.where(low, 2 * fraction, fraction) - 1)
    k, lost = np.where(small, 0, k - low).astype(_F), np.where(small, 0, lost)
    half_square, s, series = 0.5 * f * f, f / (2 + f), np.zeros_like(f)
    for term in _SERIES:
        series = s * s * (_F(term) + series)
    rest = s * (half_square + series) + (k * _LN2[1] + lost)
    return np.asarray(k * _LN2[0] - ((half_square - rest) - f))
