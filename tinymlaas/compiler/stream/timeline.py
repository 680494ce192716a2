"""Says where time lies in a tensor, and why a layer may have no such place in its result."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from math import gcd

from tinymlaas.compiler.layers import Layer


@dataclass(frozen=True)
class Timeline:
    """A tensor as `rows` of `span` elements, each of which moves `shift` to the left in a hop.

    That holds whatever its shape is, so a reshape changes nothing. The first `stale` elements of a
    row are an exception: padding has reached them, so they depend on where the window begins.
    """

    rows: int
    span: int
    shift: int
    stale: int = 0


Needs = Sequence[int | None]
"""For each input of a step, how many of the last elements of its rows are read; None: constant."""


@dataclass(frozen=True)
class Sliding:
    """The result of a step has a timeline, and its end can be computed alone.

    `cut(count)` gives the layer for the last `count` elements of each row, a multiple of `unit`.
    It is `windowed` if it joins several steps of time, as a convolution does.
    """

    line: Timeline
    unit: int
    cut: Callable[[int], tuple[Layer, Needs]]
    windowed: bool = False


class Obstacle(Enum):
    """Why a layer has to be computed for the whole window."""

    PADDING = "it pads in time, so its results depend on where the window lies"
    STRIDE = "its stride does not divide the hop"
    WHOLE = "it needs the whole window"
    NO_RULE = "this kind of layer has no streaming form"

    @property
    def of_windows(self) -> bool:
        """Whether the layer does slide along time, only not in step with the hop."""
        return self in (Obstacle.PADDING, Obstacle.STRIDE)


class Blocked(Exception):
    """A step does not slide. With a `STRIDE`, it would with a hop `factor` times as long."""

    def __init__(self, obstacle: Obstacle = Obstacle.WHOLE, factor: int = 1) -> None:
        """Keep the reason."""
        super().__init__(obstacle.value)
        self.obstacle, self.factor = obstacle, factor


def columns(line: Timeline, size: int) -> int:
    """Return by how many pieces of `size` elements a row moves in a hop.

    Raises:
        Blocked: by no whole number.
    """
    if line.shift % size:
        raise Blocked(Obstacle.STRIDE, size // gcd(size, line.shift))
    return line.shift // size


def ceiling(number: int, unit: int) -> int:
    """Return how many of `unit` it takes to reach `number`."""
    return -(-number // unit)
