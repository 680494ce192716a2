"""Implements the object store in memory, for tests and for runs that keep nothing."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from datetime import UTC, datetime

from tinymlaas.storage import port
from tinymlaas.storage.keys import Key, checked_prefix
from tinymlaas.storage.port import ObjectInfo, ObjectNotFound


class MemoryStore:
    """`ObjectStore` in a dictionary; safe to share between threads."""

    def __init__(self) -> None:
        self._objects: dict[Key, bytes] = {}
        self._written: dict[Key, datetime] = {}
        self._lock = threading.Lock()

    def put(self, key: Key, data: bytes) -> None:
        """Store `data` under a content-addressed key in memory."""
        port.check_content_addressed(key, data)
        with self._lock:
            self._store_object(key, data)

    def put_if_absent(self, key: Key, data: bytes) -> bool:
        """Store `data` in memory unless `key` exists; return whether it was written."""
        port.check_content_digest(key, data)
        with self._lock:
            if key in self._objects:
                return False
            self._store_object(key, data)
            return True

    def overwrite(self, key: Key, data: bytes) -> None:
        """Store `data` in memory, whether or not `key` exists."""
        port.check_content_digest(key, data)
        with self._lock:
            self._store_object(key, data)

    def replace(self, key: Key, old: bytes, new: bytes) -> bool:
        """Store `new` in memory if `key` holds `old`; return whether it was written."""
        port.check_content_digest(key, new)
        with self._lock:
            if self._objects.get(key) != old:
                return False
            self._store_object(key, new)
            return True

    def get(self, key: Key) -> bytes:
        """Read an object from memory, checking its digest if the key has one."""
        with self._lock:
            data = self._objects.get(key)
        if data is None:
            raise ObjectNotFound(f"the store has no object {key.path}")
        return port.verify_read_bytes(key, data)

    def head(self, key: Key) -> ObjectInfo | None:
        """Return the size of an object in memory, or None if it is missing."""
        with self._lock:
            data = self._objects.get(key)
        return None if data is None else ObjectInfo(key, len(data))

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        """Yield the objects in memory whose keys start with `prefix`."""
        checked_prefix(prefix)
        with self._lock:
            object_infos = [ObjectInfo(key, len(data)) for key, data in self._objects.items()]
        object_infos.sort(key=lambda info: info.key)
        return iter([info for info in object_infos if info.key.path.startswith(prefix)])

    def list_after(self, prefix: str, after: str) -> Iterator[ObjectInfo]:
        """Yield the objects in memory under `prefix` that sort after `after`."""
        return (info for info in self.list(prefix) if info.key.path > after)

    def last_modified(self, key: Key) -> datetime | None:
        """Return when an object in memory was last written, or None."""
        with self._lock:
            return self._written[key] if key in self._objects else None

    def list_dated(self, prefix: str = "") -> Iterator[tuple[ObjectInfo, datetime]]:
        """Yield the objects in memory under `prefix`, with their write times."""
        for info in self.list(prefix):
            written = self.last_modified(info.key)
            if written is not None:
                yield info, written

    def _store_object(self, key: Key, data: bytes) -> None:
        self._objects[key] = bytes(data)
        self._written[key] = datetime.now(UTC)

    def delete(self, key: Key) -> bool:
        """Delete an object from memory; return whether it existed."""
        with self._lock:
            return self._objects.pop(key, None) is not None
