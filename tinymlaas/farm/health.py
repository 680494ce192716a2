"""Decides from a farm process's health whether it may work, and whether it reports readiness.

A process is well if its real work gets through. `storage.health` judges that for the store, and
`broker.health` for each connection to RabbitMQ. A process cannot tell its own fault from
a fault of all processes. So each reaction here is harmless even if all processes show it.

The scheduler that holds "the lock" is the active one. The others act as "finishers", which write to
the store for it. A process is "cut off" if it cannot use the store although a peer can.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import dataclass

from tinymlaas.storage.health import StoreHealth

_MAX_DISCONNECTED_SECONDS = 20.0  # enough to try several nodes
_HANDOVER_SECONDS = 5.0  # for which a scheduler that was disconnected leaves the lock to others


@dataclass(frozen=True)
class BrokerState:
    """The state of the connections to RabbitMQ that a process needs for its work.

    Attributes:
        is_connected: Whether all of them work.
        lacks_majority: Whether the nodes that let it in do not answer its probes.
        alarm: Describes the alarm that blocks its publisher.
        is_partly_connected: Whether any of them works.
    """

    is_connected: bool = True
    lacks_majority: bool = False
    alarm: str | None = None
    is_partly_connected: bool = False


class ProcessHealth:
    """Decides whether a process may work. One thread ticks it, and any may ask."""

    def __init__(
        self,
        store: StoreHealth,
        read_broker: Callable[[], BrokerState],
        role: str,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        """Start healthy. `role` names the process's peers: "scheduler" or "worker"."""
        self.store = store
        self._read_broker = read_broker
        self._role = role
        self._now = now
        self._disconnected_at = math.inf
        # Until this time the lock is left to others. `_disconnected_at` is infinite if connected.
        self._hands_over_until = -math.inf

    def tick(self) -> None:
        """Look at the store and the broker. Call this about twice a second."""
        self.store.tick()
        now = self._now()
        is_connected = self._read_broker().is_connected
        self._disconnected_at = math.inf if is_connected else min(self._disconnected_at, now)
        if now - self._disconnected_at > _MAX_DISCONNECTED_SECONDS:
            self._hands_over_until = now + _HANDOVER_SECONDS

    @property
    def may_take_work(self) -> bool:
        """Whether a worker may take a task, and a finisher a piece of work."""
        return not self.store.lacks_store

    @property
    def may_hold_lock(self) -> bool:
        """Whether a scheduler may be the active one, or ask to be.

        The lock has a connection of its own, which may work while the others do not.
        """
        return not self.store.is_cut_off and self._now() >= self._hands_over_until

    @property
    def reaches_broker(self) -> bool:
        """Whether a running task is worth finishing, as the broker has given it to no peer.

        That also holds if RabbitMQ's cluster lacks its majority, since it then delivers nothing.
        """
        broker = self._read_broker()
        return broker.is_connected or broker.is_partly_connected or broker.lacks_majority

    def why_unready(self) -> str | None:
        """Return why ``/readyz`` fails, or None. An outage of the store for all is no reason."""
        broker = self._read_broker()
        if broker.lacks_majority:
            return "no connection to RabbitMQ: its node hangs, or lacks its cluster's majority"
        if not broker.is_connected:
            return "no connection to RabbitMQ"
        if broker.alarm is not None:
            return f"waiting for {broker.alarm}"
        if self.store.is_cut_off:
            cause = ": it refuses this one; see the log" if self.store.was_refused else ""
            return f"cut off from the store, which another {self._role} can reach{cause}"
        return None
