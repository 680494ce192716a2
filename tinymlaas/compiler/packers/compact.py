"""Stores float weights losslessly in less flash, as int8, as float16 or as sparse rows.

A model may have had its weights as int8 or float16, or without the zeros that pruning left. They
reach the kernels as float32, so these forms are recognised by the values. The product reads them
where they lie, so none needs RAM.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array

HALF_LIBRARY = "nn_half.h"
ROW_END = 255
"""Ends the gaps of an output channel. Every smaller byte is a distance."""
_CODE_BYTES = 256  # about what one more variant of the product takes
_ROUNDING = 2.0**-22  # of a weight and of its scale, when both were rounded to float32
# A step is a weight's int8 value. These are the candidates for a row's largest weight, its peak.
_PEAK_STEPS = np.arange(-128.0, 0.0)[:, None]  # only negative steps reach 128
# How many nonzero weights of a row are checked before the whole row is.
_FIRST_TRIED = 16


def factor_int8(rows: Array) -> tuple[Array, Array] | None:
    """Return int8 steps and a scale for each row, whose products are the [channel, tap] `rows`.

    Returns None if there are none, or if this form is not smaller.
    """
    # Each weight shrinks from four bytes to one, and each row gains a four-byte scale.
    if 3 * rows.size - 4 * len(rows) <= _CODE_BYTES or not np.isfinite(rows).all():
        return None
    steps = np.zeros(rows.shape, np.int8)
    scales = np.ones(len(rows), np.float32)
    for channel in np.flatnonzero(rows.any(axis=1)):
        row = rows[channel].astype(np.float64)
        peak = row[np.abs(row).argmax()]
        # A few weights rule out nearly all steps, and usually all of them.
        # Element 2 of the result says which of the candidates reproduce those weights.
        possible = _try_steps(row[row != 0][:_FIRST_TRIED], peak, _PEAK_STEPS)[2]
        for step in _PEAK_STEPS[possible]:
            row_steps, scale, exact = _try_steps(row, peak, step)
            if exact:
                steps[channel] = row_steps
                scales[channel] = scale[0]
                break
        else:
            return None
    return steps, scales


def _try_steps(row: Array, peak: float, peak_steps: Array) -> tuple[Array, Array, Array]:
    """Return the steps of `row`, their scale, and whether they give `row`, for each peak's step."""
    scale = (peak / peak_steps).astype(np.float32)
    steps = np.rint(row * peak_steps / peak).clip(-128, 127)
    close = np.abs(steps * scale - row) <= _ROUNDING * np.abs(row)
    return steps, scale, np.asarray(close.all(axis=-1))


def fits_float16(*arrays: Array) -> bool:
    """Return whether float16 holds all these weights exactly, and that saves flash."""
    if 2 * sum(array.size for array in arrays) <= _CODE_BYTES:
        return False
    with np.errstate(over="ignore"):
        return all(
            np.isfinite(array).all() and (array.astype(np.float16) == array).all()
            for array in arrays
        )


def encode_sparse(rows: Array, itemsize: int) -> tuple[Array, Array] | None:
    """Return the weights of [channel, tap] `rows` that are not zero, and the gaps between them.

    A gap is the distance from the previous stored weight of its row, or from the row's start.
    Returns None if this form is not smaller, at `itemsize` bytes for each weight.
    """

    def pays(count: int) -> bool:
        """Return whether `count` weights, with a byte for each gap and row end, are smaller."""
        return count * (itemsize + 1) + len(rows) + _CODE_BYTES < rows.size * itemsize

    if not pays(int(np.count_nonzero(rows))):
        return None
    weights = []
    gaps = []
    for row in rows:
        taps = _fill_long_index_gaps(np.flatnonzero(row))
        weights.append(row[taps])
        gaps += [np.diff(taps, prepend=0), np.array([ROW_END])]
    stored_weights = np.concatenate(weights)
    return (
        (stored_weights, np.concatenate(gaps).astype(np.uint8))
        if pays(stored_weights.size)
        else None
    )


def _fill_long_index_gaps(taps: Array) -> Array:
    """Insert positions into a sparse row's nonzero indices so that each gap fits one byte."""
    starts = np.concatenate([[0], taps[:-1]])
    longest = ROW_END - 1
    long_gaps = np.flatnonzero(taps - starts[: len(taps)] > longest)
    added = (np.arange(starts[gap] + longest, taps[gap], longest) for gap in long_gaps)
    return np.sort(np.concatenate([taps, *added]))
