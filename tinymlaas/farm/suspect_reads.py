"""Adds to a scheduler's probe of the store what this scheduler, or a peer, has failed to read.

The usual probe passes if only one folder, one object or the keyring cannot be read. So the read
that has failed is tried again, and is named to the peers, which try it too. By the rule of
`storage.health`, the lock then moves only to a scheduler for which that very read works.

Peers are the farm's other schedulers, and the one that holds the lock is the active one. A
scheduler is "cut off" if it cannot use the store although a peer can.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from functools import partial

from tinymlaas.contract.errors import StoreError
from tinymlaas.storage.health import PEER_SECONDS
from tinymlaas.storage.keys import Key, is_key
from tinymlaas.storage.observed import ObservedStore, failure_kind
from tinymlaas.storage.port import ObjectStore, read_at_most

# `SuspectReads.unreadable` holds one of these names, or an object's path.
KEYRING = "keyring"
PEERS_READ = "a peer's read"  # its path is not passed on, or two peers would keep each other trying
_HANGING_SECONDS = 2.0  # after which a read that is still open is suspect
_MIN_TIMEOUT_SECONDS = 3.0  # less than the whole probe may take
_SUSPECT_SECONDS = 60.0  # longer than the pause between two tries of a job
_MAX_KEYRING_READS = 8  # at a time: unlike a request to the store, a file's read has no timeout
_FAILURES = ("refused", "unavailable")


class SuspectReads:
    """The reads that a scheduler's probe repeats. Any thread may use it.

    Attributes:
        unreadable: What the last probe could not read although the store works: an object's
            path, `KEYRING` or `PEERS_READ`.
    """

    def __init__(self, store: ObjectStore, read_keyring: Callable[[], object]) -> None:
        """Start with no suspect. Probes use `store` and `read_keyring`."""
        self.unreadable: str | None = None
        self._store = store
        self._read_keyring = read_keyring
        self._keyring_reads = threading.Semaphore(_MAX_KEYRING_READS)
        self._open_reads: dict[int, tuple[float, str]] = {}  # by thread: since when, and the path
        self._failed_read: tuple[float, str | None] = -math.inf, None  # the latest, with its time
        self._peers_reads: dict[str, tuple[float, str | None]] = {}  # by peer, likewise

    def watch(self, store: ObjectStore) -> ObservedStore:
        """Wrap `store`, so that its reads that fail or hang become suspects."""
        return ObservedStore(store, self._on_request_ended, reading=self._on_read_started)

    def _on_read_started(self, key: Key) -> None:
        self._open_reads[threading.get_ident()] = time.monotonic(), key.path

    def _on_request_ended(self, operation: str, fault: str | None, seconds: float) -> None:
        _, path = self._open_reads.pop(threading.get_ident(), (None, None))
        if path is not None and fault in _FAILURES:
            self._failed_read = time.monotonic(), path

    def on_peer_report(self, peer: str, unreadable: str | None) -> None:
        """Record what a peer cannot read at present, if anything."""
        self._peers_reads[peer] = time.monotonic(), unreadable

    def probe(self, probe_store: Callable[[], None], *, is_cut_off: bool) -> None:
        """Call `probe_store`, and repeat the suspect reads meanwhile.

        A scheduler that `is_cut_off` has no jobs that would fail again, so its suspect stays.

        Raises:
            StoreError: one of them fails, or takes much longer than `probe_store`.
        """
        began = time.monotonic()
        keeps_suspect = is_cut_off and is_key(self.unreadable or "")
        own_path = self.unreadable if keeps_suspect else self._find_own_suspect(began)
        names = dict.fromkeys([KEYRING, *filter(None, [own_path, *self._list_peers_reads(began)])])
        passed_names: set[str] = set()
        readers = [
            threading.Thread(target=partial(self._try_read, name, passed_names), daemon=True)
            for name in names
        ]
        for reader in readers:
            reader.start()
        try:
            probe_store()
        except Exception:
            self.unreadable = None
            raise
        deadline = began + max(_MIN_TIMEOUT_SECONDS, 2 * (time.monotonic() - began))
        for reader in readers:
            reader.join(max(0.0, deadline - time.monotonic()))
        failed_names = [name for name in names if name not in passed_names]
        if not failed_names:
            self.unreadable = None
            return
        self.unreadable = failed_names[0] if failed_names[0] in (KEYRING, own_path) else PEERS_READ
        raise StoreError(f"cannot read {failed_names[0]}")

    def _find_own_suspect(self, now: float) -> str | None:
        """Return the path of a read that hangs, or else of one that failed recently, or None."""
        since, path = min(list(self._open_reads.values()), default=(now, None))
        if now - since >= _HANGING_SECONDS:
            return path
        failed_at, path = self._failed_read
        return path if now - failed_at < _SUSPECT_SECONDS else None

    def _list_peers_reads(self, now: float) -> list[str]:
        for peer, (reported_at, _) in list(self._peers_reads.items()):
            if now - reported_at >= PEER_SECONDS:
                self._peers_reads.pop(peer, None)
        return [path for _, path in list(self._peers_reads.values()) if path and is_key(path)]

    def _try_read(self, name: str, passed_names: set[str]) -> None:
        """Read the keyring or an object; add `name` to `passed_names` unless the store fails."""
        try:
            if name == KEYRING:
                self._try_keyring()
            else:
                self._store.head(Key(name))
                read_at_most(self._store, Key(name), 0)  # the answer's headers are enough
        except Exception as error:
            if failure_kind(error) is not None:
                return
        passed_names.add(name)

    def _try_keyring(self) -> None:
        if not self._keyring_reads.acquire(blocking=False):
            raise StoreError(
                "earlier reads of the keyring hang. Check the disk or mount that holds the keyring"
            )
        try:
            self._read_keyring()
        finally:
            self._keyring_reads.release()
