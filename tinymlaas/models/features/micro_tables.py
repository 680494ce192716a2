"""Computes the tables of TFLM's audio micro front end, rounding exactly as its C code does.

TFLM computes them in float32, TensorFlow's operator partly in float64. A few weights of the filters
differ by 1 between the two, and so do some features.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.contract.front_ends.feature_keys import Definition
from tinymlaas.models.arrays import Array

_F = np.float32
# Where glibc 2.36's log1pf(hertz / 700) is not the nearest float, measured for the multiples of 10
# and of 15.625 Hz up to 8 kHz. These are the usual limits, and the bins at 8 and 16 kHz.
# A step is the distance between two neighbouring float32 values.
_A_STEP_ABOVE = (
    420, 510, 578.125, 640.625, 950, 970, 1030, 1078.125, 1328.125, 1360, 1609.375, 1610, 1750,
    2770, 2780, 2850, 3062.5, 3078.125, 3110, 3150, 3200, 3234.375, 3265.625, 3359.375, 3610, 3625,
    3920, 4150, 4200, 4203.125, 6609.375, 6660, 6750, 6812.5, 7010, 7030, 7031.25, 7120, 7375,
    7500, 7510, 7656.25, 7740, 7875,
)  # fmt: skip
_A_STEP_BELOW = (
    187.5, 400, 406.25, 440, 468.75, 484.375, 520, 860, 920, 968.75, 1187.5, 1340, 1470, 1562.5,
    2560, 2820, 2859.375, 2940, 3093.75, 3100, 3125, 3320, 3375, 3380, 3593.75, 3640, 3937.5, 4050,
    4109.375, 4190, 4234.375, 4625, 5150, 6510, 7296.875, 7530, 7593.75, 7765.625, 7780, 7828.125,
)  # fmt: skip


def hann_window(definition: Definition) -> Array:
    """Return the Hann window in 12-bit fixed point, sampled at half-integer positions."""
    float_type = _table_float_type(definition)
    step = _F(float_type(np.pi) * 2 / float_type(definition.window))
    angles = float_type(step) * (np.arange(definition.window, dtype=float_type) + 0.5)
    cosines = np.cos(angles.astype(np.float64)).astype(float_type)
    return _to_q12((0.5 - 0.5 * cosines).astype(_F).astype(float_type))


def mel_filter_weights(definition: Definition) -> Array:
    """Return the mel filter weights [bands, bins] in 12-bit fixed point."""
    float_type = _table_float_type(definition)

    def mels(hertz: Any) -> Any:
        hertz = np.asarray(hertz, _F)
        logs = _log1pf(hertz) if float_type is _F else np.log1p(hertz.astype(float_type) / 700)
        # The mel scale: 1127 ln(1 + hertz / 700).
        return (1127 * logs).astype(_F)

    points = definition.fft // 2
    (low, high) = mels([definition.low, definition.high])
    # The corners of the triangular filters are evenly spaced in mels.
    corners = low + (high - low) / _F(definition.bands + 1) * np.arange(
        definition.bands + 2, dtype=_F
    )
    hertz_per_bin = _F(definition.sample_rate / 2 / points)
    # Bins that are up to half a bin above `low` are left out.
    bins = np.arange(int(float_type(1.5) + _F(definition.low) / hertz_per_bin), points)
    bin_mels = mels(bins.astype(_F) * hertz_per_bin)
    # Between two corners, a bin lies on the falling side of one band and the rising side of the
    # next.
    interval = np.searchsorted(corners[1:], bin_mels)
    bins, bin_mels, interval = (
        part[interval <= definition.bands] for part in (bins, bin_mels, interval)
    )
    falling = (
        (corners[interval + 1] - bin_mels) / (corners[interval + 1] - corners[interval])
    ).astype(float_type)
    # The first and the last row take the sides that belong to no band, and are dropped.
    matrix = np.zeros((definition.bands + 2, points), np.int16)
    matrix[interval, bins], matrix[interval + 1, bins] = _to_q12(falling), _to_q12(1 - falling)
    return matrix[1:-1]


def pcan_gain_table(definition: Definition, fraction_bits: int) -> Array:
    """Return the automatic gain (PCAN) table: value, slope and curvature per octave of noise.

    PCAN is per-channel amplitude normalisation. The noise has `fraction_bits` after the point.
    """
    # The gain is (noise + offset) ** -strength. Each octave gets the parabola start + slope x +
    # curvature x² through its gains at x = 0, 1/2 and 1.
    octave_starts = np.array([0, *(1 << bits for bits in range(32))])
    noise_points = np.stack(
        [octave_starts, octave_starts + octave_starts // 2, 2 * octave_starts]
    ).astype(_F)
    levels = noise_points / _F(2.0**fraction_bits) + _F(definition.pcan_offset)
    powers = (levels.astype(np.float64) ** float(_F(-definition.pcan_strength))).astype(_F)
    start, middle, end = np.minimum(powers * _F(1 << definition.gain_bits) + 0.5, 32767).astype(
        np.int64
    )
    slope = 4 * (middle - start) - (end - start)
    return np.stack([start, slope, end - start - slope], axis=1).astype(np.int16)


def _table_float_type(definition: Definition) -> Any:
    return _F if definition.tables == "tflm" else np.float64


def _to_q12(values: Array) -> Array:
    return np.asarray(np.floor(values * 4096 + 0.5), np.int16)


def _log1pf(hertz: Array) -> Array:
    """Return log(1 + hertz / 700) in float32, reproducing the measured rounding errors of glibc."""
    nearest = np.log1p((hertz / _F(700)).astype(np.float64)).astype(_F)
    steps = np.isin(hertz, _A_STEP_ABOVE).astype(np.int32) - np.isin(hertz, _A_STEP_BELOW)
    # Adding 1 to the bits of a positive float gives the next larger float.
    return np.asarray((nearest.view(np.int32) + steps).view(_F))
