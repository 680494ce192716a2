"""Lets schedulers tell each other whether they can reach the store and the broker."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable

from pydantic import ValidationError

from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.broker.publisher import OutgoingMessage, Publisher
from tinymlaas.broker.topology import Names
from tinymlaas.contract.base import Model
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.contract.wire import parse_stored
from tinymlaas.system.silent_processes import SilentProcesses

# The routing key of reports. They go through the exchange to workers, which only schedulers may
# write. The key has a dot, so it cannot be a pool's name.
# A report that names an object goes through the exchange from workers, which workers may not read.
_KEY = "scheduler.peers"
_PREFETCH = 16
_SILENT_SECONDS = 15.0


class _Report(Model):
    scheduler: str
    has_store: bool | None = None  # None in a heartbeat
    is_leaving: bool = False
    unreadable: str | None = None  # what it cannot read although the store works


class SchedulerPeers:
    """Sends this scheduler's reports, and receives those of all. A report may be lost."""

    def __init__(self, url: str, names: Names, publisher: Publisher, own_name: str) -> None:
        """Prepare to send through `publisher`; `start` begins to receive."""
        self._exchange = names.kill_exchange
        self._private_exchange = names.workers_exchange
        self._publisher = publisher
        self._own_name = own_name
        # When each scheduler last said that it lacks the store, in monotonic seconds.
        self._lacked_at: dict[str, float] = {}
        self._heard = SilentProcesses(_SILENT_SECONDS)
        reports = Subscription("peers", _PREFETCH, self._exchange, _KEY)
        private = self._private_exchange
        private_reports = Subscription("reads", _PREFETCH, private, _KEY, sources=(private,))
        self._consumer = Consumer(url, "scheduler peers", [reports, private_reports])

    @property
    def link(self) -> Consumer:
        """The connection on which the reports of other schedulers arrive."""
        return self._consumer

    def start(
        self,
        on_report: Callable[[bool], None],
        on_unreadable: Callable[[str, str | None], None] = lambda *_: None,
    ) -> None:
        """Call `on_report` with whether a peer has the store, each time that one says so.

        Before that, `on_unreadable` gets the peer's name and what it cannot read; see `report`.
        """

        def receive(delivery: Delivery) -> None:
            self._consumer.ack(delivery.token)
            if delivery.forwarded:  # it is a worker's
                return
            with contextlib.suppress(ValidationError):
                report = parse_stored(delivery.body, _Report)
                if report.has_store is False and report.unreadable is None:
                    self._lacked_at[report.scheduler] = time.monotonic()
                if report.scheduler == self._own_name:
                    return
                if report.has_store is None:
                    now = time.monotonic()
                    self._heard.on_heartbeat(report.scheduler, now, is_leaving=report.is_leaving)
                else:
                    on_unreadable(report.scheduler, report.unreadable)
                    on_report(report.has_store)

        self._consumer.start(receive)

    def report(self, has_store: bool, unreadable: str | None = None) -> None:
        """Tell all schedulers whether this one has the store; it may lack only `unreadable`."""
        report = _Report(scheduler=self._own_name, has_store=has_store, unreadable=unreadable)
        self._send_report(report)

    def send_heartbeat(self, *, is_leaving: bool = False) -> None:
        """Tell all schedulers that this one has the broker; call it every few seconds."""
        self._send_report(_Report(scheduler=self._own_name, is_leaving=is_leaving))

    def _send_report(self, report: _Report) -> None:
        body = report.model_dump_json(exclude_defaults=True).encode()
        exchange = self._exchange if report.unreadable is None else self._private_exchange
        self._publisher.publish(OutgoingMessage(exchange, _KEY, body, lasting=False))

    def list_silent(self) -> tuple[str, ...]:
        """Return the other schedulers whose heartbeats have stopped."""
        return self._heard.list_silent(time.monotonic())

    def list_without_store(self, seconds: float) -> tuple[str, ...]:
        """Return the schedulers that have lacked the store within the last `seconds`."""
        for name, lack_time in list(self._lacked_at.items()):
            if time.monotonic() - lack_time > seconds:
                del self._lacked_at[name]
        return tuple(sorted(self._lacked_at))

    def close(self) -> None:
        """Announce that this scheduler leaves, and stop receiving."""
        self.send_heartbeat(is_leaving=True)
        self._consumer.close()
