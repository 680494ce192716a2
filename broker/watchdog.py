"""Applies `broker.health` to a connection of pika: sends its probes, and ends it if they hang.

The probe removes a binding that does not exist. That changes nothing, yet RabbitMQ commits it as a
transaction of its metadata store, which needs the majority (`rabbit_db_binding:delete/2`). Every
role has the right to do so. Unlike a message, it does not get a consumer blocked during an alarm.

Such a transaction adds 14 kB to the log of every node. So a connection that may read an empty
quorum queue tries `broker.queue_probe` first, and removes the binding only if that is slow.

A *node probe* sets the prefetch count, which the node answers without its cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tinymlaas.broker.health import ConnectionHealth, ConnectionTimeouts, TickAction, Traffic
from tinymlaas.broker.queue_probe import QueueProbe, open_probe_channel

_PROBE_NAME = "amq.gen-probe"  # as queue and as exchange; no user can declare either
_MIN_DOWNLOAD_BYTES = 8 << 10  # in one tick


class Watchdog:
    """Watches one connection, on its I/O thread.

    Attributes:
        has_answered: Whether the first probe has passed.
        awaits_confirm: Tells `Traffic.awaits_confirm`; a publisher sets it.
        is_holding_task: Tells `Traffic.is_holding_task`; a worker's consumer sets it.
        on_probe_passed: Is called after each probe that passes.
    """

    def __init__(
        self, connection: Any, limits: ConnectionTimeouts, probe_queue: str | None = None
    ) -> None:
        """Start to watch `connection`, and send the first probe; see `BrokerNode.probe_queue`."""
        self.health = ConnectionHealth(limits, is_probing=True)
        self.has_answered = False
        self.awaits_confirm: Callable[[], bool] = lambda: False
        self.is_holding_task: Callable[[], bool] = lambda: False
        self.on_probe_passed: Callable[[], None] = lambda: None
        self._connection = connection
        self._is_blocked = False
        self._may_unbind = True
        self._probes = 0  # that were answered on `_channel`
        self._passed_probes = 0  # of all kinds
        self._queue_probe = (
            QueueProbe(connection, probe_queue, self._on_probe_passed) if probe_queue else None
        )
        self._awaits_queue_probe = False  # and has sent no other probe beside it
        # The connection's counters at the last tick, and at the last answer.
        self._frames = 0
        self._answers = 0
        self._unsent_bytes = 0
        self._received_bytes = 0
        self._answered_bytes = 0
        connection.add_on_connection_blocked_callback(self._on_blocked)
        connection.add_on_connection_unblocked_callback(self._on_unblocked)
        self._channel = self._open_channel()
        connection.ioloop.call_later(limits.tick, self._tick)

    def probe_now(self) -> None:
        """Send a probe before it is due, unless one is under way."""
        if self._connection.is_open and self.health.begin_probe():
            self._send_probe()

    def _on_blocked(self, *_: object) -> None:
        self._is_blocked = True

    def _on_unblocked(self, *_: object) -> None:
        self._is_blocked = False

    def _open_channel(self) -> Any:
        return open_probe_channel(
            self._connection, lambda _: self._send_probe(), self._on_channel_closed
        )

    def _on_channel_closed(self, *_: object) -> None:
        """Go on with probes that need no rights: an operator may have narrowed ours."""
        if self._may_unbind and self._connection.is_open:
            self._may_unbind = False
            self._channel = self._open_channel()

    def _send_probe(self) -> None:
        """Send a node probe or, once in `majority_every` times, one that needs the majority."""
        if self._passed_probes % self.health.limits.majority_every:
            self._send_node_probe()
        elif self._queue_probe is not None and self._queue_probe.is_available:
            self._awaits_queue_probe = True
            self._queue_probe.send()
        else:
            self._send_metadata_probe()

    def _send_metadata_probe(self) -> None:
        """Remove the binding that does not exist; without that right, send a node probe."""
        self._awaits_queue_probe = False
        if not self._may_unbind:
            self._send_node_probe()
        elif self._channel.is_open:
            self._channel.queue_unbind(_PROBE_NAME, _PROBE_NAME, callback=self._on_probe_answered)

    def _send_node_probe(self) -> None:
        if self._channel.is_open:
            self._channel.basic_qos(prefetch_count=1, callback=self._on_probe_answered)

    def _on_probe_answered(self, _: object) -> None:
        self._probes += 1
        self._on_probe_passed()

    def _on_probe_passed(self) -> None:
        self._passed_probes += 1
        self._awaits_queue_probe = False
        self.has_answered = True
        self.health.on_probe_answered()
        self.on_probe_passed()

    def _tick(self) -> None:
        """Measure the traffic, do what `health` decides, and schedule the next tick."""
        connection = self._connection
        if connection.is_closed or connection._transport is None:
            return
        if connection.is_closing and self._has_only_queue_probe():
            connection.finish_closing()  # its channel may hang for as long as its queue does
            return
        verdict = self.health.tick(self._measure_traffic())
        if verdict is TickAction.RECONNECT:
            connection.abort("it accepts the login but does not respond")
            return
        if verdict is TickAction.PROBE:
            self._send_probe()
        elif self._awaits_queue_probe and self.health.is_probe_slow:
            self._send_metadata_probe()  # the fault may be that one queue's
        connection.ioloop.call_later(self.health.limits.tick, self._tick)

    def _measure_traffic(self) -> Traffic:
        """Compare the connection's counters with those of the last tick, and remember them."""
        connection = self._connection
        # The frames received, except the answers to probes.
        answers = connection.channel_frames - self._probes
        if self._queue_probe is not None:
            answers -= self._queue_probe.answer_frames
        unsent_bytes = connection._get_write_buffer_size()
        is_downloading = connection.bytes_received - self._received_bytes >= _MIN_DOWNLOAD_BYTES
        has_request = self._has_open_request()
        if connection.channel_frames != self._frames:
            self._answered_bytes = connection.bytes_sent
        traffic = Traffic(
            is_blocked=self._is_blocked,
            is_transferring=is_downloading or unsent_bytes < self._unsent_bytes,
            is_holding_task=self.is_holding_task() and not has_request,
            awaits_confirm=self.awaits_confirm(),
            awaits_answer=has_request and answers == self._answers,
            unanswered_bytes=connection.bytes_sent - self._answered_bytes,
        )
        self._frames = connection.channel_frames
        self._answers = answers
        self._unsent_bytes = unsent_bytes
        self._received_bytes = connection.bytes_received
        return traffic

    def _has_only_queue_probe(self) -> bool:
        channels = list(self._connection._channels.values())
        return self._queue_probe is not None and channels == [self._queue_probe.channel]

    def _has_open_request(self) -> bool:
        """Return whether the connection awaits an answer other than that of a probe."""
        # pika sets `_blocking` during a synchronous request, and `_on_getok_callback` during a get.
        own_channels = (self._channel, self._queue_probe and self._queue_probe.channel)
        return self._connection.is_closing or any(
            channel._blocking or channel._on_getok_callback
            for channel in self._connection._channels.values()
            if channel not in own_channels
        )
