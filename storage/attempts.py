"""Decides how often a request to the store is tried, and how long each attempt waits.

AWS advises repeating a small request after a few seconds, on a new connection ("Performance design
patterns for Amazon S3", Timeouts and retries). A slow store would never answer such an attempt, so
the timeouts grow with its recent latency.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable

ANSWER_SECONDS = (3.0, 6.0, 10.0, 15.0)  # for each attempt, while the store is quick
MAX_ANSWER_SECONDS = 30.0
_LATENCY_MARGIN = 2.0  # an attempt waits this many times the recent latency
_LATENCY_DECAY = 0.9  # the remembered latency shrinks by this factor at each quicker answer
_LATENCY_MEMORY_SECONDS = 300.0
_FIRST_PAUSE_SECONDS = 0.05
_FIRST_THROTTLED_PAUSE_SECONDS = 1.0  # both as in botocore's standard mode


class StoreAttempts:
    """The timeouts and retries of one client of the store. Attempts count from 1.

    Threads may share it: if two answers race, one measurement is lost.

    Attributes:
        on_doubt: Is called when an attempt gets no answer, or a server's error.
    """

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        """Start by assuming that the store is quick."""
        self.on_doubt: Callable[[], None] = lambda: None
        self._now = now
        self._latency = 0.0
        self._answered_at = -math.inf
        # True from a request whose last attempt timed out until the store's next answer.
        self._has_given_up = False

    @property
    def latency(self) -> float:
        """The seconds that the slowest of the recent answers took."""
        is_recent = self._now() - self._answered_at < _LATENCY_MEMORY_SECONDS
        return self._latency if is_recent else 0.0

    def answer_seconds(self, attempt: int) -> float:
        """Return how long an attempt waits for the answer to a small request."""
        if self._has_given_up and attempt >= len(ANSWER_SECONDS):
            return MAX_ANSWER_SECONDS  # the store may be slower than any attempt so far
        base_seconds = ANSWER_SECONDS[min(attempt, len(ANSWER_SECONDS)) - 1]
        return max(base_seconds, min(_LATENCY_MARGIN * self.latency, MAX_ANSWER_SECONDS))

    def pause_after(
        self, attempt: int, jitter: float, *, is_throttled: bool = False
    ) -> float | None:
        """Return the seconds between a failed attempt and the next, or None after the last.

        `jitter` is a random number from 0 to 1, which keeps clients from retrying together.
        """
        if attempt >= len(ANSWER_SECONDS):
            return None
        first = _FIRST_THROTTLED_PAUSE_SECONDS if is_throttled else _FIRST_PAUSE_SECONDS
        return jitter * first * 2.0 ** (attempt - 1)

    def on_answer(self, seconds: float) -> None:
        """Record that a small request was answered after `seconds`, with whatever status."""
        self._latency = max(seconds, _LATENCY_DECAY * self.latency)
        self._answered_at = self._now()
        self._has_given_up = False

    def on_no_answer(self, attempt: int, waited_seconds: float) -> None:
        """Record that an attempt has timed out, or lost its connection."""
        if attempt >= len(ANSWER_SECONDS) and waited_seconds >= ANSWER_SECONDS[-1]:
            self._has_given_up = True
        self.on_doubt()
