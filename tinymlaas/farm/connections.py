"""Connects a process to the farm's broker and store, and waits until both work.

The "topology" is RabbitMQ's exchanges, queues and bindings. "The lock" is a single message in a
queue: the scheduler that holds it is the active one, and the others are on standby.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Protocol, TypeVar

from tinymlaas.broker.connection import connect, reconnect_delays
from tinymlaas.broker.declaration import check_topology_exists, declare
from tinymlaas.broker.errors import NotAllowed
from tinymlaas.broker.link import Reconnector
from tinymlaas.broker.topology import Names, Topology
from tinymlaas.broker.urls import with_probe_queue
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.farm.signals import Stop
from tinymlaas.storage.s3 import S3Store, open_s3
from tinymlaas.system.observability.logs import get_logger
from tinymlaas.system.settings import FarmSettings

_LOG_AGAIN_SECONDS = 30.0
# The least time since the last declaration before the next: while the consumer gets no messages,
# after a message came back as unroutable, and for the regular check.
_DECLARE_AGAIN_SECONDS = 15.0
_DECLARE_AFTER_RETURN_SECONDS = 2.0
_CHECK_SECONDS = 60.0
_log = get_logger(__name__)

T = TypeVar("T")


class StartupInterrupted(Exception):
    """The process was told to stop before it had started."""


@dataclass(frozen=True)
class Services:
    """The open store and the names and topology of the broker."""

    names: Names
    store: S3Store
    wanted: Topology


def open_services(farm: FarmSettings, topology: Topology, stop: Stop) -> Services:
    """Return the store and the declared topology; wait while one of them is unreachable.

    Raises:
        StartupInterrupted: `stop` came first.
        BrokerError, StoreError: one of them refuses us or cannot be used.
    """
    names = Names(farm.prefix)
    store = retry_until_success(lambda: open_s3(farm.bucket, endpoint=farm.endpoint), stop)
    retry_until_success(lambda: declare_all(farm.amqp_url, topology), stop)
    return Services(names, store, topology)


def with_queue_probes(farm: FarmSettings, pool: str) -> FarmSettings:
    """Return `farm` for a process that may read the queues of `pool`, which makes its probes cheap.

    Nothing is sent to a pool's queue for retries, so a probe takes no message from it.
    """
    queue = Names(farm.prefix).pool_retry_queue(pool)
    return replace(farm, amqp_url=with_probe_queue(farm.amqp_url, queue))


def declare_all(url: str, topology: Topology) -> None:
    """Declare the farm's RabbitMQ queues and exchanges, or if not allowed, check they exist.

    Raises:
        BrokerUnavailable: the broker does not answer, or lacks something that we may not declare.
        BrokerError: it refuses.
    """
    connection = connect(url, "declare")
    try:
        declare(connection, topology)
    except NotAllowed:
        check_topology_exists(connection, topology)
    finally:
        with contextlib.suppress(Exception):  # it may be lost already, which `declare` reports
            connection.close()


def is_declared(url: str, topology: Topology) -> bool:
    """Return whether the broker says that it has all exchanges and queues of `topology`."""
    try:
        with contextlib.closing(connect(url, "check")) as connection:
            check_topology_exists(connection, topology)
    except Exception:  # pika's too, from closing a lost connection
        return False
    return True


def retry_until_success(ask: Callable[[], T], stop: Stop) -> T:
    """Call `ask` until it succeeds, pausing after each temporary failure; return its result.

    Raises:
        StartupInterrupted: `stop` came first.
        TinymlaasError: a failure that will not pass.
    """
    logged_at = -_LOG_AGAIN_SECONDS
    for pause in reconnect_delays():
        try:
            return ask()
        except TinymlaasError as error:
            if not error.retryable:
                raise
            if time.monotonic() - logged_at >= _LOG_AGAIN_SECONDS:
                _log.warning("service unavailable; retrying", reasons=error.reasons)
                logged_at = time.monotonic()
        if stop.wait(pause):
            raise StartupInterrupted
    raise AssertionError  # pragma: no cover - pauses never end


class ConsumerConnection(Protocol):
    """A consumer that may or may not be connected."""

    @property
    def is_ready(self) -> bool:
        """Whether the RabbitMQ consumer is connected and receiving messages."""
        ...


class TopologyDeclarer:
    """Declares the topology again whenever the broker may have lost a part of it.

    A broker that is killed right after a declaration may restart without that queue, and people
    delete queues. Nobody could publish or consume until it is declared again.
    """

    def __init__(
        self,
        url: str,
        topology: Topology,
        publisher: Reconnector,
        needed: ConsumerConnection,
        *,
        checks: bool = False,
    ) -> None:
        """Watch the connection of `publisher`, and whether the consumer `needed` receives messages.

        With `checks`, the queues are also checked every minute, since nothing else would notice a
        missing dead-letter queue in time.
        """
        self._checks = checks
        self._returned = False
        self._url = url
        self._wanted = topology
        self._publisher = publisher
        self._needed = needed
        # A publisher's epoch counts its connections. The first needs no new declaration.
        self._epoch = 1
        self._declared_at = time.monotonic()
        # Held while a declaration runs on its thread.
        self._busy = threading.Lock()

    def on_message_returned(self) -> None:
        """Note that RabbitMQ returned a message as unroutable, so a queue may be missing."""
        self._returned = True

    def redeclare_if_needed(self) -> None:
        """Redeclare RabbitMQ's queues in the background if needed. Call this every few seconds."""
        epoch = self._publisher.epoch
        ready = self._publisher.is_ready
        seconds = time.monotonic() - self._declared_at
        must_declare = epoch != self._epoch or (
            self._returned and seconds > _DECLARE_AFTER_RETURN_SECONDS
        )
        is_waiting = seconds > _DECLARE_AGAIN_SECONDS and not self._needed.is_ready
        due = must_declare or is_waiting or (self._checks and seconds > _CHECK_SECONDS)
        # A declaration publishes the lock's message, so it would hang during an alarm.
        if ready and due and self._publisher.alarm is None and self._busy.acquire(blocking=False):
            self._epoch, self._declared_at, self._returned = epoch, time.monotonic(), False
            threading.Thread(
                target=self._declare, args=[must_declare, is_waiting], name="declare", daemon=True
            ).start()

    def _declare(self, must_declare: bool, is_waiting: bool) -> None:
        try:
            if must_declare or not is_declared(self._url, self._wanted):
                declare_all(self._url, self._wanted)
            elif is_waiting:
                # This brings back the lock's message, if that was lost. A standby always waits,
                # and each binding would be a write to the metadata store. No other queue may be
                # declared without its bindings: if it was just deleted, nobody would miss them.
                # Only the lock's queue has a `first` message, which its declaration publishes.
                lock_queues = tuple(queue for queue in self._wanted.queues if queue.first)
                declare_all(self._url, Topology(exchanges=(), queues=lock_queues, bindings=()))
        except TinymlaasError as error:
            _log.warning("queues not declared", reasons=error.reasons)
            self._epoch = 0  # try again
        finally:
            self._busy.release()
