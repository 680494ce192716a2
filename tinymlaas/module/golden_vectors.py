"""Stores golden vectors: the inputs that a module was verified with, and the reference's outputs.

In the archive each tensor is a file of raw little-endian elements in row-major order, one sample
after the other (``verify/input_0.bin``). ``verify/golden.json`` has names, types and shapes.
Firmware can use the files directly.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import prod
from typing import Annotated, Any

import numpy as np
from pydantic import Field, ValidationError

from tinymlaas.contract import strict_json
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import canonical_json
from tinymlaas.contract.errors import Failure, VerificationError
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array

GOLDEN_INDEX = "verify/golden.json"
_PROVEN = "verify/proven_{}.bin"  # not in the index, which older readers take strictly
_FORMAT = 1


@dataclass(frozen=True)
class Golden:
    """Input and output tensors in the module's order, each of shape (samples, *tensor shape).

    `proven` are the module's own outputs, if they were proven layer by layer and must be repeated.
    """

    inputs: tuple[Array, ...]
    outputs: tuple[Array, ...]
    proven: tuple[Array, ...] = ()

    @property
    def samples(self) -> int:
        """Number of samples; 0 for a module without tensors."""
        return next((len(array) for array in (*self.inputs, *self.outputs)), 0)

    def part(self, chosen: slice | Array) -> Golden:
        """Return the inputs and outputs of the `chosen` samples."""
        inputs, outputs = (tuple(each[chosen] for each in s) for s in (self.inputs, self.outputs))
        return Golden(inputs, outputs)


class _Vector(Model):
    """The file of one tensor; `shape` is that of one sample."""

    name: str
    dtype: DType
    shape: tuple[Annotated[int, Field(ge=0)], ...]
    file: str


class _Index(Model):
    """``verify/golden.json``."""

    format: Annotated[int, Field(ge=_FORMAT, le=_FORMAT)] = _FORMAT
    samples: Annotated[int, Field(ge=0)]
    inputs: tuple[_Vector, ...]
    outputs: tuple[_Vector, ...]


def encode_golden(
    golden: Golden, inputs: Sequence[TensorSpec], outputs: Sequence[TensorSpec]
) -> dict[str, bytes]:
    """Return the archive members (path → bytes) of `golden`, whose tensors have these specs.

    Raises:
        Failure: the number, type or shape of the tensors does not match the specs.
    """
    members: dict[str, bytes] = {}
    vectors: dict[str, tuple[_Vector, ...]] = {}
    sides = (("input", golden.inputs, inputs), ("output", golden.outputs, outputs))
    for side, arrays, specs in sides:
        if len(arrays) != len(specs):
            raise Failure(f"{len(arrays)} golden {side}s for a module of {len(specs)}")
        made = []
        for i, (array, spec) in enumerate(zip(arrays, specs, strict=True)):
            file = f"verify/{side}_{i}.bin"
            members[file] = _raw(array, spec, golden.samples)
            made.append(_Vector(name=spec.name, dtype=spec.dtype, shape=spec.shape, file=file))
        vectors[side] = tuple(made)
    for i, array in enumerate(golden.proven):
        members[_PROVEN.format(i)] = _raw(array, outputs[i], golden.samples)
    index = _Index(samples=golden.samples, inputs=vectors["input"], outputs=vectors["output"])
    members[GOLDEN_INDEX] = canonical_json(index.model_dump(mode="json")) + b"\n"
    return members


def decode_golden(members: Mapping[str, bytes]) -> Golden:
    """Return the golden vectors in an archive's `members`.

    Raises:
        VerificationError: the index is missing or malformed, or a file has the wrong size.
    """
    data = members.get(GOLDEN_INDEX)
    if data is None:
        raise VerificationError(f"the archive has no {GOLDEN_INDEX}: it cannot be run again")
    try:
        index = _Index.model_validate(strict_json.loads(data, GOLDEN_INDEX))
    except ValidationError as error:
        reason = error.errors(include_url=False, include_input=False)[0]["msg"]
        raise VerificationError(f"{GOLDEN_INDEX} is malformed: {reason}") from None
    outputs = index.outputs if _PROVEN.format(0) in members else ()
    proven = (each.model_copy(update={"file": _PROVEN.format(i)}) for i, each in enumerate(outputs))
    return Golden(
        tuple(_array(members, vector, index.samples) for vector in index.inputs),
        tuple(_array(members, vector, index.samples) for vector in index.outputs),
        tuple(_array(members, vector, index.samples) for vector in proven),
    )


def samples_of(tensors: Sequence[Array], count: int) -> list[list[Array]]:
    """Split tensors with `count` samples each into a list of arrays for each sample."""
    return [[tensor[index] for tensor in tensors] for index in range(count)]


def stacked(samples: Sequence[Sequence[Array]]) -> tuple[Array, ...]:
    """Join the arrays of each sample into tensors of shape (samples, …); see `samples_of`."""
    return tuple(np.stack(tensor) for tensor in zip(*samples, strict=True))


def _stored(dtype: DType) -> np.dtype[Any]:
    return np.dtype(dtype.value).newbyteorder("<")


def _raw(array: Array, spec: TensorSpec, samples: int) -> bytes:
    shape = (samples, *spec.shape)
    if array.dtype != np.dtype(spec.dtype.value) or array.shape != shape:
        raise Failure(
            f"golden tensor {spec.name!a} is {array.dtype} {array.shape}, "
            f"not {spec.dtype.value} {shape}"
        )
    return array.astype(_stored(spec.dtype), order="C").tobytes()


def _array(members: Mapping[str, bytes], vector: _Vector, samples: int) -> Array:
    raw = members.get(vector.file)
    if raw is None:
        raise VerificationError(f"the archive lacks the golden file {vector.file[:100]!a}")
    size = samples * prod(vector.shape) * vector.dtype.itemsize
    if len(raw) != size:
        raise VerificationError(
            f"golden file {vector.file[:100]!a} has {len(raw)} bytes, not {size}"
        )
    try:
        array: Array = np.ndarray((samples, *vector.shape), _stored(vector.dtype), raw)
    except ValueError as error:  # more dimensions or elements than numpy allows
        raise VerificationError(f"{GOLDEN_INDEX} is malformed: {error}") from None
    return array.astype(vector.dtype.value)  # a writable copy in native byte order
