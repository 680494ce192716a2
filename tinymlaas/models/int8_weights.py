"""Defines the form of a model with int8 weights and float activations.

It is a float ONNX or TFLite file whose weights are multiples of a scale for each row, so every
runtime can run it. A mark in the file's description allows our compiler to round the inputs of
those layers to 16 bits. A "step" is a row's scale: the distance between two rounded weights.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256

import numpy as np

from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array

MIN_INPUTS = 16
"""A layer with fewer inputs is faster in float. They are also often readings in unlike units."""
MAX_INPUTS = 1 << 16
"""With more inputs, the sums of Helium's kernel could overflow."""
# A matrix with fewer weights stays float.
MIN_WEIGHTS = 256
PEAK_STEPS = 32_600
"""The integer to which a kernel rounds its largest input."""
NAME_PREFIX = "tinymlaas_int8_weights"
"""How the name of a tensor with rounded weights begins."""

_MAX_STEP = 127
_STEP_TOLERANCE = 1e-4  # for float32's rounding, also of a normalisation that was folded in


def suits_int8(rows: Array) -> bool:
    """Return whether [output, input] weights are finite float32, and of a size that suits int8.

    That is 16 to 65,536 inputs, and at least 256 weights.
    """
    is_large = MIN_INPUTS <= rows.shape[1] <= MAX_INPUTS and rows.size >= MIN_WEIGHTS
    return bool(is_large and rows.dtype == np.float32 and np.isfinite(rows).all())


def should_round(rows: Array) -> bool:
    """Return whether ``--int8-weights`` rounds these [output, input] weights."""
    # A matrix without negative weights is taken for a filter bank. It stays float, because its
    # quiet bands need more than 16 bits.
    return suits_int8(rows) and bool(rows.min() < 0)


def name_factors(rows: Array) -> str:
    """Return the name of the tensor with the input factors for the float weights `rows`."""
    return f"tinymlaas_input_factors_{len(rows)}_{sha256(rows.tobytes()).hexdigest()[:16]}"


def round_rows(rows: Array) -> Array:
    """Round each row to multiples of 1/127 of its largest weight, and keep its sum.

    Inputs often have a common offset, which multiplies the sum of a row's errors. So the few
    weights that are nearest to a tie are rounded the other way, until that sum is at most
    half a step.
    """
    exact, scales = divide_by_scales(rows)
    steps = np.rint(exact)
    errors = exact - steps
    # For each row, the signed number of weights to round the other way.
    missing = np.rint(errors.sum(axis=1, keepdims=True))
    # Sorting twice gives each weight its rank; 0 has the largest error in that direction.
    ranks = np.argsort(-errors * np.sign(missing), axis=1, kind="stable").argsort(axis=1)
    steps += np.sign(missing) * (ranks < np.abs(missing))
    return np.asarray(steps * scales, np.float32)


def split_rounded_rows(rows: Array) -> tuple[Array, Array] | None:
    """Recover int8 weights and row scales from floats that `round_rows` made; None for others."""
    exact, scales = divide_by_scales(rows)
    steps = np.rint(exact)
    # A switched-off channel may have subnormal weights, which are too coarse to be multiples.
    is_near = np.abs(exact - steps) <= _STEP_TOLERANCE
    if not (is_near | (scales < np.finfo(np.float32).tiny)).all():
        return None
    return steps.astype(np.int8), scales.ravel().astype(np.float32)


def divide_by_scales(rows: Array) -> tuple[Array, Array]:
    """Return the weights in steps of 1/127 of their row's largest, and those steps."""
    scales = np.abs(rows).max(axis=1, keepdims=True).astype(np.float64) / _MAX_STEP
    return rows / np.where(scales > 0, scales, 1), scales


def change_matrices(
    data: bytes,
    format: ModelFormat,
    change: Callable[[Array], Array | None],
    mark: str = "",
    factors: Callable[[Array], Array | None] = lambda _: None,
) -> bytes | None:
    """Return the model file `data` with `change` applied to each weight matrix that suits int8.

    These are the [output, input] matrices of dense, recurrent and pointwise layers. `mark` is
    appended to the model's description. `change` returns None to keep a matrix. The result is None
    if no matrix was changed.

    `factors` may return a positive number for each input of a matrix. The layer's inputs are then
    multiplied by these, and `change` gets the weights divided by them. The state inside an LSTM or
    GRU operator has no factors.
    """

    def change_if_suitable(rows: Array) -> Array | None:
        """Return the changed `rows`, or None to keep them."""
        return change(rows) if should_round(rows) else None

    def find_factors(*parts: Array) -> tuple[str, Array] | None:
        """Return the tensor name and the input factors for matrices that share one input."""
        if not all(map(should_round, parts)):
            return None
        rows = np.concatenate(parts)
        return (
            None
            if (input_factors := factors(rows)) is None
            else (name_factors(rows), input_factors)
        )

    if format is ModelFormat.ONNX:
        from tinymlaas.models.onnx.weight_matrices import change_onnx_matrices

        return change_onnx_matrices(data, change_if_suitable, find_factors, mark, NAME_PREFIX)
    from tinymlaas.models.tflite.weight_matrices import change_tflite_matrices

    return change_tflite_matrices(data, change_if_suitable, find_factors, mark, NAME_PREFIX)
