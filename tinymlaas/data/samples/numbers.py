"""Converts sample values to the type of a model's input, quantising them if necessary."""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples.array_layout import ArrayLayout, batch_slices
from tinymlaas.models.arrays import Array
from tinymlaas.models.quantising import quantised

# If the calibrated range is over this many times that of the integer type, samples of that type
# cannot be the real values.
_MAX_RANGE_FACTOR = 1.5
# Real values have at most this share of their numbers outside the calibrated range.
_MAX_OUTSIDE_SHARE = 0.2


def is_whole(values: Array) -> bool:
    """Return whether all `values` are whole numbers."""
    return values.dtype.kind != "f" or bool((values == np.rint(values)).all())


def check_numeric(kind: np.dtype[Any], spec: TensorSpec, array: str, name: str) -> None:
    """Refuse an array that holds no numbers.

    Raises:
        UsageError: its elements are text, complex or similar.
    """
    if kind.kind not in "biuf":
        raise UsageError(
            f"{name}: array '{array}' is {kind}, the input is {spec.dtype}; "
            'x.astype("float32") turns it into numbers'
        )


def are_unquantised_integers(array: Array, spec: TensorSpec, *, beside_float: bool) -> bool:
    """Return whether integer samples are real values that still need to be quantised.

    That is so if the model was quantised here from a float one, which its user may not know, unless
    the calibrated range excludes such numbers. Samples for other quantised models are used
    unchanged. `beside_float` says that it was quantised here.
    """
    if spec.quantization is None or not beside_float:
        return False
    limits = np.iinfo(spec.dtype.value)
    scale = spec.quantization.scale
    low, high = ((end - spec.quantization.zero_point) * scale for end in (limits.min, limits.max))
    if high - low > _MAX_RANGE_FACTOR * (limits.max - limits.min):
        return False
    outside = np.count_nonzero((array < low - scale) | (array > high + scale))
    return bool(outside <= _MAX_OUTSIDE_SHARE * array.size)


def convert_samples(
    array: Array,
    layout: ArrayLayout,
    spec: TensorSpec,
    name: str,
    *,
    real: bool,
    file_indices: Array | None = None,
    gaps: bool = False,
    units: tuple[float, ...] = (),
) -> Array:
    """Return samples in the input's type and shape; `real` numbers are quantised.

    `file_indices` are the samples' numbers in their file, for messages, unless they are its first.
    With `gaps`, a float input takes NaN for a missing value. If there are `units`, the numbers
    along the input's last axis are first divided by them.

    Raises:
        UsageError: a number is NaN, infinite, or outside the input's type.
    """
    rows = layout.to_input_shape(array, spec.shape)
    converted = np.empty(rows.shape, spec.dtype.value)
    file_indices = np.arange(len(rows)) if file_indices is None else file_indices
    for part in batch_slices(len(rows), spec.size):
        values = rows[part] / np.array(units) if units else rows[part]
        converted[part] = _to_input_dtype(values, spec, real, gaps, file_indices[part], name)
    return converted


def _to_input_dtype(
    rows: Array, spec: TensorSpec, real: bool, gaps: bool, file_indices: Array, name: str
) -> Array:
    """Quantise or cast a batch of samples; `convert_samples` describes the arguments."""
    dtype = np.dtype(spec.dtype.value)
    if spec.quantization is not None and real:
        _check_finite(rows, spec, file_indices, name)
        return quantised(rows.astype(np.float64, copy=False), spec)
    with np.errstate(over="ignore", invalid="ignore"):  # damaged values are refused below
        numbers = rows.astype(dtype, copy=False)
    if dtype.kind == "f":
        _check_finite(
            np.where(np.isnan(numbers), 0, numbers) if gaps else numbers, spec, file_indices, name
        )
    elif rows.dtype != dtype and (wrong := rows[numbers != rows]).size:
        raise UsageError(
            f"{name}: '{spec.name}' holds {wrong.flat[0]}, but the input takes {dtype} only. "
            "Convert the samples to that type"
        )
    return numbers


def _check_finite(rows: Array, spec: TensorSpec, file_indices: Array, name: str) -> None:
    """Raise UsageError for the first sample with NaN or infinity, by its index in the file."""
    if rows.dtype.kind != "f" or np.isfinite(rows).all():
        return
    index = next(i for i, sample in enumerate(rows) if not np.isfinite(sample).all())
    problem = f"{name}: sample {file_indices[index]} of '{spec.name}' holds NaN or infinity"
    if np.isnan(rows[index]).any():
        raise UsageError(
            f"{problem}: fill in its missing values. For the models that can take NaN, see "
            "docs/models/classical-models.md#missing-values"
        )
    raise UsageError(f"{problem}, or a number beyond {rows.dtype}. Correct or remove such values")
