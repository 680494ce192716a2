"""Defines the subscriptions of workers and clients."""

from __future__ import annotations

from tinymlaas.broker.consumer import Subscription
from tinymlaas.broker.topology import Names

# How many messages may be unacknowledged at a time.
_KILL_PREFETCH = 200
_EVENT_PREFETCH = 500


def for_kills(pool: str, names: Names | None = None) -> Subscription:
    """Return the subscription through which workers of `pool` are told to stop a task."""
    return Subscription("kills", _KILL_PREFETCH, (names or Names()).kill_exchange, pool)


def event_subscription(pattern: str, names: Names | None = None) -> Subscription:
    """Return the subscription to events with the routing key `pattern`, such as ``t.job.*``."""
    return Subscription("events", _EVENT_PREFETCH, (names or Names()).results, pattern)
