"""Stands in for pika's connections, so that a test decides what RabbitMQ sends, and when."""

from __future__ import annotations

import queue
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import nullcontext
from itertools import repeat
from typing import Any
from unittest.mock import Mock

import pytest
from pika.channel import Channel
from pika.frame import Method
from pika.spec import Basic, BasicProperties

from tinymlaas.broker.link import Reconnector

URL = "amqp://unused.invalid"
TIMEOUT_SECONDS = 30
_REQUESTS = ("basic_qos", "basic_consume", "confirm_delivery", "queue_declare", "queue_purge")


class FakeLoop:
    """An I/O loop whose timers fire only when the test says so."""

    def __init__(self) -> None:
        self.calls: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self.timers: list[Callable[[], None]] = []
        self.add_callback_threadsafe = self.calls.put
        self.process_timeouts = self.close = lambda: None

    def poll(self) -> None:
        self.calls.get()()

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        self.timers.append(callback)


class FakeConnection:
    """Grants every request, and records the calls on all of its channels in `sent`."""

    def __init__(self) -> None:
        self.ioloop = FakeLoop()
        self.is_open = True
        self.is_closed = self.is_closing = False
        self.server_properties = {"version": "4.1.0"}
        self.watchdog = self.add_on_close_callback = Mock()
        self.add_on_connection_blocked_callback = Mock()
        self.add_on_connection_unblocked_callback = Mock()
        self.write_together = nullcontext
        self.sent = Mock(Channel, is_open=True)
        for name in _REQUESTS:
            getattr(self.sent, name).side_effect = _grant
        # Every queue is empty, so `basic_get` calls the callback that was added for that case.
        self.sent.basic_get.side_effect = lambda *_: self.sent.add_callback.call_args.args[0](None)

    def channel(self, on_open_callback: Callable[[Any], None]) -> None:
        on_open_callback(self.sent)

    def close(self) -> None:
        self.is_open = self.sent.is_open = False
        self.is_closed = True

    def run(self, work: Callable[..., None], *arguments: object) -> None:
        """Call `work` on the link's thread, and wait for it."""
        done: Future[None] = Future()
        self.ioloop.calls.put(lambda: done.set_result(work(*arguments)))
        done.result(TIMEOUT_SECONDS)

    def flush(self) -> Mock:
        """Wait until the link has done all that it was asked so far; return `sent`."""
        self.run(lambda: None)
        return self.sent

    def fire_next_timer(self) -> None:
        self.run(self.ioloop.timers.pop(0))

    def list_consumers(self) -> dict[str, Callable[..., None]]:
        return dict(call.args for call in self.flush().basic_consume.call_args_list)

    def deliver(self, source: str, exchange: str = "", key: str = "", **properties: Any) -> None:
        """Deliver a message with the tag 1 from the queue `source`."""
        method = Basic.Deliver(delivery_tag=1, exchange=exchange, routing_key=key)
        on_message = self.list_consumers()[source]
        self.run(on_message, self.sent, method, BasicProperties(**properties), b"body")

    def confirm(self, answer: Basic.Ack | Basic.Nack) -> None:
        self.run(self.sent.confirm_delivery.call_args.args[0], Method(1, answer))


class FakeNode:
    """Takes all connections of one link, which then opens no socket."""

    def __init__(self, link: Reconnector, monkeypatch: pytest.MonkeyPatch) -> None:
        self._opened: queue.SimpleQueue[FakeConnection] = queue.SimpleQueue()
        monkeypatch.setattr("tinymlaas.broker.link.reconnect_delays", lambda: repeat(0.0))
        link.nodes = Mock(open=self._open)

    def _open(self, *_: object, **__: object) -> FakeConnection:
        connection = FakeConnection()
        self._opened.put(connection)
        return connection

    def accept(self) -> FakeConnection:
        """Return the link's next connection, once its channel is set up."""
        connection = self._opened.get(timeout=TIMEOUT_SECONDS)
        connection.flush()
        return connection


def _grant(*_: object, callback: Callable[[object], None] | None = None, **__: object) -> None:
    if callback is not None:
        callback(Mock())
