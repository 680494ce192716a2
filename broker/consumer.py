"""Consumes queues. One thread delivers the messages; any thread may acknowledge them.

A *link* is a connection with its own thread, and its `epoch` tells one connection from the next;
see `broker.link`. The *sibling* or *companion* is another link on which this one depends.
"""

from __future__ import annotations

import logging
import queue
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from tinymlaas.broker.link import Reconnector, SetupStep
from tinymlaas.broker.lock import LockAttempt
from tinymlaas.broker.pika_connection import DEATH_HEADER
from tinymlaas.broker.queue_reader import QueueReader
from tinymlaas.contract.job.delivery import AckToken, Delivery

_BACKLOG_BYTES = 16 * 1024 * 1024  # of received messages that may wait for `deliver`
_BACKLOG_SECONDS = 3.0  # shorter than a heartbeat
_ACK_BATCH = 100  # `ack_later` sends once so many wait, or after `_ACK_SECONDS`
_ACK_SECONDS = 1.0
# From this major version on, only RabbitMQ itself writes the header x-death; see `_as_first_sent`.
_FIRST_VERSION_WITH_OWN_DEATHS = 4
_log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Subscription:
    """A queue to consume, with up to `prefetch` unacknowledged messages at a time.

    With `exchange` and `key`, it is a private queue that exists as long as the connection. Then
    `queue` is only its name in tokens.

    `sources` are the exchanges that clients publish to for this queue. If they are given, messages
    that took another way are marked as `Delivery.forwarded`. With `dead_letters`, the queue has
    messages that were sent there, and have died in another queue since.
    """

    queue: str
    prefetch: int
    exchange: str | None = None
    key: str = ""
    sources: tuple[str, ...] = ()
    dead_letters: bool = False


