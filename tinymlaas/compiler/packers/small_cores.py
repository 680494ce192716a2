"""Packs int8 layers for 8- and 16-bit cores."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.packers.int8 import Weighted, rows_of
from tinymlaas.compiler.packers.registry import packer
from tinymlaas.models.arrays import Array


def encode_filters(layer: Weighted) -> Array:
    """Return a row of bytes for each output channel: its weights, bias, multiplier and shift.

    This is the layout that ``nn_filter_s8`` reads. The bias includes the input's zero point.
    """
    quant = layer.quant
    rows = rows_of(layer)
    bias = layer.bias - quant.input_zero_point * rows.sum(axis=1, dtype=np.int64)
    numbers = np.stack(np.broadcast_arrays(bias, quant.multipliers, quant.shifts), axis=1)
    # Nine bytes: four of the bias, four of the multiplier, and the low byte of the shift.
    return np.hstack([rows, numbers.astype("<i4", order="C").view(np.int8)[:, :9]])


@packer("filters/1")
def pack_filters(layer: Weighted, *, each: int) -> dict[str, Array]:
    """Pack the filters into arrays of `each` filters, since 16-bit C limits an array's size."""
    filters = encode_filters(layer)
    starts = range(0, len(filters), each)
    return {f"filters{n}": filters[start : start + each] for n, start in enumerate(starts)}
