"""Gives each buffer an offset in the arena. Buffers that are needed at the same time never overlap.

This is offline dynamic storage allocation, which is NP-hard, so the planner is greedy. Each buffer
goes into the gap that leaves the least room (best fit). The result depends on the order in which
buffers are placed. The first order, largest buffer first, is "greedy by size" of Pisarchyk and Lee,
"Efficient Memory Management for Deep Neural Net Inference" (2020). Further orders are tried until
one reaches the lower bound, and the smallest arena wins. The plan is deterministic.

The caller may write inputs while it still needs the outputs. That is one more moment, at which
only these buffers are needed.

A buffer in which tensors of several sizes take turns leaves its end to others meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from random import Random

_SHUFFLES = 200  # the most random orders that are tried
_MAX_COMPARISONS = 1_000_000  # of two buffers; this limits the time for large models
Part = tuple[int, int, int]  # bytes, and the first and last step at which they are needed
# Another buffer's number, and the range of bytes that is in the way, counted from its offset.
_Neighbour = tuple[int, int, int]


@dataclass(frozen=True)
class Buffer:
    """An arena buffer of `size` bytes that is live from step `first` to step `last`, inclusive.

    If it has `parts`, only so many of its first bytes are needed in each. The first `caller` bytes
    are also needed between two inferences.
    """

    size: int
    first: int
    last: int
    alignment: int = 4
    caller: int = 0
    parts: tuple[Part, ...] = ()


@dataclass(frozen=True)
class BufferPlacement:
    """Offset of each buffer, in the order given, and the arena's size in bytes."""

    offsets: tuple[int, ...]
    size: int


def plan(buffers: Sequence[Buffer]) -> BufferPlacement:
    """Assign arena offsets to `buffers`, and return the smallest arena that was found."""
    best: BufferPlacement | None = None
    bound = arena_size_lower_bound(buffers)
    neighbours = _concurrently_live_buffers(buffers)
    for order in _placement_orders(buffers):
        best = _place_best_fit(buffers, order, neighbours, best)
        if best.size <= bound:
            break
    return best or BufferPlacement((), 0)


def arena_size_lower_bound(buffers: Sequence[Buffer]) -> int:
    """Return a lower bound on the arena size: the bytes that are live at the busiest step.

    All offsets are multiples of the smallest alignment. So every buffer except the topmost takes
    its size rounded up to that.
    """
    unit = min((buffer.alignment for buffer in buffers), default=1)
    # Each change is (step, 1 if a buffer becomes live or -1 if it ends, bytes).
    changes: list[tuple[int, int, int]] = []
    for first, last, size, _ in _live_ranges(buffers):
        changes += (first, 1, size), (last + 1, -1, size)
    total = peak = 0
    count_by_slack = [0] * unit  # how many live buffers lack so many bytes to whole units
    for _, together in groupby(sorted(changes), key=lambda change: change[0]):
        for _, sign, size in together:
            count_by_slack[-size % unit] += sign
            total += sign * (size + -size % unit)
        topmost = max((slack for slack, count in enumerate(count_by_slack) if count), default=0)
        peak = max(peak, total - topmost)
    return peak


def _placement_orders(buffers: Sequence[Buffer]) -> Iterable[list[int]]:
    """Yield orders in which to place the buffers: four heuristics, then random variations.

    The heuristics put first the largest buffer, that with the most bytes times steps, the longest-
    lived and the earliest. Each variation swaps a few pairs of the first order.
    """
    numbers = range(len(buffers))
    keys: tuple[Callable[[int], tuple[int, ...]], ...] = (
        lambda n: (-buffers[n].size, buffers[n].first, n),
        lambda n: (-buffers[n].size * (buffers[n].last - buffers[n].first + 1), n),
        lambda n: (buffers[n].first - buffers[n].last, -buffers[n].size, n),
        lambda n: (buffers[n].first, -buffers[n].size, n),
    )
    for key in keys:
        yield sorted(numbers, key=key)
    random = Random(0)  # noqa: S311 - the same orders every time, nothing secret
    start = sorted(numbers, key=keys[0])
    for _ in range(min(_SHUFFLES, _MAX_COMPARISONS // max(1, len(buffers) ** 2))):
        order = list(start)
        for _ in range(max(1, len(order) // 6)):
            i = random.randrange(len(order))
            j = random.randrange(len(order))
            order[i], order[j] = order[j], order[i]
        yield order


def _live_ranges(buffers: Sequence[Buffer]) -> list[tuple[int, int, int, int]]:
    """Return each live range of the buffers as (first step, last step, bytes, buffer), by time."""
    between_inferences = max((b.last for b in buffers), default=0) + 1
    ranges = []
    for number, b in enumerate(buffers):
        parts = [
            *(b.parts or [(b.size, b.first, b.last)]),
            *([(b.caller, between_inferences, between_inferences)] if b.caller > 0 else []),
        ]
        ranges += [(first, last, size, number) for size, first, last in parts]
    return sorted(ranges)


def _concurrently_live_buffers(buffers: Sequence[Buffer]) -> list[list[_Neighbour]]:
    """Return for each buffer the other buffers that are live at the same time.

    The end of a buffer may reach into a neighbour by as much as it does not need then.
    """
    # `needs[a][b]` is the most bytes that buffer a needs while buffer b is live.
    needs: list[dict[int, int]] = [{} for _ in buffers]
    # Each live range is (last step, bytes, buffer).
    live: list[tuple[int, int, int]] = []
    for first, last, size, number in _live_ranges(buffers):
        live = [live_range for live_range in live if live_range[0] >= first]
        for _, other_size, other in live:
            needs[number][other] = max(needs[number].get(other, 0), size)
            needs[other][number] = max(needs[other].get(number, 0), other_size)
        live.append((last, size, number))
    return [
        [(other, buffer.size - size, needs[other][number]) for other, size in needs[number].items()]
        for number, buffer in enumerate(buffers)
    ]


def _place_best_fit(
    buffers: Sequence[Buffer],
    order: Iterable[int],
    neighbours: Sequence[list[_Neighbour]],
    best: BufferPlacement | None,
) -> BufferPlacement:
    """Place the buffers best-fit in `order`; return `best` as soon as its arena cannot
    be beaten.
    """
    starts = [-1] * len(buffers)
    size = 0
    for number in order:
        placed = [
            (start + a, start + b) for n, a, b in neighbours[number] if (start := starts[n]) >= 0
        ]
        offset = _find_best_fit_gap(sorted(placed), buffers[number])
        end = offset + buffers[number].size
        if best and end >= best.size:
            return best
        starts[number] = offset
        size = max(size, end)
    return BufferPlacement(tuple(starts), size)


def _find_best_fit_gap(placed: Iterable[tuple[int, int]], new: Buffer) -> int:
    """Return the offset for `new` in the smallest gap that holds it, or else above all others.

    `placed` are the occupied byte ranges, sorted by their start.
    """
    size = new.size
    alignment = new.alignment
    smallest_gap = -1
    best_offset = -1
    end = 0
    for low, high in placed:
        if low - end >= size and (smallest_gap < 0 or low - end < smallest_gap):
            start = -(-end // alignment) * alignment
            if start + size <= low:
                smallest_gap = low - end
                best_offset = start
        if high > end:  # noqa: PLR1730 - a call of max() is slow, in the hottest loop
            end = high
    return best_offset if best_offset >= 0 else -(-end // alignment) * alignment
