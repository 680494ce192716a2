"""Pads arrays whose size depends on training (trees, support vectors) to a fixed capacity."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.packers.registry import CannotPack
from tinymlaas.models.arrays import Array


def fill_capacity(words: Array, capacity: int | None, subject: str, smaller: str) -> Array:
    """Pad `words` with zeros to `capacity` bytes. A capacity of None leaves them as they are.

    `subject` and `smaller` are for the error message: the data's name, and advice on shrinking it.

    Raises:
        CannotPack: they are too many.
    """
    if capacity is None:
        return words
    if words.nbytes > capacity:
        raise CannotPack(
            f"the {subject} take {words.nbytes:,} B, and the capacity is {capacity:,} B",
            f"{smaller}, or compile it with a larger --capacity",
        )
    return np.pad(words, (0, capacity // words.itemsize - words.size))
