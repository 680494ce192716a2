"""Speeds up one task's requests to a distant store, by caching them and overlapping them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import ObjectInfo, ObjectNotFound, ObjectStore, check_content_addressed
from tinymlaas.system.recent_values import RecentValues

_THREADS = 8
_CACHE_BYTES = 64 << 20


class OverlappingStore:
    """An `ObjectStore` that moves each content-addressed object once, and overlaps requests.

    Content-addressed objects and cached steps are written in the background. Any other write waits
    for them, and raises their errors. So no result or signature is stored before what it names.
    """

    def __init__(
        self, inner: ObjectStore, is_step: Callable[[Key], bool], *, is_new_model: bool = False
    ) -> None:
        """Wrap `inner`, which must be thread-safe.

        `is_step` recognises cached steps, to which nothing refers. With `is_new_model`, none is
        looked up, and all that the task reads counts as just written.
        """
        self._inner = inner
        self._is_step = is_step
        self._is_new_model = is_new_model
        self._threads = ThreadPoolExecutor(_THREADS, "store")
        self._contents = RecentValues[Key, bytes](_CACHE_BYTES)
        self._reads: dict[Key, Future[bytes]] = {}
        self._writes: dict[Key, Future[object]] = {}
        # Objects that the task has read and then put. Writing them again only resets their age for
        # `gc`, so it is put off until the next change or `flush`, which moves them to `_renewals`.
        self._unrenewed: dict[Key, bytes] = {}
        self._renewals: dict[Key, Future[object]] = {}

    def prefetch(self, keys: Iterable[Key]) -> None:
        """Start reading objects. The next `get` of each returns its content or raises its error."""
        self._reads |= {key: self._threads.submit(self._inner.get, key) for key in set(keys)}

    def flush(self) -> None:
        """Wait for all writes in the background, and raise the error of the first that failed."""
        self._start_renewals()
        for write in (*self._writes.values(), *self._renewals.values()):
            write.result()

    def close(self) -> None:
        """Wait for all requests, whatever their outcome."""
        self._threads.shutdown()

    def put(self, key: Key, data: bytes) -> None:
        """Start storing `data`, unless this task has written it.

        If the task has read it, the write only resets its age for `gc`, and is put off.
        """
        if self._contents.get(key) == data:
            if not (self._is_new_model or key in self._writes or key in self._renewals):
                self._unrenewed[key] = data
            return
        check_content_addressed(key, data)
        self._reads.pop(key, None)
        self._contents.put(key, data, len(data))
        self._writes[key] = self._threads.submit(self._inner.put, key, data)

    def put_if_absent(self, key: Key, data: bytes) -> bool:
        """Store `data` unless `key` exists. For a step, return True without waiting."""
        if self._is_step(key):
            self._writes[key] = self._threads.submit(self._inner.put_if_absent, key, data)
            return True
        self._prepare_change(key)
        return self._inner.put_if_absent(key, data)

    def overwrite(self, key: Key, data: bytes) -> None:
        """Store `data` whether or not `key` exists."""
        self._prepare_change(key)
        self._inner.overwrite(key, data)

    def delete(self, key: Key) -> bool:
        """Delete an object; return whether it existed."""
        self._prepare_change(key)
        if key.sha256 is not None:
            self.flush()
            self._contents = RecentValues(_CACHE_BYTES)
        return self._inner.delete(key)

    def replace(self, key: Key, old: bytes, new: bytes) -> bool:
        """Store `new` if `key` holds `old`; return whether it was written."""
        self._prepare_change(key)
        return self._inner.replace(key, old, new)

    def get(self, key: Key) -> bytes:
        """Return an object, from memory if it is content-addressed and was seen before."""
        if (data := self._contents.get(key)) is not None:
            return data
        if not self._may_exist(key):
            raise ObjectNotFound(f"the store has no object {key.path}")
        read = self._reads.pop(key, None)
        data = self._inner.get(key) if read is None else read.result()
        if key.sha256 is not None:
            self._contents.put(key, data, len(data))
        return data

    def head(self, key: Key) -> ObjectInfo | None:
        """Return the size of an object, or None if it is missing."""
        return self._inner.head(key) if self._may_exist(key) else None

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        """Yield the objects whose keys start with `prefix`."""
        self.flush()
        return self._inner.list(prefix)

    def _prepare_change(self, key: Key) -> None:
        """Wait for the background writes, and drop a prefetched read of `key` as outdated."""
        for write in list(self._writes.values()):
            write.result()
        self._start_renewals()
        self._reads.pop(key, None)

    def _start_renewals(self) -> None:
        while self._unrenewed:
            key, data = self._unrenewed.popitem()
            self._renewals[key] = self._threads.submit(self._inner.put, key, data)

    def _may_exist(self, key: Key) -> bool:
        """Return whether `key` is worth looking up, once our own write of it has ended."""
        if key in self._writes:
            self._writes[key].result()
            return True
        return not (self._is_new_model and self._is_step(key))
