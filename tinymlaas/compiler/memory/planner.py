"""Gives each buffer an offset in the arena. Buffers that are needed at the same time never overlap.

Each buffer goes into the gap that leaves the least room (best fit). The result depends on the order
in which buffers are placed, so several orders are tried and the smallest arena wins. The plan is
deterministic.

The caller may write inputs while it still needs the outputs. That is one more moment, at which
only these buffers are needed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from random import Random

_SHUFFLES = 200
_WORK = 1_000_000  # the most comparisons of two buffers, which limits the time for large models


@dataclass(frozen=True)
class Buffer:
    """`size` bytes that are needed from step `first` to step `last`, both included.

    Those of the `caller` are also needed between two inferences.
    """

    size: int
    first: int
    last: int
    alignment: int = 4
    caller: bool = False


@dataclass(frozen=True)
class Plan:
    """Offset of each buffer, in the order given, and the arena's size in bytes."""

    offsets: tuple[int, ...]
    size: int


def plan(buffers: Sequence[Buffer]) -> Plan:
    """Return the smallest plan found for `buffers`."""
    best: Plan | None = None
    bound, beside = lower_bound(buffers), _beside(buffers)
    for order in _orders(buffers):
        best = _place(buffers, order, beside, best)
        if best.size <= bound:
            break
    return best or Plan((), 0)


def lower_bound(buffers: Sequence[Buffer]) -> int:
    """Return the bytes that the busiest step needs at least: no plan can be smaller.

    All offsets are multiples of the smallest alignment. So every buffer except the topmost takes
    its size rounded up to that.
    """
    unit = min((buffer.alignment for buffer in buffers), default=1)
    changes = [(b.first, 1, b.size) for b in buffers] + [(b.last + 1, -1, b.size) for b in buffers]
    between = max((b.last for b in buffers), default=0) + 1
    changes += [(between, 1, b.size) for b in buffers if b.caller]
    total = most = 0
    lacking = [0] * unit  # how many live buffers lack so many bytes to whole units
    for _, together in groupby(sorted(changes), key=lambda change: change[0]):
        for _, sign, size in together:
            lacking[-size % unit] += sign
            total += sign * (size + -size % unit)
        topmost = max((slack for slack, count in enumerate(lacking) if count), default=0)
        most = max(most, total - topmost)
    return most


def _orders(buffers: Sequence[Buffer]) -> Iterable[list[int]]:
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
    for _ in range(min(_SHUFFLES, _WORK // max(1, len(buffers) ** 2))):
        order = list(start)
        for _ in range(max(1, len(order) // 6)):
            i, j = random.randrange(len(order)), random.randrange(len(order))
            order[i], order[j] = order[j], order[i]
        yield order


def _beside(buffers: Sequence[Buffer]) -> list[list[int]]:
    """Return for each buffer those that are needed at the same time."""
    beside: list[list[int]] = [[] for _ in buffers]
    live: list[int] = []
    for number in sorted(range(len(buffers)), key=lambda n: buffers[n].first):
        live = [other for other in live if buffers[other].last >= buffers[number].first]
        for other in live:
            beside[other].append(number)
        beside[number] += live
        live.append(number)
    callers = {number for number, buffer in enumerate(buffers) if buffer.caller}
    for number in callers:
        beside[number] += sorted(callers.difference(beside[number], [number]))
    return beside


def _place(
    buffers: Sequence[Buffer], order: Iterable[int], beside: Sequence[list[int]], best: Plan | None
) -> Plan:
    """Return the plan for `order`, or `best` as soon as it cannot be beaten."""
    spans: list[tuple[int, int] | None] = [None] * len(buffers)
    size = 0
    for number in order:
        placed = sorted([span for n in beside[number] if (span := spans[n])])
        offset = _best_gap(placed, buffers[number])
        end = offset + buffers[number].size
        if best and end >= best.size:
            return best
        spans[number], size = (offset, end), max(size, end)
    return Plan(tuple(span[0] for span in spans if span), size)


def _best_gap(placed: Iterable[tuple[int, int]], new: Buffer) -> int:
    wanted, alignment = new.size, new.alignment
    least, best = -1, -1
    end = 0
    for low, high in placed:
        if low - end >= wanted and (least < 0 or low - end < least):
            start = -(-end // alignment) * alignment
            if start + wanted <= low:
                least, best = low - end, start
        if high > end:  # noqa: PLR1730 - a call of max() is slow, in the hottest loop
            end = high
    return best if best >= 0 else -(-end // alignment) * alignment
