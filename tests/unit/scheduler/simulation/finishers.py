"""Runs the product's `FinisherQueue` on a stand-in for pika's channel."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

from tests.unit.scheduler.simulation.links import Link, make_traffic
from tests.unit.scheduler.simulation.rabbitmq import NAMES, BrokerQueue, Subscriber
from tests.unit.scheduler.simulation.threads import Call
from tinymlaas.broker.finisher_queue import FinisherQueue
from tinymlaas.broker.health import Traffic
from tinymlaas.broker.publisher import Message

_UNLIMITED = 1 << 16


class SimulatedFinisherQueue(FinisherQueue):
    """All decisions are the product's; only its `Reconnector` is replaced."""

    def __init__(self, perform: Callable[[bytes], bytes], is_standby: Callable[[], bool]) -> None:
        super().__init__("amqp://unused.invalid", NAMES, perform, is_standby)
        self._link = _FinisherLink(self)

    def open(self) -> None:
        self._link.open()

    def set_suspended(self, is_suspended: bool) -> None:
        self._link.set_suspended(is_suspended)

    def delegate(self, encode: Callable[[], bytes]) -> bytes | None:
        self.alarm = self._link.alarm
        return super().delegate(encode)

    def call_on_io_thread(self, work: Call) -> bool:
        if self._link.is_ready:
            self._channel.call_later(0.0, work)
        return self._link.is_ready


class _FinisherLink(Link):
    def __init__(self, finishers: SimulatedFinisherQueue) -> None:
        super().__init__("finisher")
        self._finishers = finishers

    def _set_up(self) -> None:
        finishers = self._finishers
        channel = finishers._channel = _Channel(self)
        finishers._connection = SimpleNamespace(ioloop=channel)
        self.connection.on_unblocked = partial(setattr, self, "alarm", None)
        steps = iter(finishers._channel_setup_steps())

        def run_next_step(*_: object) -> None:
            if (step := next(steps, None)) is not None:
                step(channel, run_next_step)
            else:
                self.is_ready = True
                finishers._on_ready()

        run_next_step()

    def _on_lost(self) -> None:
        super()._on_lost()
        self._finishers._on_connection_lost()

    def _describe_traffic(self) -> Traffic:
        return make_traffic(is_blocked=self.alarm is not None)


class _Channel:
    """The part of pika's channel and I/O loop that `FinisherQueue` uses, for one connection."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._connection = link.connection
        self._broker = link.connection.process.world.broker
        self._prefetch = _UNLIMITED

    @property
    def is_open(self) -> bool:
        return self._connection.is_open

    def call_later(self, seconds: float, work: Call) -> None:
        self._connection.process.call_later(seconds, lambda: self.is_open and work())

    def add_on_cancel_callback(self, _: object) -> None:
        """Do nothing: no schedule deletes a queue."""

    def queue_declare(self, name: str, callback: Callable[[Any], None], **options: Any) -> None:
        def declare() -> None:
            queue = self._broker.queues.setdefault(name, BrokerQueue(options.get("arguments", {})))
            count = sum(each.prefetch > 0 for each in queue.subscribers)
            frame = SimpleNamespace(method=SimpleNamespace(consumer_count=count))
            self._connection.down.send(partial(callback, frame))

        self._connection.up.send(declare)

    def basic_qos(self, prefetch_count: int, callback: Call) -> None:
        self._prefetch = prefetch_count
        self._connection.ask(callback)

    def basic_consume(
        self,
        name: str,
        on_message: Callable[..., None],
        *,
        auto_ack: bool = False,
        callback: Call = lambda: None,
    ) -> Subscriber:
        def receive(tag: int, message: Message, _: int) -> None:
            method = SimpleNamespace(delivery_tag=(name, tag))
            if auto_ack:
                self.basic_ack(method.delivery_tag)
            on_message(self, method, message, message.body)

        subscriber = Subscriber(self._connection, self._prefetch, receive)
        self._connection.up.send(partial(self._broker.subscribe, name, subscriber))
        self._connection.ask(callback)
        return subscriber

    def basic_cancel(self, subscriber: Subscriber) -> None:
        """Stop deliveries. What the consumer has got stays with it."""
        self._connection.up.send(partial(setattr, subscriber, "prefetch", 0))

    def basic_ack(self, delivery_tag: tuple[str, int]) -> None:
        self._connection.up.send(partial(self._broker.settle, *delivery_tag))

    def basic_publish(self, exchange: str, key: str, body: bytes, properties: Any) -> None:
        message = Message(
            exchange,
            key,
            body,
            reply_to=properties.reply_to,
            correlation_id=properties.correlation_id,
        )
        self._connection.up.send(partial(self._link.block_during_alarm, self._connection))
        self._connection.up.send(partial(self._broker.publish, message))
