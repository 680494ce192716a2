"""Functions that layers apply to whole arrays of floats; with Helium, four at a time."""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import Snippet
from tinymlaas.compiler.kernels.common.templates import shared

KINDS = ("erf", "gelu", "gelu_tanh", "logistic", "tanh")


def curve(kind: str, *, helium: bool) -> Snippet:
    """Return ``nn_each_<kind>(x, y, count)``. With `helium`, ``nn_each_<kind>4``."""
    return shared("activation/curve_f32", f"nn_each_{kind}{'4' * helium}", kind=kind, helium=helium)


def library(*, helium: bool) -> tuple[str, ...]:
    """Return the files that such a function needs."""
    return ("nn_functions_mve.h" if helium else "nn_functions_f32.h",)
