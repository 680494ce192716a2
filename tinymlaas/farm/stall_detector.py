"""Detects a consumer that has stalled although the broker is reachable."""

from __future__ import annotations

SECONDS = 60.0  # without a turn of the consumer's loop; then it counts as stalled
_AWAY_SECONDS = 10.0  # a longer gap between two checks means that this process itself was suspended


class StallDetector:
    """Detects a stalled RabbitMQ consumer, ignoring time spent disconnected or suspended."""

    def __init__(self, seconds: float = SECONDS) -> None:
        """Report a stall after `seconds`."""
        self._seconds = seconds
        self._checked_at: float | None = None
        self._ready_since: float | None = None
        self.is_stuck = False

    def is_stalled(self, now: float, ready: bool, turned_at: float) -> bool:
        """Return whether a consumer whose loop last ran at `turned_at` has stalled.

        Call every second.
        """
        was_suspended = self._checked_at is None or now - self._checked_at > _AWAY_SECONDS
        self._checked_at = now
        if not ready or was_suspended:
            self._ready_since = None
        if ready and self._ready_since is None:
            self._ready_since = now
        since = self._ready_since
        self.is_stuck = since is not None and now - max(since, turned_at) > self._seconds
        return self.is_stuck
