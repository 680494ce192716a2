"""Measures for how long threads are busy, from which an operator sees the scheduler's load."""

from __future__ import annotations

import threading
from collections.abc import Callable


class BusyTime:
    """The time that a number of threads spend inside ``with`` blocks of this object."""

    def __init__(self, threads: int, now: Callable[[], float]) -> None:
        """Start with all `threads` idle."""
        self._threads = threads
        self._now = now
        self._lock = threading.Lock()
        self._busy = 0  # the threads that are inside a block now
        self._seconds = 0.0  # the busy time of all threads together, up to `_counted_until`
        self._counted_until = now()

    def __enter__(self) -> None:
        self._advance(1)

    def __exit__(self, *_: object) -> None:
        self._advance(-1)

    def seconds(self) -> float:
        """Return the average thread's busy time, including blocks that have not ended."""
        self._advance(0)
        return self._seconds / self._threads

    def _advance(self, change: int) -> None:
        """Count the busy time up to now, then add `change` to the number of busy threads."""
        with self._lock:
            now = self._now()
            self._seconds += self._busy * (now - self._counted_until)
            self._counted_until = now
            self._busy += change
