"""Reports why a device's update has stalled, long before the rollout's timeout postpones it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from tinymlaas.system.observability.logs import get_logger

_STALLED_SECONDS = 20.0
_log = get_logger(__name__)


class StallWatchdog:
    """A watchdog timer for one device's update, which runs from `begin` until `end`."""

    def __init__(
        self, rollout: str, device: str, timeout: float, report: Callable[[str], None]
    ) -> None:
        """Prepare to log each new reason for a stall, and to pass it to `report`.

        An update has stalled after 20 s without progress, or half of `timeout` seconds if less.
        """
        self._names = {"rollout": rollout, "device": device}
        self._seconds = min(_STALLED_SECONDS, timeout / 2)
        self._report = report
        self._why: Callable[[], str] = str
        self._timer: asyncio.TimerHandle | None = None
        self._reported = ""

    def begin(self, describe_wait: Callable[[], str]) -> None:
        """Start the timer for a stalled update; `describe_wait` returns what it waits for."""
        self._why = describe_wait
        self.on_progress()

    def on_progress(self) -> None:
        """Note that the update has made progress."""
        self._reported = ""
        self._restart_timer()

    def end(self) -> None:
        """Cancel the timer that reports a stalled update."""
        if self._timer is not None:
            self._timer.cancel()

    def _restart_timer(self) -> None:
        self.end()
        self._timer = asyncio.get_running_loop().call_later(self._seconds, self._report_stall)

    def _report_stall(self) -> None:
        if (reason := self._why()) != self._reported:
            self._reported = reason
            _log.warning("an update has stalled", **self._names, reason=reason)
            self._report(reason)
        self._restart_timer()
