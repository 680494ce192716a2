"""Publishes the end of each rollout at least once, even if the device server is killed.

A rollout sends a module to a fleet of devices. Its status is stored before it is announced. A
marker in the store says that RabbitMQ has confirmed the announcement; a server that starts
announces the ends that have none. An end without `detail` was stored by a release without markers.
It is not announced, and only gets its marker.
"""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial

from tinymlaas.broker.farm_publisher import ignoring_listeners
from tinymlaas.broker.publisher import OutgoingMessage, Publisher
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.fleets.rollout_status import RolloutChanged, RolloutSummary
from tinymlaas.contract.webhooks import ROLLOUT_END
from tinymlaas.storage.fleet_store import FleetStore, parse_number
from tinymlaas.storage.keys import FLEETS, Key
from tinymlaas.storage.paged_document import BadDocument
from tinymlaas.storage.port import ObjectStore
from tinymlaas.system.observability.logs import get_logger

_SECONDS = 5.0  # the pause after a step that has failed
_log = get_logger(__name__)


class RolloutEndPublisher:
    """Publishes the ends of rollouts on its own thread, so that they never wait for RabbitMQ."""

    def __init__(
        self, store: ObjectStore, publisher: Publisher, exchange: str, tenant: str
    ) -> None:
        """Publish to `exchange` as `tenant`; the caller opens and closes `publisher`."""
        self._store = store
        self._publisher = publisher
        self._exchange = exchange
        self._tenant = tenant
        self._steps: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()
        # The markers of the ends that this process has queued.
        self._seen: set[Key] = set()
        self._closed = threading.Event()

    def open(self, fleet: FleetStore) -> None:
        """Start the thread, first publishing any rollout ends that an earlier server missed."""

        def catch_up() -> None:
            for number in fleet.read_inbox().rollouts:
                with contextlib.suppress(BadDocument):
                    if (status := fleet.status_of(number).current()) is not None:
                        self.queue_if_ended(status.head.summary())

        self._steps.put(catch_up)
        threading.Thread(target=self._run, name="rollout-ends", daemon=True).start()

    def close(self) -> None:
        """Stop publishing the ends of rollouts. The next device server publishes the rest."""
        self._closed.set()
        # An empty step wakes the thread.
        self._steps.put(lambda: None)

    def queue_if_ended(self, summary: RolloutSummary) -> None:
        """Queue the announcement of a rollout's end, if it has ended and is not yet announced."""
        if not summary.has_ended or (marker := self._announced_marker_key(summary)) in self._seen:
            return
        self._seen.add(marker)
        if summary.detail is None:
            self._steps.put(partial(self._store.put_if_absent, marker, b""))
        else:
            self._steps.put(partial(self._announce, summary, datetime.now(UTC)))

    def _announced_marker_key(self, summary: RolloutSummary) -> Key:
        name = f"{parse_number(summary.rollout_id):010}.{summary.state}"
        return Key(f"{FLEETS}{self._tenant}/announced/{name}")

    def _announce(self, summary: RolloutSummary, time: datetime) -> None:
        """Publish a rollout's end unless it has a marker, await the confirmation, and mark it."""
        if self._store.head(self._announced_marker_key(summary)) is not None:
            return
        name = f"{ROLLOUT_END}{summary.rollout_id}-{summary.state}"
        event = RolloutChanged(id=name, source="tinymlaas/devices", time=time, data=summary)
        key = f"{self._tenant}.{summary.rollout_id}.{summary.state}"
        answers: queue.SimpleQueue[Exception | None] = queue.SimpleQueue()
        message = OutgoingMessage(self._exchange, key, event.to_json())
        self._publisher.publish(message, ignoring_listeners(key, answers.put))
        if (error := answers.get()) is not None:
            raise error
        self._store.put_if_absent(self._announced_marker_key(summary), b"")

    def _run(self) -> None:
        while not self._closed.is_set():
            step = self._steps.get()
            try:
                step()
            except TinymlaasError as error:
                _log.warning(
                    "a rollout's end could not be announced; retrying", reasons=error.reasons
                )
                self._steps.put(step)
                self._closed.wait(_SECONDS)
