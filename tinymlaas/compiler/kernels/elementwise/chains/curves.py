"""TFLite's int16 logistic and tanh, as 512 straight segments over a signed position.

TFLite interpolates a table at the position's magnitude, and mirrors the result. With the table
mirrored instead, both functions are the same bits as

    (knot[i] × 2^bits + slope[i] × fraction + offset − (position < 0)) >> shift

where i = position >> bits, and the fraction is the bits that this drops. The first and the last
segment are flat, so a position beyond them may take theirs.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from tinymlaas.compiler.kernels.common.library import read_sigmoid_table
from tinymlaas.models.arrays import Array

MIDDLE = 256
"""The index of the segment that begins at position 0."""


@dataclass(frozen=True)
class Curve:
    """The numbers of the formula above, and the range of its results.

    `last_knot` is the value of TFLite's unsigned table at which the function saturates.
    """

    bits: int
    shift: int
    offset: int
    last_knot: int
    low: int
    high: int

    def covers(self, low: int, high: int) -> bool:
        """Return whether all positions from `low` to `high` have a segment."""
        return low >> self.bits >= -MIDDLE and high >> self.bits < MIDDLE

    @cached_property
    def _knots(self) -> Array:
        table = read_sigmoid_table()
        upper = np.array([*table[:-1], self.last_knot, self.last_knot], np.int64) - table[0]
        return np.concatenate([-upper[:0:-1], upper])

    @cached_property
    def slopes(self) -> Array:
        """The slope of each segment."""
        return np.diff(self._knots).astype(np.uint16)

    @cached_property
    def pairs(self) -> Array:
        """A word for each segment: its slope in the low half, and its knot in the high half."""
        return (self._knots[:-1] << 16 | self.slopes).astype(np.int32)

    @cached_property
    def intercepts(self) -> Array:
        """For each segment, what is added to slope × position before the shift."""
        segments = np.arange(-MIDDLE, MIDDLE)
        lines = self._knots[:-1] - self.slopes * segments << self.bits
        return np.asarray(lines + self.offset - (segments < 0), np.int32)


CURVES = {
    "logistic": Curve(bits=9, shift=10, offset=2**24 + 2**9, last_knot=65534, low=1, high=32767),
    "tanh": Curve(bits=8, shift=8, offset=2**7, last_knot=65535, low=-32767, high=32767),
}
