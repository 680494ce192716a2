"""Reads the length of the farm's queues, and the dead letters."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from tinymlaas.broker.connection import connect
from tinymlaas.broker.errors import BrokerError, NotAllowed, wrap_errors
from tinymlaas.broker.topology import Names

_MAX_LETTERS_READ = 10_000  # in one pass; each read counts as a delivery of the letter


@dataclass(frozen=True)
class DeadLetterMessage:
    """A dead letter: the message, the queue it was in, and the reason."""

    body: bytes
    queue: str
    reason: str
    tag: int  # the delivery tag, by which `DeadLetters.drop` acknowledges it


class QueueInspector:
    """Reads RabbitMQ's queue lengths and dead letters over one connection. Not thread-safe."""

    def __init__(self, connection: Any, names: Names) -> None:
        """Inspect RabbitMQ's queues through `connection`, a `pika.BlockingConnection`."""
        self._connection = connection
        self._names = names

    def check_exchanges_exist(self) -> None:
        """Check that the exchanges for clients exist, as far as this user may ask.

        Raises:
            BrokerError: one is missing; the message says how to create it.
        """
        for exchange in (self._names.requests, self._names.results):
            try:
                reply = self._declare_passively("exchange", exchange)
            except NotAllowed:  # see `broker.declaration.check_topology_exists`
                continue
            if reply is None:
                raise BrokerError(
                    f"RabbitMQ has no exchange {exchange}: start the farm, or declare its queues "
                    "with 'tinymlaas farm declare'"
                )

    def queue_depths(self, queues: Iterable[str]) -> dict[str, int]:
        """Return, for each of `queues` that exists, how many messages no consumer has yet."""
        replies = {name: self._declare_passively("queue", name) for name in queues}
        return {
            name: reply.method.message_count for name, reply in replies.items() if reply is not None
        }

    @contextlib.contextmanager
    def dead_letters(self) -> Iterator[DeadLetters]:
        """Yield the dead-lettered messages. Those that the caller does not `drop` are requeued."""
        with wrap_errors("read the dead letters"), self._connection.channel() as channel:
            yield DeadLetters(channel, self._names.dead_letters)

    def _declare_passively(self, kind: str, name: str) -> Any:
        """Return the broker's answer about an exchange or queue, or None if it does not exist."""
        from pika.exceptions import ChannelClosedByBroker

        with wrap_errors(f"look at the {kind} {name}"):
            channel = self._connection.channel()
            try:
                frame = getattr(channel, f"{kind}_declare")(name, passive=True)
            except ChannelClosedByBroker as error:
                if error.reply_code == 404:
                    return None
                raise
            channel.close()
            return frame


class DeadLetters:
    """The messages now in the dead-letter queue, oldest first. It can be iterated only once."""

    def __init__(self, channel: Any, queue: str) -> None:
        """Read dead-lettered messages from `queue`. Closing `channel` requeues them."""
        self._channel = channel
        self._queue = queue

    def __iter__(self) -> Iterator[DeadLetterMessage]:
        for _ in range(_MAX_LETTERS_READ):
            method, properties, body = self._channel.basic_get(self._queue)
            if method is None:
                return
            headers = properties.headers or {}
            death_record = _parse_death_header(headers.get("x-death"))
            yield DeadLetterMessage(
                bytes(body),
                # The headers x-queue and x-reason take precedence over RabbitMQ's own record.
                str(headers.get("x-queue") or death_record.get("queue") or method.routing_key),
                str(headers.get("x-reason") or death_record.get("reason") or "unknown"),
                method.delivery_tag,
            )

    def drop(self, letter: DeadLetterMessage) -> None:
        """Delete a message from the dead-letter queue."""
        self._channel.basic_ack(letter.tag)


def _parse_death_header(header: object) -> dict[str, Any]:
    """Return RabbitMQ's record of why a message was dead-lettered. A sender can forge it."""
    last = header[0] if isinstance(header, list) and header else None
    return last if isinstance(last, dict) else {}


@contextlib.contextmanager
def open_inspector(url: str, names: Names) -> Iterator[QueueInspector]:
    """Connect to inspect the queues.

    Raises:
        BrokerUnavailable: the broker does not answer.
        BrokerError: it refuses the login, or the URL is malformed.
    """
    connection = connect(url, "look", quick=True)
    try:
        yield QueueInspector(connection, names)
    finally:
        with contextlib.suppress(Exception):  # it may be gone already
            connection.close()
