"""Defines the subscriptions of workers and clients."""

from __future__ import annotations

from tinymlaas.broker.consumer import Subscription
from tinymlaas.broker.topology import Names

# unacknowledged at a time
_KILLS = 200
_EVENTS = 500


def for_kills(pool: str, names: Names | None = None) -> Subscription:
    """Return the subscription through which workers of `pool` are told to stop a task."""
    return Subscription("kills", _KILLS, (names or Names()).kill_exchange, pool)


def event_subscription(pattern: str, names: Names | None = None) -> Subscription:
    """Return the subscription to events with the routing key `pattern`, such as ``t.job.*``."""
    return Subscription("events", _EVENTS, (names or Names()).results, pattern)
