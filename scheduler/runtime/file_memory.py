"""Limits the bytes of the files that a finisher holds, without first asking for their sizes.

A *finisher* is the part of a scheduler that copies a job's files; see `finisher`. A copy first runs
with a small limit. If a file exceeds it, the copy waits until that file's size can be reserved, and
starts again.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import ObjectStore, ObjectTooLarge, check_size, read_at_most

_SMALL_BYTES = 1 << 20  # every thread may hold files of this size
# A copy with a larger file reserves its size. This is the limit for all reservations together.
_LARGE_BYTES = 128 << 20

T = TypeVar("T")
Read = Callable[[Key, int], bytes]
"""`read_at_most` for one store."""


class _NeedsRoom(Exception):
    def __init__(self, size: int) -> None:
        self.size = size


class FileMemory:
    """Lets small copies run at once, and large ones as memory allows. Thread-safe."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._held = 0  # the bytes of all reservations
        self._freed = threading.Condition()
        self._next_in_line = threading.Lock()  # so that smaller files do not starve a large one

    def run(self, copy: Callable[[Read], T]) -> T:
        """Call `copy`. If it meets a large file, call it again when there is room for that."""
        reserved = 0
        while True:
            try:
                return copy(partial(self._read, reserved or _SMALL_BYTES))
            except _NeedsRoom as error:
                needed = error.size
            finally:
                self._release(reserved)
            self._reserve(needed)
            reserved = needed

    def _reserve(self, size: int) -> None:
        """Wait until `size` bytes are free. A file above the limit waits until it is alone."""
        with self._next_in_line, self._freed:
            self._freed.wait_for(lambda: not self._held or self._held + size <= _LARGE_BYTES)
            self._held += size

    def _release(self, size: int) -> None:
        with self._freed:
            self._held -= size
            self._freed.notify()

    def _read(self, room: int, key: Key, max_bytes: int) -> bytes:
        """Read an object; raise `_NeedsRoom` if it exceeds `room` but not the limit `max_bytes`."""
        try:
            return read_at_most(self._store, key, min(room, max_bytes))
        except ObjectTooLarge as error:
            check_size(key, error.size, max_bytes)
            raise _NeedsRoom(error.size) from None
