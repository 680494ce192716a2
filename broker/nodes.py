"""Chooses the RabbitMQ node for each connection that we open, and leaves nodes that are gone.

Pika is given one address at a time. With a list, it starts over at a name that is unknown, and has
no time limit for looking a name up, or for a node that hangs after the login.

A *round* is one try of each node. A node *lacks the majority* if it is cut off from most of its
cluster, which a probe shows; see `broker.health`.
"""

from __future__ import annotations

import queue
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from tinymlaas.broker.errors import BrokerError, BrokerUnavailable
from tinymlaas.broker.health import (
    FIRST_PROBE_SECONDS,
    PATIENT,
    PATIENT_CLIENT,
    QUICK,
    ConnectionTimeouts,
)
from tinymlaas.broker.node_failures import NodeFailure, explain_node_failure
from tinymlaas.broker.pika_connection import connection_class
from tinymlaas.broker.urls import BrokerNode, parse_node_urls
from tinymlaas.broker.watchdog import Watchdog

# The time-out of each step: DNS lookup, login and first answer. In a cluster, all nodes are tried
# with the short time-out before any is tried with the long one.
SHORT_SECONDS = 3.0
LONG_SECONDS = 10.0
_RARE_MAJORITY_EVERY = 12  # see `ConnectionTimeouts.majority_every`

# When each host or address with its port last failed. All connections of a process share this, so
# that only one of them has to wait for a silent node.
_failed_at: dict[tuple[str, int], float] = {}


class Nodes:
    """The nodes of a cluster, as the URLs in TINYMLAAS_AMQP_URL name them.

    They are tried in the order of the URLs, but those that have failed come last. A single URL
    may lead to a load balancer, so it is tried again at once if its node lacks the majority.
    """

    def __init__(self, url: str, name: str, *, quick: bool = False) -> None:
        """Check the URLs without connecting.

        `name` is the connection name that RabbitMQ shows. `quick` shortens the time-outs after
        which a hanging node is abandoned. Clients use it, because a user is waiting. Servers do
        not, because they lose their lock or their task when a connection ends.

        Raises:
            BrokerError: a URL is malformed.
        """
        self._nodes = parse_node_urls(url, name)
        self.are_several = len(self._nodes) > 1
        client_timeouts = QUICK if self.are_several else PATIENT_CLIENT
        self._limits = client_timeouts if quick else PATIENT
        self._last = self._nodes[0]
        self.failure: BrokerError | None = None  # of the last round, if no node has let us in since
        self.lacks_majority = False  # whether a node of that round has left its probe unanswered
        self.is_first_round = False  # whether `open` is running, and has nodes left to try

    @property
    def last_label(self) -> str:
        """The host and port of the node that the last connection went to."""
        return self._last.label

    @property
    def failover_seconds(self) -> float:
        """The longest time that it takes to fail over to the last node, if all others hang."""
        return self._limits.request * (len(self._nodes) - 1)

    def probe_majority_rarely(self) -> None:
        """Spare the metadata store, for connections that last long and that nobody waits for."""
        self._limits = replace(self._limits, majority_every=_RARE_MAJORITY_EVERY)

    def avoid_last_node(self) -> None:
        """Try the node of the last connection after all others from now on."""
        _note_failure(self._last.parameters.host, self._last)

    def open(
        self, cancelled: Callable[[], bool] = lambda: False, *, outlast_alarms: bool = False
    ) -> Any:
        """Connect to the first node that answers, and return pika's open connection.

        The connection has a `watchdog` and an active I/O loop. No further node is tried once
        `cancelled()` is true. If a RabbitMQ resource alarm blocks the connection for long, it is
        closed, unless `outlast_alarms` is set.

        Raises:
            BrokerUnavailable: no node answers; says why for each.
            BrokerError: all refuse the login.
        """
        failures: dict[int, NodeFailure] = {}
        nodes = sorted(
            enumerate(self._nodes),
            key=lambda numbered_node: _last_failure(
                numbered_node[1].parameters.host, numbered_node[1]
            ),
        )
        self.is_first_round = True
        try:
            for seconds in (SHORT_SECONDS, LONG_SECONDS) if self.are_several else (LONG_SECONDS,):
                for number, node in nodes:
                    if cancelled():
                        raise BrokerUnavailable("cannot connect: the connection was closed")
                    try:
                        connection = self._open_node(node, seconds, outlast_alarms, cancelled)
                    except NodeFailure as failure:
                        failures[number] = failure
                        _note_failure(node.parameters.host, node)
                    else:
                        self._last = node
                        self.failure = None
                        self.lacks_majority = False
                        return connection
                self.failure = error = self._combine(failures)
                self.lacks_majority = any(
                    node_failure.lacks_majority for node_failure in failures.values()
                )
                self.is_first_round = False
                # Only the nodes that timed out get a second round, with the long time-out.
                nodes = [(number, node) for number, node in nodes if failures[number].timed_out]
        finally:
            self.is_first_round = False
        raise error

    def open_blocking(self) -> Any:
        """Connect like `open`, but return a `pika.BlockingConnection` for use by one thread."""
        import pika

        opened = self.open()

        class Connection(pika.BlockingConnection):  # type: ignore[misc]
            def _create_connection(self, *_: object) -> Any:
                return opened

        return Connection()

    def _combine(self, failures: dict[int, NodeFailure]) -> BrokerError:
        """Return one error for all nodes. It is retryable unless each refusal is lasting."""
        reasons = (failures[number].describe(node.label) for number, node in enumerate(self._nodes))
        kind = BrokerError if all(f.is_lasting for f in failures.values()) else BrokerUnavailable
        return kind(f"cannot connect: {'; '.join(reasons)}")

    def _open_node(
        self, node: BrokerNode, seconds: float, outlast_alarms: bool, cancelled: Callable[[], bool]
    ) -> Any:
        """Connect to the first address of `node` that answers. Raises NodeFailure."""
        try:
            addresses = _resolve(node.parameters.host, node.parameters.port, seconds)
        except (OSError, UnicodeError) as error:
            raise explain_node_failure(error, node) from None
        failures: dict[str, NodeFailure] = {}
        # A single URL gets several tries, at the addresses whose node lacked the majority.
        for probe_seconds in (seconds,) if self.are_several else FIRST_PROBE_SECONDS:
            for address in sorted(addresses, key=partial(_last_failure, node=node)):
                parameters = node.parameters_at(address, seconds)
                if outlast_alarms:
                    parameters.blocked_connection_timeout = None
                limits = replace(self._limits, probe=probe_seconds)
                connection_or_error = _log_in(parameters, limits, node.probe_queue)
                if not isinstance(connection_or_error, BaseException):
                    connection_or_error.watchdog.health.limits = self._limits
                    connection_or_error.add_on_close_callback(partial(_on_close, node, address))
                    return connection_or_error
                _note_failure(address, node)
                failures[address] = explain_node_failure(connection_or_error, node)
            addresses = [candidate for candidate in addresses if failures[candidate].lacks_majority]
            if cancelled():
                break
        # Report the most informative failure: a name often also has an unused address.
        raise max(failures.values(), key=lambda failure: (failure.is_lasting, failure.is_reachable))


