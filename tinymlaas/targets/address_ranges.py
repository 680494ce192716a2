"""Intersects and subtracts ranges of addresses."""

from __future__ import annotations

from collections.abc import Iterable


def overlap(first: range, other: range) -> range:
    """Return the addresses that two ranges share."""
    return range(max(first.start, other.start), min(first.stop, other.stop))


def subtract(spans: Iterable[range], holes: Iterable[range]) -> list[range]:
    """Return what is left of `spans` without the `holes`, in the order of `spans`."""
    left = []
    ordered = sorted(holes, key=lambda hole: hole.start)
    for span in spans:
        start = span.start
        for hole in ordered:
            if overlap(hole, span):
                left.append(range(start, hole.start))
                start = max(start, hole.stop)
        left.append(range(start, span.stop))
    return [remainder for remainder in left if remainder]
