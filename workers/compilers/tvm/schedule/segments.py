"""Splits an axis into runs of tiles, so that inner loops need not test for padding.

A point is one iteration of the axis, and a tile is several that are computed together. The `free`
range holds the points at which no guard can fail.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from tinymlaas.workers.compilers.tvm.schedule.nest import LoopGuard


@dataclass(frozen=True)
class Segment:
    """A run of `count` loop tiles of `size` points each, from `start` and `stride` apart.

    In a `free` segment no guard on the axis can fail. In the others, either the tile is at a known
    position (`count` is 1) or it is one point (`size` is 1).
    """

    start: int
    count: int
    stride: int
    size: int
    free: bool


def safe_range(
    var: Any, extent: int, guards: Sequence[LoopGuard], extents: dict[Any, int]
) -> range:
    """Return the values of `var` for which none of `guards` can fail, for any other variables.

    Each guard is affine, so the values are consecutive.
    """
    low, high = 0, extent
    for guard in guards:
        form = guard.affine_form
        slope = form.coefs[var]
        min_of_other_terms = form.without(var).min_value(extents)
        # The guard holds where slope × var + min_of_other_terms ≥ 0. Solve that for var.
        if slope > 0:
            low = max(low, -(min_of_other_terms // slope))
        else:
            high = min(high, min_of_other_terms // -slope + 1)
    return range(low, high) if low < high else range(0)


def split_loop(extent: int, size: int, free: range, *, fixed_borders: bool) -> list[Segment]:
    """Split a loop of `extent` iterations into tile segments, separating the padded borders.

    The segments cover each iteration once, in any order.

    With `fixed_borders` tiles start at multiples of `size` and those that are not free are
    segments of their own; otherwise the borders are single points.
    """
    if fixed_borders:
        return _segments_with_fixed_borders(extent, size, free)
    segments = _unguarded_segments(free.start, len(free), size)
    # The number of points in the border at each end.
    left, right = (free.start, extent - free.stop) if free else (extent, 0)
    # The first and the last point share one loop of two iterations, and so their code.
    if left == right == 1:
        return [Segment(0, 2, extent - 1, 1, free=False), *segments]
    borders = [(0, left), (free.stop, right)]
    return [Segment(start, n, 1, 1, free=False) for start, n in borders if n] + segments


def _unguarded_segments(start: int, length: int, size: int) -> list[Segment]:
    """Cover `length` free points from `start` with full tiles, and one smaller for the rest."""
    full, rest = divmod(length, size)
    segments = [Segment(start, full, size, size, free=True)] if full else []
    if rest:
        segments.append(Segment(start + full * size, 1, rest, rest, free=True))
    return segments


def _segments_with_fixed_borders(extent: int, size: int, free: range) -> list[Segment]:
    """Cut the axis at multiples of `size`, and join consecutive free tiles of equal size."""
    segments: list[Segment] = []
    for start in range(0, extent, size):
        width = min(size, extent - start)
        is_free = start in free and start + width - 1 in free
        last = segments[-1] if segments else None
        if is_free and last is not None and last.free and last.size == width:
            segments[-1] = Segment(last.start, last.count + 1, size, size, free=True)
        else:
            segments.append(Segment(start, 1, width, width, free=is_free))
    return segments
