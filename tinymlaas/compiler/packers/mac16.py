"""Packs int8 layers for Xtensa's MAC16 unit, which gets their inputs plus 128."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8 import Arrays, int8_packer
from tinymlaas.compiler.packers.layouts import pad_taps
from tinymlaas.compiler.packers.scale import fit_scale, scale_numbers

BITS = 2  # sums are rescaled as 4 × sum


@int8_packer("conv-mac16/1", any_scale=True)
def pack_mac16(folded: FoldedLayer) -> Arrays | None:
    """Pack int8 weights in word-aligned rows, and each channel's bias and rescaling parameters.

    The result is None if no such parameters give exact results.
    """
    numbers = scale_numbers(folded, BITS, signed=folded.signed)
    plain = None if numbers is None else (folded.bias, numbers)
    if (fitted := plain or fit_scale(folded, BITS, signed=folded.signed)) is None:
        return None
    bias = fitted[0] - 128 * folded.weights.sum(axis=1, dtype=np.int64)
    params = np.column_stack([bias << BITS, fitted[1]]).astype(np.int32)
    return {"weights": pad_taps(folded.weights, 4), "params": params}
