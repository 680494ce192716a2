"""Element-wise operators on two tensors, and type conversions, bit for bit as TFLM computes them.

Each `_prepare_...` function checks an operator and returns its kernel. `require` refuses a form
that is not implemented; its text follows the operator's name in the message.

A *saturator* adds the output's zero point and clamps. `node.require_types(types, 0, 1)` checks
inputs 0 and 1 and the output.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.integer_interpreter.fixed_point import (
    Multiplier,
    bit_length,
    make_saturator,
    multiply_high,
    round_half_away,
    shift_left,
    shift_right,
    two_over_one_plus,
)
from tinymlaas.models.integer_interpreter.reader import (
    QUANTISED_TYPES,
    DeclaredOperator,
    DeclaredTensor,
    Kernel,
    require,
)

_PLAIN_INTEGERS = ("int32",)
_INVERSE_OF_ZERO = -1515870788  # what TFLM gets for 1 / 0, as its Newton steps wrap around
# For each input type of QUANTIZE, the output types that it can have.
_CONVERSIONS = {
    "float32": QUANTISED_TYPES,
    "int8": (*QUANTISED_TYPES, "uint8", "int32"),
    "int16": (*QUANTISED_TYPES, "int32"),
    "int32": QUANTISED_TYPES,
    "uint8": ("int8",),
}


def _make_output_saturator(node: DeclaredOperator) -> Callable[[Any], Any]:
    return make_saturator(node.output, node.option("fusedActivationFunction"))


def _prepare_unquantised(combine: np.ufunc, node: DeclaredOperator) -> Kernel:
    node.require_types(_PLAIN_INTEGERS, 0, 1)
    require(not node.output.scales.size, "in quantised int32")
    saturate = _make_output_saturator(node)
    return lambda a, b: saturate(combine(a, b))


def _make_aligner(tensor: DeclaredTensor, factor: Any, bits: int) -> Callable[[Array], Any]:
    """Return a function that computes ((x − `tensor`'s zero point) << `bits`) · `factor`."""
    rescale = Multiplier.from_real(factor)
    return lambda values: rescale(tensor.subtract_zero_point(values) << bits)


def _prepare_sum(combine: np.ufunc, node: DeclaredOperator) -> Kernel:
    """Return the kernel of ADD or SUB; `combine` is NumPy's function for it."""
    if node.output.type in _PLAIN_INTEGERS:
        return _prepare_unquantised(combine, node)
    node.require_types(QUANTISED_TYPES, 0, 1)
    x = node.input(0)
    y = node.input(1)
    # As in TFLM, both operands get `bits` more fraction bits and a common scale.
    bits = 20 if node.output.type == "int8" else 15
    common = 2 * max(x.scale, y.scale)
    first, second = (_make_aligner(operand, operand.scale / common, bits) for operand in (x, y))
    rescale = Multiplier.from_real(common / (2**bits * node.output.scale))
    require(rescale.exponent <= 0, "with so fine an output")
    saturate = _make_output_saturator(node)
    return lambda a, b: saturate(rescale(combine(first(a), second(b))))


def _prepare_squared_difference(node: DeclaredOperator) -> Kernel:
    """Return the kernel of (a − b)², which aligns its operands as `_prepare_sum` does."""
    node.require_types(QUANTISED_TYPES, 0, 1)
    x = node.input(0)
    y = node.input(1)
    bits = 7 if node.output.type == "int8" else 0
    common = 2 * max(x.scale, y.scale)
    first, second = (_make_aligner(operand, operand.scale / common, bits) for operand in (x, y))
    rescale = Multiplier.from_real(common * common / (4**bits * node.output.scale))
    saturate = make_saturator(node.output)
    return lambda a, b: saturate(rescale(np.square(first(a) - second(b))))


def _prepare_mul(node: DeclaredOperator) -> Kernel:
    if node.output.type in _PLAIN_INTEGERS:
        return _prepare_unquantised(np.multiply, node)
    node.require_types(QUANTISED_TYPES, 0, 1)
    x = node.input(0)
    y = node.input(1)
    saturate = _make_output_saturator(node)
    rescale = Multiplier.from_real(x.scale * y.scale / node.output.scale)
    return lambda a, b: saturate(rescale(x.subtract_zero_point(a) * y.subtract_zero_point(b)))


def _prepare_div(node: DeclaredOperator) -> Kernel:
    """Return the kernel of an int8 DIV, which multiplies by a fixed-point reciprocal."""
    node.require_types(("int8",), 0, 1)
    x = node.input(0)
    y = node.input(1)
    saturate = _make_output_saturator(node)
    unit = np.float32(y.scale) * np.float32(node.output.scale)
    rescale = Multiplier.from_real(np.float32(x.scale) / unit)
    require(rescale.exponent <= 21, "with so fine an output")

    def run(a: Array, b: Array) -> Any:
        divisor = y.subtract_zero_point(b)
        dividend = x.subtract_zero_point(a) * np.where(divisor < 0, -1, 1)
        divisor_bits = bit_length(np.abs(divisor))
        # Scale the divisor into [1, 2), invert it, and multiply. The last shift undoes the scaling
        # of both operands.
        inverse = shift_left(two_over_one_plus((np.abs(divisor) << 32 - divisor_bits) - 2**31), 1)
        # The number of bits by which the dividend can be shifted left within int32.
        headroom = 31 - bit_length(np.abs(dividend) - (dividend < 0))
        quotient = multiply_high(dividend << headroom, np.where(divisor, inverse, _INVERSE_OF_ZERO))
        high = multiply_high(quotient, rescale.mantissa)
        bits = divisor_bits - 1 + headroom - rescale.exponent
        # A shift by 32 bits or more is undefined in C. This imitates TFLM on x86, which takes only
        # the lowest five bits of the distance.
        after_long_shift = (high >> (bits & 31)) + (high >= 0)
        return saturate(np.where(bits < 32, shift_right(high, bits), after_long_shift))

    return run


def _prepare_prelu(node: DeclaredOperator) -> Kernel:
    """Return the kernel of PRELU, which multiplies negative values by their slopes."""
    node.require_types(QUANTISED_TYPES, 0)
    x = node.input(0)
    alpha = node.input(1)
    target = node.output.scale
    require(alpha.type == "int8", f"with slopes in {alpha.type}")
    above = Multiplier.from_real(x.scale / target)
    below = Multiplier.from_real(x.scale * alpha.scale / target)
    saturate = make_saturator(node.output)

    def run(values: Array, slopes: Array) -> Any:
        steps = x.subtract_zero_point(values)
        sloped = below(steps * alpha.subtract_zero_point(slopes))
        return saturate(np.where(steps >= 0, above(steps), sloped))

    return run


def _prepare_extreme(choose: np.ufunc, node: DeclaredOperator) -> Kernel:
    node.require_types((*QUANTISED_TYPES, "int32", "int64"), 0, 1)
    return choose


def _prepare_comparison(compare: np.ufunc, node: DeclaredOperator) -> Kernel:
    require(node.input(0).type in _PLAIN_INTEGERS, f"in {node.input(0).type}")
    return compare


def _prepare_quantize(node: DeclaredOperator) -> Kernel:
    x, y = node.input(0), node.output
    require(y.type in _CONVERSIONS.get(x.type, ()), f"from {x.type} to {y.type}")
    saturate = make_saturator(y)
    scale = y.scale
    if x.type == "float32":
        return lambda values: saturate(round_half_away(values / np.float32(scale)))
    rescale = Multiplier.from_real(x.scale / scale)
    return lambda values: saturate(rescale(x.subtract_zero_point(values).astype(np.int32)))


def _prepare_dequantize(node: DeclaredOperator) -> Kernel:
    x = node.input(0)
    require(x.type in (*QUANTISED_TYPES, "uint8") and node.output.type == "float32", f"of {x.type}")
    scale = x.scale
    return lambda values: (x.subtract_zero_point(values) * scale).astype(np.float32)


OPERATORS: dict[str, Callable[[DeclaredOperator], Kernel]] = {
    "ADD": partial(_prepare_sum, np.add),
    "DEQUANTIZE": _prepare_dequantize,
    "DIV": _prepare_div,
    "LOGICAL_AND": lambda _: np.logical_and,
    "LESS": partial(_prepare_comparison, np.less),
    "MAXIMUM": partial(_prepare_extreme, np.maximum),
    "MINIMUM": partial(_prepare_extreme, np.minimum),
    "MUL": _prepare_mul,
    "PRELU": _prepare_prelu,
    "QUANTIZE": _prepare_quantize,
    "SQUARED_DIFFERENCE": _prepare_squared_difference,
    "SUB": partial(_prepare_sum, np.subtract),
}
