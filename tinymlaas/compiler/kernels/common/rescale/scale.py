"""Writes the C of a requantisation by one multiplication, which `packers.scale` explains."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.kernels.common.code import signed_name
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.scale import choose_scale

UNSUITED_SCALE = "a channel's scale is 64 or more, or its sums can overflow"
"""Why a kernel declines a layer for which `scale_with_fewest_bits` finds nothing."""


@dataclass(frozen=True, eq=False)
class Scale:
    """Requantisation by one multiplication and shift, for accumulators scaled by 2^`bits`.

    `numbers` holds the multiplier, offset and shift of each channel, and `bias` the bias that goes
    with them, which for an extreme scale is not the layer's. `signed` says whether results may lie
    below the output's zero point, so that the rounding of negative sums must be corrected. If it is
    None, that is decided at run time: the packer marks it by subtracting 256 from the shift, which
    makes that negative. `low` and `high` are the activation's bounds.
    """

    bias: NDArray[np.int64]
    numbers: NDArray[np.int64]
    bits: int
    signed: bool | None
    low: int
    high: int

    @property
    def name(self) -> str:
        """The suffix that distinguishes the C functions specialised for this requantisation."""
        sign = {True: "", False: "_relu", None: "_any_sign"}[self.signed]
        return sign + bounds_name_suffix(self.low, self.high)

    def int8(self, total: str, numbers: str) -> str:
        """Return the C expression that requantises the accumulator `total` to int8."""
        if self.signed is None:
            # `numbers` ends with the shift. Its low five bits are the shift itself, and its sign
            # bit switches the correction on.
            numbers += f" & 31, {numbers.rpartition(' ')[2]} >> 31 << {self.bits - 1}"
        else:
            # The last argument is what a negative sum loses: 2^(bits − 1), or 0 after a ReLU.
            numbers += f", {self.signed << self.bits - 1}"
        value = f"tk_rescale({total}, {numbers})"
        if (self.low, self.high) == (-128, 127):
            return f"tk_saturate({value})"
        return f"(int8_t)tk_clamp({value}, {self.low}, {self.high})"


def bounds_name_suffix(low: int, high: int) -> str:
    """Return an activation's bounds as the end of a C name, unless they are those of int8."""
    return "" if (low, high) == (-128, 127) else f"_{signed_name(low)}_to_{signed_name(high)}"


def any_scale(bits: int, *, signed: bool | None) -> Scale:
    """Return the requantisation in an updatable module, whose packer has the numbers."""
    return Scale(np.empty(0, np.int64), np.empty((0, 3), np.int64), bits, signed, -128, 127)


def scale_of(folded: FoldedLayer, bits: int) -> Scale | None:
    """Return the fast requantisation of accumulators times 2^`bits`; None if it may overflow."""
    if (solution := choose_scale(folded, bits)) is None:
        return None
    bias, numbers = solution
    return Scale(bias, numbers, bits, folded.signed, folded.low, folded.high)


def scale_with_fewest_bits(folded: FoldedLayer) -> Scale | None:
    """Return the requantisation for a kernel that can scale its accumulators by 2^2 to 2^8.

    Two bits suffice for scales below 1, and each further bit doubles that limit.
    """
    return next(filter(None, (scale_of(folded, bits) for bits in range(2, 9))), None)
