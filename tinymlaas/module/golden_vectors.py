"""Stores golden vectors: the inputs that a module was verified with, and the reference's outputs.

In the archive each tensor is a file of raw little-endian elements in row-major order, one sample
after the other (``verify/input_0.bin``). ``verify/golden.json`` has names, types and shapes.
Firmware can use the files directly.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.contract.digest import canonical_json
from tinymlaas.contract.errors import Failure, VerificationError
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.module.golden_files import (
    GOLDEN_INDEX,
    PROVEN_FILE,
    GoldenIndex,
    RawTensor,
    VectorFile,
    read_golden_files,
)


@dataclass(frozen=True)
class Vectors:
    """A module's golden test vectors: the inputs, and the reference runtime's outputs.

    Tensors are in the module's order, each of shape (samples, *tensor shape). If the module was
    verified layer by layer, `proven` holds its own outputs, which later runs must reproduce.
    """

    inputs: tuple[Array, ...]
    outputs: tuple[Array, ...]
    proven: tuple[Array, ...] = ()

    @property
    def samples(self) -> int:
        """The number of golden test samples; 0 for a module without inputs and outputs."""
        return next((len(array) for array in (*self.inputs, *self.outputs)), 0)

    def select(self, rows: slice | Array) -> Vectors:
        """Return the inputs and outputs of the samples at `rows`."""
        inputs, outputs = (tuple(tensor[rows] for tensor in s) for s in (self.inputs, self.outputs))
        return Vectors(inputs, outputs)


def encode_golden(
    golden: Vectors, inputs: Sequence[TensorSpec], outputs: Sequence[TensorSpec]
) -> dict[str, bytes]:
    """Return the archive members (path → bytes) of `golden`, whose tensors have these specs.

    Raises:
        Failure: the number, type or shape of the tensors does not match the specs.
    """
    members: dict[str, bytes] = {}
    vectors: dict[str, tuple[VectorFile, ...]] = {}
    sides = (("input", golden.inputs, inputs), ("output", golden.outputs, outputs))
    for side, arrays, specs in sides:
        if len(arrays) != len(specs):
            raise Failure(
                f"cannot store the test vectors: got {len(arrays)} golden {side}s "
                f"for a module of {len(specs)} {side}s. Please report this bug"
            )
        vector_files = []
        for i, (array, spec) in enumerate(zip(arrays, specs, strict=True)):
            file = f"verify/{side}_{i}.bin"
            members[file] = _array_to_bytes(array, spec, golden.samples)
            vector_files.append(
                VectorFile(name=spec.name, dtype=spec.dtype, shape=spec.shape, file=file)
            )
        vectors[side] = tuple(vector_files)
    for i, array in enumerate(golden.proven):
        members[PROVEN_FILE.format(i)] = _array_to_bytes(array, outputs[i], golden.samples)
    index = GoldenIndex(samples=golden.samples, inputs=vectors["input"], outputs=vectors["output"])
    members[GOLDEN_INDEX] = canonical_json(index.model_dump(mode="json")) + b"\n"
    return members


def decode_golden(members: Mapping[str, bytes]) -> Vectors:
    """Return the golden vectors in an archive's `members`.

    Raises:
        VerificationError: the index is missing or malformed, or a file has the wrong size.
    """
    files = read_golden_files(members)
    sides = (files.inputs, files.outputs, files.proven)
    return Vectors(
        *(tuple(_raw_to_array(tensor, files.samples) for tensor in side) for side in sides)
    )


def split_samples(tensors: Sequence[Array], count: int) -> list[list[Array]]:
    """Split tensors with `count` samples each into a list of arrays for each sample."""
    return [[tensor[index] for tensor in tensors] for index in range(count)]


def stack(samples: Sequence[Sequence[Array]]) -> tuple[Array, ...]:
    """Join the arrays of each sample into tensors of shape (samples, …); see `split_samples`."""
    return tuple(np.stack(tensor) for tensor in zip(*samples, strict=True))


def _stored_dtype(dtype: DType) -> np.dtype[Any]:
    return np.dtype(dtype.value).newbyteorder("<")


def _array_to_bytes(array: Array, spec: TensorSpec, samples: int) -> bytes:
    shape = (samples, *spec.shape)
    if array.dtype != np.dtype(spec.dtype.value) or array.shape != shape:
        raise Failure(
            f"golden tensor {spec.name!a} is {array.dtype} {array.shape}, "
            f"not {spec.dtype.value} {shape}. Please report this bug"
        )
    return array.astype(_stored_dtype(spec.dtype), order="C").tobytes()


def _raw_to_array(vector: RawTensor, samples: int) -> Array:
    try:
        array: Array = np.ndarray(
            (samples, *vector.shape), _stored_dtype(vector.dtype), vector.data
        )
    except ValueError as error:  # more dimensions or elements than numpy allows
        raise VerificationError(
            f"{GOLDEN_INDEX} is malformed: {error}. Fetch or compile the module again"
        ) from None
    return array.astype(vector.dtype.value)  # a writable copy in native byte order
