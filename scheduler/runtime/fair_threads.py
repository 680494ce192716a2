"""A pool of threads at which tenants take turns."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from tinymlaas.scheduler.jobs.fair_queue import FairQueue


class FairThreads:
    """Makes calls in the order of a `FairQueue`, and gives no tenant more than half the threads."""

    def __init__(self, threads: int, name: str, weight: Callable[[str], float]) -> None:
        """Use up to `threads` threads. `weight` returns a tenant's share."""
        self._threads = ThreadPoolExecutor(threads, name)
        self._waiting = FairQueue[tuple[str, Callable[[], None]]](weight)
        self._running = Counter[str]()
        self._max_per_tenant = max(1, threads // 2)
        self._lock = threading.Lock()

    def submit(self, tenant: str, priority: int, call: Callable[[], None]) -> None:
        """Queue `call`, which must differ from all that wait."""
        with self._lock:
            self._waiting.push(tenant, priority, (tenant, call))
        self._threads.submit(self._run_waiting)

    def shutdown(self) -> None:
        """Wait for the running calls, and drop the others."""
        self._max_per_tenant = 0  # so that no thread takes another call
        self._threads.shutdown(wait=True, cancel_futures=True)

    def _run_waiting(self) -> None:
        """Make waiting calls on this thread, until none is left whose tenant is below its limit."""
        while True:
            with self._lock:
                next_call = self._waiting.pop(
                    lambda name, _: self._running[name] < self._max_per_tenant
                )
                if next_call is None:
                    return
                tenant, call = next_call
                self._running[tenant] += 1
            try:
                call()
            finally:
                with self._lock:
                    # Subtracting a `Counter` also removes the tenant once its count is zero.
                    self._running -= Counter([tenant])
