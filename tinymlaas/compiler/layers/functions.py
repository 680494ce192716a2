"""Evaluates element-wise float layers in NumPy, for constant folding and for lookup tables."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence

import numpy as np

from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.float32 import ActivationF32Layer, BinaryF32Layer
from tinymlaas.compiler.layers.indexing import UnquantisedLayer
from tinymlaas.contract.tensors import DType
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
# By the `kind` of a BinaryF32Layer or an UnquantisedLayer.
_OPERATIONS: dict[str, Callable[..., Array]] = {
    "add": np.add,
    "cast": lambda x: x,
    "div": np.divide,
    "equal": np.equal,
    "greater": np.greater,
    "greater_equal": np.greater_equal,
    "less": np.less,
    "less_equal": np.less_equal,
    "logical_and": np.logical_and,
    "logical_not": np.logical_not,
    "logical_or": np.logical_or,
    "maximum": np.maximum,
    "minimum": np.minimum,
    "mul": np.multiply,
    "not_equal": np.not_equal,
    "pow": np.power,
    "prelu": lambda x, alpha: np.where(x < 0, alpha * x, x),
    "select": np.where,
    "squared_difference": lambda x, y: np.square(x - y),
    "sub": np.subtract,
}


def apply_activation(layer: ActivationF32Layer, values: Array) -> Array:
    """Apply a float activation layer to `values` in float64, and round the results to float32."""
    with np.errstate(all="ignore"):
        exact = _FUNCTIONS[layer.kind](values.astype(np.float64), *layer.parameters)
        return np.asarray(np.clip(exact, *layer.bounds), np.float32)


def apply_elementwise(layer: Layer, operands: Sequence[Array]) -> Array | None:
    """Apply a layer that combines floats or booleans to `operands`; None for any other layer."""
    if not isinstance(layer, BinaryF32Layer | UnquantisedLayer) or layer.kind not in _OPERATIONS:
        return None
    with np.errstate(all="ignore"):
        # In float64, so that the result is rounded correctly on every machine.
        exact = _OPERATIONS[layer.kind](*(x.astype(np.float64) for x in operands))
        if isinstance(layer, BinaryF32Layer):
            return np.asarray(np.clip(exact, *layer.bounds), np.float32)
        is_plain = layer.result in (DType.FLOAT32, DType.BOOL)
        return np.asarray(exact, layer.result.value) if is_plain else None
