"""TFLite's integer arithmetic, as its quantisation specification and gemmlowp define it.

Values are Python's integers or int64, so nothing overflows. The C kernels compute the same.
"""

from __future__ import annotations

import math
from typing import Any, TypeVar

import numpy as np

from tinymlaas.models.arrays import Array

_INT32_MIN, _INT32_MAX = -(1 << 31), (1 << 31) - 1
MAX_SHIFT = 30  # bits by which TFLite shifts an int32 to the left at most
Integers = TypeVar("Integers", int, Array)


class UnusableScale(ValueError):
    """A ratio of scales that no multiplier and shift can represent."""


def saturate32(value: int) -> int:
    """Return `value` limited to int32."""
    return max(_INT32_MIN, min(_INT32_MAX, value))


def round_half_away(values: Any) -> Any:
    """Round to whole numbers in float64, with halves away from zero, as C's ``round`` does."""
    fraction, integer_part = np.modf(np.asarray(values, np.float64))
    return integer_part + np.trunc(2 * fraction)  # exact, where adding 0.5 first could round


def quantize_multiplier(real: float, max_shift: int = MAX_SHIFT) -> tuple[int, int]:
    """Return (multiplier, shift) with real ≈ multiplier / 2^31 × 2^shift.

    The multiplier lies in [2^30, 2^31) or is 0. Values below 2^-32 become (0, 0).

    Raises:
        UnusableScale: `real` is negative, not a number, or needs a shift of more than `max_shift`.
    """
    if real == 0.0:
        return 0, 0
    if not 0 < real < math.inf:
        raise UnusableScale(f"the ratio of its scales is {real:g}, not a positive number")
    fraction, shift = math.frexp(real)
    fixed = (int(fraction * (1 << 32)) + 1) >> 1  # halves up
    if fixed == 1 << 31:
        fixed //= 2
        shift += 1
    if shift < -31:
        return 0, 0
    if shift > max_shift:
        raise UnusableScale(f"the ratio of its scales is {real:g}, so 2^{max_shift} or more")
    return fixed, shift


def doubling_high_mul(a: int, b: int) -> int:
    """Return round(a × b / 2^31), halves up, saturated at INT32_MAX (both INT32_MIN)."""
    return min((a * b + (1 << 30)) >> 31, _INT32_MAX)


def rounding_shift_right(value: Integers, exponent: Integers | int) -> Integers:
    """Return value / 2^exponent rounded to nearest, halves away from zero."""
    mask = (1 << exponent) - 1
    # Round up if the remainder is at least a half; for a negative value, if it is more than that.
    return (value >> exponent) + ((value & mask) > (mask >> 1) + (value < 0))


def requantize(values: Array, multiplier: Array | int, shift: Array | int) -> Array:
    """Return TFLite's MultiplyByQuantizedMultiplier with two roundings, as TFLM computes it."""
    # A positive shift is applied before the multiplication by multiplier / 2^31, and a negative
    # one after it.
    left = np.maximum(shift, 0, dtype=np.int64)
    shifted = (values << left).astype(np.int32).astype(np.int64)  # wraps, as on the device
    high: Array = (shifted * multiplier + (1 << 30)) >> 31
    return rounding_shift_right(high, np.asarray(left - shift))


def reduce_multiplier(multiplier: int) -> int:
    """Return the 15 bits of a multiplier that TFLite uses with 64-bit accumulators."""
    return min((multiplier + (1 << 15)) >> 16, (1 << 15) - 1)
