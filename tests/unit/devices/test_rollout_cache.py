"""Which rollouts a device server keeps in memory after its start."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

from tests.support.devices.rollout_world import IMAGE
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.contract.fleets.rollout_status import Gates, RolloutStatus
from tinymlaas.devices.registry import Registry
from tinymlaas.devices.rollout_cache import RolloutCache
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.fleet_store import FleetStore


def test_older_rollout_that_is_still_judged_is_loaded_after_a_restart(tmp_path: Path) -> None:
    store, now = FleetStore(DirectoryStore(tmp_path), "local"), time.time()
    images = (IMAGE.model_copy(update={"interface": "float32[4]->float32[1]"}),)
    for number, until in enumerate((now - 3600, now + 3600, 0, 0, 0), 1):
        known = {"rollout_id": f"net-{number}", "model": "net", "version": number}
        store.add_rollout_order(RolloutOrder(**known, images=images))
        gates = Gates(finished=True, judged_until=until)
        store.write_status(RolloutStatus(**known, state="done", gates=gates))
    cache = RolloutCache(store, Registry(lambda _: None), lambda _: None)
    asyncio.run(cache.sync_with_store(store.read_inbox().rollouts))
    assert sorted(cache.loaded) == [2, 3, 4, 5]
