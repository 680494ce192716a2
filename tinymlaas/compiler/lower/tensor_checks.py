"""Checks of an operator's tensors, and the error that says which of them failed."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Affine, Tensor

# Errors that a malformed operator may cause where no check finds it first.
MALFORMED_OPERATOR_ERRORS = (ValueError, LookupError, TypeError, ArithmeticError, AttributeError)


class CannotLower(Exception):
    """An operator cannot be lowered. The text says why, and follows the operator's name."""


def require_affine(tensor: Tensor, *dtypes: DType) -> Affine:
    """Return an activation's scale and zero point; reject it unless valid and of one
    of `dtypes`.
    """
    low, high = RANGES[require_type(tensor, *dtypes)]
    if tensor.affine is None:
        raise CannotLower(f"tensor {tensor.name!a} is not quantised")
    if len(tensor.affine.scales) != 1:
        raise CannotLower(f"activation {tensor.name!a} is quantised per channel")
    scale = tensor.affine.scale
    zero = tensor.affine.zero_point
    # Converters give a constant of zeros, such as an initial state, the scale 0.
    if not 0 < scale < np.inf and not (scale == 0 and tensor.data is not None):
        raise CannotLower(f"scale {scale} of tensor {tensor.name!a} is not a positive number")
    if not low <= zero <= high:
        raise CannotLower(f"zero point {zero} of tensor {tensor.name!a} is outside its type")
    return tensor.affine


def require_type(tensor: Tensor, *dtypes: DType) -> DType:
    """Return the type of a tensor; refuse it if that is not one of `dtypes`."""
    if tensor.element_type is None or tensor.element_type not in dtypes:
        allowed_types = " or ".join(dtype.value for dtype in dtypes)
        raise CannotLower(
            f"tensor {tensor.name!a} is {tensor.type_name.lower()}, not {allowed_types}"
        )
    return tensor.element_type


def normalise_axis(axis: int, rank: int) -> int:
    """Return `axis` as a non-negative index into `rank` dimensions; reject it if out of range."""
    if not -rank <= axis < rank:
        raise CannotLower(f"axis {axis} of {rank} dimensions does not exist")
    return axis % rank


def as_nhwc(tensor: Tensor) -> tuple[int, int, int, int]:
    """Return the NHWC shape of a 4-D tensor."""
    if len(tensor.shape) != 4:
        raise CannotLower(f"tensor {tensor.name!a} has {len(tensor.shape)} dimensions, not 4")
    n, h, w, c = tensor.shape
    return n, h, w, c
