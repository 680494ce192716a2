"""The fixed-point arithmetic of TFLM and gemmlowp (fixedpoint.h), on arrays of int64.

Qn is a number of 32 bits, n of them before the point.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import numpy as np

from tinymlaas.models.integer_interpreter.reader import DeclaredTensor, require

ONE = 2**31 - 1
"""What stands for 1 in Q0."""
# By the numbers of ActivationFunctionType in schema.fbs: none, ReLU, ReLU from -1 to 1, ReLU6.
_FUSED_RANGES = {0: (-np.inf, np.inf), 1: (0, np.inf), 2: (-1, 1), 3: (0, 6)}


def round_half_away(values: Any) -> Any:
    """Round as C's `round` does, to float64."""
    wide = np.asarray(values, np.float64)
    return np.copysign(np.floor(np.abs(wide) + 0.5), wide)


def clamp(values: Any, low: Any, high: Any) -> Any:
    """Do what `np.clip` does, in a fraction of its time for small arrays."""
    return np.minimum(np.maximum(values, low), high)


def multiply_high(a: Any, b: Any, bits: int = 31) -> Any:
    """Return a · b / 2^bits, with halves rounded upwards."""
    return (np.multiply(a, b, dtype=np.int64) + (1 << bits - 1)) >> bits


def shift_right(values: Any, bits: Any) -> Any:
    """Divide by 2^bits, with halves rounded away from zero."""
    return (values + (np.int64(1) << bits >> 1) - ((values < 0) & (bits > 0))) >> bits


def shift_left(values: Any, bits: int) -> Any:
    """Multiply by 2^bits, and saturate to 32 bits."""
    return clamp(values << bits, -ONE - 1, ONE)


