"""A probe of the cluster's majority that writes nothing to RabbitMQ's metadata store.

It subscribes to an empty quorum queue, which commits a short entry to that queue's log. RabbitMQ
answers the subscription before it commits (`rabbit_quorum_queue:consume/3`), but closes the channel
only afterwards. So the probe has passed when its channel is closed.

Each probe has a new channel, because a channel keeps asking the queue's former leader.
"""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any


class QueueProbe:
    """Probes through one connection, on its I/O thread.

    Attributes:
        channel: The channel of the probe that is under way, if any.
        answer_frames: How many frames have answered its requests.
    """

    def __init__(self, connection: Any, queue: str, on_passed: Callable[[], None]) -> None:
        """Prepare to probe `queue`, without a request."""
        self.channel: Any = None
        self.answer_frames = 0
        self._connection = connection
        self._queue = queue
        self._on_passed = on_passed
        self._was_refused = False

    @property
    def is_available(self) -> bool:
        """Whether a probe can be sent: none is under way, and RabbitMQ has refused none."""
        return self.channel is None and not self._was_refused and self._connection.is_open

    def send(self) -> None:
        """Begin a probe."""
        self.channel = open_probe_channel(self._connection, self._subscribe, self._on_closed)

    def _subscribe(self, channel: Any) -> None:
        self.answer_frames += 1
        channel.basic_consume(self._queue, lambda *_: None, callback=self._close_channel)

    def _close_channel(self, _: object) -> None:
        self.answer_frames += 1
        if self.channel is not None and self.channel.is_open:
            self.channel.close()

    def _on_closed(self, _: object, reason: Exception) -> None:
        from pika.exceptions import ChannelClosedByClient

        self.answer_frames += 1
        self.channel = None
        if isinstance(reason, ChannelClosedByClient):
            self._on_passed()
        else:  # the queue is gone, or this user may not read it
            self._was_refused = True


def open_probe_channel(
    connection: Any, on_open: Callable[[Any], None], on_closed: Callable[[Any, Exception], None]
) -> Any:
    """Open a channel that the user of `connection` does not know of."""
    channel = connection.channel(on_open_callback=on_open)
    channel.add_on_close_callback(on_closed)
    # When pika's BlockingConnection closes, it expects its own cookie on every channel.
    channel._set_cookie(SimpleNamespace(is_open=False))
    return channel
