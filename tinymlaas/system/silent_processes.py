"""Names the processes whose heartbeats have stopped although they did not say that they leave."""

from __future__ import annotations

_REMEMBERED_SECONDS = 900.0  # a process that was killed never reports again


class SilentProcesses:
    """Has the time of each process's last heartbeat. One thread may add while another lists."""

    def __init__(self, seconds: float) -> None:
        """Start with no process. One counts as silent after `seconds`."""
        self._seconds = seconds
        self._heard_at: dict[str, float] = {}

    def on_heartbeat(self, name: str, now: float, *, is_leaving: bool) -> None:
        """Note when the process was last heard, or forget it if it `is_leaving`."""
        if is_leaving:
            self._heard_at.pop(name, None)
        else:
            self._heard_at[name] = now

    def list_silent(self, now: float) -> tuple[str, ...]:
        """Return the silent processes, and forget those that have been so for long."""
        silent = []
        for name, last_heard in list(self._heard_at.items()):
            if now - last_heard > self._seconds + _REMEMBERED_SECONDS:
                self._heard_at.pop(name, None)
            elif now - last_heard > self._seconds:
                silent.append(name)
        return tuple(sorted(silent))
