"""Analyses a generated C kernel's memory accesses, to drop dead stores and work in place."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class BufferElement:
    """One element of a buffer: the buffer's name and the C text of the index."""

    buffer: str
    index: str


@dataclass(frozen=True)
class CLine:
    """One line of C. `target` is the buffer that it declares or stores to, `store` the element.

    `loads` are the elements that it reads. It runs at most `times` times, None if that is unknown.
    """

    text: str
    target: str | None = None
    store: BufferElement | None = None
    loads: frozenset[BufferElement] = frozenset()
    times: int | None = 1

    @property
    def reads(self) -> frozenset[str]:
        """Names of the buffers the line reads."""
        return frozenset(load.buffer for load in self.loads)


def drop_dead_stores(lines: Sequence[CLine], results: Collection[str]) -> list[CLine]:
    """Remove dead stores: lines of C that write buffers which are never read nor `results`.

    Fused functions compute all results of a group, even those that the model does not use.
    """
    live_lines = list(lines)
    while True:
        needed = set(results).union(*(line.reads for line in live_lines))
        fewer = [line for line in live_lines if line.target is None or line.target in needed]
        if len(fewer) == len(live_lines):
            return live_lines
        live_lines = fewer


def may_share_memory(lines: Sequence[CLine], source: str, result: str, elements: int) -> bool:
    """Return whether `result` may use the memory of `source`; both have `elements` elements.

    It may if three things hold. An element of `source` is read only by a line that then stores the
    element of `result` with the same index. `result` is never read. No element of it is stored
    twice: the stores reach all elements, so they must run `elements` times in total.
    """
    stores = 0
    for line in lines:
        if any(load.buffer == result for load in line.loads):
            return False
        loaded = {load.index for load in line.loads if load.buffer == source}
        if line.store is not None and line.store.buffer == result:
            if line.times is None or loaded - {line.store.index}:
                return False
            stores += line.times
        elif loaded or line.target in (source, result):
            return False
    return stores == elements
