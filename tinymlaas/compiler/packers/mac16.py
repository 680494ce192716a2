"""Packs int8 layers for Xtensa's MAC16 unit, which gets their inputs plus 128.

Such a layer is `signed` if results below the output's zero point are possible, as they are without
a ReLU.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8 import Arrays, int8_packer
from tinymlaas.compiler.packers.layouts import pad_taps
from tinymlaas.compiler.packers.scale import choose_scale

# The kernel shifts each sum left by so many bits. Two are the fewest with which TFLite's two
# roundings merge into one multiplication and one shift; see `packers.scale`.
BITS = 2
_INPUT_OFFSET = 128
_WORD_BYTES = 4


@int8_packer("conv-mac16/1", any_scale=True)
def pack_mac16(folded: FoldedLayer, *, bits: int = BITS) -> Arrays | None:
    """Pack int8 weights in word-aligned rows, and each channel's bias and rescaling parameters.

    The kernel shifts its sums left by `bits`. The result is None if no such parameters give exact
    results.
    """
    if (scale := choose_scale(folded, bits)) is None:
        return None
    bias, rescaling = scale
    # The offset of the inputs adds this to each channel's sum, so the bias takes it off again.
    surplus = _INPUT_OFFSET * folded.weights.sum(axis=1, dtype=np.int64)
    params = np.column_stack([(bias - surplus) << bits, rescaling]).astype(np.int32)
    return {"weights": pad_taps(folded.weights, _WORD_BYTES), "params": params}
