"""The watchdog ends a connection whose node hangs, but none that has a reason to be quiet."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from pika.exceptions import ChannelClosedByBroker, ChannelClosedByClient

from tinymlaas.broker.health import (
    PATIENT,
    ConnectionHealth,
    ConnectionTimeouts,
    TickAction,
    Traffic,
)
from tinymlaas.broker.watchdog import Watchdog

_LIMITS = ConnectionTimeouts(tick=1.0, quiet=2.0, probe=3.0, request=6.0)


@pytest.fixture
def connection() -> Mock:
    made = Mock(is_closed=False, is_closing=False, channel_frames=0, _channels={})
    made.configure_mock(bytes_sent=0, bytes_received=0)
    made._get_write_buffer_size.return_value = 1000
    return made


def tick(connection: Mock, times: int = 1) -> None:
    for _ in range(times):
        connection.ioloop.call_later.call_args.args[1]()


@pytest.mark.parametrize("excuse", ["alarm", "upload", "download", "work", "task"])
def test_node_may_leave_a_probe_unanswered_only_while_it_has_an_excuse(
    connection: Mock, excuse: str
) -> None:
    watchdog = Watchdog(connection, _LIMITS)
    watchdog.is_holding_task = lambda: excuse == "task"
    if excuse == "alarm":
        connection.add_on_connection_blocked_callback.call_args.args[0]()
    for _ in range(20):
        connection._get_write_buffer_size.return_value -= excuse == "upload"
        connection.bytes_received += 100_000 * (excuse == "download")
        tick(connection)
        if excuse == "work":
            watchdog.health.on_work_done()
    connection.add_on_connection_unblocked_callback.call_args.args[0]()
    watchdog.is_holding_task = lambda: False
    tick(connection)
    connection.abort.assert_not_called()
    tick(connection, 2)
    connection.abort.assert_called()


def test_answers_that_need_no_majority_are_no_excuse(connection: Mock) -> None:
    Watchdog(connection, _LIMITS)
    for _ in range(3):
        connection.channel_frames += 1
        tick(connection)
    connection.abort.assert_called_once()


class ProbedConnection:
    """A watchdog with a probe queue, whose first probe has subscribed to that queue."""

    def __init__(self, connection: Mock) -> None:
        self.own_channel = Mock()
        self.queue_channel = Mock()
        connection.channel.side_effect = [self.own_channel, *[self.queue_channel] * 9]
        self.watchdog = Watchdog(connection, _LIMITS, "pool.cc.DQ")
        for channel in (self.own_channel, self.queue_channel):
            connection.channel.call_args.kwargs["on_open_callback"](channel)
        self.queue_channel.basic_consume.call_args.kwargs["callback"](None)

    def close_queue_channel(self, reason: Exception) -> None:
        self.queue_channel.add_on_close_callback.call_args.args[0](self.queue_channel, reason)


def test_a_queue_probe_passes_only_when_its_channel_has_closed(connection: Mock) -> None:
    """RabbitMQ answers a subscription before it commits it (`rabbit_quorum_queue:consume/3`)."""
    probed = ProbedConnection(connection)
    assert not probed.watchdog.has_answered
    probed.close_queue_channel(ChannelClosedByClient(0, "normal"))
    assert probed.watchdog.has_answered
    tick(connection, 2)
    assert connection.channel.call_count == 3, "the next probe has a new channel"
    probed.own_channel.queue_unbind.assert_not_called()


@pytest.mark.parametrize("is_refused", [False, True])
def test_the_metadata_store_is_asked_if_the_probe_queue_fails(
    connection: Mock, is_refused: bool
) -> None:
    probed = ProbedConnection(connection)
    if is_refused:
        probed.close_queue_channel(ChannelClosedByBroker(403, "ACCESS_REFUSED"))
    for count in (1, 2):
        assert probed.watchdog.has_answered is (count == 2)
        tick(connection, count)
        assert probed.own_channel.queue_unbind.call_count == count
        probed.own_channel.queue_unbind.call_args.kwargs["callback"](None)
    connection.abort.assert_not_called()


def test_a_queue_probe_that_hangs_does_not_delay_closing(connection: Mock) -> None:
    probed = ProbedConnection(connection)
    connection.is_closing = True
    connection._channels = {1: Mock(), 2: probed.queue_channel}
    tick(connection)
    connection.finish_closing.assert_not_called()
    del connection._channels[1]
    tick(connection)
    connection.finish_closing.assert_called_once()


def find_reconnection(traffic: Traffic, probe_seconds: int) -> int | None:
    """Return after how many seconds a connection whose probes take so long is given up."""
    health = ConnectionHealth(PATIENT)
    answer_at = None
    for now in range(1, 600):
        verdict = health.tick(traffic)
        if verdict is TickAction.RECONNECT:
            return now
        if verdict is TickAction.PROBE:
            answer_at = now + probe_seconds
        if now == answer_at:
            health.on_probe_answered()
    return None


@pytest.mark.parametrize(
    ("traffic", "probe_seconds", "expected"),
    [
        (Traffic(), 9, None),
        (Traffic(), 1000, 16),
        (Traffic(awaits_confirm=True), 0, 20),
        (Traffic(awaits_answer=True), 0, 20),
        (Traffic(awaits_confirm=True, is_blocked=True), 1000, None),
        (Traffic(unanswered_bytes=1 << 20), 30, None),
        (Traffic(unanswered_bytes=1 << 30), 1000, 46),
    ],
)
def test_a_slow_node_is_kept_and_one_that_hangs_is_left(
    traffic: Traffic, probe_seconds: int, expected: int | None
) -> None:
    assert find_reconnection(traffic, probe_seconds) == expected
