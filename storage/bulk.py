"""Works on many objects of a store at once, and reports how far that has come."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.storage.keys import Key

_SMALL_BYTES = 1 << 20
_SMALL_AT_ONCE = 64  # their time is the store's latency
_LARGE_AT_ONCE = 4  # they are in memory whole
_MAX_QUEUED = 256
_REPORT_SECONDS = 2.0

T = TypeVar("T")


class BulkWork:
    """The long steps of one command, which `progress` shows under `name`."""

    def __init__(self, name: str = "", progress: Progress | None = None) -> None:
        """Report nothing yet: a command that ends soon shows no progress."""
        self._name = name
        self._progress = Silent() if progress is None else progress
        self._report_at = time.monotonic() + _REPORT_SECONDS

    def count(self, verb: str, objects: Iterable[T], total: int | None = None) -> Iterator[T]:
        """Yield the `objects`, and report at times how many have been `verb`, such as "read"."""
        for number, stored_object in enumerate(objects, 1):
            self.report(verb, number, total)
            yield stored_object

    def report(self, verb: str, number: int, total: int | None = None) -> None:
        """Report that so many objects have been `verb`, unless the last report is recent."""
        if time.monotonic() >= self._report_at:
            self._report_at = time.monotonic() + _REPORT_SECONDS
            of_total = "" if total is None else f" of {total:,}"
            self._progress.stage(self._name, f"{verb} {number:,}{of_total} objects")

    def map(
        self,
        verb: str,
        work: Callable[[Key], T],
        object_keys: Collection[Key],
        is_large: Callable[[Key], bool] = lambda _: False,
    ) -> Iterator[tuple[Key, T]]:
        """Yield each key, in order, with the result of `work` for it; see `count` for `verb`."""
        return self.count(verb, _map_on_threads(work, object_keys, is_large), len(object_keys))


def is_large_size(size: int) -> bool:
    """Return whether only a few objects of `size` bytes may be in memory at once."""
    return size > _SMALL_BYTES


def _map_on_threads(
    work: Callable[[Key], T], object_keys: Iterable[Key], is_large: Callable[[Key], bool]
) -> Iterator[tuple[Key, T]]:
    small_threads = ThreadPoolExecutor(_SMALL_AT_ONCE)
    large_threads = ThreadPoolExecutor(_LARGE_AT_ONCE)
    # `Executor.map` would create a future for every key at once.
    queued: deque[tuple[Key, Future[T]]] = deque()
    try:
        for key in object_keys:
            threads = large_threads if is_large(key) else small_threads
            queued.append((key, threads.submit(work, key)))
            if len(queued) == _MAX_QUEUED:
                oldest_key, future = queued.popleft()
                yield oldest_key, future.result()
        for key, future in queued:
            yield key, future.result()
    finally:
        for _, future in queued:
            future.cancel()
        small_threads.shutdown()
        large_threads.shutdown()
