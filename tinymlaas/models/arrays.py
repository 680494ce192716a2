"""The types of tensors and samples in memory."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from numpy.typing import NDArray

Array = NDArray[Any]
Run = Callable[[Sequence[Array]], Sequence[Array]]
"""Runs a network once, from real inputs to real outputs."""
Hop = Sequence[Array]
Call = tuple[Hop, bool]
"""The inputs of one call of a module, and whether it is reset before it."""


def take_rows(array: Array | None, rows: Array | slice | list[int]) -> Array | None:
    """Return ``array[rows]``, or None if `array` is None."""
    return None if array is None else array[rows]
