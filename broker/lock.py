"""Elects the active scheduler, using a message in a queue with a single active consumer as a lock.

It is a quorum queue, so the lock survives the loss of the node that its holder is connected to. The
holder puts the message back every ten seconds. As long as it is the active consumer, it gets it
again at once.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

_RENEW_SECONDS = 10.0
_TOKEN_RETURN_SECONDS = 10.0  # until the message comes back
_ASK_AGAIN_SECONDS = 1.0
_RESOURCE_LOCKED = 405
_log = logging.getLogger(__name__)


@dataclass(frozen=True)
class LockQueues:
    """The names of the RabbitMQ queues that make up the active scheduler's lock.

    `token` holds the message. Schedulers up to version 0.1 declare the exclusive queue `former`
    instead, and consume `consumed` while they hold it. So it is declared here too, to keep them
    out. If its node is lost, a RabbitMQ cluster with Khepri keeps it locked
    (`rabbit_amqqueue:on_node_down/1`). That case is recognised by `consumed` having no consumer.
    """

    token: str
    former: str
    consumed: str


class LockAttempt:
    """One connection's attempt to get the active scheduler's lock. Use it on that thread only."""

    def __init__(self, lock: LockQueues, connection: Any, lose: Callable[[], None]) -> None:
        """`lose` is called when the lock is lost, or an error prevents getting it."""
        self._lock = lock
        self._connection = connection
        self._lose = lose
        # The callback of `acquire`.
        self._held: Callable[[], None] = lambda: None
        self._returned = 0  # how often the lock's message has been delivered
        self._had_no_consumer = False  # at the previous check of the legacy lock's holder
        self._holder_check_channel: Any = None
        self._is_waiting = True

    def acquire(self, on_acquired: Callable[[], None]) -> None:
        """Call `on_acquired` once this connection has the lock, however long that takes."""
        self._held = on_acquired
        self._connection.channel(on_open_callback=self._consume)

    def _consume(self, channel: Any) -> None:
        channel.add_on_close_callback(lambda *_: self._lose())
        channel.add_on_cancel_callback(lambda _: self._lose())
        channel.basic_qos(prefetch_count=1)
        channel.basic_consume(self._lock.token, self._on_token)

    def _on_token(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        """Hold the lock's message, put it back later, and give up if it does not come again."""
        self._returned += 1
        if self._returned == 1:
            self._acquire_legacy_lock()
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

    def _acquire_legacy_lock(self) -> None:
        """Declare the exclusive queue `former`, which is the lock of version 0.1."""

        def ask(channel: Any) -> None:
            channel.add_on_close_callback(self._on_legacy_lock_refused)
            channel.queue_declare(self._lock.former, exclusive=True, callback=self._on_acquired)

        if self._connection.is_open:
            self._connection.channel(on_open_callback=ask)

    def _on_legacy_lock_refused(self, _: Any, reason: Any) -> None:
        """If another connection has that queue, check whether it is alive; else give up."""
        if not self._is_waiting or not self._connection.is_open:
            return
        if getattr(reason, "reply_code", None) != _RESOURCE_LOCKED:
            self._lose()
        elif self._holder_check_channel is None:
            self._connection.channel(on_open_callback=self._check_legacy_lock_holder)
        else:
            self._check_legacy_lock_holder(self._holder_check_channel)

    def _check_legacy_lock_holder(self, channel: Any) -> None:
        """Check whether the scheduler that holds version 0.1's lock queue is still consuming."""
        if self._holder_check_channel is None:
            channel.add_on_close_callback(lambda *_: self._lose())
            self._holder_check_channel = channel
        channel.queue_declare(self._lock.consumed, passive=True, callback=self._on_consumer_count)

    def _on_consumer_count(self, frame: Any) -> None:
        no_consumer = frame.method.consumer_count == 0
        # It takes two such answers in a row, as a live holder may be just about to consume.
        if no_consumer and self._had_no_consumer:
            _log.warning("the lock %s was left by a lost node; ignoring it", self._lock.former)
            self._on_acquired()
            return
        self._had_no_consumer = no_consumer
        self._connection.ioloop.call_later(_ASK_AGAIN_SECONDS, self._acquire_legacy_lock)

    def _on_acquired(self, *_: Any) -> None:
        self._is_waiting = False
        self._held()