class Consumer(Reconnector):
    """Consumes `subscriptions` over one connection.

    With `lock`, it consumes nothing until it holds the lock. Of several such consumers one is
    active, on all of its queues, and another takes over when its connection ends. Before the first
    delivery it removes all waiting messages from the queues `purge`, and reads those of the queue
    `peek` into `peeked_bodies` without removing them.

    With a `sibling`, it is connected only while that other link is ready; call
    `disconnect_if_companion_lost` when the other link loses its connection.
    """

    def __init__(
        self,
        url: str,
        name: str,
        subscriptions: Sequence[Subscription],
        *,
        lock: str | None = None,
        purge: Sequence[str] = (),
        peek: str | None = None,
        sibling: Reconnector | None = None,
    ) -> None:
        """Check the URL; see `start` for consuming. Raises BrokerError for a malformed URL."""
        super().__init__(url, name)
        self._sibling = sibling
        self._purge = tuple(purge)
        self._peek = peek
        self.peeked_bodies: Sequence[bytes] = ()
        self._begin: Callable[[], None] = lambda: None
        self._end: Callable[[], None] = lambda: None
        self._subscriptions = tuple(subscriptions)
        self._lock = lock
        # The messages that wait for the dispatcher's thread. None tells that thread to end.
        self._inbox: queue.SimpleQueue[Delivery | None] = queue.SimpleQueue()
        self._unsent_acks: deque[AckToken] = deque()
        self._has_ack_timer = False
        self._backlog = 0  # bytes of the bodies in `_inbox`; `_room` guards it
        self._has_waited = False  # in this iteration of the I/O loop; for its thread only
        self._room = threading.Condition()
        self._deliver: Callable[[Delivery], None] | None = None
        self._stopped = threading.Event()
        self._dispatcher = threading.Thread(
            target=self._dispatch, name=f"deliver-{name}", daemon=True
        )

    def start(
        self,
        deliver: Callable[[Delivery], None],
        begin: Callable[[], None] | None = None,
        end: Callable[[], None] | None = None,
    ) -> None:
        """Start to call `deliver` with one message after the other, on one thread.

        The link's thread calls `begin` each time before deliveries start, and `end` each time the
        connection is gone.

        `deliver` may be slow: the subscriptions' prefetch limits how many messages wait, and while
        more than 16 MiB wait, only a little is read every few seconds, to keep the connection. If
        it raises, the message goes back into its queue.
        """
        self._deliver = deliver
        self._begin = begin or self._begin
        self._end = end or self._end
        self._dispatcher.start()
        self.open()

    def stop(self) -> None:
        """Stop deliveries. Delivered messages can be acknowledged until `close`."""
        self._stopped.set()
        self.call_on_io_thread(self._cancel_subscriptions)

    def close(self) -> None:
        """Disconnect. Unacknowledged messages go back into their queues."""
        self._stopped.set()
        self.call_on_io_thread(self._send_acks)
        super().close()
        self._inbox.put(None)

    def disconnect_if_companion_lost(self) -> None:
        """Disconnect from RabbitMQ if the sibling connection has been lost."""
        if not self._may_connect():
            self.call_on_io_thread(self._close_connection)

    def ack(self, token: AckToken) -> None:
        """Acknowledge a RabbitMQ message. A token from an earlier connection is ignored."""
        self.call_on_io_thread(partial(self._settle, token, "basic_ack"))

    def ack_later(self, token: AckToken) -> None:
        """Acknowledge a message within a second, together with others, which takes less time.

        Its subscription's prefetch should be several times `_ACK_BATCH`.
        """
        self._unsent_acks.append(token)
        if len(self._unsent_acks) >= _ACK_BATCH or not self._has_ack_timer:
            self.call_on_io_thread(self._send_acks)

    def _send_acks(self) -> None:
        """Send the acknowledgements of `ack_later`, and collect further ones for a second."""
        with self._connection.write_together():
            while self._unsent_acks:
                self._settle(self._unsent_acks.popleft(), "basic_ack")
        if not self._has_ack_timer:
            self._has_ack_timer = True
            self._connection.ioloop.call_later(_ACK_SECONDS, self._on_ack_timer)

    def _on_ack_timer(self) -> None:
        self._has_ack_timer = False
        if self._unsent_acks:
            self._send_acks()

    def requeue(self, token: AckToken) -> None:
        """Put a message back into its queue. A token from an earlier connection is ignored.

        This counts towards the queue's delivery limit. Since RabbitMQ 4.3 a ``basic.nack`` does
        not, so the message would return for ever (https://www.rabbitmq.com/docs/nack).
        """
        self.call_on_io_thread(partial(self._settle, token, "basic_reject", requeue=True))

    def reject(self, token: AckToken) -> None:
        """Send a message to the dead-letter queue.

        A token from an earlier connection is ignored.
        """
        self.call_on_io_thread(partial(self._settle, token, "basic_nack", requeue=False))

    def deliver_again(self, delivery: Delivery) -> None:
        """Pass `delivery` to `deliver` once more, on the thread for that. This never blocks."""
        with self._room:
            self._backlog += len(delivery.body)
        self._inbox.put(delivery)

    def _settle(self, token: AckToken, verb: str, **options: bool) -> None:
        """Call the channel's method `verb` for a message, if it came on this connection."""
        if token.epoch == self.epoch and self._channel is not None and self._channel.is_open:
            getattr(self._channel, verb)(token.tag, **options)

    def _channel_setup_steps(self) -> Sequence[SetupStep]:
        steps: list[SetupStep] = [self._check_companion_connection, self._reconnect_on_cancel]
        if self._lock is not None:
            steps.append(self._acquire_lock)
        steps += [partial(_purge_queue, name) for name in self._purge]
        if self._peek is not None:
            steps.append(partial(self._peek_at_queue, self._peek))
        steps.append(self._call_begin_callback)
        for subscription in self._subscriptions:
            steps += self._subscribe(subscription)
        return steps

    def _may_connect(self) -> bool:
        return super()._may_connect() and (self._sibling is None or self._sibling.is_ready)

    def _check_companion_connection(self, channel: Any, go_on: Callable[..., None]) -> None:
        """Continue the channel's setup, unless the companion connection was lost meanwhile."""
        if self._may_connect():
            go_on()
        else:
            self._close_connection()

    def _acquire_lock(self, channel: Any, go_on: Callable[..., None]) -> None:
        assert self._lock is not None  # noqa: S101 - for the type checker
        LockAttempt(self._lock, self._connection, self._close_connection).acquire(go_on)

    def _peek_at_queue(self, name: str, channel: Any, go_on: Callable[..., None]) -> None:
        def on_read(bodies: list[bytes]) -> None:
            self.peeked_bodies = bodies
            go_on()

        QueueReader(self._connection, name, on_read).start()

    def _reconnect_on_cancel(self, channel: Any, go_on: Callable[..., None]) -> None:
        """Reconnect when the broker ends a subscription, because its queue is deleted or moves."""
        channel.add_on_cancel_callback(lambda _: self._close_connection())
        go_on()

    def _call_begin_callback(self, channel: Any, go_on: Callable[..., None]) -> None:
        self._begin()
        go_on()

    def _subscribe(self, subscription: Subscription) -> list[SetupStep]:
        """Return the steps that start a subscription. Each calls `go_on` to start the next."""
        # RabbitMQ names a private queue, so `declare` replaces this name before `consume` reads it.
        names = {"queue": subscription.queue}

        def limit(channel: Any, go_on: Callable[..., None]) -> None:
            channel.basic_qos(prefetch_count=subscription.prefetch, callback=go_on)

        def declare(channel: Any, go_on: Callable[..., None]) -> None:
            def declared(frame: Any) -> None:
                names["queue"] = frame.method.queue
                if channel.is_open:
                    channel.queue_bind(
                        names["queue"], subscription.exchange, subscription.key, callback=go_on
                    )

            channel.queue_declare("", exclusive=True, auto_delete=True, callback=declared)

        def consume(channel: Any, go_on: Callable[..., None]) -> None:
            channel.basic_consume(
                names["queue"], partial(self._on_message, subscription.queue), callback=go_on
            )

        return [limit, consume] if subscription.exchange is None else [limit, declare, consume]

    def _on_message(
        self, source: str, channel: Any, method: Any, properties: Any, body: bytes
    ) -> None:
        """Convert a message from the queue `source` to a `Delivery`, for the dispatcher."""
        headers = properties.headers or {}
        # On a first delivery the client has set this header, so it may hold anything.
        delivery_count = headers.get("x-delivery-count", 0)
        subscription = next(
            candidate for candidate in self._subscriptions if candidate.queue == source
        )
        # Only a quorum queue's delivery shows that the node has its cluster's majority.
        if subscription.exchange is None:
            self._on_work_done()
        delivery = Delivery(
            token=AckToken(source, self.epoch, method.delivery_tag),
            body=body,
            reply_to=properties.reply_to,
            routing_key=_decode_name(method.routing_key),
            correlation_id=_decode_correlation_id(properties.correlation_id),
            earlier=max(delivery_count if isinstance(delivery_count, int) else 0, 1)
            if method.redelivered
            else 0,
            forwarded=bool(subscription.sources)
            and _is_forwarded(method.exchange, headers, subscription.sources),
            expires=properties.expiration is not None,
        )
        if subscription.dead_letters:
            delivery = _as_first_sent(
                delivery, headers, subscription.sources, self._broker_version()
            )
        self._wait_for_buffer_space(len(body))
        self._inbox.put(delivery)

    def _broker_version(self) -> int:
        """Return the major version of the RabbitMQ node, or 0 if it names none."""
        major = str(self._connection.server_properties.get("version")).partition(".")[0]
        return int(major) if major.isdecimal() else 0

    def _wait_for_buffer_space(self, size: int) -> None:
        """Wait until the buffer of undelivered messages has room, which slows RabbitMQ down.

        Nothing is read from the connection meanwhile. The wait happens at most once in each
        iteration of the I/O loop, because heartbeats and acknowledgements are sent between
        iterations.
        """
        with self._room:
            if not self._has_waited and not self._room.wait_for(
                lambda: self._backlog < _BACKLOG_BYTES, _BACKLOG_SECONDS
            ):
                self._has_waited = True
                self._connection.ioloop.call_later(0, self._reset_waited_flag)
            self._backlog += size

    def _reset_waited_flag(self) -> None:
        self._has_waited = False

    def _on_connection_lost(self) -> None:
        self._has_waited = False
        self._has_ack_timer = False
        self._end()

    def _dispatch(self) -> None:
        """Pass each received message to `deliver` until `close`; runs on a thread of its own."""
        assert self._deliver is not None  # noqa: S101 - set by `start`
        while (delivery := self._inbox.get()) is not None:
            with self._room:
                self._backlog -= len(delivery.body)
                self._room.notify()
            if self._stopped.is_set() or delivery.token.epoch != self.epoch:
                continue  # the broker puts it back into its queue
            try:
                self._deliver(delivery)
            except Exception:
                _log.exception("%s: a message could not be processed", self._name)
                self.requeue(delivery.token)

    def _cancel_subscriptions(self) -> None:
        if self._channel is not None and self._channel.is_open:
            for tag in list(self._channel.consumer_tags):
                self._channel.basic_cancel(tag)


