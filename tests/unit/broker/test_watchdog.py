"""The watchdog ends a connection whose node hangs, but none that has a reason to be quiet."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from tinymlaas.broker.watchdog import Limits, Watchdog

_LIMITS = Limits(tick=1.0, quiet=2.0, ping=3.0, request=6.0)


@pytest.mark.parametrize("excuse", ["alarm", "upload", "deliveries"])
def test_node_may_leave_a_ping_unanswered_only_while_it_has_an_excuse(excuse: str) -> None:
    connection = Mock(is_closed=False, is_closing=False, channel_frames=0, _channels={})
    connection._get_write_buffer_size.return_value = 1000
    Watchdog(connection, _LIMITS)
    tick = connection.ioloop.call_later.call_args.args[1]
    if excuse == "alarm":
        connection.add_on_connection_blocked_callback.call_args.args[0]()
    for _ in range(20):
        connection._get_write_buffer_size.return_value -= excuse == "upload"
        connection.channel_frames += excuse == "deliveries"
        tick()
    connection.add_on_connection_unblocked_callback.call_args.args[0]()
    tick()
    tick()
    connection.abort.assert_not_called()
    tick()
    connection.abort.assert_called_once()
