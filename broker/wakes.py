"""Tells a tenant's device server that the store has something new for it.

Such a notification is called a wake. It carries no order: the server reads orders from the store. A
lost wake does no harm, because the server also polls the store.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

from tinymlaas.broker.errors import BrokerError, NotRouted
from tinymlaas.broker.link import Reconnector, SetupStep
from tinymlaas.broker.publisher import OutgoingMessage, Publisher
from tinymlaas.broker.topology import Names
from tinymlaas.contract.fleets.wake import Wake, WakeSent

_WAIT_SECONDS = 2.0
_POLL_SECONDS = 0.05
_PAUSE_SECONDS = 30.0  # after a failure, so that a series of changes waits only once


class WakeSender:
    """Notifies device servers, through RabbitMQ, that the store has changed. It is thread-safe.

    It has a connection of its own, opened on first use: RabbitMQ closes the channel if the user's
    rights do not allow wakes, which must not disturb jobs.
    """

    def __init__(self, url: str, names: Names) -> None:
        """Prepare to connect to the broker at `url`."""
        self._url = url
        self._exchange = names.wakes
        self._guard = threading.Lock()
        self._publisher: Publisher | None = None
        self._paused_until = 0.0

    def wake(self, tenant: str) -> None:
        """Tell the device servers of `tenant` to read the store now. Failures are ignored.

        It waits briefly for the broker's confirmation, since the program may end right afterwards.
        """
        with self._guard:
            if time.monotonic() < self._paused_until:
                return
            if self._publisher is None:
                self._publisher = Publisher(self._url, "wakes", quick=True)
                self._publisher.open()
            publisher = self._publisher
        if not self._send(publisher, tenant):
            self._paused_until = time.monotonic() + _PAUSE_SECONDS
            threading.Thread(target=self.close, daemon=True).start()  # the broker may hang

    def _send(self, publisher: Publisher, tenant: str) -> bool:
        seconds = _WAIT_SECONDS + publisher.nodes.failover_seconds
        deadline = time.monotonic() + seconds
        while not publisher.await_ready(_POLL_SECONDS):
            if publisher.nodes.failure is not None or time.monotonic() > deadline:
                return False
        event = WakeSent(id=secrets.token_hex(8), source="tinymlaas", data=Wake(tenant=tenant))
        message = OutgoingMessage(self._exchange, tenant, event.to_json(), lasting=False)
        try:
            publisher.publish_and_wait(message, seconds)
        except NotRouted:  # no server listens
            return True
        except BrokerError:
            return False
        return True

    def close(self) -> None:
        """Close the connection, if there is one."""
        with self._guard:
            publisher = self._publisher
            self._publisher = None
        if publisher is not None:
            publisher.close()


class WakeListener(Reconnector):
    """Receives notifications (wakes) that the store has news for one tenant's device server."""

    def __init__(self, url: str, names: Names, tenant: str) -> None:
        """Check the URL; `open` connects. Raises BrokerError for a malformed URL."""
        super().__init__(url, "wakes")
        self.nodes.probe_majority_rarely()
        self._exchange = names.wakes
        self._tenant = tenant
        self._sender = WakeSender(url, names)
        self._woken = threading.Event()

    def take_wake(self) -> bool:
        """Return whether a notification has come since the last call, or may have been missed."""
        woken = self._woken.is_set()
        if woken:
            self._woken.clear()
        return woken

    def wake_others(self) -> None:
        """Tell the tenant's other device servers to read the store now."""
        self._sender.wake(self._tenant)

    def close(self) -> None:
        """Disconnect from RabbitMQ."""
        self._sender.close()
        super().close()

    def _channel_setup_steps(self) -> Sequence[SetupStep]:
        queue = f"reply.{secrets.token_hex(16)}"

        def declare(channel: Any, go_on: Callable[..., None]) -> None:
            channel.add_on_cancel_callback(lambda _: self._close_connection())
            channel.queue_declare(queue, exclusive=True, auto_delete=True, callback=go_on)

        def bind(channel: Any, go_on: Callable[..., None]) -> None:
            channel.queue_bind(queue, self._exchange, self._tenant, callback=go_on)

        def consume(channel: Any, go_on: Callable[..., None]) -> None:
            # True is `auto_ack`.
            channel.basic_consume(queue, lambda *_: self._woken.set(), True, callback=go_on)

        return [declare, bind, consume]

    def _on_ready(self) -> None:
        """Count a new connection as a wake, since one may have been missed before it."""
        self._woken.set()
