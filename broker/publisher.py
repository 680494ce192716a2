"""Publishes messages, and repeats them until the broker has confirmed them."""

from __future__ import annotations

import itertools
import threading
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from tinymlaas.broker.errors import (
    ACCESS_REFUSED,
    NOT_FOUND,
    RESOURCE_LOCKED,
    BrokerBlocked,
    BrokerError,
    BrokerUnavailable,
    NotAllowed,
    NotRouted,
    QueueRefused,
)
from tinymlaas.broker.link import Reconnector, SetupStep

Confirmed = Callable[[Exception | None], None]
_POLL_SECONDS = 0.1
# The most unconfirmed messages, and bytes of their bodies. Further messages are refused.
_WAITING = 20_000
_WAITING_BYTES = 64 * 1024 * 1024
_message_id_prefix = uuid.uuid4().hex
_numbers = itertools.count()


@dataclass(frozen=True)
class OutgoingMessage:
    """A message to publish to RabbitMQ.

    Attributes:
        exchange: The name of the exchange that routes it.
        key: Its routing key.
        body: Its content.
        lasting: Whether it survives a restart of the broker.
        content_type: The media type of the body.
        reply_to: The queue to which an answer should go.
        correlation_id: The id by which a client matches an answer with its request.
        headers: Further AMQP headers.
        is_for_quorum: Whether only a quorum queue of the farm takes it, so that its confirm shows
            whether the connection is healthy. The confirm of another message shows nothing: it may
            wait for a listener, or not need the majority of the cluster.
        id: Identifies the message. A repeated message has the same id.
    """

    exchange: str
    key: str
    body: bytes
    lasting: bool = True
    content_type: str = "application/cloudevents+json"
    reply_to: str | None = None
    correlation_id: str | None = None
    headers: Mapping[str, Any] = field(default_factory=dict)
    is_for_quorum: bool = False
    # Counted, not random: random bytes take a system call, during which other threads run.
    id: str = field(default_factory=lambda: f"{_message_id_prefix}-{next(_numbers):x}")


