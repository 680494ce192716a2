"""The watchdog ends a connection whose node hangs, but none that has a reason to be quiet."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from tinymlaas.broker.health import PATIENT, ConnectionHealth, Limits, Traffic, Verdict
from tinymlaas.broker.watchdog import Watchdog

_LIMITS = Limits(tick=1.0, quiet=2.0, probe=3.0, request=6.0)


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


def find_reconnection(traffic: Traffic, probe_seconds: int) -> int | None:
    """Return after how many seconds a connection whose probes take so long is given up."""
    health = ConnectionHealth(PATIENT)
    answer_at = None
    for now in range(1, 600):
        verdict = health.tick(traffic)
        if verdict is Verdict.RECONNECT:
            return now
        if verdict is Verdict.PROBE:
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
