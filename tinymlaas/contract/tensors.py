"""Defines how all stages describe a tensor: shape, dtype and affine quantisation."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from math import prod
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model

InputShapes = Sequence[Sequence[int | None] | None]
"""The shape of each of a model's inputs, with its batch axis, as far as it is known."""


class DType(StrEnum):
    """Element types of a module's inputs and outputs, named as in NumPy."""

    FLOAT32 = "float32"
    FLOAT16 = "float16"
    INT8 = "int8"
    UINT8 = "uint8"
    INT16 = "int16"
    INT32 = "int32"
    INT64 = "int64"
    BOOL = "bool"

    @property
    def itemsize(self) -> int:
        """The size in bytes of one element of this type."""
        return _ITEMSIZE[self]


_ITEMSIZE = {
    DType.FLOAT32: 4,
    DType.FLOAT16: 2,
    DType.INT8: 1,
    DType.UINT8: 1,
    DType.INT16: 2,
    DType.INT32: 4,
    DType.INT64: 8,
    DType.BOOL: 1,
}


class Quantization(Model):
    """Affine quantisation, real = scale × (q − zero_point) (TFLite quantisation specification)."""

    scale: float
    zero_point: int


class TensorSpec(Model):
    """One input or output: row-major, static shape (empty for a scalar)."""

    name: str
    shape: tuple[Annotated[int, Field(ge=0)], ...]
    dtype: DType
    quantization: Quantization | None = None

    @property
    def size(self) -> int:
        """The number of elements of the tensor."""
        return prod(self.shape)

    @property
    def nbytes(self) -> int:
        """Bytes of the whole tensor."""
        return self.size * self.dtype.itemsize


def format_shape(shape: Sequence[int]) -> str:
    """Format a tensor shape for a message, such as "28×28"."""
    return "×".join(map(str, shape)) or "one number"


def name_by_position(position: int) -> str:
    """Return the name of the array for a model's input at `position`, whatever that is called."""
    return f"input:{position}"