def run_loop_until(loop: Any, done: Callable[[], object]) -> None:
    """Run pika's active I/O `loop` until `done` returns something true."""
    while not done():
        loop.poll()
        loop.process_timeouts()


def _log_in(parameters: Any, limits: ConnectionTimeouts, probe_queue: str | None) -> Any:
    """Connect and log in with pika; return the connection, or the exception that ended it.

    The connection gets a watchdog with `limits` and `probe_queue`, and must pass its first probe.
    """
    from pika.adapters.select_connection import IOLoop

    loop = IOLoop()
    # The last entry is the open connection, or the exception that has ended the attempt.
    outcomes = list[Any]()

    def on_done(result: Any) -> None:
        if not isinstance(result, BaseException):
            result.add_on_close_callback(lambda _, reason: outcomes.append(reason))
            result.watchdog = Watchdog(result, limits, probe_queue)
        outcomes.append(result)

    try:
        loop.activate_poller()
        connection_class().create_connection([parameters], on_done, custom_ioloop=loop)
        run_loop_until(
            loop,
            lambda: (
                outcomes
                and (isinstance(outcomes[-1], BaseException) or outcomes[-1].watchdog.has_answered)
            ),
        )
    except OSError as error:  # such as a socket for IPv6 on a machine without it
        outcomes.append(error)
    finally:
        if not outcomes or isinstance(outcomes[-1], BaseException):
            loop.close()
    return outcomes[-1]


def _resolve(host: str, port: int, seconds: float) -> list[str]:
    """Look up the addresses of `host` like getaddrinfo, but raise TimeoutError after `seconds`."""
    answer: queue.SimpleQueue[list[Any] | Exception] = queue.SimpleQueue()

    def look_up() -> None:
        try:
            answer.put(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        except (OSError, UnicodeError) as error:
            answer.put(error)

    threading.Thread(target=look_up, name="broker-lookup", daemon=True).start()
    try:
        lookup_outcome = answer.get(timeout=seconds)
    except queue.Empty:
        raise TimeoutError("no name server answers") from None
    if isinstance(lookup_outcome, Exception):
        raise lookup_outcome
    # `sockaddr` is (address, port), and for IPv6 also flow info and scope id. A link-local address
    # needs its scope, written as "address%scope". The dictionary drops duplicates in order.
    return [
        *dict.fromkeys(
            f"{sockaddr[0]}%{sockaddr[3]}" if sockaddr[3:] > (0,) else sockaddr[0]
            for *_, sockaddr in lookup_outcome
        )
    ]


def _on_close(node: BrokerNode, address: str, connection: Any, reason: Exception) -> None:
    from pika.exceptions import ConnectionClosedByClient

    if not isinstance(reason, ConnectionClosedByClient):
        _note_failure(node.parameters.host, node)
        _note_failure(address, node)


def _note_failure(host: str, node: BrokerNode) -> None:
    _failed_at[host, node.parameters.port] = time.monotonic()


def _last_failure(host: str, node: BrokerNode) -> float:
    return _failed_at.get((host, node.parameters.port), float("-inf"))
