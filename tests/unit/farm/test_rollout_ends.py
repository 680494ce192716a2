"""After an upgrade, only the ends of rollouts that are news are announced."""

from __future__ import annotations

import queue
from typing import Any
from unittest.mock import Mock

from tests.support.waiting import until
from tinymlaas.broker.errors import QueueRefused
from tinymlaas.contract.fleets.rollout_order import RolloutImage, RolloutOrder
from tinymlaas.contract.fleets.rollout_status import RolloutDetail, RolloutState, RolloutStatus
from tinymlaas.farm.rollout_ends import RolloutEndPublisher
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.memory import MemoryStore


def test_rollout_end_stored_by_an_older_version_is_not_announced() -> None:
    store, published = MemoryStore(), queue.SimpleQueue[Any]()
    fleet = FleetStore(store, "acme")
    needs = {"core": "cortex-m4", "fpu": "none", "mve": "none", "dsp": True}
    image = RolloutImage(**needs, bytes=1, arena_bytes=1, digest="0" * 64)

    def ended(number: int, detail: RolloutDetail | None) -> None:
        names = {"rollout_id": f"net-{number}", "model": "net", "version": number}
        fleet.add_rollout_order(RolloutOrder(**names, images=(image,)))
        fleet.write_status(RolloutStatus(**names, state=RolloutState.DONE, detail=detail))

    def first_told() -> bytes:
        publisher = Mock(publish=lambda *arguments: published.put(arguments))
        ends = RolloutEndPublisher(store, publisher, "fleets", "acme")
        ends.open(fleet)
        message, confirm = published.get(timeout=60)
        ends.close()
        confirm(None)
        return message.body

    ended(1, None)
    ended(2, RolloutDetail())
    assert b"net-2" in first_told()
    ended(1, RolloutDetail())  # a server has written it anew
    ended(3, RolloutDetail())
    assert b"net-1" not in first_told()


def test_rollout_end_refused_by_a_full_queue_counts_as_announced() -> None:
    store = MemoryStore()
    publisher = Mock()
    publisher.publish.side_effect = lambda _, confirmed: confirmed(QueueRefused("full"))
    names = {"rollout_id": "net-1", "model": "net", "version": 1}
    status = RolloutStatus(**names, state=RolloutState.DONE, detail=RolloutDetail())
    ends = RolloutEndPublisher(store, publisher, "fleets", "acme")
    ends.open(FleetStore(store, "acme"))
    ends.queue_if_ended(status.summary())
    until(lambda: list(store.list("fleets/acme/announced/")))
    ends.close()
    assert publisher.publish.call_count == 1