class Publisher(Reconnector):
    """Publishes messages to RabbitMQ. Any thread may use it.

    If the connection is lost, messages that are not confirmed are published again on the next one,
    in order. So a message may arrive twice, but is not lost.
    """

    def __init__(self, url: str, name: str, *, quick: bool = False) -> None:
        """Check the URL; see `open` for connecting. Raises BrokerError for a malformed URL."""
        super().__init__(url, name, quick=quick)
        self._state = threading.Lock()
        # The unconfirmed messages by id, in the order of `publish`.
        self._waiting: dict[str, tuple[OutgoingMessage, Confirmed]] = {}
        self._bytes = 0  # of the bodies in `_waiting`
        self._sent: dict[int, str] = {}  # delivery tag to message id; for the link's thread
        self._on_the_way: set[str] = set()  # the ids in `_sent`
        self._quorum_tags: set[int] = set()  # unconfirmed, with `is_for_quorum`
        self._returned: dict[str, str] = {}  # by message id: why no queue took it
        self._refused: dict[str, str] = {}  # of the ids in `_waiting`: RabbitMQ's reason
        self._tag = 0  # the last delivery tag; RabbitMQ numbers a channel's messages from 1

    def publish(self, message: OutgoingMessage, confirmed: Confirmed | None = None) -> None:
        """Publish `message`, and call `confirmed` once with None or an error.

        The error is NotRouted if no queue takes the message, QueueRefused if a queue is full or
        fails, or BrokerUnavailable if too many messages wait already, or the publisher is closed.
        Any thread may call `confirmed`, and it must not block. Without `confirmed`, the message may
        be lost, and always is without a connection or during an alarm.
        """
        if confirmed is None:
            if self.is_ready and self.alarm is None:
                self.call_on_io_thread(lambda: self._send(message, mandatory=False))
            return
        with self._state:
            has_room = len(self._waiting) < _WAITING and self._bytes < _WAITING_BYTES
            if has_room:
                self._waiting[message.id] = (message, confirmed)
                self._bytes += len(message.body)
        if not has_room:
            # Not raised: that would end a caller's loop while the broker is away.
            confirmed(BrokerUnavailable("too many messages are already waiting for RabbitMQ"))
            return
        sent = self.is_ready and self.call_on_io_thread(lambda: self._send_unconfirmed(message))
        if not sent and self._ending.is_set():
            self._settle(
                message.id,
                BrokerUnavailable("cannot send a message to RabbitMQ: the publisher is closed"),
            )

    def publish_and_wait(self, message: OutgoingMessage, seconds: float) -> None:
        """Publish `message`, and return when the broker has confirmed it.

        Raises:
            NotRouted: no queue takes it.
            NotAllowed: the user lacks the right to publish it.
            BrokerUnavailable: it is not confirmed within `seconds`, but may still arrive.
            BrokerBlocked: the same, because of an alarm.
        """
        done = threading.Event()
        outcomes: list[Exception | None] = []

        def confirmed(error: Exception | None) -> None:
            outcomes.append(error)
            done.set()

        start_time = time.monotonic()
        self.publish(message, confirmed)
        while not done.wait(min(_POLL_SECONDS, max(0.0, start_time + seconds - time.monotonic()))):
            refusal = self._refused.get(message.id)
            if refusal:
                self._settle(message.id, None)
                raise NotAllowed(
                    f"{refusal}; check TINYMLAAS_TENANT, --tenant and TINYMLAAS_AMQP_URL"
                )
            if time.monotonic() >= start_time + seconds:
                self._settle(message.id, None)
                self.check_alarm(0.0)
                raise BrokerUnavailable(f"RabbitMQ did not confirm a message within {seconds:g} s")
        if outcomes[0] is not None:
            raise outcomes[0]

    def purge(self, queue: str) -> None:
        """Drop the messages that wait in `queue`, unless there is no connection or an alarm."""

        def send() -> None:
            if self.is_ready and self.alarm is None and self._channel.is_open:
                # Without a callback pika awaits no answer, so no later message overtakes this.
                self._channel.queue_purge(queue)

        self.call_on_io_thread(send)

    def call_if_empty(self, queue: str, action: Callable[[], None]) -> None:
        """Call `action` unless a message waits in `queue`, or there is no connection or an alarm.

        The messages are counted on a channel of their own, which RabbitMQ closes if the queue is
        missing.
        """

        def open_channel() -> None:
            if self.is_ready and self.alarm is None and self._connection.is_open:
                self._connection.channel(on_open_callback=count_messages)

        def count_messages(channel: Any) -> None:
            channel.add_on_close_callback(on_closed)
            channel.queue_declare(queue, passive=True, callback=partial(on_counted, channel))

        def on_counted(channel: Any, frame: Any) -> None:
            if channel.is_open:
                channel.close()
            if not frame.method.message_count:
                action()

        def on_closed(_: Any, reason: Exception) -> None:
            if getattr(reason, "reply_code", None) in (NOT_FOUND, ACCESS_REFUSED):
                action()

        self.call_on_io_thread(open_channel)

    def is_queue_shared(self, queue: str, seconds: float) -> bool | None:
        """Return True if any connection may use `queue`, and False if it is exclusive to another.

        The result is None if the queue is missing, or this user may not ask. RabbitMQ is asked on a
        channel of its own, which it closes unless the answer is True.

        Raises:
            BrokerUnavailable: there is no answer within `seconds`.
        """
        answers: list[bool | None] = []
        is_answered = threading.Event()

        def answer(is_shared: bool | None) -> None:
            answers.append(is_shared)
            is_answered.set()

        def open_channel() -> None:
            if self.is_ready and self.alarm is None and self._connection.is_open:
                self._connection.channel(on_open_callback=declare)

        def declare(channel: Any) -> None:
            channel.add_on_close_callback(on_closed)
            channel.queue_declare(queue, passive=True, callback=partial(on_declared, channel))

        def on_declared(channel: Any, _: Any) -> None:
            answer(True)
            if channel.is_open:
                channel.close()

        def on_closed(_: Any, reason: Exception) -> None:
            code = getattr(reason, "reply_code", None)
            if code in (RESOURCE_LOCKED, NOT_FOUND, ACCESS_REFUSED):
                answer(False if code == RESOURCE_LOCKED else None)

        self.call_on_io_thread(open_channel)
        if not is_answered.wait(seconds):
            raise BrokerUnavailable(f"RabbitMQ has not answered within {seconds:g} s")
        return answers[0]

    def check_alarm(self, seconds: float) -> None:
        """Raise `BrokerBlocked` if an alarm has blocked this publisher for `seconds`."""
        alarm = self.alarm
        if alarm is not None and time.monotonic() - alarm.since >= seconds:
            raise BrokerBlocked(
                f"RabbitMQ takes no messages during an alarm ({alarm.reason}): try again later, "
                "with the same job id"
            )

    def close(self) -> None:
        """Disconnect; messages that are not confirmed get an error."""
        super().close()
        for message_id in list(self._waiting):
            self._settle(
                message_id, BrokerUnavailable("the publisher was closed before RabbitMQ answered")
            )

    def _channel_setup_steps(self) -> Sequence[SetupStep]:
        def confirms(channel: Any, go_on: Callable[..., None]) -> None:
            channel.add_on_return_callback(self._on_return)
            channel.confirm_delivery(self._on_confirm, callback=go_on)

        return [confirms]

    def _awaits_confirm(self) -> bool:
        return bool(self._quorum_tags)

    def _on_ready(self) -> None:
        self._ready.set()  # first, so that a message published now is sent as well
        self._send_all()

    def _on_unblocked(self, connection: Any, frame: Any) -> None:
        super()._on_unblocked(connection, frame)
        self._send_all()

    def _send_all(self) -> None:
        with self._state:
            waiting = [message for message, _ in self._waiting.values()]
        for message in waiting:
            self._send_unconfirmed(message)

    def _on_channel_closed(self, channel: Any, reason: Exception) -> None:
        if getattr(reason, "reply_code", None) == ACCESS_REFUSED:
            refusal = str(getattr(reason, "reply_text", reason))
            with self._state:
                for message_id in self._on_the_way & self._waiting.keys():
                    if _is_refusal_about_message(refusal, self._waiting[message_id][0]):
                        self._refused[message_id] = refusal
        super()._on_channel_closed(channel, reason)

    def _on_connection_lost(self) -> None:
        self._sent.clear()
        self._quorum_tags.clear()
        self._on_the_way.clear()
        self._returned.clear()
        self._tag = 0

    def _send_unconfirmed(self, message: OutgoingMessage) -> None:
        """Send an unconfirmed message, except during a RabbitMQ alarm.

        During an alarm pika would buffer the message and send it later, even if the caller has
        given up.
        """
        unsent = message.id in self._waiting and message.id not in self._on_the_way
        if unsent and self.alarm is None:
            self._send(message, mandatory=True)

    def _send(self, message: OutgoingMessage, *, mandatory: bool) -> None:
        """Write a message to the channel. A `mandatory` one is tracked until it is confirmed."""
        import pika

        if self._channel is None or not self._channel.is_open:
            return
        self._tag += 1
        if message.is_for_quorum:
            self._quorum_tags.add(self._tag)
        if mandatory:
            self._sent[self._tag] = message.id
            self._on_the_way.add(message.id)
        correlation = message.correlation_id
        properties = pika.BasicProperties(
            content_type=message.content_type,
            # In AMQP, 2 is persistent and 1 is transient.
            delivery_mode=2 if message.lasting else 1,
            message_id=message.id,
            reply_to=message.reply_to,
            correlation_id=correlation and correlation.encode(errors="surrogateescape"),
            headers=dict(message.headers) or None,
        )
        self._channel.basic_publish(
            message.exchange, message.key, message.body, properties, mandatory=mandatory
        )

    def _on_return(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        """Remember why RabbitMQ returned a message as unroutable, until its
        confirmation arrives.
        """
        self._returned[properties.message_id] = method.reply_text

    def _on_confirm(self, frame: Any) -> None:
        """Settle the message that RabbitMQ has acked or nacked; with `multiple`, all up to it."""
        import pika

        method = frame.method
        tags = [method.delivery_tag]
        if method.multiple:
            unconfirmed = self._quorum_tags.union(self._sent)
            tags = sorted(tag for tag in unconfirmed if tag <= method.delivery_tag)
        if isinstance(method, pika.spec.Basic.Ack) and not self._quorum_tags.isdisjoint(tags):
            self._on_work_done()
        self._quorum_tags.difference_update(tags)
        for tag in tags:
            message_id = self._sent.pop(tag, None)
            if message_id is None:
                continue
            self._on_the_way.discard(message_id)
            returned = self._returned.pop(message_id, None)
            error: BrokerError | None = None
            if returned is not None:
                error = NotRouted(f"no queue is bound for the message: {returned}")
            elif isinstance(method, pika.spec.Basic.Nack):
                error = QueueRefused("RabbitMQ refused the message (is the queue full?)")
            self._settle(message_id, error)

    def _settle(self, message_id: str, error: Exception | None) -> None:
        """Stop waiting for a message, and call its `confirmed` callback with `error`."""
        with self._state:
            pending_message = self._waiting.pop(message_id, None)
            self._refused.pop(message_id, None)
            self._bytes -= len(pending_message[0].body) if pending_message is not None else 0
        if pending_message is not None:
            pending_message[1](error)


def _is_refusal_about_message(refusal: str, message: OutgoingMessage) -> bool:
    """Return whether RabbitMQ's access error names the exchange or routing key of `message`."""
    by_key = "access to topic " in refusal
    return f"'{message.key}'" in refusal if by_key else f"'{message.exchange}'" in refusal
