"""Coalesces a task's progress, since each report costs the scheduler a message and an event."""

from __future__ import annotations

import time
from collections.abc import Callable

STARTING = "starting"
# As often as heartbeats. With a report each second, 200 workers would take a third of a scheduler.
PAUSE_SECONDS = 5.0


class CoalescedProgress:
    """Reports a task's latest stage at most once in `pause_seconds`.

    Two kinds of report are sent at once:

    - The first stage after `STARTING`. Only then does the worker's death count against the task.
    - One whose log has changed, so that no line is lost.
    """

    def __init__(
        self,
        send: Callable[[str, str | None], None],
        pause_seconds: float = PAUSE_SECONDS,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        """Prepare to call `send` with a stage and the end of the log."""
        self._send = send
        self._pause_seconds = pause_seconds
        self._now = now
        self._due = now() + pause_seconds
        self._stage = STARTING
        self._tail: str | None = None
        self._is_pending = False

    def report(self, stage: str, tail: str | None) -> None:
        """Send the task's stage and the end of its log, now or with a later `send_if_due`."""
        is_first_stage = self._stage == STARTING and stage != STARTING
        if is_first_stage or tail != self._tail:
            self._due = self._now()
        self._stage = stage
        self._tail = tail
        self._is_pending = True
        self.send_if_due()

    def send_if_due(self) -> None:
        """Send a report that was held back, if the pause is over. Call this often."""
        if self._is_pending and self._now() >= self._due:
            self._is_pending = False
            self._due = self._now() + self._pause_seconds
            self._send(self._stage, self._tail)
