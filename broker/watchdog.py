"""Ends a connection whose RabbitMQ node hangs.

Heartbeats do not suffice: pika needs up to half a minute to miss them, and a node that answers no
request may still send them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any


@dataclass(frozen=True)
class Limits:
    """The watchdog's time-outs for a RabbitMQ node, in seconds.

    Attributes:
        tick: The interval of the watchdog's timer.
        quiet: How long a node may send only heartbeats before it is pinged. None means no pings.
        ping: The time-out of a ping. It can be short, as a node answers without asking others.
        request: The time-out of other requests. These may wait for other nodes, for example while a
            queue elects its leader.
    """

    tick: float
    quiet: float | None
    ping: float
    request: float


class Watchdog:
    """Aborts a RabbitMQ connection if its node does not answer a ping or request in time.

    It runs on the connection's I/O thread. It counts turns of its timer, not the clock's time:
    while this process is suspended or busy, it could not have read an answer.
    """

    def __init__(self, connection: Any, limits: Limits) -> None:
        """Start to watch `connection`. The first ping, if there are any, is sent at once."""
        self.limits = limits
        self.awaits_confirms: Callable[[], bool] = lambda: False
        self.has_answered = limits.quiet is None
        self._connection = connection
        self._blocked = False
        self._pongs = self._frames = self._answers = self._unsent_bytes = 0
        self._quiet_seconds = self._ping_seconds = self._request_seconds = 0.0
        self._channel: Any = None
        self._pinging = limits.quiet is not None
        connection.add_on_connection_blocked_callback(self._on_blocked)
        connection.add_on_connection_unblocked_callback(self._on_unblocked)
        if self._pinging:
            self._channel = connection.channel(on_open_callback=self._on_channel)
            # When pika's BlockingConnection closes, it expects its own cookie on every channel.
            self._channel._set_cookie(SimpleNamespace(is_open=False))
        connection.ioloop.call_later(limits.tick, self._tick)

    def _on_blocked(self, *_: object) -> None:
        self._blocked = True  # during an alarm, RabbitMQ reads nothing from a publisher

    def _on_unblocked(self, *_: object) -> None:
        self._blocked = False

    def _on_channel(self, _: object) -> None:
        self._pongs += 1
        self._ping()

    def _ping(self) -> None:
        self._pinging = True
        if self._channel.is_open:
            self._channel.basic_qos(prefetch_count=1, callback=self._on_pong)

    def _on_pong(self, _: object) -> None:
        self._pongs += 1
        self._pinging, self.has_answered = False, True

    def _tick(self) -> None:
        connection, limits = self._connection, self.limits
        if connection.is_closed or connection._transport is None:
            return
        frames, unsent = connection.channel_frames, connection._get_write_buffer_size()
        answers = frames - self._pongs
        excused = self._blocked or unsent < self._unsent_bytes  # an upload over a slow line
        if excused or frames != self._frames:
            self._quiet_seconds = self._ping_seconds = 0.0
        else:
            self._quiet_seconds += limits.tick
            self._ping_seconds += limits.tick if self._pinging or connection.is_closing else 0.0
        if excused or answers != self._answers or not self._awaits_answer():
            self._request_seconds = 0.0
        else:
            self._request_seconds += limits.tick
        self._frames, self._answers, self._unsent_bytes = frames, answers, unsent
        if self._ping_seconds >= limits.ping or self._request_seconds >= limits.request:
            connection.abort("it accepts the login but does not respond")
            return
        if limits.quiet is not None and self._quiet_seconds >= limits.quiet and not self._pinging:
            self._ping()
        connection.ioloop.call_later(limits.tick, self._tick)

    def _awaits_answer(self) -> bool:
        channels = (c for c in self._connection._channels.values() if c is not self._channel)
        return self.awaits_confirms() or any(c._blocking or c._on_getok_callback for c in channels)
