"""Decides when the device server polls the object store, which charges for each request.

Clients notify (wake) the server through the broker after a change. Clients without access to the
broker do not. So the server also polls, and polls more often when a missed change could
delay a device.
"""

from __future__ import annotations

import math
import time
from dataclasses import dataclass
from typing import Protocol

from tinymlaas.contract.fleets.devices import HEARTBEAT_SECONDS

_LEASE_SECONDS = 600.0  # see `Pace.lease_seconds`


class Wakes(Protocol):
    """The channel on which clients tell a tenant's device servers that the store has changed."""

    @property
    def is_ready(self) -> bool:
        """Whether the channel is connected, so that a client's notification would arrive."""
        return False

    def take_wake(self) -> bool:
        """Return whether a notification has come since the last call, or may have been missed."""
        return False

    def wake_others(self) -> None:
        """Wake the tenant's other servers; it may block for seconds."""
        return


class NoWakes(Wakes):
    """A notification channel that does nothing, for a laptop, where polling a folder is free."""


@dataclass(frozen=True)
class _Intervals:
    """The seconds between polls of the store for new orders, gateways' reports and signing keys."""

    inbox: float
    reports: float
    keys: float


_BUSY = _Intervals(1.0, 1.0, 3.0)
_QUIET = _Intervals(1.0, 30.0, 30.0)
_QUIET_WITH_WAKES = _Intervals(5.0, 30.0, 30.0)  # a client waits 10 s for its command
_ASLEEP = _Intervals(120.0, 120.0, math.inf)


@dataclass(frozen=True)
class Activity:
    """What is happening in a fleet, which decides how often the store is polled.

    Attributes:
        news: Whether a device has changed.
        working: Whether a rollout is under way.
        connected: Whether any device can be reached.
        relayed: Whether any device is reached through a gateway.
    """

    news: bool = False
    working: bool = False
    connected: bool = False
    relayed: bool = False


@dataclass(frozen=True)
class Look:
    """A poll of the store's inbox that is due.

    Attributes:
        began: When the poll began.
        reports: Whether relayed devices' reports are read too.
        keys: Whether the key lists are read too.
    """

    began: float
    reports: bool
    keys: bool


class Pace:
    """Schedules the device server's polls of the object store, and its heartbeats."""

    def __init__(self, wakes: Wakes) -> None:
        """Start with everything due."""
        self._wakes = wakes
        self._activity = Activity(news=True)
        # When each was last read or written, by the monotonic clock.
        self._inbox = self._reports = self._keys = self._written = -math.inf
        # `_woken` says that a notification awaits a poll, and `_clients_wake` that the last new
        # orders came with one.
        self._woken = self._clients_wake = False
        self._leased = 0.0  # the extra seconds of silence that the last heartbeat announced

    def next_look(self, activity: Activity) -> Look | None:
        """Return the poll of the store that is due, or None. It stays due until `on_looked`."""
        self._activity, now = activity, time.monotonic()
        if self._wakes.take_wake():
            # A standby server may be asking whether we are alive, so the announced silence ends.
            self._woken = True
            self._leased = 0.0
        every = self._intervals()
        is_due = now - self._inbox >= (_BUSY.inbox if self._woken else every.inbox)
        if not (is_due or (activity.news and self.are_key_lists_stale)):
            return None
        reports = self._woken or activity.relayed or now - self._reports >= every.reports
        return Look(now, reports, self._woken or now - self._keys >= every.keys)

    def on_looked(self, look: Look, *, new_orders: bool) -> None:
        """Record that the poll `look` is done, which restarts the timers of what it has read.

        If it found `new_orders`, also note whether a notification announced them: polls can be
        rarer then.
        """
        if new_orders:
            self._clients_wake = self._woken and math.isfinite(self._inbox)
        self._woken = False
        self._inbox = look.began
        if look.reports:
            self._reports = look.began
        if look.keys:
            self._keys = look.began

    @property
    def is_inbox_stale(self) -> bool:
        """Whether the store may have unread orders: a client said so, or the last poll is old."""
        return self._woken or time.monotonic() - self._inbox > 2 * _BUSY.inbox

    @property
    def are_key_lists_stale(self) -> bool:
        """Whether the lists of signing keys must be read again before an update may begin."""
        return time.monotonic() - self._keys >= _BUSY.keys

    @property
    def lease_seconds(self) -> float:
        """For how much longer than usual the server may stay silent after its next heartbeat.

        That is ten minutes if no device is connected and clients can wake the server, and else 0.
        """
        return _LEASE_SECONDS if self._wakes.is_ready and not self._activity.connected else 0.0

    @property
    def is_heartbeat_due(self) -> bool:
        """Whether the list of devices has to be written, to show that the server is alive."""
        pause = HEARTBEAT_SECONDS + min(self._leased, self.lease_seconds)
        return time.monotonic() - self._written > pause

    def on_heartbeat_written(self, lease_seconds: float) -> None:
        """Restart the heartbeat timer, after the server has stored its list of devices.

        `lease_seconds` is how much longer than usual the server has announced it may stay silent.
        """
        self._written = time.monotonic()
        self._leased = lease_seconds

    def _intervals(self) -> _Intervals:
        activity = self._activity
        if activity.news or not self._wakes.is_ready:
            return _BUSY
        if not activity.connected:  # no order could be carried out, and a device would be news
            return _ASLEEP
        if activity.working:
            return _BUSY
        return _QUIET_WITH_WAKES if self._clients_wake else _QUIET
