"""Reads the golden test vectors of a module archive without NumPy, which a scheduler lacks."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import prod
from typing import Annotated

from pydantic import Field

from tinymlaas.contract import strict_json
from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.tensors import DType

GOLDEN_INDEX = "verify/golden.json"
PROVEN_FILE = "verify/proven_{}.bin"  # not in the index
_FORMAT = 1
_STRUCT_CODES = {
    DType.FLOAT32: "f",
    DType.FLOAT16: "e",
    DType.INT8: "b",
    DType.UINT8: "B",
    DType.INT16: "h",
    DType.INT32: "i",
    DType.INT64: "q",
    DType.BOOL: "?",
}


class VectorFile(Model):
    """The index entry for one tensor's file of golden test vectors; `shape` is of one sample."""

    name: str
    dtype: DType
    shape: tuple[Annotated[int, Field(ge=0)], ...]
    file: str


class GoldenIndex(Model):
    """The index of a module's golden test vectors, stored as ``verify/golden.json``."""

    format: Annotated[int, Field(ge=_FORMAT, le=_FORMAT)] = _FORMAT
    samples: Annotated[int, Field(ge=0)]
    inputs: tuple[VectorFile, ...]
    outputs: tuple[VectorFile, ...]


@dataclass(frozen=True)
class RawTensor:
    """The raw bytes of all test samples of one tensor; `shape` is that of one sample."""

    dtype: DType
    shape: tuple[int, ...]
    data: bytes

    def head(self, samples: int) -> bytes:
        """Return the raw bytes of this tensor's first `samples` test samples."""
        return self.data[: samples * prod(self.shape) * self.dtype.itemsize]

    def values(self) -> Iterator[float]:
        """Yield every element of every test sample of this tensor as a float."""
        code = f"<{_STRUCT_CODES[self.dtype]}"
        return (float(value) for (value,) in struct.iter_unpack(code, self.data))


@dataclass(frozen=True)
class GoldenFiles:
    """A module's golden test vectors as raw bytes; `golden_vectors.Vectors` has them as arrays.

    `outputs` are the reference's. `proven` has the module's own outputs if it was verified layer
    by layer, and is empty otherwise.
    """

    samples: int
    inputs: tuple[RawTensor, ...]
    outputs: tuple[RawTensor, ...]
    proven: tuple[RawTensor, ...]


def read_golden_files(members: Mapping[str, bytes]) -> GoldenFiles:
    """Return the golden vectors in an archive's `members`.

    Raises:
        VerificationError: the index is missing or malformed, or a file has the wrong size.
    """
    data = members.get(GOLDEN_INDEX)
    if data is None:
        raise VerificationError(
            f"the archive has no {GOLDEN_INDEX}: it cannot be run again. Compile the model again"
        )
    index = strict_json.parse(data, GoldenIndex, GOLDEN_INDEX)
    outputs = index.outputs if PROVEN_FILE.format(0) in members else ()
    proven = (
        output.model_copy(update={"file": PROVEN_FILE.format(i)})
        for i, output in enumerate(outputs)
    )
    return GoldenFiles(
        index.samples,
        tuple(_read_raw_tensor(members, vector, index.samples) for vector in index.inputs),
        tuple(_read_raw_tensor(members, vector, index.samples) for vector in index.outputs),
        tuple(_read_raw_tensor(members, vector, index.samples) for vector in proven),
    )


def _read_raw_tensor(members: Mapping[str, bytes], vector: VectorFile, samples: int) -> RawTensor:
    raw = members.get(vector.file)
    if raw is None:
        raise VerificationError(
            f"the archive lacks the golden file {vector.file[:100]!a}. "
            "Fetch or compile the module again"
        )
    size = samples * prod(vector.shape) * vector.dtype.itemsize
    if len(raw) != size:
        raise VerificationError(
            f"golden file {vector.file[:100]!a} has {len(raw)} bytes, not {size}. "
            "Fetch or compile the module again"
        )
    return RawTensor(vector.dtype, vector.shape, raw)
