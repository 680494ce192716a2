"""Detects an outage of the object store from a process's own requests, and describes it."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Hashable

from tinymlaas.storage.observed import Observe, ObservedStore
from tinymlaas.storage.port import ObjectStore

# Tenants read these. The errors themselves name endpoints and other tenants' keys.
AWAY = {
    "unavailable": "the store, which does not answer",
    "credentials": "the token service for the store, which does not answer",
}
_SLOW_SECONDS = 10.0  # a frozen server takes connections, so a request fails only much later
_REMEMBERED_SECONDS = 30.0  # longer than the pause between two tries


class StoreOutageDetector:
    """Tracks requests to the object store to detect an outage. Thread-safe."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        """Start by assuming that the object store is available."""
        self._now = now
        self._open: dict[Hashable, float] = {}  # who has been waiting since when
        self._last: tuple[str | None, float] = None, 0.0  # the latest request's fault, and its end

    def wrap_store(self, store: ObjectStore, observe: Observe) -> ObservedStore:
        """Wrap `store` so that its requests are watched for outages and reported to `observe`."""

        def ended(operation: str, fault: str | None, seconds: float) -> None:
            self.on_request_ended(threading.get_ident(), fault)
            observe(operation, fault, seconds)

        return ObservedStore(store, ended, lambda: self.on_request_started(threading.get_ident()))

    def on_request_started(self, caller: Hashable) -> None:
        """Record that `caller` has started a request to the object store."""
        self._open[caller] = self._now()

    def on_request_ended(self, caller: Hashable, fault: str | None) -> None:
        """Record that the store request of `caller` has ended, with `fault` if it failed."""
        self.forget_request(caller)
        self._last = fault, self._now()

    def forget_request(self, caller: Hashable) -> None:
        """Forget the pending store request of `caller`."""
        self._open.pop(caller, None)

    def describe_outage(self) -> str | None:
        """Return a description of the store's outage for waiting jobs, or None if it
        is available.
        """
        fault, end_time = self._last
        if fault in AWAY and (self._open or self._now() - end_time < _REMEMBERED_SECONDS):
            return AWAY[fault]
        return AWAY["unavailable"] if self.seconds_without_answer() > _SLOW_SECONDS else None

    def oldest_request_seconds(self) -> float:
        """Return for how long the oldest open request has waited."""
        now = self._now()
        return now - min([now, *self._open.values()])

    def seconds_without_answer(self) -> float:
        """Return for how long requests have been open without any of them ending."""
        start_times = list(self._open.values())
        return self._now() - max(min(start_times), self._last[1]) if start_times else 0.0
