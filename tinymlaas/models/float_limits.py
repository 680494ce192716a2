"""The ends of float32's range, and the operators that take ordinary numbers there."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.arrays import Array

FLOAT_MAX = float(np.finfo(np.float32).max)
HUGE = 2.0**100
"""From this magnitude on, a float is taken to come from an overflow or a division by zero."""

_SINGULAR_OPERATORS = {
    *("DIV", "EXP", "FLOOR_DIV", "LOG", "POW", "RSQRT", "SQRT"),
    *("Div", "Exp", "Log", "Pow", "Reciprocal", "ReduceLogSum", "Sqrt"),
}


def has_huge_values(values: Array) -> bool:
    """Return whether a float32 array has an element that is `HUGE` or infinite."""
    return values.dtype == np.float32 and bool((np.abs(values) >= HUGE).any())


def has_singular_operators(summary: ModelSummary) -> bool:
    """Return whether a model has operators that can make NaN or infinity of ordinary numbers."""
    return any(use.name in _SINGULAR_OPERATORS for use in summary.operators)
