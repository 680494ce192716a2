"""RabbitMQ's exchanges and queues. From rabbitmq.com/docs:

- quorum-queues: unacknowledged messages of a closed channel come again, with a count of deliveries.
- consumers: consumers are served in turn, or only the first if the queue has a single active one.
- maxlength: only messages that no consumer has count.
- dlx: a message that is rejected, expires or exceeds its deliveries is a dead letter.
"""

from __future__ import annotations

import math
import re
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from pika.spec import BasicProperties

if TYPE_CHECKING:
    from tests.support.scheduler.simulation.amqp import Channel
    from tests.support.scheduler.simulation.faulty_world import FaultyWorld


@dataclass(frozen=True, eq=False, slots=True)
class AmqpMessage:
    exchange: str
    key: str
    body: bytes
    encoded_properties: bytes

    @property
    def properties(self) -> BasicProperties:
        return BasicProperties().decode(self.encoded_properties)

    def with_headers(self, headers: Mapping[str, object]) -> AmqpMessage:
        properties = self.properties
        properties.headers = (properties.headers or {}) | headers
        return replace(self, encoded_properties=b"".join(properties.encode()))


@dataclass(eq=False, slots=True)
class QueuedMessage:
    message: AmqpMessage
    queued_at: float
    deliveries: int = 0


@dataclass(eq=False)
class Subscriber:
    """A consumer. A `prefetch` of 0 is no limit."""

    channel: Channel
    queue: BrokerQueue
    tag: str
    prefetch: int
    needs_acks: bool
    unacked: int = 0


@dataclass(eq=False)
class BrokerQueue:
    """`owner` is the session of an exclusive queue."""

    name: str
    arguments: Mapping[str, Any]
    owner: object = None
    ready: deque[QueuedMessage] = field(default_factory=deque)
    unacked: dict[QueuedMessage, None] = field(default_factory=dict)
    subscribers: list[Subscriber] = field(default_factory=list)

    def count(self) -> int:
        return len(self.ready) + len(self.unacked)


class VirtualHost:
    """The exchanges, queues and bindings. `on_routed` gets every message that is published."""

    def __init__(self, world: FaultyWorld, on_routed: Callable[[AmqpMessage], None]) -> None:
        self.exchanges = {""}
        self.queues: dict[str, BrokerQueue] = {}
        self.has_lost_queue = False
        self._world = world
        self._on_routed = on_routed
        self._bindings: dict[str, dict[tuple[str, str], None]] = {}  # patterns with their queues

    def bind(self, exchange: str, pattern: str, queue: str) -> None:
        self._bindings.setdefault(exchange, {})[pattern, queue] = None

    def unbind(self, exchange: str, pattern: str, queue: str) -> None:
        self._bindings.get(exchange, {}).pop((pattern, queue), None)

    def delete_queue(self, name: str) -> None:
        queue = self.queues.pop(name)
        self.has_lost_queue |= queue.owner is None
        while queue.subscribers:
            subscriber = queue.subscribers.pop()
            subscriber.channel.cancel(subscriber)
        for exchange, bindings in self._bindings.items():
            self._bindings[exchange] = {key: None for key in bindings if key[1] != name}

    def route(self, message: AmqpMessage) -> list[BrokerQueue]:
        names = [message.key]
        if message.exchange:
            bindings = self._bindings.get(message.exchange, ())
            names = [name for pattern, name in bindings if _matches(pattern, message.key)]
        return [self.queues[name] for name in dict.fromkeys(names) if name in self.queues]

    def publish(self, message: AmqpMessage) -> bool:
        """Return whether a queue has taken the message."""
        self._on_routed(message)
        queues = self.route(message)
        for queue in queues:
            queue.ready.append(QueuedMessage(message, self._world.now))
            self.deliver(queue)
        return bool(queues)

    def settle(self, subscriber: Subscriber, queued: QueuedMessage, verdict: str) -> None:
        """End a delivery by "ack", "requeue" or "reject". Call `deliver` afterwards."""
        queue = subscriber.queue
        subscriber.unacked -= 1
        del queue.unacked[queued]
        if verdict == "reject":
            self._dead_letter(queue, queued, "rejected")
        elif verdict == "ack":
            self._world.on_acknowledged(subscriber, queued.message)
        elif queued.deliveries > queue.arguments.get("x-delivery-limit", math.inf):
            self._dead_letter(queue, queued, "delivery_limit")
        else:
            queue.ready.appendleft(queued)

    def deliver(self, queue: BrokerQueue) -> None:
        """Give the consumers of `queue` what they have room for."""
        is_single = "x-single-active-consumer" in queue.arguments
        lifetime = queue.arguments.get("x-message-ttl", math.inf) / 1000
        subscribers = queue.subscribers
        while queue.ready:
            if queue.ready[0].queued_at + lifetime < self._world.now:
                self._dead_letter(queue, queue.ready.popleft(), "expired")
                continue
            for subscriber in subscribers[:1] if is_single else subscribers:
                if not 0 < subscriber.prefetch <= subscriber.unacked:
                    break
            else:
                break
            queued = queue.ready.popleft()
            if subscriber.needs_acks:
                subscriber.unacked += 1
                queue.unacked[queued] = None
            subscriber.channel.deliver(subscriber, queued)
            queued.deliveries += 1
            if not is_single:
                subscribers.remove(subscriber)
                subscribers.append(subscriber)
        if queue.arguments.get("x-overflow") == "drop-head":
            while len(queue.ready) > queue.arguments["x-max-length"]:
                queue.ready.popleft()

    def _dead_letter(self, queue: BrokerQueue, queued: QueuedMessage, reason: str) -> None:
        exchange = queue.arguments.get("x-dead-letter-exchange")
        if exchange is None:
            return
        message = queued.message
        death = {"reason": reason, "exchange": message.exchange, "routing-keys": [message.key]}
        key = queue.arguments.get("x-dead-letter-routing-key", message.key)
        self.publish(
            replace(message.with_headers({"x-death": [death]}), exchange=exchange, key=key)
        )


@lru_cache(maxsize=4096)
def _matches(pattern: str, key: str) -> bool:
    expression = re.escape(pattern).replace(r"\*", r"[^.]+").replace(r"\#", ".*")
    return re.fullmatch(expression, key) is not None
