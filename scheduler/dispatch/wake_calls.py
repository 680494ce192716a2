"""Decides when a pool without workers gets a task that only makes an autoscaler start one.

Such a task is a *wake-up call*. It has no work in it; see `messages.wake_message`. A call is
repeated while it is wanted, since a queue may lose its messages. Calls do not pile up, because only
an empty queue gets one.
"""

from __future__ import annotations

import math

_PAUSE_SECONDS = 10.0  # in which a worker that has taken a call is heard, if it stays


class WakeCalls:
    """The wake-up calls of one pool since its last heartbeat."""

    def __init__(self) -> None:
        """Start with none, and none wanted."""
        self.is_wanted = False  # a job needs the pool to have a worker
        self.is_queued = False  # a call has been sent
        self._due_at = -math.inf  # when the next call may be sent, by the scheduler's clock

    def claim_if_due(self, now: float) -> bool:
        """Return whether to send a call now, and if so count it as sent."""
        if now < self._due_at:
            return False
        self.is_queued = True
        self._due_at = now + _PAUSE_SECONDS
        return True
