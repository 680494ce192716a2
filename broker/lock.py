"""Elects the active scheduler, using a message in a queue with a single active consumer as a lock.

It is a quorum queue, so the lock survives the loss of the node that its holder is connected to. The
holder puts the message back every ten seconds. As long as it is the active consumer, it gets it
again at once.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

_RENEW_SECONDS = 10.0
_TOKEN_RETURN_SECONDS = 10.0  # until the message comes back
_log = logging.getLogger(__name__)


class LockAttempt:
    """One connection's attempt to get the active scheduler's lock. Use it on that thread only."""

    def __init__(self, queue: str, connection: Any, lose: Callable[[], None]) -> None:
        """`queue` has the lock's message. `lose` is called if the lock is lost or cannot be had."""
        self._queue = queue
        self._connection = connection
        self._lose = lose
        # The callback of `acquire`.
        self._held: Callable[[], None] = lambda: None
        self._returned = 0  # how often the lock's message has been delivered

    def acquire(self, on_acquired: Callable[[], None]) -> None:
        """Call `on_acquired` once this connection has the lock, however long that takes."""
        self._held = on_acquired
        self._connection.channel(on_open_callback=self._consume)

    def _consume(self, channel: Any) -> None:
        channel.add_on_close_callback(lambda *_: self._lose())
        channel.add_on_cancel_callback(lambda _: self._lose())
        channel.basic_qos(prefetch_count=1)
        channel.basic_consume(self._queue, self._on_token)

    def _on_token(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        """Hold the lock's message, put it back later, and give up if it does not come again."""
        self._returned += 1
        if self._returned == 1:
            self._held()
        delivery_number = self._returned
        tag = method.delivery_tag

        def renew() -> None:
            if channel.is_open:
                channel.basic_reject(tag, requeue=True)
                self._connection.ioloop.call_later(_TOKEN_RETURN_SECONDS, check)

        def check() -> None:
            if self._returned == delivery_number and channel.is_open:
                _log.warning(
                    "lost the lock: RabbitMQ hangs, or another scheduler has become active"
                )
                self._lose()

        self._connection.ioloop.call_later(_RENEW_SECONDS, renew)
