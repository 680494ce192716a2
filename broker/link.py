"""Keeps one connection to RabbitMQ on a thread of its own, and reconnects when it is lost.

The thread does only the connection's work, so heartbeats and acknowledgements are sent however long
other threads compute. Such a connection with its thread is called a link.
"""

from __future__ import annotations

import logging
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from tinymlaas.broker.connection import reconnect_delays
from tinymlaas.broker.nodes import Nodes, run_loop_until
from tinymlaas.contract.errors import TinymlaasError

_CLOSE_SECONDS = 10.0
_POLL_SECONDS = 0.1
_LOG_AGAIN_SECONDS = 30.0
_RECENT_SECONDS = 1.0  # a cluster takes longer to give up a node that is cut off
_log = logging.getLogger(__name__)

# One request in the setup of a channel. It takes the channel and a callback, `go_on`, which it
# calls once RabbitMQ has answered, to start the next step.
SetupStep = Callable[[Any, Callable[..., None]], None]


class Alarm(NamedTuple):
    """A RabbitMQ memory or disk alarm that blocks a connection: its reason and start time.

    `since` is in `time.monotonic` seconds. RabbitMQ notifies only connections that publish:
    https://www.rabbitmq.com/docs/connection-blocked.
    """

    reason: str
    since: float

    def __str__(self) -> str:
        return f"RabbitMQ, which takes no messages during an alarm ({self.reason})"


