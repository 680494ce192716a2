"""Activation functions of the integer interpreter, which reproduces TFLM bit for bit.

Each is computed once for all values of its type, and then looked up. *Steps* are quantised integers
minus their zero point. Qn is a 32-bit fixed-point number with n bits before the binary point.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.integer_interpreter import fixed_point as fixed
from tinymlaas.models.integer_interpreter.fixed_point import Multiplier, make_saturator
from tinymlaas.models.integer_interpreter.reader import (
    INT8,
    QUANTISED_TYPES,
    DeclaredOperator,
    Kernel,
    require,
)
from tinymlaas.models.integer_interpreter.sigmoid_table import sigmoid_int16, tanh_int16

Function = Callable[[DeclaredOperator, Array], Any]
"""Computes a node's output from its input's steps from the zero point."""

# The codes of these activations in TFLite's schema.
_RELU = 1
_RELU6 = 3


def _prepare_table(function: Function, types: tuple[str, ...], node: DeclaredOperator) -> Kernel:
    """Return a kernel that looks `function` up in a table of all values of the input's type."""
    node.require_types(types, 0)
    x = node.input(0)
    # The cast wraps the upper half to negative values, so a negative index finds its own entry.
    every_value = np.arange(1 << np.iinfo(x.type).bits).astype(x.type)
    steps = x.subtract_zero_point(every_value)
    return np.asarray(function(node, steps)).astype(x.type).take


def _relu(node: DeclaredOperator, x: Array) -> Any:
    rescale = Multiplier.from_real(node.input(0).scale / node.output.scale)
    return make_saturator(node.output, _RELU)(rescale(x))


def _relu6(node: DeclaredOperator, x: Array) -> Any:
    source = node.input(0)  # TFLM ignores the output's quantisation
    return make_saturator(source, _RELU6)(x)


def _leaky_relu(node: DeclaredOperator, x: Array) -> Any:
    source = node.input(0).scale
    target = node.output.scale
    alpha = node.option("alpha")
    above = Multiplier.from_real(source / target)(x)
    below = Multiplier.from_real(source * abs(alpha) / target)(x) * int(np.sign(alpha))
    return make_saturator(node.output)(np.where(x >= 0, above, below))


def _abs(node: DeclaredOperator, x: Array) -> Any:
    rescale = Multiplier.from_real(node.input(0).scale / node.output.scale)
    return make_saturator(node.output)(rescale(np.abs(x)))


def _elu(node: DeclaredOperator, x: Array) -> Any:
    real = x.astype(np.float32) * np.float32(node.input(0).scale)
    below = np.exp(real, dtype=np.float64).astype(np.float32) - np.float32(1)
    scaled = np.where(real < 0, below, real) * (np.float32(1) / np.float32(node.output.scale))
    return make_saturator(node.output)(fixed.round_half_away(scaled))


def _hard_swish(node: DeclaredOperator, x: Array) -> Any:
    """Compute x · clamp((x + 3) / 6, 0, 1) in 16-bit fixed point, as TFLM's int8 kernel does."""
    # The input with 7 more fraction bits. `x_over_3` has 15, so it saturates at ±1.
    fine = x << 7
    fine_scale = node.input(0).scale / 128
    to_output = Multiplier.from_real(fine_scale / node.output.scale)
    to_x_over_3 = Multiplier.from_real(fine_scale / (3 / 2**15))
    require(to_output.exponent <= 0, "with so fine an output")
    exponent = int(to_x_over_3.exponent)
    # A positive exponent is applied in two saturating parts: all but one bit before the
    # multiplication, and the last bit after it.
    x_over_3 = fixed.clamp(fine << max(exponent - 1, 0), -(2**15), 2**15 - 1)
    x_over_3 = fixed.multiply_high(x_over_3, to_x_over_3.short_mantissa, 15)
    if exponent > 0:
        x_over_3 = fixed.clamp(x_over_3 * 2, -(2**15), 2**15 - 1)
    # (x / 3 + 1) / 2 is the clamped (x + 3) / 6.
    gate = (fixed.shift_right(x_over_3, max(-exponent, 0)) + 2**15) >> 1
    product = gate * fixed.multiply_high(fine, to_output.short_mantissa, 15)
    steps = fixed.shift_right(fixed.divide_towards_zero(product, 2**15), -to_output.exponent)
    return make_saturator(node.output)(steps)


