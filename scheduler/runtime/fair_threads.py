"""A pool of threads at which tenants take turns."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from tinymlaas.scheduler.jobs.fair_queue import FairQueue


class FairThreads:
    """Makes calls in the order of a `FairQueue`, each when a thread becomes free."""

    def __init__(self, threads: int, name: str, weight: Callable[[str], float]) -> None:
        """Use up to `threads` threads. `weight` returns a tenant's share."""
        self._threads = ThreadPoolExecutor(threads, name)
        self._waiting = FairQueue[Callable[[], None]](weight)
        self._lock = threading.Lock()

    def submit(self, tenant: str, priority: int, call: Callable[[], None]) -> None:
        """Queue `call`, which must differ from all that wait."""
        with self._lock:
            self._waiting.push(tenant, priority, call)
        self._threads.submit(self._run_next)

    def shutdown(self) -> None:
        """Wait for the running calls, and drop the others."""
        self._threads.shutdown(wait=True, cancel_futures=True)

    def _run_next(self) -> None:
        with self._lock:
            call = self._waiting.pop()
        if call is not None:
            call()
