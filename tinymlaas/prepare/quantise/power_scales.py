"""Chooses scales of weights with which the vector unit of an ESP32-S3 or P4 only has to shift.

A channel's sums are multiplied by the input's scale times the weights' scale over the output's. A
coarser scale of the weights makes that a power of two, and costs them up to one bit. The product
is kept just below the power, where the first of TFLite's two roundings changes nothing.

`compiler.packers.pie_shifts` decides by itself which layers it can shift. The limits here only keep
a layer from paying for scales that it cannot use.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.device import VectorUnit
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Affine

_LANES = 16
_MAX_SHIFT = 14
# How much longer than the shortest a shift may be among 16 channels. Each further bit costs the S3
# three instructions. The other channels get coarser scales, but still finer ones than that channel.
_MAX_SPREAD = {VectorUnit.ESP32_S3: 2, VectorUnit.ESP32_P4: 6}
_S3_MAX_SUM = 1 << 19
_MARGIN = 512  # for the roundings of the bias, and of weights that lie at a half


def choose_power_scales(
    rows: Array, bias: Array, scales: Array, source: Affine, output_scale: float, unit: VectorUnit
) -> Array | None:
    """Return float32 scales no finer than `scales`; None if `unit` would not gain from them.

    `rows` has each channel's real weights, and `source` is the quantisation of the layer's input.
    """
    ratio = output_scale / float(source.scale)
    # The multiplier has 31 bits, and must not be rounded up to the power.
    below = np.float32(ratio)
    while float(below) > ratio * (1 - 2.0**-30):
        below = np.nextafter(below, np.float32(0))

    def find_overflows(shifts: Array) -> Array:
        """Return the channels whose sums may exceed the 20 bits of the S3's lanes."""
        steps = float(below) * 2.0**-shifts
        integers = np.rint(rows / steps[:, None])
        first_sums = bias / (float(source.scale) * steps) - source.zero_point * integers.sum(axis=1)
        reach = np.abs(first_sums) + 128 * np.abs(integers).sum(axis=1) + 2.0**shifts + _MARGIN
        return np.asarray((reach >= _S3_MAX_SUM) & (unit is VectorUnit.ESP32_S3))

    shifts = _limit_spread(np.floor(np.log2(ratio / scales)).clip(max=_MAX_SHIFT), unit)
    # A channel that overflows gives up one more bit. If that is not enough, the layer is too long.
    shifts = _limit_spread(shifts - find_overflows(shifts), unit)
    if shifts.min() < 1 or find_overflows(shifts).any():
        return None
    return np.asarray(below * 2.0**-shifts, np.float32)


def _limit_spread(shifts: Array, unit: VectorUnit) -> Array:
    """Return `shifts`, of which none is too long for the shortest among its 16 channels."""
    shortest = np.minimum.reduceat(shifts, np.arange(0, len(shifts), _LANES))
    return np.minimum(shifts, shortest.repeat(_LANES)[: len(shifts)] + _MAX_SPREAD[unit])
