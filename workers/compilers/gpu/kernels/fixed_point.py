"""TFLite's fixed-point arithmetic in GPU kernels, to the bit.

Qm.n is a fixed-point number with m integer and n fractional bits.
"""

from __future__ import annotations

from tinymlaas.workers.compilers.gpu.language.expressions import (
    MAX_INT32,
    Expr,
    Index,
    as_expr,
    call,
    select,
    to_int,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel

# The first estimate of Newton's division is 48/17 - 32/17 × d. These are in Q2.29.
_48_OVER_17 = 1515870810
_MINUS_32_OVER_17 = -1010580540
_HALF_ROOT_OF_TWO = 1518500250  # in Q0.31


def multiply_high(k: GpuKernel, a: Expr, b: Index) -> Expr:
    """Return a × b / 2^31, with halves rounded up."""
    return k.let(call("high_product", a, b))


def shift_rounding(k: GpuKernel, value: Expr, bits: Index) -> Expr:
    """Return `value` / 2^`bits`, with halves rounded away from zero."""
    value = k.let(value)
    if isinstance(bits, Expr):
        bits = k.let(bits)
        mask = k.let(as_expr(MAX_INT32) >> 31 - bits)
    elif bits:
        mask = as_expr((1 << bits) - 1)
    else:
        return value
    # Add 1 if the bits shifted out are at least a half. For a negative value, `value >> 31` is -1,
    # and they must be more than a half.
    return k.let((value >> bits) + to_int((value & mask) > (mask >> 1) - (value >> 31)))


def rescale(k: GpuKernel, value: Expr, multiplier: Index, shift: Index) -> Expr:
    """Return `value` × `multiplier` / 2^31 × 2^`shift`, rounded twice as in TFLite."""
    if isinstance(shift, Expr):
        product = multiply_high(k, value << call("max", shift, 0), multiplier)
        return shift_rounding(k, product, call("max", -shift, 0))
    product = multiply_high(k, value << max(int(shift), 0), multiplier)
    return shift_rounding(k, product, max(-int(shift), 0))


def invert(k: GpuKernel, half: Expr) -> Expr:
    """Return 1 / (2 × `half`) for `half` in [1/2, 1), both Q0.31, by Newton's iteration."""
    estimate = k.let(multiply_high(k, half, _MINUS_32_OVER_17) + _48_OVER_17)
    for _ in range(3):
        error = (1 << 29) - multiply_high(k, half, estimate)
        # A product of two Q2.29 numbers is Q4.27; the factor 4 makes it Q2.29 again.
        estimate = k.let(estimate + multiply_high(k, estimate, error) * 4)
    # Halving, and converting Q2.29 to Q0.31, together are one left shift. 1.0 saturates.
    return k.let(select(estimate >= 1 << 30, MAX_INT32, estimate << 1))


def invert_root(k: GpuKernel, number: Expr) -> tuple[Expr, Expr]:
    """Return the multiplier and shift of 1 / sqrt(`number`), by the steps of `inverse_sqrt`."""
    is_large = k.let(number >= 1 << 29)
    reduced = k.let(select(is_large, number >> 2, call("max", number, 2)))
    # Shifting by so many pairs of bits gives a number in [2^27, 2^29).
    pairs = k.let(sum(to_int(reduced < 1 << bit) for bit in range(3, 29, 2)))
    half = shift_rounding(k, reduced << pairs * 2 >> 1, 1)
    # Newton's iteration on Q3.28: x becomes 3/2 × x - `half` × x³.
    estimate = k.let(1 << 28)
    for _ in range(5):
        square = multiply_high(k, estimate, estimate)
        cube = _shift_saturating(k, multiply_high(k, square, estimate), 6)
        step = multiply_high(k, estimate, 3 << 27) - multiply_high(k, half, cube)
        estimate = _shift_saturating(k, k.let(step), 3)
    shift = k.let(pairs - to_int(is_large) - 11)
    multiplier = multiply_high(k, estimate, _HALF_ROOT_OF_TWO) << call("max", shift, 0)
    return (
        k.let(select(number > 1, multiplier, MAX_INT32)),
        k.let(select(number > 1, call("min", shift, 0), 0)),
    )


def _shift_saturating(k: GpuKernel, value: Expr, bits: int) -> Expr:
    """Return the positive `value` × 2^`bits`, or the largest int32 if that is less."""
    return k.let(select(value > MAX_INT32 >> bits, MAX_INT32, value << bits))
