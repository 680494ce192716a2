"""Shared C functions that apply tanh, GELU and the like to float arrays, with or without Helium."""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import Snippet
from tinymlaas.compiler.kernels.common.float_functions import apply
from tinymlaas.compiler.kernels.common.float_printers import HELIUM_CURVES, PLAIN_C
from tinymlaas.compiler.kernels.common.templates import render_shared

KINDS = ("erf", "gelu", "gelu_tanh", "logistic", "tanh")


def curve_snippet(kind: str, *, helium: bool) -> Snippet:
    """Return the C function that applies the activation `kind` to a float array.

    It is named ``nn_each_<kind>(x, y, count)``, or with `helium`, ``nn_each_<kind>4``.
    """
    return render_shared(
        "activation/curve_f32.c.j2",
        f"nn_each_{kind}{'4' if helium else ''}",
        plain=PLAIN_C.print_c(apply(kind, "x"), "float"),
        vectors=helium and HELIUM_CURVES.print_c(apply(kind, "x"), "float32x4_t"),
    )


def activation_headers(*, helium: bool) -> tuple[str, ...]:
    """Return the kernel library headers that the float activation functions need."""
    return ("nn_functions_mve.h" if helium else "nn_functions_f32.h",)
