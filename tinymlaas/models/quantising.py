"""Converts between real numbers and their quantised integers.

TFLite's quantisation specification: q = round(real ÷ scale) + zero point.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array


def quantised(value: Array, spec: TensorSpec) -> Array:
    """Return real `value` as `spec` stores it: half rounds away from zero, overflow saturates."""
    if spec.quantization is None:
        return value.astype(spec.dtype.value)
    with np.errstate(over="ignore"):  # overflow saturates
        steps = value.astype(np.float64) / spec.quantization.scale
    rounded = np.copysign(np.floor(np.abs(steps) + 0.5), steps) + spec.quantization.zero_point
    limits = np.iinfo(spec.dtype.value)
    return np.asarray(np.clip(rounded, limits.min, limits.max), spec.dtype.value)


def to_real_values(value: Array, spec: TensorSpec) -> Array:
    """Return the real numbers of `value`, which is stored as `spec` says."""
    if spec.quantization is None:
        return value
    centred = value.astype(np.float64) - spec.quantization.zero_point
    return np.asarray(centred * spec.quantization.scale)


def real_values(values: Array, spec: TensorSpec) -> Array:
    """Return `values` of a tensor as they are, or as float32 if the tensor is quantised."""
    return values if spec.quantization is None else to_real_values(values, spec).astype(np.float32)
