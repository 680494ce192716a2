"""Defines what the engine computes, and how tensors lie in its memory.

Every layer is one loop nest: rows, columns and channels of the output, and in these a window.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import IntEnum

import numpy as np

from tinymlaas.workers.compilers.fpga.scaling import SAME, Scale
from tinymlaas.workers.compilers.fpga.tflite_file import Array

Pair = tuple[int, int]  # vertical, horizontal
PADDING = -1


@dataclass(eq=False)
class Buffer:
    """`size` bytes that are written in order. Each `run` of them begins a word of the memory.

    `read` has the images that layers read of it. Once lanes read it, `run` is `settled`.
    """

    size: int
    run: int
    read: list[Array] = field(default_factory=list)
    settled: bool = False

    def offsets(self, index: Array, lanes: int, run: int = 0) -> Array:
        """Return where the bytes with the numbers `index` lie, also if it had another `run`."""
        run = run or self.run
        return np.asarray(index // run * (-(-run // lanes) * lanes) + index % run)

    def words(self, lanes: int) -> int:
        """Return its size in the memory."""
        return self.size // self.run * -(-self.run // lanes)


@dataclass(frozen=True, eq=False)
class View:
    """A tensor: for each element the number of a byte of `buffer`, or `PADDING`.

    So reshaping, transposing and padding cost nothing until a layer cannot follow them.
    """

    buffer: Buffer
    index: Array

    @staticmethod
    def new(shape: Sequence[int]) -> View:
        """Return all of a new buffer."""
        size = int(np.prod(shape))
        return View(Buffer(size, size), np.arange(size, dtype=np.int32).reshape(shape))

    @property
    def in_order(self) -> bool:
        """Whether it is its buffer, byte for byte."""
        return np.array_equal(self.index.ravel(), np.arange(self.buffer.size))


def strides(offsets: Array) -> tuple[int, ...] | None:
    """Return the step along each axis; None if it is not the same everywhere."""
    steps = [np.diff(offsets, axis=axis) for axis in range(offsets.ndim)]
    if any(each.size and each.min() != each.max() for each in steps):
        return None
    return tuple(int(each.flat[0]) if each.size else 0 for each in steps)


class Kind(IntEnum):
    """What a layer does. The engine has the same names."""

    LOAD = 0  # takes bytes from the stream
    SEND = 1  # gives bytes to the stream
    ACROSS = 2  # each lane has a filter over all channels
    LANEWISE = 3  # each lane has a channel
    MAXIMUM = 4  # likewise, but keeps the largest
    COPY = 5  # one lane, which reads any byte


class Pick(IntEnum):
    """What chooses among a layer's scales."""

    CHANNEL = 0
    COUNT = 1  # of taps inside the image
    LOW_BYTE = 2  # of the sum
    NONE = 3


@dataclass(frozen=True, eq=False)
class Layer:
    """A window over `source`, an image [H, W, C]. Outside it all bytes are `pad_value`.

    `weights` are [channels, KH, KW, taps]; with one row all channels share them. With `other`, the
    window's two rows are the same place in `source` and in that. `flat` layers read all of a buffer
    as one pixel.
    """

    title: str
    kind: Kind
    source: View
    target: Buffer | None
    output: tuple[int, int, int]
    weights: Array = field(default_factory=lambda: np.ones((1, 1, 1, 1), np.int8))
    scales: Sequence[Scale] = (SAME,)
    pick: Pick = Pick.NONE
    stride: Pair = (1, 1)
    dilation: Pair = (1, 1)
    before: Pair = (0, 0)
    pad_value: int = 0
    zero: int = 0
    limits: Pair = (-128, 127)
    other: View | None = None
    flat: bool = False
