"""Encodes and decodes the data of the test harness (`harness/harness_streams.c` has the format).

The harness is the C program that runs a compiled model on samples. The arena is that model's
working memory.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate

import numpy as np
import numpy.typing as npt

from tinymlaas.contract.tensors import TensorSpec

Array = npt.NDArray[np.generic]
Sample = Sequence[Array]

# The fields of `MeasuredCall`.
_MEASUREMENT = struct.Struct("<iIII")
_OFFSET = struct.Struct("<i")
# Flags in the header's number of samples: `Commands` follow, and the arena is saved at the end.
_SCRIPTED = 1 << 31
_SAVED = 1 << 30
STACK_UNKNOWN = 0xFFFFFFFF
RESET, FILL, _LOAD, SHOW = (bit << 16 for bit in (1, 2, 4, 8))
"""Harness commands. `FILL`, combined with a byte or a seed, fills the arena and calls init.

`SHOW` writes out the arena after the sample.
"""


class BrokenStream(Exception):
    """The test harness's output has the wrong length, for example after a crash."""


@dataclass(frozen=True)
class Commands:
    """Extra commands for the test harness, also called its script.

    `orders` has the command before each sample, such as a reset, or 0 for none. `guard` bytes on
    each side of the arena are watched for writes. If `arena` is not empty, the run continues in
    this arena of an earlier run. With `saved`, the harness appends its final arena to its output.
    """

    orders: tuple[int, ...]
    guard: int = 0
    arena: bytes = b""
    saved: bool = False


@dataclass(frozen=True)
class MeasuredCall:
    """One measured call: its status, elapsed counter ticks, and stack depth in bytes.

    `fine` and `coarse` are the ticks of two counters, or the low and the high half of one count.
    """

    status: int
    fine: int
    coarse: int
    stack: int

    @property
    def count(self) -> int:
        """The elapsed 64-bit count, for a harness that reports it as two 32-bit halves."""
        return self.coarse << 32 | self.fine


@dataclass(frozen=True)
class HarnessOutput:
    """The test harness's decoded output: measurements of each call, and the output tensors.

    A script adds the `offsets` of inputs and outputs, and for each sample the offset at which the
    guard has changed, or 0 (`trespasses`). `arenas` are those that it has asked to be shown.
    `empty` measures a call that does nothing, which is the overhead of each measurement.
    """

    empty: MeasuredCall
    init: MeasuredCall
    samples: tuple[MeasuredCall, ...]
    outputs: tuple[tuple[Array, ...], ...]
    offsets: tuple[int, ...] = ()
    trespasses: tuple[int, ...] = ()
    arenas: tuple[bytes, ...] = ()


def encode(
    samples: Sequence[Sample],
    inputs: Sequence[TensorSpec],
    outputs: Sequence[TensorSpec],
    script: Commands | None = None,
) -> bytes:
    """Serialise `samples` into the binary input file of the test harness.

    Raises:
        ValueError: an array does not have its tensor's shape or type.
    """
    flags = 0 if script is None else _SCRIPTED | (_SAVED if script.saved else 0)
    parts = [struct.pack("<III", len(samples) | flags, len(inputs), len(outputs))]
    if script is not None:
        parts.append(struct.pack("<I", script.guard))
    sizes = struct.pack(f"<{len(outputs)}I", *(spec.nbytes for spec in outputs))
    for number, sample in enumerate(samples):
        if script is not None:
            arena = b"" if number else script.arena
            parts += [struct.pack("<I", script.orders[number] | (_LOAD if arena else 0)), arena]
        for data in to_bytes(sample, inputs):
            parts += [struct.pack("<I", len(data)), data]
        parts.append(sizes)
    return b"".join(parts)


def to_bytes(sample: Sample, inputs: Sequence[TensorSpec]) -> list[bytes]:
    """Return the bytes of each array in `sample`, as the module stores them.

    Raises:
        ValueError: an array does not have its tensor's shape or type.
    """
    tensor_bytes = []
    for spec, array in zip(inputs, sample, strict=True):
        if array.shape != spec.shape or array.dtype != np.dtype(spec.dtype.value):
            raise ValueError(
                f"{spec.name} is {spec.dtype.value}{list(spec.shape)}, "
                f"not {array.dtype}{list(array.shape)}"
            )
        tensor_bytes.append(array.astype(array.dtype.newbyteorder("<"), copy=False).tobytes())
    return tensor_bytes


def decode(
    stream: bytes,
    samples: int,
    outputs: Sequence[TensorSpec],
    tensors: int | None = None,
    arena_sizes: Sequence[int] = (),
) -> HarnessOutput:
    """Parse the binary output of the test harness for `samples` samples.

    For a run with a script, `tensors` is the number of inputs and outputs. If it shows arenas,
    `arena_sizes` has their bytes for each sample.

    Raises:
        BrokenStream: the stream is too long or too short.
    """
    offsets_start = 2 * _MEASUREMENT.size
    header_bytes, sample_bytes, guarded_bytes = _measure_records(outputs, tensors)
    if len(stream) != header_bytes + samples * guarded_bytes + sum(arena_sizes):
        raise BrokenStream(f"{len(stream)} bytes")
    *starts, _ = list_boundaries(outputs, tensors, arena_sizes or [0] * samples)
    # The stream begins with two measurements and a script's offsets. Each sample then has its
    # measurement and its outputs, and with a script the guard's offset and perhaps the arena.
    empty, init, *measured = (
        MeasuredCall(*_MEASUREMENT.unpack_from(stream, start))
        for start in (0, _MEASUREMENT.size, *starts)
    )
    return HarnessOutput(
        empty=empty,
        init=init,
        samples=tuple(measured),
        outputs=tuple(
            parse_outputs(stream, start + _MEASUREMENT.size, outputs) for start in starts
        ),
        offsets=tuple(
            offset for (offset,) in _OFFSET.iter_unpack(stream[offsets_start:header_bytes])
        ),
        trespasses=tuple(
            _OFFSET.unpack_from(stream, start + sample_bytes)[0]
            for start in starts
            if guarded_bytes > sample_bytes
        ),
        arenas=tuple(
            stream[start + guarded_bytes : start + guarded_bytes + n]
            for start, n in zip(starts, arena_sizes, strict=False)
            if n
        ),
    )


def _measure_records(outputs: Sequence[TensorSpec], tensors: int | None) -> tuple[int, int, int]:
    """Return the bytes before the first sample, and of a sample without and with its guard."""
    sample_bytes = _MEASUREMENT.size + sum(spec.nbytes for spec in outputs)
    guarded_bytes = sample_bytes if tensors is None else sample_bytes + _OFFSET.size
    return 2 * _MEASUREMENT.size + _OFFSET.size * (tensors or 0), sample_bytes, guarded_bytes


def list_boundaries(
    outputs: Sequence[TensorSpec], tensors: int | None, arena_sizes: Sequence[int]
) -> list[int]:
    """Return where each sample begins in the harness's output, then its end; see `decode`."""
    first, _, step = _measure_records(outputs, tensors)
    return list(accumulate((step + arena_size for arena_size in arena_sizes), initial=first))


def parse_outputs(stream: bytes, offset: int, outputs: Sequence[TensorSpec]) -> tuple[Array, ...]:
    """Parse consecutive output tensors from the harness's bytes, starting at `offset`."""
    arrays = []
    for spec in outputs:
        dtype = np.dtype(spec.dtype.value)
        flat = np.frombuffer(stream, dtype.newbyteorder("<"), spec.size, offset)
        arrays.append(flat.astype(dtype).reshape(spec.shape))
        offset += spec.nbytes
    return tuple(arrays)