def divide_towards_zero(values: Any, divisor: Any) -> Any:
    """Divide as C does, by a positive `divisor`."""
    return np.sign(values) * (np.abs(values) // divisor)


def bit_length(values: Any) -> Any:
    """Return the number of binary digits of each positive integer."""
    return np.frexp(values)[1].astype(np.int64)


class Multiplier:
    """Real factors as `mantissa` / 2^31 · 2^`exponent`, which multiply integers when called."""

    def __init__(self, mantissa: Any, exponent: Any) -> None:
        """Take one factor, or one for each channel."""
        self.mantissa = np.int64(mantissa)
        self.exponent = np.int64(exponent)
        # A positive exponent is a left shift before the product, and a negative one a right shift
        # after it. `_half` is added to round that right shift.
        self._left = np.maximum(self.exponent, 0) if np.any(self.exponent > 0) else None
        self._right = np.maximum(-self.exponent, 0)
        self._half = 1 << self._right >> 1
        self._shifts = self._right > 0  # for which channels there is a right shift to round

    @classmethod
    def from_real(cls, real: Any) -> Multiplier:
        """Return the nearest multiplier; factors below 2^-32 become 0."""
        require(np.isfinite(real).all(), "with a scale that is not finite")
        fraction, exponent = np.frexp(np.asarray(real, np.float64))
        mantissa = round_half_away(fraction * 2**31).astype(np.int64)
        # Rounding up may reach 2^31, which int32 lacks. Then halve it, and raise the exponent.
        carry = mantissa == 2**31
        mantissa = np.where(carry, 2**30, mantissa)
        exponent = exponent + carry
        return cls(mantissa * (exponent >= -31), exponent * (exponent >= -31))

    def __call__(self, values: Any) -> Any:
        """Multiply 32-bit `values` by this factor. Like TFLM, it rounds twice."""
        if self._left is not None:
            values = np.left_shift(values, self._left, dtype=np.int64).astype(np.int32)
        high = multiply_high(values, self.mantissa)
        return (high + self._half - ((high < 0) & self._shifts)) >> self._right

    def multiply_wide(self, values: Any) -> Any:
        """Multiply 48-bit `values` by this factor, cut to 15 bits; round once, and return int32."""
        bits = 15 - self.exponent
        return ((values * self.short_mantissa + (1 << bits >> 1)) >> bits).astype(np.int32)

    @property
    def short_mantissa(self) -> Any:
        """The 32-bit mantissa, rounded to its upper 16 bits."""
        return np.minimum((self.mantissa + 2**15) >> 16, 2**15 - 1)


def activation_limits(output: DeclaredTensor, activation: int) -> tuple[int, int]:
    """Return the least and greatest integers that a fused `activation` lets through."""
    require(activation in _FUSED_RANGES, "with this fused activation")
    if not activation:
        return output.limits
    ends = np.array(_FUSED_RANGES[activation], np.float32)
    steps = round_half_away(ends / np.float32(output.scale) if output.scales.size else ends)
    low, high = clamp(steps + output.zero_point, *output.limits)
    return int(low), int(high)


def make_saturator(output: DeclaredTensor, activation: int = 0) -> Callable[[Any], Any]:
    """Return a function that adds the `output`'s zero point and clamps to the `activation`."""
    low, high = map(np.int64, activation_limits(output, activation))
    zero_point = np.int64(output.zero_point)
    dtype = np.dtype(output.type)
    return lambda steps: clamp(steps + zero_point, low, high).astype(dtype)


def _to_fixed(real: float, integer_bits: int = 0) -> int:
    return round(math.ldexp(real, 31 - integer_bits))


def exp_of_negative(x: Any, integer_bits: int) -> Any:
    """Return e^x for x ≤ 0, in 32-bit fixed point.

    `x` has `integer_bits` (at most 5) before the binary point, and the result has none.
    """
    # Split x into a `fraction` from -1/4 up to 0, and a whole number of quarters.
    quarter = 1 << 29 - integer_bits
    fraction = (x & quarter - 1) - quarter
    # Taylor's series of degree 4 around -1/8 gives the last quarter, and factors give the rest.
    t = (fraction << integer_bits) + _to_fixed(1 / 8)
    t2 = multiply_high(t, t)
    higher = shift_right(multiply_high(t2, t2), 2) + multiply_high(t2, t)
    series = t + shift_right(multiply_high(higher, _to_fixed(1 / 3)) + t2, 1)
    centre = _to_fixed(math.exp(-1 / 8))
    result = centre + multiply_high(centre, series)
    quarters = (fraction - x) // quarter
    for bit in range(integer_bits + 2):
        scaled = multiply_high(result, _to_fixed(math.exp(-(2**bit) / 4)))
        result = np.where(quarters >> bit & 1, scaled, result)
    return np.where(x == 0, ONE, result)


def two_over_one_plus(x: Any) -> Any:
    """Return 2 / (1 + x) in Q2, for x from 0 to 1 in Q0, by three steps of Newton's method."""
    # Newton-Raphson division for d = (1 + x) / 2. The first estimate of 1 / d is the usual line
    # 48/17 − 32/17 × d, and each step adds estimate × (1 − d × estimate).
    half_denominator = (x + ONE + 1) >> 1
    estimate = _to_fixed(48 / 17, 2) + multiply_high(half_denominator, _to_fixed(-32 / 17, 2))
    for _ in range(3):
        error = _to_fixed(1, 2) - multiply_high(half_denominator, estimate)
        estimate = estimate + shift_left(multiply_high(estimate, error), 2)
    return estimate


def inverse_square_root(values: Any) -> Multiplier:
    """Return 1 / √n for integers n below 2^29, by five steps of Newton's method; 1 for n = 0."""
    n = np.maximum(values, 2)
    # Shift n left by pairs of bits to a fixed range: each pair doubles its root. The exponent of
    # the result undoes that. `estimate` and `half` (n / 2) are in Q3.
    pairs = (31 - bit_length(n)) // 2 - 1
    half = shift_right(n << 2 * pairs >> 1, 1)
    estimate = _to_fixed(1, 3)
    for _ in range(5):
        # y ← 1.5 y − (n / 2) y³. The left shifts bring the products, in Q9 and Q6, back to Q3.
        cube = shift_left(multiply_high(multiply_high(estimate, estimate), estimate), 6)
        step = multiply_high(_to_fixed(1.5, 3), estimate) - multiply_high(half, cube)
        estimate = shift_left(step, 3)
    mantissa = multiply_high(estimate, _to_fixed(math.sqrt(0.5))) << np.maximum(pairs - 11, 0)
    return Multiplier(np.where(values > 1, mantissa, ONE), np.minimum(pairs - 11, 0) * (values > 1))
