"""Runs dramatiq on quorum queues, for the worker pools, so that no task is lost.

By itself, dramatiq uses classic queues, publishes without confirms, fetches more tasks than it
works on, and drops dead messages after a week. Its version is pinned, as this module overrides
private methods.

dramatiq gives each queue two others: ``.DQ`` for tasks that wait for a retry, and ``.XQ`` for dead
ones.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker, _RabbitmqConsumer
from dramatiq.errors import ConnectionClosed
from dramatiq.logging import get_logger
from dramatiq.middleware import Middleware, Retries, ShutdownNotifications
from dramatiq.worker import Worker
from pika.exceptions import AMQPConnectionError

from tinymlaas.broker.errors import BrokerError, wrap_errors
from tinymlaas.broker.nodes import Nodes
from tinymlaas.broker.topology import REQUEST_DELIVERIES, Names, dead_queue_args, task_arguments
from tinymlaas.contract.errors import TinymlaasError

ACTOR = "work"
DELIVERIES = "earlier_deliveries"  # option of a message: how often it was delivered before
_RETRIES = 2
_FIRST_PAUSE_MILLISECONDS = 1_000
_MAX_PAUSE_MILLISECONDS = 30_000  # far below the broker's time limit for acknowledgements
_DELAYED_AT_ONCE = 16  # tasks that a worker holds while they wait for their retry
_IDLE_MILLISECONDS = 500


class QuorumBroker(RabbitmqBroker):  # type: ignore[misc]
    """dramatiq's RabbitMQ broker on the queues of `broker.topology`.

    It is never set as dramatiq's global broker.
    """

    def __init__(
        self,
        url: str,
        name: str,
        middleware: list[Middleware] | None = None,
        *,
        limited: bool = False,
    ) -> None:
        """Check the URL; nothing is connected yet.

        A `limited` user may neither declare queues, which must exist then, nor publish to them, nor
        always ask for them (`broker.declaration.check_topology_exists`). So a task that fails is
        not retried here. It becomes a dead letter, and the scheduler sends it again.

        Raises:
            BrokerError: the URL is malformed.
        """
        retries = Retries(
            max_retries=0 if limited else _RETRIES,
            min_backoff=_FIRST_PAUSE_MILLISECONDS,
            max_backoff=_MAX_PAUSE_MILLISECONDS,
        )
        super().__init__(
            # `_connection_of_thread` connects through `nodes` instead.
            host="unused",
            confirm_delivery=True,
            middleware=[retries, ShutdownNotifications(), *(middleware or [])],
        )
        self.nodes = Nodes(url, name)
        # By queue: when its consumer last ran its loop.
        self.turned_at: dict[str, float] = {}
        self.is_limited = limited

    def last_consumer_loop_time(self) -> float:
        """Return when the slowest consumer last ran its loop, in `time.monotonic` seconds.

        While connected, each runs it twice a second. One that does not is connecting, or waits for
        an answer of the broker.
        """
        return min(self.turned_at.values(), default=time.monotonic())

    def _connection_of_thread(self) -> Any:
        if getattr(self.state, "connection", None) is None:
            try:
                self.state.connection = self.nodes.open_blocking()
            except TinymlaasError as error:
                raise AMQPConnectionError(str(error)) from error  # which dramatiq retries
            self.connections.add(self.state.connection)
        return self.state.connection

    # This replaces only the getter of dramatiq's property.
    connection = RabbitmqBroker.connection.getter(_connection_of_thread)

    @property
    def consumer_class(self) -> type[_QuorumConsumer]:
        """Consumer that adds the number of earlier deliveries to a message."""
        return _QuorumConsumer

    def _build_queue_arguments(self, queue_name: str) -> dict[str, Any]:
        return dict(task_arguments(f"{queue_name}.XQ"))

    def _declare_queue(self, queue_name: str) -> Any:
        return None if self.is_limited else super()._declare_queue(queue_name)

    def _declare_dq_queue(self, queue_name: str) -> Any:
        if self.is_limited:
            return None
        arguments = task_arguments(f"{queue_name}.XQ", deliveries=REQUEST_DELIVERIES)
        return self.channel.queue_declare(
            queue=f"{queue_name}.DQ", durable=True, arguments=dict(arguments)
        )

    def _declare_xq_queue(self, queue_name: str) -> Any:
        if self.is_limited:
            return None
        return self.channel.queue_declare(
            queue=f"{queue_name}.XQ", durable=True, arguments=dict(dead_queue_args())
        )


class _QuorumConsumer(_RabbitmqConsumer):  # type: ignore[misc]
    """Adds the broker's count of earlier deliveries to a message's options.

    It acknowledges only messages that it delivered itself. Each connection has its own consumer and
    numbers its deliveries from 1, so the number of a lost connection would acknowledge another
    message.
    """

    def __init__(self, broker: QuorumBroker, queue_name: str, prefetch: int, timeout: int) -> None:
        # In place of dramatiq's constructor, which opens a connection of its own choice.
        self.broker = broker
        self.queue_name = queue_name
        self.logger = get_logger(RabbitmqBroker.__module__, type(self))
        # The delivery tags of the messages that are not yet acknowledged; dramatiq maintains them.
        self.known_tags: set[int] = set()
        self._last_delivery_count = 0
        try:
            self.connection = broker.nodes.open_blocking()
            with wrap_errors("ask for tasks"):
                self.channel = self.connection.channel()
                self.channel.basic_qos(prefetch_count=prefetch)
        except TinymlaasError as error:
            raise ConnectionClosed(error) from None
        # RabbitMQ closes a connection whose probe finds no majority for 30 s, and would then give
        # its task to a second worker. Nothing is ever sent to a limited user's queue for retries.
        is_unused = broker.is_limited and queue_name.endswith(".DQ")
        self.connection._impl.watchdog.is_holding_task = lambda: is_unused or bool(self.known_tags)
        fetched = self.channel.consume(queue_name, inactivity_timeout=timeout / 1000)
        self.iterator: Iterator[tuple[Any, Any, Any]] = map(self._record_delivery_count, fetched)

    def _record_delivery_count(self, item: tuple[Any, Any, Any]) -> tuple[Any, Any, Any]:
        method, properties, _ = item
        if method is not None:
            self._last_delivery_count = int((properties.headers or {}).get("x-delivery-count", 0))
        return item

    def __next__(self) -> Any:
        self.broker.turned_at[self.queue_name] = time.monotonic()
        message = super().__next__()
        if message is not None:
            message.options[DELIVERIES] = self._last_delivery_count
            message.delivered_by = self
        return message

    def ack(self, message: Any) -> None:
        """Acknowledge a task's message, unless RabbitMQ has already put it back into its queue."""
        if message.delivered_by is self:
            super().ack(message)

    def nack(self, message: Any) -> None:
        """Dead-letter a task's message, unless RabbitMQ has already put it back into its queue."""
        if message.delivered_by is self:
            super().nack(message)