def _logistic(node: DeclaredOperator, x: Array) -> Any:
    """Compute the sigmoid as TFLM does; int8 uses 1 / (1 + e^-|x|) and its symmetry."""
    if node.output.type == "int16":
        return sigmoid_int16(_rescale_for_table(node, x, exact_exponents=(-12,)))
    require(node.output.zero_point == -128, "with this zero point")
    q4, saturated = _rescale_to_q4(node, x)
    # 2 / (1 + e) in Q2, shifted left by 1, is 1 / (1 + e) in Q0. For x = 0, 2^30 is a half.
    sigmoid_of_abs = fixed.shift_left(
        fixed.two_over_one_plus(fixed.exp_of_negative(-np.abs(q4), 4)), 1
    )
    q0 = np.select([q4 > 0, q4 < 0], [sigmoid_of_abs, fixed.ONE - sigmoid_of_abs], 2**30)
    # From 31 fraction bits to the output's 8.
    steps = fixed.shift_right(q0, 23) - 128
    return np.where(saturated, np.where(x > 0, 127, -128), np.minimum(steps, 127))


def _tanh(node: DeclaredOperator, x: Array) -> Any:
    """Compute tanh as TFLM does: from a table for int16, and from e^(-2|x|) for int8."""
    if node.output.type == "int16":
        return tanh_int16(_rescale_for_table(node, x, exact_exponents=(-12, -11)))
    q4, saturated = _rescale_to_q4(node, x)
    # Reading the Q4 value as Q5 doubles it.
    quotient = fixed.two_over_one_plus(fixed.exp_of_negative(-np.abs(q4), 5))
    # tanh |x| = 2 / (1 + e^(-2|x|)) − 1, where 1 is 2^29 in Q2. The shifts go to Q0, and from its
    # 31 fraction bits to the output's 7.
    steps = fixed.shift_right(np.sign(q4) * fixed.shift_left(quotient - 2**29, 2), 24)
    return np.where(saturated, np.where(x > 0, 127, -128), np.minimum(steps, 127))


def _rescale_to_q4(node: DeclaredOperator, x: Array) -> tuple[Array, Array]:
    """Convert `x` to int32 with 27 fraction bits; also return a mask of the values too large."""
    rescale = Multiplier.from_real(node.input(0).scale * 2**27)
    # 15 is the largest whole number that Q4 holds.
    return rescale(x), np.abs(x) >= math.floor(15 * 2.0 ** (27 - int(rescale.exponent)))


def _rescale_for_table(node: DeclaredOperator, x: Array, exact_exponents: tuple[int, ...]) -> Any:
    """Rescale the int16 inputs `x` to units of 2^-12 / 3, which `sigmoid_table` takes.

    An input scale of 2^e, with e in `exact_exponents`, needs no rounding. Raises
    `NotImplementedForm` unless the output's scale is 2^-15.
    """
    require(abs(math.log2(node.output.scale) + 15) < 1e-3, "with this output scale")
    scale = node.input(0).scale
    for exponent in exact_exponents:
        if abs(math.log2(scale) - exponent) < 1e-3:
            return x * (3 << exponent + 12)
    # Otherwise multiply by a 15-bit integer, and shift right by `bits` with rounding.
    factor = scale * 3 * 2**12
    bits = 0
    while factor <= 32767 / 2 and bits <= 30:
        factor = factor * 2
        bits = bits + 1
    return (x * int(factor) + (1 << bits >> 1)).astype(np.int32).astype(np.int64) >> bits


def _rsqrt(node: DeclaredOperator, x: Array) -> Any:
    """Compute 1 / √x with 20 fraction bits, then rescale it; 0 gives the largest output."""
    root = fixed.inverse_square_root(x)
    fine = Multiplier(root.mantissa, root.exponent + 20)(1)
    rescale = Multiplier.from_real(1 / (math.sqrt(node.input(0).scale) * node.output.scale))
    steps = Multiplier(rescale.mantissa, rescale.exponent - 20)(fine)
    return np.where(x == 0, node.output.limits[1], make_saturator(node.output)(steps))


def _prepare_rsqrt(node: DeclaredOperator) -> Kernel:
    look_up = _prepare_table(_rsqrt, INT8, node)
    zero_point = node.input(0).zero_point

    def run(x: Array) -> Any:
        if (x < zero_point).any():
            raise UnsupportedModel(
                "RSQRT is given a negative number when the model runs, and that has no square root"
            )
        return look_up(x)

    return run


OPERATORS: dict[str, Callable[[DeclaredOperator], Kernel]] = {
    "ABS": partial(_prepare_table, _abs, QUANTISED_TYPES),
    "ELU": partial(_prepare_table, _elu, INT8),
    "HARD_SWISH": partial(_prepare_table, _hard_swish, INT8),
    "LEAKY_RELU": partial(_prepare_table, _leaky_relu, QUANTISED_TYPES),
    "LOGISTIC": partial(_prepare_table, _logistic, QUANTISED_TYPES),
    "RELU": partial(_prepare_table, _relu, QUANTISED_TYPES),
    "RELU6": partial(_prepare_table, _relu6, QUANTISED_TYPES),
    "RSQRT": _prepare_rsqrt,
    "TANH": partial(_prepare_table, _tanh, QUANTISED_TYPES),
}
