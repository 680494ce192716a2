"""Spells the primitives of `float_functions` in plain C, for Helium, and for Linux's vectors."""

from __future__ import annotations

from functools import cache

from tinymlaas.compiler.kernels.common.float_functions import (
    ARITHMETIC,
    Printer,
    Term,
    apply,
)

_IN_C_LIBRARY = ("acos", "asin", "atan", "cos", "cosh", "log", "sin", "sinh", "sqrt", "tan")
_CURVES = ("erf", "exp", "expm1", "logistic", "tanh")
_RARE_FUNCTIONS = ("acosh", "asinh", "atanh", "ceil", "floor", "log1p", "mish", "round")
PLAIN_C = Printer(
    {
        **ARITHMETIC,
        **{name: f"{name}f({{0}})" for name in _IN_C_LIBRARY},
        **{name: f"nn_{name}({{0}})" for name in _CURVES},
        **{name: f"nn_{name}_f32({{0}})" for name in _RARE_FUNCTIONS},
        "abs": "fabsf({0})",
        "at_least": "nn_at_least({0}, {1})",
        "at_most": "nn_at_most({0}, {1})",
        "maximum": "nn_larger({0}, {1})",
        "minimum": "nn_smaller({0}, {1})",
        "where_negative": "({0} < 0.0f ? {1} : {2})",
    }
)


def find_plain_header(term: Term) -> str:
    """Return the file of the kernel library that `term` needs in plain C."""
    primitives = PLAIN_C.list_primitives(term)
    if primitives.intersection(_RARE_FUNCTIONS):
        return "nn_rare_functions_f32.h"
    return "nn_functions_f32.h" if primitives.intersection(_CURVES) else "nn_f32.h"


def _divide_by_multiplying(x: Term, divisor: Term) -> Term:
    """Correct the product by its remainder, as a division rounds; infinity has no remainder."""
    inverse = Term(divisor.function, text=f"(1.0f / {divisor.text})")
    opposite = Term(divisor.function, text=f"-({divisor.text})")
    estimate = x * inverse
    remainder = apply("add_multiple", x, estimate, opposite)
    return apply("unless_nan", apply("add_multiple", estimate, remainder, inverse), estimate)


_KEEPING_NAN = "vpselq_f32(vpselq_f32({0}, {1}, CONDITION), {0}, vcmpeqq_f32({0}, {0}))"
HELIUM_VECTORS = Printer(
    {
        **{name: f"v{name}q_f32({{0}})" for name in ("abs", "neg")},
        **{name: f"v{name}q_f32({{0}}, {{1}})" for name in ("add", "sub", "mul")},
        **{f"{name} number": f"v{name}q_n_f32({{0}}, {{1}})" for name in ("add", "sub", "mul")},
        "add_multiple number": "vfmaq_n_f32({0}, {1}, {2})",
        "at_least": "vpselq_f32({1}, {0}, vcmpgtq_f32({1}, {0}))",
        "at_most": "vpselq_f32({1}, {0}, vcmpgtq_f32({0}, {1}))",
        "div number": _divide_by_multiplying,  # Helium has no division
        "gate": "vminnmq_f32(vmaxnmq_f32({0}, {1}), {2})",
        "maximum": _KEEPING_NAN.replace("CONDITION", "vcmpgeq_f32({0}, {1})"),
        "minimum": _KEEPING_NAN.replace("CONDITION", "vcmpgeq_f32({1}, {0})"),
        "multiply_add": "vfmaq_f32({2}, {0}, {1})",
        "multiply_add number": "vfmasq_n_f32({0}, {1}, {2})",
        "unless_nan": "vpselq_f32({0}, {1}, vcmpeqq_f32({0}, {0}))",
        # Helium's "less than" also holds for NaN.
        "where_negative": "vpselq_f32({1}, {2}, vcmpgtq_f32(vdupq_n_f32(0.0f), {0}))",
    },
    number_form="vdupq_n_f32({0})",
)
HELIUM_CURVES = Printer(
    {
        **HELIUM_VECTORS.forms,
        **{name: f"nn_{name}4({{0}})" for name in ("erf", "logistic", "tanh")},
    },
    number_form=HELIUM_VECTORS.number_form,
)
"""With the functions of ``nn_functions_mve.h``."""


@cache
def make_vector_printer(prefix: str, *, is_exact: bool) -> Printer:
    """Return the printer for Linux's functions with this `prefix`: "one", "vec" or "wide".

    Unless `is_exact`, a division by a number becomes a multiplication.
    """
    forms = {
        **ARITHMETIC,
        **{name: f"{prefix}_{name}({{0}})" for name in (*_CURVES, "abs", "rounded", "sqrt")},
        "at_least": f"{prefix}_at_least({{0}}, {{1}})",
        "at_most": f"{prefix}_at_most({{0}}, {{1}})",
        "maximum": f"{prefix}_larger({{0}}, {{1}})",
        "minimum": f"{prefix}_smaller({{0}}, {{1}})",
        "where_negative": f"{prefix}_where_negative({{0}}, {{1}}, {{2}})",
    }
    if not is_exact:
        forms["div number"] = "({0} * (1.0f / {1}))"
    return Printer(forms, number_form=f"{prefix}_all_f32({{0}})")
