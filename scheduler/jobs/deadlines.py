"""The deadlines of jobs, sorted by time."""

from __future__ import annotations

import heapq
from collections.abc import Container, Iterator, Sized
from typing import Protocol

from tinymlaas.scheduler.effects import JobKey

# The heap is purged once it has this many entries more than twice the unfinished jobs.
_MIN_STALE_ENTRIES = 1000


class _UnfinishedJobKeys(Sized, Container[JobKey], Protocol):
    """A collection that knows how many jobs are unfinished, and which."""


class Deadlines:
    """A heap of job deadlines. Entries of finished jobs are purged once there are many."""

    def __init__(self, jobs: _UnfinishedJobKeys) -> None:
        """Start with no deadline. `jobs` are the unfinished jobs."""
        self._jobs = jobs
        self._heap: list[tuple[float, JobKey]] = []

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, deadline: float, key: JobKey) -> None:
        """Note when the job `key` is due, and drop the entries of ended jobs if they are many."""
        heapq.heappush(self._heap, (deadline, key))
        if len(self._heap) > 2 * len(self._jobs) + _MIN_STALE_ENTRIES:
            # A sorted list is a heap.
            self._heap = sorted(entry for entry in self._heap if entry[1] in self._jobs)

    def pop_expired(self, now: float) -> Iterator[tuple[float, JobKey]]:
        """Remove and yield deadlines that have passed. Their jobs may have ended already."""
        while self._heap and self._heap[0][0] <= now:
            yield heapq.heappop(self._heap)