def _is_forwarded(exchange: str, headers: Mapping[str, object], sources: Sequence[str]) -> bool:
    """Return whether a message may have evaded RabbitMQ's check of its routing key.

    RabbitMQ checks the key only at the exchange that a message is published to. A tenant can also
    reach the farm's exchanges by a binding between exchanges, an alternate exchange, or as the
    dead-letter exchange of its own queue. No tenant may use the default exchange.
    """
    return exchange != "" and (exchange not in sources or DEATH_HEADER in headers)


def _as_first_sent(
    letter: Delivery, headers: Mapping[str, object], sources: Sequence[str], version: int
) -> Delivery:
    """Return a dead letter with its sender's routing key, if it has expired.

    RabbitMQ records that key in the header x-death. Before `version` 4 it keeps a record that the
    sender has written there itself, so the key proves nothing (rabbitmq-server pull 11339).
    """
    match headers.get(DEATH_HEADER):
        case [{"reason": "expired", "exchange": exchange, "routing-keys": [str(key), *_]}, *others]:
            checked = version >= _FIRST_VERSION_WITH_OWN_DEATHS and exchange in sources
            return replace(
                letter, routing_key=key, forwarded=bool(others) or not checked, expired=True
            )
    return letter


def _decode_correlation_id(sent: str | bytes | None) -> str | None:
    """Return a correlation id as text. `Publisher` sends a binary one back as it came."""
    return sent.decode(errors="surrogateescape") if isinstance(sent, bytes) else sent


def _decode_name(name: str | bytes) -> str:
    """Return a name as text; pika leaves names that are not UTF-8 as bytes."""
    return name if isinstance(name, str) else name.decode(errors="replace")


def _purge_queue(name: str, channel: Any, go_on: Callable[..., None]) -> None:
    """Remove all messages that wait in a queue."""
    channel.queue_purge(name, callback=go_on)
