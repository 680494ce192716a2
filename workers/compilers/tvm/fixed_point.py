"""TensorFlow Lite Micro's integer arithmetic, as expressions of TIR, TVM's language for loops.

`tinymlaas.compiler.layers.arithmetic` has the same for NumPy. All values here are int32.
An expression is written out wherever it is used, so each formula uses its operands sparingly.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from tvm import tirx

from tinymlaas.workers.compilers.tvm.schedule.terms import Expr


def to_int32(value: Expr | int) -> Expr:
    """Return a number, or an expression of any integer type, as an expression of int32."""
    if isinstance(value, int | np.integer):
        return tirx.const(int(value), "int32")
    return value.astype("int32")


def clamp(value: Expr, low: int, high: int) -> Expr:
    """Return `value` limited to the range from `low` to `high`."""
    return tirx.min(tirx.max(value, to_int32(low)), to_int32(high))


def shift_left(value: Expr, bits: Expr) -> Expr:
    """Return value × 2^bits, of which int32 keeps the low bits.

    C cannot shift a negative number. Unsigned numbers would not help: TVM assumes that their cast
    back to int32 is never negative, and drops the clamp that follows.
    """
    return (value.astype("int64") * (to_int32(1) << bits).astype("int64")).astype("int32")


def doubling_high_mul(a: Expr, b: Expr) -> Expr:
    """Return round(a × b / 2^31), halves up. The operands must not both be -2^31."""
    product = a.astype("int64") * b.astype("int64")
    return ((product + tirx.const(1 << 30, "int64")) >> tirx.const(31, "int64")).astype("int32")


def shift_right_halves_up(value: Expr, bits_less_one: Expr) -> Expr:
    """Return round(value / 2^bits), halves up, for at least one bit. No step can overflow."""
    return ((value >> bits_less_one) + 1) >> 1


def rescale(
    value: Expr, multiplier: Expr, shift: Expr, shifts: Any, *, signed: bool = True
) -> Expr:
    """Return TFLite's MultiplyByQuantizedMultiplier, which rounds twice.

    The result is value × multiplier / 2^31 × 2^shift. `shifts` are all values that `shift` can
    have. Unless it is `signed`, a negative result may be one too large, but never exceeds 0.
    """
    right = -shift
    if np.max(shifts) > 0:
        value = shift_left(value, tirx.max(shift, 0))
    high = doubling_high_mul(value, multiplier)
    if np.min(shifts) >= 0:
        return high
    # Halves round away from zero, so a negative number first gets -1.
    nudged = high + (value >> 31) if signed else high
    if np.max(shifts) < 0:
        return shift_right_halves_up(nudged, right - 1)
    return tirx.if_then_else(right > 0, shift_right_halves_up(nudged, right - 1), high)


def rescale_by(value: Expr, multiplier: int, shift: int) -> Expr:
    """Return `rescale` with a constant `multiplier` and `shift`."""
    return rescale(value, to_int32(multiplier), to_int32(shift), shift)
