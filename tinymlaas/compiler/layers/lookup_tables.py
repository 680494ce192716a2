"""Tables of 256 entries for functions of one int8 element, equal to TFLM's results to the bit."""

from __future__ import annotations

import math

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.layers import ReluS16Layer, fixed_point
from tinymlaas.compiler.layers.arithmetic import (
    UnusableScale,
    quantize_multiplier,
    reduce_multiplier,
    requantize,
    round_half_away,
    rounding_shift_right,
)
from tinymlaas.compiler.layers.scales import RANGES, input_radius, ratio
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Affine

Table = NDArray[np.int8]
_INPUT_BITS = 4  # the integer bits of the fixed-point input of logistic and tanh
_ROOT_BITS = 20  # the fraction bits of an inverse square root before it is rescaled
_INT16_MIN, _INT16_MAX = RANGES[DType.INT16]
EVERY_INT8 = np.arange(-128, 128, dtype=np.int64)


def relu_table(slopes: ReluS16Layer, source: Affine, target: Affine) -> Table:
    """Return the int8 lookup table of RELU, RELU6 or LEAKY_RELU."""
    steps = EVERY_INT8 - source.zero_point
    # The factor for negative inputs is stored without its sign; `falling` says that it had one.
    below = requantize(steps, *slopes.negative) * (-1 if slopes.falling else 1)
    scaled = np.where(steps >= 0, requantize(steps, *slopes.positive), below)
    return np.clip(scaled + target.zero_point, slopes.low, slopes.high).astype(np.int8)


def logistic_or_tanh_table(kind: str, source: Affine, target: Affine) -> Table:
    """Return the int8 lookup table of LOGISTIC (output scale 1/256) or TANH (output
    scale 1/128).
    """
    # These shifts turn a result in Q0.31 into steps of 1/128 and of 1/256.
    function, bits = (fixed_point.tanh, 24) if kind == "tanh" else (fixed_point.logistic, 23)
    multiplier, shift = quantize_multiplier(
        float(source.scale) * 2 ** (31 - _INPUT_BITS), max_shift=31
    )
    steps = EVERY_INT8 - source.zero_point
    results = [function(raw, _INPUT_BITS) for raw in requantize(steps, multiplier, shift).tolist()]
    inside = np.clip(rounding_shift_right(np.array(results), bits) + target.zero_point, -128, 127)
    # Inputs that do not fit the fixed-point format saturate.
    beyond = np.where(steps > 0, 127, -128)
    return np.where(abs(steps) < input_radius(_INPUT_BITS, shift), inside, beyond).astype(np.int8)


def hard_swish(source: Affine, target: Affine) -> Table:
    """Return the int8 lookup table of HARD_SWISH, computed in 16-bit fixed point.

    Raises:
        UnusableScale: the output scale is too small for the input's.
    """
    # The function is x × relu6(x + 3) / 6. Inputs are first multiplied by 128, for precision.
    # `gate` is x / 3 in Q0.15, saturated, so the second factor is (gate + 1) / 2.
    output_multiplier, output_exponent = quantize_multiplier(ratio(source, target, 1 / 128))
    if output_exponent > 0:
        raise UnusableScale("its output scale is too small for its input scale")
    gate_multiplier, exponent = quantize_multiplier(float(source.scale) / 128 / (3 / 32768))
    steps = (EVERY_INT8 - source.zero_point) * 128
    if exponent > 0:
        gate = np.clip(steps << (exponent - 1), _INT16_MIN, _INT16_MAX)
        gate = np.clip(_high_mul16(gate, gate_multiplier) << 1, _INT16_MIN, _INT16_MAX)
    else:
        gate = rounding_shift_right(_high_mul16(steps, gate_multiplier), -exponent)
    product = ((gate + (1 << 15)) >> 1) * _high_mul16(steps, output_multiplier)
    truncated: Array = np.sign(product) * (abs(product) >> 15)
    results = rounding_shift_right(truncated, -output_exponent) + target.zero_point
    return np.clip(results, -128, 127).astype(np.int8)


def _high_mul16(values: Array, multiplier: int) -> Array:
    """Return `values` times the Q0.31 `multiplier`, which is first cut to Q0.15; rounded."""
    return (values * reduce_multiplier(multiplier) + (1 << 14)) >> 15


def abs_table(source: Affine, target: Affine) -> Table:
    """Return the int8 lookup table of ABS."""
    sizes = abs(EVERY_INT8 - source.zero_point)
    scaled = requantize(sizes, *quantize_multiplier(ratio(source, target)))
    return np.clip(scaled + target.zero_point, -128, 127).astype(np.int8)


def rsqrt_table(source: Affine, target: Affine) -> Table:
    """Return the int8 lookup table of RSQRT. Inputs ≤ 0 give 127; TFLM fails on negative ones."""
    steps = EVERY_INT8 - source.zero_point
    multipliers, shifts = np.array([fixed_point.inverse_sqrt(n) for n in steps.tolist()]).T
    roots = requantize(np.ones_like(steps), multipliers, shifts + _ROOT_BITS)
    multiplier, shift = quantize_multiplier(1 / (math.sqrt(source.scale) * float(target.scale)))
    if shift - _ROOT_BITS < -31:
        raise UnusableScale("its output scale is too large for its input scale")
    scaled = requantize(roots, multiplier, shift - _ROOT_BITS) + target.zero_point
    return np.where(steps > 0, np.clip(scaled, -128, 127), 127).astype(np.int8)


def quantise_to_table(results: Array, target: Affine) -> Table:
    """Quantise a function's 256 float32 `results` to an int8 lookup table, as LUTPopulate does.

    NaN becomes the lowest value.
    """
    with np.errstate(all="ignore"):
        steps = np.nan_to_num(results * (np.float32(1) / target.scale), nan=-256).clip(-256, 256)
    return np.asarray(np.clip(round_half_away(steps) + target.zero_point, -128, 127), np.int8)
