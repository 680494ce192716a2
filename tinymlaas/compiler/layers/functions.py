"""Evaluates float activation layers in NumPy, for constant folding and for lookup tables."""

from __future__ import annotations

import math
from collections.abc import Callable

import numpy as np

from tinymlaas.compiler.layers.float32 import ActivationF32Layer
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph.operators import OPERATORS

_erfc = np.vectorize(math.erfc, otypes=[float])
_FUNCTIONS: dict[str, Callable[..., Array]] = {
    **{
        name.lower(): definition.function
        for name, definition in OPERATORS.items()
        if definition.function
    },
    "ceil": np.ceil,
    "floor": np.floor,
    "round": np.rint,
    # The root is rounded first, as in TFLM. The last bit matters: if the least input is calibrated
    # to 255 steps, four times that input gives 127.5.
    "rsqrt": lambda x: 1 / np.sqrt(x.astype(np.float32)),
    # Those with parameters.
    "affine": lambda x, slope, offset: x * slope + offset,
    "clamp": lambda x: x,
    "elu": lambda x, alpha, gamma: np.where(x < 0, alpha * np.expm1(x), x) * gamma,
    "gelu": lambda x: x / 2 * _erfc(-x / math.sqrt(2)),
    "gelu_tanh": lambda x: x / 2 * (1 + np.tanh(math.sqrt(2 / math.pi) * (x + 0.044715 * x**3))),
    "leaky_relu": lambda x, alpha: np.where(x < 0, alpha * x, x),
}


def apply_activation(layer: ActivationF32Layer, values: Array) -> Array:
    """Apply a float activation layer to `values` in float64, and round the results to float32."""
    with np.errstate(all="ignore"):
        exact = _FUNCTIONS[layer.kind](values.astype(np.float64), *layer.parameters)
        return np.asarray(np.clip(exact, *layer.bounds), np.float32)
