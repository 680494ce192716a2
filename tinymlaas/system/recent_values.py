"""A cache of recent values that is bounded by their size in bytes."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Hashable
from typing import Generic, NamedTuple, TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

_ENTRY_BYTES = 500  # what a key, its place in the dictionary and a small value take


class _Entry(NamedTuple, Generic[V]):
    stored_at: float
    size: int
    value: V


class RecentValues(Generic[K, V]):
    """A thread-safe cache, limited in bytes and age, that evicts its oldest entries first."""

    def __init__(
        self,
        most_bytes: int,
        seconds: float = math.inf,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create a cache of at most `most_bytes`, whose entries expire after `seconds`."""
        self._most_bytes = most_bytes
        self._seconds = seconds
        self._now = now
        self._lock = threading.Lock()
        self._values: dict[K, _Entry[V]] = {}  # the oldest first
        self._bytes = 0

    def get(self, key: K) -> V | None:
        """Return the cached value for `key`, or None if it is absent or has expired."""
        with self._lock:
            entry = self._values.get(key)
        return entry.value if entry is not None and self._is_fresh(entry) else None

    def put(self, key: K, value: V, size: int = 0) -> None:
        """Cache `value`, which takes `size` bytes; evict the oldest entries to make room."""
        with self._lock:
            # Remove the key first, so that it is inserted at the end, as the newest.
            self._evict(key)
            self._values[key] = _Entry(stored_at=self._now(), size=size + _ENTRY_BYTES, value=value)
            self._bytes += size + _ENTRY_BYTES
            while self._values:
                oldest = next(iter(self._values))
                if self._bytes <= self._most_bytes and self._is_fresh(self._values[oldest]):
                    return
                self._evict(oldest)

    def _is_fresh(self, entry: _Entry[V]) -> bool:
        return self._now() - entry.stored_at < self._seconds

    def _evict(self, key: K) -> None:
        if (entry := self._values.pop(key, None)) is not None:
            self._bytes -= entry.size
