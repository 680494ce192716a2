"""Relates a module's float32 inputs to the float64 values that the training library saw.

A table holds 300.3, and a module gets 300.29998779. With rounded readings many rows lie on a
threshold, so it matters which of the two is compared with it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array

LARGEST = float(np.finfo(np.float32).max)
# A number rounds back to a float32 if it lies this share of the way to the next one.
_WITHIN_ROUNDING = 0.49
# What float64 loses in computing a threshold, as a share of the gap between two float32.
_FLOAT64_ERROR_SHARE = 1e-5
_SIGN_BIT = 1 << 31
_LARGEST_BITS = 0x7F7FFFFF  # the bit pattern of the largest float32
_MAX_WRITTEN_DIGITS = 6

Scaling = Callable[[Array], Array]
"""Maps a matrix to one of the same shape and type; each column by a function that never falls."""


def round_down(values: Any) -> Any:
    """Round `values` down to float32. As thresholds, they then split float32 inputs as before."""
    wide = np.clip(values, -LARGEST, LARGEST)
    near = wide.astype(np.float32)
    return np.where(near > wide, _next_float32(near, -1), near)


def as_written(values: Array) -> Array:
    """Return the shortest decimal numbers that round to the float32 `values`."""
    distinct, inverse = np.unique(values, return_inverse=True)
    return distinct.astype(str).astype(float)[inverse].reshape(values.shape)


def list_origins(rows: Array) -> Iterator[Array]:
    """Yield guesses of the user's original data, before it was rounded to the float32 `rows`."""
    yield (written := as_written(rows))
    yield rows
    # A column counts as rounded if most of its values have at most six digits. The other columns
    # are moved to either end of the interval that rounds to their float32 values.
    short = np.char.mod(f"%.{_MAX_WRITTEN_DIGITS}g", written).astype(float) == written
    rounded = (short | np.isnan(rows)).mean(axis=0) > 0.5
    for side in (-1, 1):
        yield np.where(rounded, written, _lean(rows, side))


def convert_thresholds(
    thresholds: Array, scale: Scaling | None, *, double: bool, data_side: int
) -> Array:
    """Convert trees' `thresholds` into float32 ones that apply to a module's unscaled inputs.

    Each result is the largest input that takes the left branch; each column is one feature. The
    training library applies `scale`, and compares in float64 if `double`, or else in float32. If a
    training value lies at the threshold, `data_side` is its branch: -1 left, 1 right.
    """
    if scale is None and not double:
        return np.asarray(round_down(thresholds))

    def seen(values: Array) -> Array:
        """Return `values` as the training library compares them: scaled, and in its precision."""
        scaled = values if scale is None else scale(values)
        return scaled.astype(float if double else np.float32).astype(float)

    def goes_left(values: Array) -> Array:
        return seen(values) <= thresholds

    # `last` is the largest float32 that goes left, and `before` and `after` are its neighbours.
    if scale is None:
        last = in_float32 = round_down(thresholds)
    else:
        last = _bisect(lambda values: goes_left(values.astype(float)), thresholds.shape)
        # A scaler that is given float32 also computes in it.
        in_float32 = _bisect(goes_left, thresholds.shape) if data_side else last
    before, after = _next_float32(last, -1), _next_float32(last, 1)
    if data_side > 0:  # whatever may be the training value goes right
        last = np.where(goes_left(_lean(last, 1)), last, before)
        return np.asarray(np.minimum(last, in_float32))
    # `written` is the threshold if each float32 stands for its shortest decimal number.
    low, high = seen(as_written(last)), seen(as_written(after))
    written = np.where(high <= thresholds, after, np.where(low <= thresholds, last, before))
    if not double:
        return written
    # If a threshold is a short decimal number, the training readings were short decimals too.
    gap = seen(after.astype(float)) - seen(last.astype(float))
    on_decimal = (
        np.minimum(np.abs(low - thresholds), np.abs(high - thresholds))
        <= _FLOAT64_ERROR_SHARE * gap
    )
    if data_side < 0:  # whatever may be the training value goes left
        last = np.maximum(np.where(goes_left(_lean(after, -1)), after, last), in_float32)
    return np.where(on_decimal, written, last)


def _bisect(holds: Callable[[Array], Array], shape: tuple[int, ...]) -> Array:
    """Return an array of `shape` with the largest float32 for which `holds` is true, by element.

    `holds` tests a whole array, and must be true up to some value and false above it.
    """

    def to_float(ranks: Array) -> Array:
        # Floats of one sign are ordered as their bits are, so 32 halvings find any of them.
        return np.where(ranks < 0, _SIGN_BIT - ranks, ranks).astype(np.uint32).view(np.float32)

    low, high = np.full(shape, -_LARGEST_BITS), np.full(shape, _LARGEST_BITS + 1)
    for _ in range(32):
        middle = (low + high) // 2
        left = holds(to_float(middle))
        low, high = np.where(left, middle, low), np.where(left, high, middle)
    return to_float(low)


def _next_float32(values: Array, side: int) -> Array:
    return np.asarray(np.nextafter(values, np.float32(side * LARGEST)))


def _lean(values: Array, side: int) -> Array:
    """Return float64 numbers that only just round to the float32 `values`.

    They lie below them if `side` is -1, and above them if it is 1.
    """
    wide = values.astype(float)
    return np.asarray(wide + _WITHIN_ROUNDING * (_next_float32(values, side) - wide))
