"""Sends replies to clients that use direct reply-to (https://www.rabbitmq.com/docs/direct-reply-to).

A client can make up such an address. If it is malformed, RabbitMQ before 4.2 closes the connection
that publishes to it (rabbitmq-server issue 3809). So these replies have a connection of their own,
and go one at a time: then it is known which one ended the connection.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from functools import partial
from typing import Any

from tinymlaas.broker.errors import BrokerUnavailable, NotRouted
from tinymlaas.broker.publisher import Confirmed, OutgoingMessage, Publisher

_MAX_WAITING_BYTES = 16 * 1024 * 1024  # of one tenant
_MAX_TRIES = 2  # the connection may also be lost for another reason
_SUSPENSION_SECONDS = 60.0


class DirectReplies(Publisher):
    """Publishes direct replies, and connects for the first one. Any thread may use it.

    Tenants take turns, and one whose address was malformed gets no reply for a while. So it hardly
    delays the replies of others.
    """

    def __init__(self, url: str) -> None:
        """Check the URL. Raises BrokerError if it is malformed."""
        super().__init__(url, "direct replies")
        self._turns_guard = threading.Lock()
        # The waiting replies by tenant. The first key is the tenant whose turn is next.
        self._turns: dict[str | None, deque[tuple[OutgoingMessage, Confirmed]]] = {}
        self._waiting_bytes: dict[str | None, int] = {}
        self._suspended_until: dict[str | None, float] = {}
        # `_sending` says that one reply is on its way. `_tries` counts the connections it has lost.
        self._opened = self._sending = False
        self._tries = 0

    def send(self, tenant: str | None, message: OutgoingMessage, confirmed: Confirmed) -> None:
        """Publish `message` in the turn of `tenant`; `confirmed` is called as by `publish`.

        The error is NotRouted for a malformed address, and while `tenant` is suspended. A client
        that is gone is no error, as RabbitMQ does not tell.
        """
        with self._turns_guard:
            if not self._opened:
                self._opened = True
                self.open()
            waiting = self._waiting_bytes.get(tenant, 0)
            if waiting < _MAX_WAITING_BYTES:
                self._waiting_bytes[tenant] = waiting + len(message.body)
                self._turns.setdefault(tenant, deque()).append((message, confirmed))
        if waiting >= _MAX_WAITING_BYTES:
            confirmed(BrokerUnavailable("too many direct replies are waiting for RabbitMQ"))
        self._send_next()

    def _send_next(self) -> None:
        """Publish the next reply unless one is on its way; fail those of suspended tenants."""
        while (turn := self._pop_next_reply()) is not None:
            tenant, message, confirmed = turn
            if time.monotonic() >= self._suspended_until.get(tenant, 0.0):
                self.publish(message, partial(self._confirmed, tenant, confirmed))
                return
            confirmed(NotRouted("direct replies are suspended after a malformed address"))
            self._sending = False

    def _pop_next_reply(self) -> tuple[str | None, OutgoingMessage, Confirmed] | None:
        """Take the next tenant's oldest reply (round robin); None if none may be sent now."""
        with self._turns_guard:
            if self._sending or not self._turns or self._ending.is_set():
                return None
            tenant = next(iter(self._turns))
            waiting = self._turns.pop(tenant)
            message, confirmed = waiting.popleft()
            remaining_bytes = self._waiting_bytes.pop(tenant) - len(message.body)
            if waiting:  # inserting it again moves the tenant to the end of the line
                self._turns[tenant] = waiting
                self._waiting_bytes[tenant] = remaining_bytes
            self._sending = True
            self._tries = 0
        return tenant, message, confirmed

    def _confirmed(self, tenant: str | None, confirmed: Confirmed, error: Exception | None) -> None:
        if isinstance(error, NotRouted):
            self._suspended_until[tenant] = time.monotonic() + _SUSPENSION_SECONDS
        confirmed(error)
        self._sending = False
        self._send_next()

    def _on_connection_lost(self) -> None:
        # `Publisher` keeps the ids of sent, unconfirmed messages there; here it is at most one.
        unconfirmed = list(self._on_the_way)
        super()._on_connection_lost()
        for message_id in unconfirmed:
            self._tries += 1
            if self._tries >= _MAX_TRIES:
                self._settle(
                    message_id, NotRouted("RabbitMQ does not accept the direct reply's address")
                )

    def _on_return(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        """Ignore a return: RabbitMQ 3.10 and 4.0 return even the direct replies they deliver."""
