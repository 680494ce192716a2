"""Reads all messages of a queue, and leaves them in it."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

MAX_MESSAGES = 50_000  # a prefetch has 16 bits
_SILENCE_SECONDS = 5.0  # then the remaining messages have expired since they were counted
_log = logging.getLogger(__name__)


class QueueReader:
    """Reads one queue once, on a channel of its own. Use it on the connection's thread only.

    It acknowledges nothing, so RabbitMQ puts the messages back when the channel closes.
    """

    def __init__(self, connection: Any, queue: str, on_read: Callable[[list[bytes]], None]) -> None:
        """`on_read` gets the bodies; there are none if the queue is missing or may not be read."""
        self._connection = connection
        self._queue = queue
        self._on_read = on_read
        self._channel: Any = None
        self._bodies: list[bytes] = []
        self._expected_count = 0
        self._is_finished = False

    def start(self) -> None:
        """Begin to read."""
        self._connection.channel(on_open_callback=self._get_first_message)

    def _get_first_message(self, channel: Any) -> None:
        """Ask for one message, which comes with the number of the others.

        A declaration's count is 0 if the queue is slow or has no leader, as after the loss of a
        node (`rabbit_quorum_queue:stat/2`).
        """
        from pika.spec import Basic

        self._channel = channel
        channel.add_on_close_callback(self._on_channel_closed)
        channel.add_callback(lambda _: self._finish(), [Basic.GetEmpty])
        channel.basic_get(self._queue, self._on_first_message)

    def _on_first_message(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        self._expected_count = min(1 + method.message_count, MAX_MESSAGES)
        self._on_message(channel, method, properties, body)
        if self._channel.is_open:
            self._channel.basic_qos(prefetch_count=MAX_MESSAGES)
            # A slow broker is silent until it has answered the subscription.
            self._channel.basic_consume(
                self._queue, self._on_message, callback=lambda _: self._check_progress(-1)
            )

    def _on_message(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        self._bodies.append(body)
        if len(self._bodies) == self._expected_count:
            self._finish()

    def _check_progress(self, previous_count: int) -> None:
        """Finish if no message has come since the last check; the first check passes -1."""
        count = len(self._bodies)
        if count == previous_count:
            self._finish()
        elif self._channel.is_open:
            self._connection.ioloop.call_later(
                _SILENCE_SECONDS, lambda: self._check_progress(count)
            )

    def _finish(self) -> None:
        if self._is_finished or not self._connection.is_open:
            return
        self._is_finished = True
        if self._channel.is_open:
            self._channel.close()
        self._on_read(self._bodies)

    def _on_channel_closed(self, _: Any, reason: Exception) -> None:
        if not self._is_finished and self._connection.is_open:
            _log.warning("cannot read the queue %s: %r", self._queue, reason)
            self._finish()
