"""Defines the layers that the FPGA inference engine computes, and its tensor layout.

Every layer is one loop nest: rows, columns and channels of the output, and in these a window.

The engine has several lanes, each a multiplier with an accumulator, which work in parallel. A word
of its memory has one byte for each lane. A tap is one position of a filter. To requantise is to
turn a sum into an int8 result, with a bias, a multiplier and shifts that are together one "scale".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import IntEnum

import numpy as np

from tinymlaas.workers.compilers.fpga.scaling import SAME, RequantParams
from tinymlaas.workers.compilers.fpga.tflite_file import Array

Pair = tuple[int, int]  # vertical, horizontal
# In a view's index, this marks an element that is padding and has no byte in the buffer.
PADDING = -1


@dataclass(eq=False)
class EngineBuffer:
    """A tensor buffer of `size` bytes in FPGA memory; every `run` bytes start a new word.

    `read` holds the index arrays by which layers read it. A layer in which each lane has a channel
    needs every pixel to start a word. Once such a layer reads the buffer, `run` is the number of
    channels, and is `settled`: it cannot change.
    """

    size: int
    run: int
    read: list[Array] = field(default_factory=list)
    settled: bool = False

    def offsets(self, index: Array, lanes: int, run: int = 0) -> Array:
        """Return the FPGA memory offsets of this buffer's bytes `index`, optionally for another
        `run`.
        """
        run = run or self.run
        # Each run is padded to a whole number of words.
        return np.asarray(index // run * (-(-run // lanes) * lanes) + index % run)

    def words(self, lanes: int) -> int:
        """Return how many words of FPGA memory this buffer takes, at `lanes` bytes per word."""
        return self.size // self.run * -(-self.run // lanes)


@dataclass(frozen=True, eq=False)
class View:
    """A tensor in FPGA memory, as a map from each element to a byte of `buffer` or `PADDING`.

    Reshaping, transposing and padding thus cost nothing, unless a layer cannot read the result.
    """

    buffer: EngineBuffer
    index: Array

    @staticmethod
    def allocate(shape: Sequence[int]) -> View:
        """Allocate a new FPGA buffer for a tensor of `shape`, and return a view of all of it."""
        size = int(np.prod(shape))
        return View(EngineBuffer(size, size), np.arange(size, dtype=np.int32).reshape(shape))

    @property
    def in_order(self) -> bool:
        """Whether this tensor view covers its whole buffer in order, without padding."""
        return np.array_equal(self.index.ravel(), np.arange(self.buffer.size))


def strides(offsets: Array) -> tuple[int, ...] | None:
    """Return the stride along each axis of an array of offsets; None if one is not constant."""
    steps = [np.diff(offsets, axis=axis) for axis in range(offsets.ndim)]
    if any(differences.size and differences.min() != differences.max() for differences in steps):
        return None
    return tuple(int(differences.flat[0]) if differences.size else 0 for differences in steps)


class EngineOperation(IntEnum):
    """The operation that a layer of the FPGA engine performs; the Verilog uses the same names."""

    LOAD = 0  # stores an input, which the host sends as a stream of bytes
    SEND = 1  # sends an output to the host
    ACROSS = 2  # each lane has a filter over all channels
    LANEWISE = 3  # each lane has a channel
    MAXIMUM = 4  # likewise, but keeps the largest
    COPY = 5  # one lane, which reads any byte


class ScaleMode(IntEnum):
    """How the FPGA engine selects one of a layer's requantisation scales for each output."""

    # By the output channel, for layers with weights.
    CHANNEL = 0
    # By the number of taps inside the image, by which a padded average pool must divide.
    COUNT = 1
    # By the sum's low byte. In an ADD that byte is one of the inputs, whose rescaled value is
    # then part of the selected bias.
    LOW_BYTE = 2
    # The layer has only one scale.
    NONE = 3


@dataclass(frozen=True, eq=False)
class EngineLayer:
    """One FPGA engine layer: a window that slides over an image. Pairs are vertical, horizontal.

    Attributes:
        title: The layer's name, for readers of the design.
        kind: The operation that the engine performs.
        source: The image that it reads, as [H, W, C].
        target: The buffer that it writes, if it has one.
        output: The rows, columns and channels of its result.
        weights: Its weights, as [output channels, window height, window width, input channels
            that one filter reads]. If the first size is 1, all output channels share them.
        scales: The biases, multipliers and shifts that requantise its sums.
        pick: How the engine selects one of the `scales` for each result.
        stride: The pixels from one window to the next.
        dilation: The pixels between a window's taps.
        before: The pixels of padding above and to the left of the image.
        pad_value: The value of all bytes outside the image.
        zero: The zero point of its result.
        limits: The lowest and the highest value of its result.
        other: The second input of an ADD. The window then has two rows: the first reads an
            element of `source`, and the second the same element of `other`.
        flat: Whether it reads all of a buffer as one pixel.
    """

    title: str
    kind: EngineOperation
    source: View
    target: EngineBuffer | None
    output: tuple[int, int, int]
    weights: Array = field(default_factory=lambda: np.ones((1, 1, 1, 1), np.int8))
    scales: Sequence[RequantParams] = (SAME,)
    pick: ScaleMode = ScaleMode.NONE
    stride: Pair = (1, 1)
    dilation: Pair = (1, 1)
    before: Pair = (0, 0)
    pad_value: int = 0
    zero: int = 0
    limits: Pair = (-128, 127)
    other: View | None = None
    flat: bool = False