def make_actor(broker: QuorumBroker, queue: str, work: Callable[[str, int], None]) -> Any:
    """Return the dramatiq actor that calls `work` for each task of `queue`.

    `work` gets the task's body and the number of its earlier deliveries, each of which means that a
    worker died during the task. If `work` raises, the task is retried twice after a pause, and then
    becomes a dead letter.
    """

    def run(body: str) -> None:
        message = dramatiq.middleware.CurrentMessage.get_current_message()
        work(body, int(message.options.get(DELIVERIES, 0)) if message is not None else 0)

    if not any(isinstance(m, dramatiq.middleware.CurrentMessage) for m in broker.middleware):
        broker.add_middleware(dramatiq.middleware.CurrentMessage())
    return dramatiq.actor(run, actor_name=ACTOR, queue_name=queue, broker=broker)


def make_worker(broker: QuorumBroker, queue: str) -> Worker:
    """Return a worker with one thread that fetches one task at a time, so that no other task is
    delayed if it dies. It is not started yet.
    """
    worker = Worker(broker, queues={queue}, worker_threads=1, worker_timeout=_IDLE_MILLISECONDS)
    worker.queue_prefetch = 1
    worker.delay_prefetch = _DELAYED_AT_ONCE
    return worker


def stop_gracefully(worker: Worker, meanwhile: Callable[[], None], every_seconds: float) -> None:
    """Stop a dramatiq worker after its current task, however long that takes.

    `meanwhile` is called every few seconds. dramatiq's own `stop` waits only ten minutes, after
    which a second worker would get the same task.
    """
    for thread in worker.workers:
        thread.stop()
        while thread.is_alive():
            thread.join(every_seconds)
            meanwhile()
    worker.stop()


def stop_consuming(worker: Worker) -> None:
    """Stop a dramatiq worker from starting another task. A task may call this: it does not wait."""
    for thread in worker.workers:
        thread.stop()


def task_message(pool: str, body: bytes, names: Names | None = None) -> tuple[str, bytes]:
    """Return the queue, and the dramatiq message that has `body` as a task of `pool`.

    Raises:
        BrokerError: `body` is not UTF-8 text.
    """
    queue = (names or Names()).pool_queue(pool)
    try:
        text = body.decode()
    except UnicodeDecodeError as error:
        raise BrokerError(f"a task must be JSON in UTF-8: {error}. Send it in that form") from error
    message = dramatiq.Message(
        queue_name=queue, actor_name=ACTOR, args=(text,), kwargs={}, options={}
    )
    return queue, message.encode()
