"""The formulas of element-wise float layers, and of quantising and dequantising."""

from __future__ import annotations

from math import isfinite, sqrt

from tinymlaas.compiler.kernels.common.float_functions import (
    ARITHMETIC,
    Printer,
    apply,
    at_least,
    at_most,
    exp,
    where_negative,
)
from tinymlaas.compiler.layers import DequantizeLayer, QuantizeLayer
from tinymlaas.compiler.layers.float32 import ActivationF32Layer, BinaryF32Layer, Bounds
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.workers.compilers.gpu.language.expressions import (
    FLOAT,
    Expr,
    Operand,
    call,
    clamp,
    select,
    spell,
    to_float,
    to_int,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel

WGSL_FUNCTIONS = (
    *("abs", "acos", "acosh", "asin", "asinh", "atan", "atanh", "ceil", "cos", "cosh", "exp"),
    *("floor", "log", "round", "sin", "sinh", "sqrt", "tan", "tanh"),
)
"""The functions of one float that WGSL has. A kernel calls each as ``nn_NAME``."""
C_FUNCTIONS = {
    **{name: f"{name}f" for name in (*WGSL_FUNCTIONS, "erf", "erfc", "expm1", "log1p")},
    "abs": "fabsf",
    "pow": "powf",
    "round": "rintf",
}
"""C's name for each function ``nn_NAME``."""
PRINTER = Printer(
    {
        **ARITHMETIC,
        **{name: f"nn_{name}({{0}})" for name in C_FUNCTIONS},
        "at_least": "select({0}, {1}, {0} < {1})",
        "at_most": "select({0}, {1}, {0} > {1})",
        # Below zero, erfc keeps the digits that 1 + erf loses.
        "gelu": lambda x: x * 0.5 * apply("erfc", x * -sqrt(0.5)),
        # WGSL leaves open what an overflow gives, so arguments end where results no longer change.
        "logistic": lambda x: where_negative(x + 87, 0, 1 / (exp(-at_least(x, -87)) + 1)),
        "tanh": lambda x: apply("bare_tanh", at_most(at_least(x, -10), 10)),
        "bare_tanh": "nn_tanh({0})",
        "maximum": "select({1}, select({0}, {1}, {0} < {1}), {1} == {1})",
        "minimum": "select({1}, select({0}, {1}, {0} > {1}), {1} == {1})",
        "where_negative": "select({2}, {1}, {0} < 0.0f)",
    }
)
"""Its text is valid both in CUDA and in WGSL."""


def larger(a: Expr, b: Operand) -> Expr:
    """Return the larger of two numbers, or `a` if it is NaN."""
    return select(a < b, b, a)


def smaller(a: Expr, b: Operand) -> Expr:
    """Return the smaller of two numbers, or `a` if it is NaN."""
    return select(a > b, b, a)


def bound(k: GpuKernel, value: Expr, bounds: Bounds) -> Expr:
    """Return `value` limited to `bounds`, which may be infinite."""
    for choose, limit in zip((larger, smaller), bounds, strict=True):
        if isfinite(limit):
            value = choose(k.let(value), float(limit))
    return k.let(value)


def round_half_away(k: GpuKernel, value: Expr) -> Expr:
    """Round a float to an integer, halves away from zero."""
    twice = k.let(to_int(value * 2.0))
    # `twice >> 31` is -1 if `twice` is negative, and else 0. So this is (twice + 1) >> 1 for
    # positive values and twice >> 1 for negative ones.
    return k.let(twice + 1 + (twice >> 31) >> 1)


def round_half_to_even(k: GpuKernel, value: Expr) -> Expr:
    """Round a float to an integer, halves to the even one."""
    return k.let(to_int(call("nn_round", value)))


def apply_function(k: GpuKernel, function: str, *operands: Expr | float) -> Expr:
    """Return one of the element-wise float functions."""

    def name_value(text: str) -> str:
        return str(k.let(Expr(text, FLOAT)))

    texts = (str(k.let(x)) if isinstance(x, Expr) else spell(float(x)) for x in operands)
    return k.let(Expr(PRINTER.print(apply(function, *texts), name_value), FLOAT))


def combine(k: GpuKernel, layer: BinaryF32Layer, a: Expr, b: Expr) -> Expr:
    """Return an operation on two floats."""
    return bound(k, apply_function(k, layer.kind, a, b), layer.bounds)


def activate(k: GpuKernel, layer: ActivationF32Layer, x: Expr) -> Expr:
    """Return a function of one float."""
    return bound(k, apply_function(k, layer.kind, x, *layer.parameters), layer.bounds)


def quantise(k: GpuKernel, layer: QuantizeLayer, x: Expr) -> Expr:
    """Return the integer that stands for a float."""
    # ±2^17 is beyond any 16-bit result, and keeps the conversion to int32 from overflowing.
    exact = bound(k, x / float(layer.scale), (-(1 << 17), 1 << 17))
    value = round_half_to_even(k, exact) if layer.halves_to_even else round_half_away(k, exact)
    return clamp(value + layer.zero_point, *RANGES[layer.target])


def dequantise(_: GpuKernel, layer: DequantizeLayer, x: Expr) -> Expr:
    """Return the float that an integer stands for."""
    return to_float(x - layer.zero_point) * float(layer.scale)
