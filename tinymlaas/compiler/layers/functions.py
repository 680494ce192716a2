"""What each kind of `ActivationF32Layer` computes, for constants and for tables."""

from __future__ import annotations

import math
from collections.abc import Callable

import numpy as np

from tinymlaas.compiler.layers.float32 import ActivationF32Layer
from tinymlaas.models.arrays import Array

_erfc = np.vectorize(math.erfc, otypes=[float])
_FUNCTIONS: dict[str, Callable[..., Array]] = {
    "abs": np.abs,
    "affine": lambda x, slope, offset: x * slope + offset,
    "clamp": lambda x: x,
    "elu": lambda x, alpha, gamma: np.where(x < 0, alpha * np.expm1(x), x) * gamma,
    "erf": np.vectorize(math.erf, otypes=[float]),
    "exp": np.exp,
    "gelu": lambda x: x / 2 * _erfc(-x / math.sqrt(2)),
    "gelu_tanh": lambda x: x / 2 * (1 + np.tanh(math.sqrt(2 / math.pi) * (x + 0.044715 * x**3))),
    "hard_swish": lambda x: x * np.clip(x + 3, 0, 6) / 6,
    "leaky_relu": lambda x, alpha: np.where(x < 0, alpha * x, x),
    "log": np.log,
    "logistic": lambda x: 1 / (1 + np.exp(-x)),
    "neg": np.negative,
    "reciprocal": np.reciprocal,
    "rsqrt": lambda x: 1 / np.sqrt(x),
    "softsign": lambda x: x / (1 + abs(x)),
    "sqrt": np.sqrt,
    "square": np.square,
    "tanh": np.tanh,
}


def activated(layer: ActivationF32Layer, values: Array) -> Array:
    """Return the float32 that are nearest to the layer's results."""
    with np.errstate(all="ignore"):
        exact = _FUNCTIONS[layer.kind](values.astype(np.float64), *layer.parameters)
        return np.asarray(np.clip(exact, *layer.bounds), np.float32)
