"""Shares one pool of threads among all webhooks, so that none waits for another's server.

Each webhook has a *lane*. A lane is *slow* if its last attempt took long. Half of the threads are
kept for the first attempts of lanes that are not slow. When the room for waiting attempts gets
scarce, each lane holds only a few; for slow lanes that begins sooner.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Hashable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from tinymlaas.system.recent_values import RecentValues

MAX_THREADS = 256
THREADS_PER_LANE = 4
MAX_HELD = 8192  # attempts that wait or run
_HELD_PER_LANE = 128
_HELD_WHEN_SCARCE = 8
_SLOW_SECONDS = 4.0
_SLOW_LANES_BYTES = 1 << 20


@dataclass
class _Lane:
    waiting: deque[Callable[[], None]] = field(default_factory=deque)
    running: int = 0


class Lanes:
    """Makes calls in the order of each lane, while the lanes take turns. Thread-safe."""

    def __init__(self, max_threads: int = MAX_THREADS) -> None:
        """Start threads as they are needed, up to `max_threads`."""
        self._max_threads = max_threads
        self._threads = ThreadPoolExecutor(max_threads, "webhooks")
        self._lock = threading.Lock()
        self._lanes: dict[Hashable, _Lane] = {}  # the first has the next turn
        self._is_slow = RecentValues[Hashable, bool](_SLOW_LANES_BYTES)
        self._held = 0
        self._running = 0
        self._is_closed = False

    def offer(self, name: Hashable, call: Callable[[], None]) -> bool:
        """Queue `call` in the lane `name`; return False if that has no room."""
        with self._lock:
            lane = self._lanes.setdefault(name, _Lane())
            is_scarce = self._held >= MAX_HELD // (4 if self._is_slow.get(name) else 2)
            max_held = _HELD_WHEN_SCARCE if is_scarce else _HELD_PER_LANE
            if len(lane.waiting) + lane.running >= max_held:
                return False
            lane.waiting.append(call)
            self._held += 1
            self._start_calls()
            return True

    def close(self) -> None:
        """Wait for the running calls, and drop the others."""
        with self._lock:
            self._is_closed = True
        self._threads.shutdown(cancel_futures=True)

    def _start_calls(self) -> None:
        while not self._is_closed and (
            name := next((name for name in self._lanes if self._may_start(name)), None)
        ):
            lane = self._lanes[name] = self._lanes.pop(name)
            lane.running += 1
            self._running += 1
            self._threads.submit(self._run, name, lane.waiting.popleft())

    def _may_start(self, name: Hashable) -> bool:
        lane = self._lanes[name]
        if not lane.waiting or lane.running >= THREADS_PER_LANE:
            return False
        has_priority = not lane.running and not self._is_slow.get(name)
        return self._running < (self._max_threads if has_priority else self._max_threads // 2)

    def _run(self, name: Hashable, call: Callable[[], None]) -> None:
        began = time.monotonic()
        try:
            call()
        finally:
            with self._lock:
                self._is_slow.put(name, time.monotonic() - began >= _SLOW_SECONDS)
                lane = self._lanes[name]
                lane.running -= 1
                self._running -= 1
                self._held -= 1
                if not lane.running and not lane.waiting:
                    del self._lanes[name]
                self._start_calls()
