"""Decides when a pool without workers gets a task that only makes an autoscaler start one.

Such a task is a *wake-up call*. It has no work in it; see `messages.wake_message`.
"""

from __future__ import annotations

import math

# Calls that are not lost pile up, and an autoscaler counts each. So the pause is long, and doubles.
_FIRST_PAUSE_SECONDS = 150.0
_HEARTBEAT_SECONDS = 10.0  # in which a worker that has taken a call is heard, if it stays


class WakeCalls:
    """The wake-up calls of one pool since its last heartbeat."""

    def __init__(self) -> None:
        """Start with none, and none wanted."""
        self.is_wanted = False  # a job needs the pool to have a worker
        self.is_queued = False  # a call has been sent
        self._due_at = -math.inf  # when the next call may be sent, by the scheduler's clock
        self._pause_seconds = _FIRST_PAUSE_SECONDS

    def claim_if_due(self, now: float) -> bool:
        """Return whether to send a call now, and if so count it as sent."""
        if now < self._due_at:
            return False
        self.is_queued = True
        self._due_at = now + self._pause_seconds
        self._pause_seconds *= 2
        return True

    def on_taken(self, now: float) -> None:
        """Note that a worker has taken a call. It may be one that is leaving."""
        self._due_at = min(self._due_at, now + _HEARTBEAT_SECONDS)
