"""Ports that keep what a scheduler sends, so that a test can check it."""

from __future__ import annotations

from collections import Counter, deque

from tinymlaas.contract.job.delivery import Reply
from tinymlaas.contract.job.pool_messages import TaskEnd
from tinymlaas.scheduler.dispatch.telemetry import NullMeter
from tinymlaas.scheduler.ports import Confirmed


class MemoryPools:
    """Implements `PoolSender`: keeps tasks and messages to kill them."""

    def __init__(self) -> None:
        """Start empty. Tasks are kept by pool."""
        self.tasks: dict[str, deque[bytes]] = {}
        self.kills: list[tuple[str, bytes]] = []

    def send(self, pool: str, body: bytes, confirmed: Confirmed) -> None:
        """See `PoolSender.send`."""
        self.tasks.setdefault(pool, deque()).append(body)
        confirmed(None)

    def kill(self, pool: str, body: bytes) -> None:
        """See `PoolSender.kill`."""
        self.kills.append((pool, body))


class MemoryPublisher:
    """Implements `EventPublisher`: keeps events, and replies by queue."""

    def __init__(self, queues: tuple[str, ...] = ()) -> None:
        """Start without events. `queues` are the reply queues that exist."""
        self.queues: dict[str, list[bytes]] = {name: [] for name in queues}
        self.published: list[tuple[str, bytes]] = []

    def publish(
        self,
        routing_key: str,
        body: bytes,
        confirmed: Confirmed | None = None,
        correlation_id: str | None = None,
    ) -> None:
        """See `EventPublisher.publish`."""
        self.published.append((routing_key, body))
        if confirmed is not None:
            confirmed(None)

    def reply(self, to: Reply, body: bytes, confirmed: Confirmed | None = None) -> None:
        """See `EventPublisher.reply`."""
        known = self.queues.get(to.queue)
        if known is not None:
            known.append(body)
        if confirmed is not None:
            confirmed(None if known is not None else LookupError(f"no queue {to.queue}"))


class CountingMeter(NullMeter):
    """Implements `Meter`: counts what becomes of tasks."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()

    def count_shared_task(self, tenant: str) -> None:
        self.counts["shared"] += 1

    def task_ended(self, end: TaskEnd, kind: str) -> None:
        self.counts[end.status] += 1

    def count_lost_task(self, pool: str) -> None:
        self.counts["lost"] += 1

    def count_doubled_task(self, pool: str) -> None:
        self.counts["doubled"] += 1
