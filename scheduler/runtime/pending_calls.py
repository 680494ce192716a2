"""Holds the calls that the scheduler's main loop has yet to make, now or after a pause.

A *term* is a period in which this scheduler holds the lock that makes it the active one.
"""

from __future__ import annotations

import contextvars
import heapq
import itertools
import math
import queue
from collections.abc import Callable
from functools import partial
from typing import Any

from tinymlaas.scheduler.ports import (
    Clock,
    Confirmed,
)

_FIRST_RETRY_SECONDS = 0.1
_MAX_RETRY_SECONDS = 5.0
# Paced retries pause for so long that all waiting calls together stay near this rate.
_PACED_RETRIES_PER_SECOND = 50
_MAX_PACED_SECONDS = 30.0


class PendingCalls:
    """Any thread may put a call into `inbox`. `term` grows whenever the lock is lost."""

    def __init__(self, clock: Clock) -> None:
        """Start with no call."""
        self.inbox: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self.term = 0
        self._clock = clock
        # A heap of the due time, a serial number that breaks ties, and the call.
        self._retries: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()

    def make_callback(self, function: Callable[..., None], *arguments: Any) -> Confirmed:
        """Return a thread-safe callback that runs `function` in the scheduler's main loop."""
        context = contextvars.copy_context()  # keeps the log fields of the job
        return lambda error: self.inbox.put(partial(context.run, function, *arguments, error))

    def call_in_term(self, term: int | None, call: Callable[[], None]) -> None:
        """Make `call`, unless the lock was lost since `term`. None stands for any term."""
        if term in (None, self.term):
            call()

    def retry_later(self, tries: int, call: Callable[[], None], *, is_paced: bool = False) -> None:
        """Have the loop run `call` after a pause that doubles with each of `tries`.

        A pause that `is_paced` may grow further while hundreds of calls are waiting.
        """
        paced_seconds = min(len(self._retries) / _PACED_RETRIES_PER_SECOND, _MAX_PACED_SECONDS)
        max_seconds = max(_MAX_RETRY_SECONDS, paced_seconds if is_paced else 0.0)
        # The exponent is capped, since the tries have no limit and a float could overflow.
        wait = min(_FIRST_RETRY_SECONDS * 2 ** min(tries, 16), max_seconds)
        due_time = self._clock.seconds() + wait
        call_in_context: Callable[[], None] = partial(contextvars.copy_context().run, call)
        heapq.heappush(self._retries, (due_time, next(self._order), call_in_context))

    def run_due_retries(self, now: float) -> None:
        """Make the calls whose pause is over."""
        while self._retries and self._retries[0][0] <= now:
            heapq.heappop(self._retries)[2]()

    def next_retry_time(self) -> float:
        """Return when the next pause is over, or infinity."""
        return self._retries[0][0] if self._retries else math.inf
