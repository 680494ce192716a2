"""Exponential, logistic, tanh and roots in 32-bit fixed point, as gemmlowp and TFLite define them.

Qn.m stands for a value as the integer value × 2^m, with n integer bits. Functions take n as an
argument and return Q0.31. The C code in `softmax/nn_exp.h` has the same exponential.
"""

from __future__ import annotations

from tinymlaas.compiler.layers.arithmetic import doubling_high_mul, rounding_shift_right, saturate32

_ONE = (1 << 31) - 1  # the largest Q0.31 stands for 1
_EXP_CENTRE = 1895147668  # exp(-1/8)
_THIRD = 715827883  # 1/3 in Q0.31
_HALF_ROOT_2 = 1518500250  # √2 / 2 in Q0.31
_POWERS = (1672461947, 1302514674, 790015084, 290630308, 39332535, 720401, 242)  # exp(-2^k), k ≥ -2
_FIRST_POWER_EXPONENT = -2  # the k of the first entry of `_POWERS`
_INVERSE_OF_ZERO = -1515870788  # what `divide` multiplies by if the divisor is 0
# In Q2.29. Newton's method for 1 / d starts from the estimate 48/17 − 32/17 × d.
FORTY_EIGHT_OVER_17 = 1515870810
MINUS_32_OVER_17 = -1010580540


def exp_negative(value: int, integer_bits: int) -> int:
    """Return exp(value) in Q0.31, for a fixed-point value ≤ 0 with `integer_bits`."""
    if value == 0:
        return _ONE
    fraction_bits = 31 - integer_bits
    quarter = 1 << (fraction_bits - 2)
    fraction = (value & (quarter - 1)) - quarter
    result = _exp_on_quarter_interval(saturate32(fraction << integer_bits))
    # The rest is a whole number of quarters. Each of its set bits contributes one factor.
    rest = fraction - value
    for k, power in enumerate(_POWERS):
        if integer_bits > k + _FIRST_POWER_EXPONENT and rest & (quarter << k):
            result = doubling_high_mul(result, power)
    return result


def _exp_on_quarter_interval(value: int) -> int:
    """Return exp(value) for value in [-1/4, 0) as Q0.31."""
    # A Taylor series of the fourth order around -1/8.
    # Adding 2^28 adds 1/8. `tail` is then x²/2 + x³/6 + x⁴/24.
    x = value + (1 << 28)
    x2 = doubling_high_mul(x, x)
    x3 = doubling_high_mul(x2, x)
    x4 = doubling_high_mul(x2, x2)
    cubic = doubling_high_mul(rounding_shift_right(x4, 2) + x3, _THIRD)
    tail = rounding_shift_right(cubic + x2, 1)
    return _EXP_CENTRE + doubling_high_mul(_EXP_CENTRE, x + tail)


def _newton_reciprocal(value: int) -> int:
    """Return 2 / (1 + value) as Q2.29 for value in [0, 1] as Q0.31."""
    # Three steps of Newton's method, x += x × (1 − d × x), for d = (1 + value) / 2.
    half = (value + _ONE + 1) // 2
    x = FORTY_EIGHT_OVER_17 + doubling_high_mul(half, MINUS_32_OVER_17)
    for _ in range(3):
        error = (1 << 29) - doubling_high_mul(half, x)
        x += saturate32(doubling_high_mul(x, error) << 2)
    return x


def divide(value: int, divisor: int, multiplier: int, shift: int) -> int:
    """Return the rescaled quotient of TFLite's DIV; ``nn_divide.h`` explains the odd cases."""
    dividend = -value if divisor < 0 else value
    exponent = abs(divisor).bit_length() - 1
    # With |divisor| = (1 + f) × 2^exponent, `inverse` is 1 / (1 + f) in Q0.31.
    inverse = _INVERSE_OF_ZERO
    if divisor:
        inverse = saturate32(_newton_reciprocal((abs(divisor) << 31 - exponent) & _ONE) << 1)
    # Shift the dividend to the left as far as int32 allows, for precision; `right` undoes that.
    headroom = 31 - max(dividend, ~dividend).bit_length()
    scaled = doubling_high_mul(doubling_high_mul(dividend << headroom, inverse), multiplier)
    right = exponent + headroom - shift
    if right > 31:
        return (scaled >> right % 32) + (scaled >= 0)
    return rounding_shift_right(scaled, right)


def logistic(value: int, integer_bits: int) -> int:
    """Return 1 / (1 + exp(-value)) in Q0.31, for a fixed-point value with `integer_bits`."""
    if value == 0:
        return 1 << 30
    positive = saturate32(_newton_reciprocal(exp_negative(-abs(value), integer_bits)) << 1)
    return positive if value > 0 else _ONE - positive


def tanh(value: int, integer_bits: int) -> int:
    """Return the hyperbolic tangent in Q0.31 of a fixed-point value with `integer_bits`."""
    if value == 0:
        return 0
    # The same bits with one more integer bit stand for 2 |value|.
    x = _newton_reciprocal(exp_negative(-abs(value), integer_bits + 1))
    # tanh(v) = 2 / (1 + exp(−2v)) − 1, converted from Q2.29 to Q0.31.
    positive = saturate32((x - (1 << 29)) << 2)
    return positive if value > 0 else -positive


def inverse_sqrt(value: int) -> tuple[int, int]:
    """Return multiplier and shift of 1 / √value, for a whole number below 2^27."""
    if value <= 1:
        return _ONE, 0
    # Normalise the value by a power of 4, so that its root changes by a power of 2.
    pairs = (31 - value.bit_length()) // 2 - 1
    half = rounding_shift_right(value << 2 * pairs >> 1, 1)
    x = 1 << 28  # Q3.28
    for _ in range(5):  # Newton's method: x = 3/2 × x - half × x³
        cube = saturate32(doubling_high_mul(doubling_high_mul(x, x), x) << 6)
        x = saturate32((doubling_high_mul(3 << 27, x) - doubling_high_mul(half, cube)) << 3)
    x = doubling_high_mul(x, _HALF_ROOT_2)
    right = 11 - pairs
    return (x << -right, 0) if right < 0 else (x, -right)
