"""The formulas of element-wise float layers, and of quantising and dequantising."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import isfinite, pi, sqrt

from tinymlaas.compiler.layers import DequantizeLayer, QuantizeLayer
from tinymlaas.compiler.layers.float32 import ActivationF32Layer, BinaryF32Layer, Bounds
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.workers.compilers.gpu.language.expressions import (
    Expr,
    Operand,
    call,
    clamp,
    select,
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
# WGSL leaves open what an overflow gives, so arguments end where the results no longer change.
_EXP_RANGE = (-87.0, 87.0)
_TANH_RANGE = (-10.0, 10.0)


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


def logistic(k: GpuKernel, x: Expr) -> Expr:
    """Return 1 / (1 + exp(-x))."""
    x = k.let(x)
    lowest = _EXP_RANGE[0]
    return k.let(select(x < lowest, 0.0, 1.0 / (call("nn_exp", -larger(x, lowest)) + 1.0)))


def tanh(k: GpuKernel, x: Expr) -> Expr:
    """Return the hyperbolic tangent."""
    return k.let(call("nn_tanh", bound(k, x, _TANH_RANGE)))


def _softplus(_: GpuKernel, x: Expr) -> Expr:
    return larger(x, 0.0) + call("nn_log1p", call("nn_exp", -call("nn_abs", x)))


def _gelu_tanh(k: GpuKernel, x: Expr) -> Expr:
    # (1 + tanh(y)) / 2 is logistic(2y), which keeps its digits for a negative x.
    return x * logistic(k, x * (x * x * 0.044715 + 1.0) * (2 * sqrt(2 / pi)))


def _call_function(name: str, _: GpuKernel, x: Expr) -> Expr:
    return call(f"nn_{name}", x)


ACTIVATIONS: dict[str, Callable[..., Expr]] = {
    **{name: partial(_call_function, name) for name in (*WGSL_FUNCTIONS, "erf")},
    "affine": lambda _, x, factor, summand: x * factor + summand,
    "clamp": lambda _, x: x,
    "elu": lambda _, x, alpha, gamma: select(x < 0.0, call("nn_expm1", x) * alpha, x) * gamma,
    "gelu": lambda _, x: x * 0.5 * call("nn_erfc", x * -sqrt(0.5)),
    "gelu_tanh": _gelu_tanh,
    "hard_swish": lambda k, x: x * bound(k, x + 3.0, (0, 6)) / 6.0,
    "leaky_relu": lambda _, x, slope: select(x < 0.0, x * slope, x),
    "logistic": logistic,
    "mish": lambda k, x: x * tanh(k, _softplus(k, x)),
    "neg": lambda _, x: -x,
    "reciprocal": lambda _, x: 1.0 / x,
    "rsqrt": lambda _, x: 1.0 / call("nn_sqrt", x),
    "softplus": _softplus,
    "softsign": lambda _, x: x / (call("nn_abs", x) + 1.0),
    "square": lambda _, x: x * x,
    "tanh": tanh,
}
_BINARY: dict[str, Callable[[Expr, Expr], Expr]] = {
    "add": lambda a, b: a + b,
    "sub": lambda a, b: a - b,
    "mul": lambda a, b: a * b,
    "div": lambda a, b: a / b,
    "minimum": lambda a, b: select(b.equals(b), smaller(a, b), b),
    "maximum": lambda a, b: select(b.equals(b), larger(a, b), b),
    "prelu": lambda a, b: select(a < 0.0, a * b, a),
    "squared_difference": lambda a, b: (a - b) * (a - b),
}


def combine(k: GpuKernel, layer: BinaryF32Layer, a: Expr, b: Expr) -> Expr:
    """Return an operation on two floats."""
    return bound(k, _BINARY[layer.kind](a, b), layer.bounds)


def activate(k: GpuKernel, layer: ActivationF32Layer, x: Expr) -> Expr:
    """Return a function of one float."""
    return bound(k, ACTIVATIONS[layer.kind](k, x, *map(float, layer.parameters)), layer.bounds)


def quantise(k: GpuKernel, layer: QuantizeLayer, x: Expr) -> Expr:
    """Return the integer that stands for a float."""
    # ±2^17 is beyond any 16-bit result, and keeps the conversion to int32 from overflowing.
    exact = bound(k, x / float(layer.scale), (-(1 << 17), 1 << 17))
    value = round_half_to_even(k, exact) if layer.halves_to_even else round_half_away(k, exact)
    return clamp(value + layer.zero_point, *RANGES[layer.target])


def dequantise(_: GpuKernel, layer: DequantizeLayer, x: Expr) -> Expr:
    """Return the float that an integer stands for."""
    return to_float(x - layer.zero_point) * float(layer.scale)