class Reconnector(ABC):
    """A RabbitMQ connection that reconnects by itself: the base of consumer and publisher.

    Only the connection's own thread uses pika's objects.
    """

    def __init__(self, url: str, name: str, *, quick: bool = False) -> None:
        """Check the URL; see `open` for connecting, and `Nodes` for `quick`.

        Raises:
            BrokerError: the URL is malformed.
        """
        self.nodes = Nodes(url, name, quick=quick)
        self.alarm: Alarm | None = None
        self._name = name
        self._thread = threading.Thread(target=self._run, name=f"broker-{name}", daemon=True)
        self._ending = threading.Event()
        self._ready = threading.Event()
        self._ready_at = 0.0
        # `_guard` protects `_connection` and `_calls`, which other threads use too.
        self._guard = threading.Lock()
        self._connection: Any = None
        self._channel: Any = None
        self._calls: list[Callable[[], None]] = []  # for the link's thread
        self._logged_at = -_LOG_AGAIN_SECONDS
        self.epoch = 0  # counts attempts to connect, and so identifies the current connection
        self._open = False
        self._times_open = 0
        self._is_suspended = False
        self._has_done_work = False  # on the current connection
        # When something last got through that needs the cluster's majority.
        self._majority_at = -_RECENT_SECONDS
        self._probe_passed = threading.Condition()
        self.is_closing = False  # this side has given the current connection up

    @property
    def standing(self) -> tuple[bool, int]:
        """Whether the RabbitMQ connection is open, and how many times it has been opened."""
        return self._open, self._times_open

    @property
    def is_ready(self) -> bool:
        """Whether the RabbitMQ connection is open and its channel is fully set up."""
        return self._ready.is_set()

    @property
    def is_working(self) -> bool:
        """Whether it is ready, or gets deliveries, behind which the rest of its setup may wait."""
        return self.is_ready or self._has_done_work

    @property
    def ready_seconds(self) -> float:
        """For how long the RabbitMQ connection has been ready; 0 if it is not."""
        return time.monotonic() - self._ready_at if self.is_ready else 0.0

    def await_ready(self, seconds: float) -> bool:
        """Wait up to `seconds` for the RabbitMQ connection to be ready, and return whether
        it is.
        """
        return self._ready.wait(seconds)

    def await_majority(self) -> bool:
        """Wait until this connection's node has just been seen to belong to its cluster.

        Return False if the connection is lost first. On a busy connection this takes no time.
        """
        with self._probe_passed:
            while self.is_ready and not self.is_closing:
                if time.monotonic() - self._majority_at < _RECENT_SECONDS:
                    return True
                self.call_on_io_thread(self._probe_now)
                self._probe_passed.wait(_RECENT_SECONDS / 2)
        return False

    def _probe_now(self) -> None:
        self._connection.watchdog.probe_now()

    def _on_probe_passed(self) -> None:
        with self._probe_passed:
            self._majority_at = time.monotonic()
            self._probe_passed.notify_all()

    def open(self) -> None:
        """Connect in the background, and reconnect whenever that is needed."""
        self._thread.start()

    def close(self) -> None:
        """Disconnect from RabbitMQ after sending everything that was queued before this call."""
        self._ending.set()
        connected = self.call_on_io_thread(self._close_connection)
        if self._thread.is_alive() and self.alarm is None:  # else RabbitMQ would not read it
            self._thread.join(_CLOSE_SECONDS if connected else _POLL_SECONDS)

    def set_suspended(self, is_suspended: bool) -> None:
        """Stay disconnected while `is_suspended`, so that others get this link's messages."""
        self._is_suspended = is_suspended
        if is_suspended:
            self.call_on_io_thread(self._close_connection)

    def call_on_io_thread(self, work: Callable[[], None]) -> bool:
        """Run `work` on the link's thread if there is a connection; return whether there is."""
        with self._guard:
            if self._connection is None:
                return False
            self._calls.append(work)
            if len(self._calls) == 1:  # else it is woken already, and each time takes a system call
                self._connection.ioloop.add_callback_threadsafe(self._run_pending_calls)
            return True

    def _run_pending_calls(self) -> None:
        with self._guard:
            calls = self._calls
            self._calls = []
        for work in calls:
            work()

    @abstractmethod
    def _channel_setup_steps(self) -> Sequence[SetupStep]:
        """Return the requests that set up a new RabbitMQ channel, in order."""

    def _may_connect(self) -> bool:
        """Return whether a connection to RabbitMQ may be opened now."""
        return not self._is_suspended

    def _awaits_confirm(self) -> bool:
        """Return whether a quorum queue has yet to confirm a message of this connection."""
        return False

    def _on_work_done(self) -> None:
        """Record that a quorum queue has delivered or confirmed a message, which saves a probe."""
        if self._connection is not None:
            self._has_done_work = True
            self._majority_at = time.monotonic()
            self._connection.watchdog.health.on_work_done()

    def _on_ready(self) -> None:  # noqa: B027 - not all subclasses need it
        """React to the RabbitMQ channel being set up. The connection's thread calls this hook."""

    def _on_connection_lost(self) -> None:  # noqa: B027
        """React to the loss of the RabbitMQ connection. The connection's thread calls this hook."""

    def _run(self) -> None:
        """Connect again and again until `close`, with pauses that grow while attempts fail."""
        delays = reconnect_delays()
        while not self._ending.is_set():
            if not self._may_connect():
                self._ending.wait(_POLL_SECONDS)
                continue
            try:
                was_ready = self._connect_and_serve()
            except TinymlaasError as error:
                self._log_connection_failure(error)
                was_ready = False
            except Exception:  # the system may lack a socket, and the link must survive that
                _log.exception("%s: a connection to RabbitMQ could not be started", self._name)
                was_ready = False
                self._reset_connection_state()
            if was_ready:
                delays = reconnect_delays()
            self._ending.wait(next(delays))

    def _connect_and_serve(self) -> bool:
        """Connect and serve until the connection is gone; return whether it became ready."""
        with self._guard:
            self.epoch += 1
        # After an alarm's time limit a new connection would be blocked too, and not know it.
        connection = self.nodes.open(self._ending.is_set, outlast_alarms=True)
        connection.watchdog.awaits_confirm = self._awaits_confirm
        connection.watchdog.on_probe_passed = self._on_probe_passed
        connection.add_on_close_callback(self._on_connection_closed)
        with self._guard:
            self._connection = connection
        try:
            if self._ending.is_set() or self._is_suspended:  # since before there was a connection
                self._close_connection()
            else:
                self._on_open(connection)
            run_loop_until(connection.ioloop, lambda: connection.is_closed)
        except Exception:  # an error in a callback must not end the link
            _log.exception("%s: the connection's loop failed", self._name)
        was_ready = self._ready.is_set()
        if not was_ready and self._may_connect() and not self._ending.is_set():
            self.nodes.avoid_last_node()
        self._reset_connection_state()
        self._on_connection_lost()
        connection.ioloop.close()
        return was_ready

    def _reset_connection_state(self) -> None:
        with self._guard:
            self._ready.clear()
            self._has_done_work = False
            self.is_closing = False
            self._open = False
            self.alarm = None
            self._connection = self._channel = None
            self._calls = []  # lost with the connection

    def _on_open(self, connection: Any) -> None:
        self._open = True
        self._times_open += 1
        connection.add_on_connection_blocked_callback(self._on_blocked)
        connection.add_on_connection_unblocked_callback(self._on_unblocked)
        connection.channel(on_open_callback=self._on_channel)

    def _on_blocked(self, connection: Any, frame: Any) -> None:
        self.alarm = Alarm(str(frame.method.reason), time.monotonic())
        _log.warning("%s: waiting for %s", self._name, self.alarm)

    def _on_unblocked(self, connection: Any, frame: Any) -> None:
        self.alarm = None
        _log.info("%s: RabbitMQ's alarm is over", self._name)

    def _on_channel(self, channel: Any) -> None:
        """Run the setup steps of a new channel one after the other, and then become ready."""
        self._channel = channel
        channel.add_on_close_callback(self._on_channel_closed)
        steps = iter(self._channel_setup_steps())

        def run_next_step(*_: Any) -> None:
            if not channel.is_open:  # it was closed while the last step waited for its answer
                return
            step = next(steps, None)
            if step is not None:
                step(channel, run_next_step)
                return
            self._ready_at = time.monotonic()
            self._on_ready()
            self._ready.set()
            self._logged_at = -_LOG_AGAIN_SECONDS

        run_next_step()

    def _on_channel_closed(self, channel: Any, reason: Exception) -> None:
        """Reconnect: RabbitMQ closes a channel after an error, or when a queue is gone."""
        self._log_connection_failure(reason)
        self._close_connection()

    def _on_connection_closed(self, connection: Any, reason: Exception) -> None:
        self._log_connection_failure(reason)

    def _log_connection_failure(self, reason: Exception) -> None:
        """Log why there is no connection, and repeat that every half minute."""
        now = time.monotonic()
        is_intended = self._ending.is_set() or self._is_suspended
        if not is_intended and now - self._logged_at >= _LOG_AGAIN_SECONDS:
            self._logged_at = now
            if isinstance(reason, TinymlaasError):
                _log.warning("%s: %s", self._name, reason)
            else:
                node = self.nodes.last_label
                _log.warning("%s: connection to RabbitMQ at %s: %r", self._name, node, reason)

    def _close_connection(self) -> None:
        connection = self._connection
        if connection is not None and not (connection.is_closing or connection.is_closed):
            self.is_closing = True
            connection.close()
