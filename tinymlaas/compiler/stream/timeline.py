"""Describes where the time axis lies in a streamed tensor, and why a layer may be unable
to stream.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from math import gcd

from tinymlaas.compiler.layers import Layer


@dataclass(frozen=True)
class Timeline:
    """The time layout of a streamed tensor: `rows` of `span` elements, sliding by `shift` per hop.

    That holds whatever its shape is, so a reshape changes nothing. The first `stale` elements of a
    row are an exception: padding has reached them, so they depend on where the window begins.
    """

    # A hop is one call of the streaming module. All fields but `rows` count elements of a row.
    rows: int
    span: int
    shift: int
    stale: int = 0


Needs = Sequence[int | None]
"""For each input of a step, how many of the last elements of its rows are read; None: constant."""


@dataclass(frozen=True)
class StreamRule:
    """The streaming rule of one layer: how to compute only the newest part of its result.

    `cut(count)` gives the layer for the last `count` elements of each row, a multiple of `unit`.
    It is `windowed` if it joins several steps of time, as a convolution does.
    """

    line: Timeline
    unit: int
    cut: Callable[[int], tuple[Layer, Needs]]
    windowed: bool = False


class Obstacle(Enum):
    """The reason why a layer cannot stream, and is recomputed for the whole window in each hop."""

    PADDING = "it pads in time, so its results depend on where the window lies"
    STRIDE = "its stride does not divide the hop"
    NEEDS_WHOLE_WINDOW = "it needs the whole window"
    NO_RULE = "this kind of layer has no streaming form"

    @property
    def is_window_mismatch(self) -> bool:
        """Whether the layer has a window that moves along time, but padding or a stride
        blocks it.
        """
        return self in (Obstacle.PADDING, Obstacle.STRIDE)


class CannotStream(Exception):
    """Raised when a layer cannot stream. With `STRIDE`, a hop `factor` times as long would work."""

    def __init__(self, obstacle: Obstacle = Obstacle.NEEDS_WHOLE_WINDOW, factor: int = 1) -> None:
        """Record why the layer cannot stream, and the factor by which the hop would have
        to grow.
        """
        super().__init__(obstacle.value)
        self.obstacle = obstacle
        self.factor = factor


def groups_shifted_per_hop(line: Timeline, size: int) -> int:
    """Return how many groups of `size` elements a streamed tensor's rows shift by in each hop.

    Raises:
        CannotStream: the shift is not a multiple of `size`.
    """
    if line.shift % size:
        raise CannotStream(Obstacle.STRIDE, size // gcd(size, line.shift))
    return line.shift // size


def ceil_div(number: int, unit: int) -> int:
    """Return `number` divided by `unit`, rounded up."""
    return -(-number // unit)
