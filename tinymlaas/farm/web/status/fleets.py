"""Reads the data of the fleet pages from the store, with a cache that all visitors share."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.client.fleet.fleet_devices import Census
from tinymlaas.contract.digest import sha256
from tinymlaas.farm.web.status.http import Busy
from tinymlaas.farm.web.status.status_client import Snapshot
from tinymlaas.storage import fleet_store
from tinymlaas.storage.port import ObjectStore
from tinymlaas.system.recent_values import RecentValues

# How many of each a page shows.
_ROLLOUTS = 10
_DEVICES = 100
_MODULES = 10
_MAX_DEVICES_READ = 2000  # to find those that are offline
_FRESH_SECONDS = 1.5
_CACHE_TIME_FACTOR = 10  # a view is cached for this many times its reading time
_WAIT_SECONDS = 5.0
_KEPT_BYTES = 4 << 20

Facts = dict[str, Any]


class FleetCache:
    """Reads and caches the device fleets' data for the status page. Thread-safe.

    Methods return a `Snapshot`, from which a page takes its ETag and the time that it shows, and
    the values for the page's template. They raise `Busy` or `StoreError`.
    """

    def __init__(self, store: ObjectStore) -> None:
        """Prepare to read fleet data from `store`, with an empty cache."""
        self._store = store
        self._reading = threading.Lock()
        # By tenant, or "" for the list of tenants: (expiry time, snapshot, template values).
        self._views = RecentValues[str, tuple[float, Snapshot, Facts]](_KEPT_BYTES)

    def tenants(self) -> tuple[Snapshot, Facts]:
        """Return the tenants that have a fleet."""
        return self._get_or_refresh("", lambda: {"tenants": fleet_store.list_tenants(self._store)})

    def tenant_fleet(self, tenant: str) -> tuple[Snapshot, Facts]:
        """Return a tenant's last rollouts and its devices."""
        return self._get_or_refresh(
            tenant, lambda: _fleet_page_values(Fleet(fleet_store.FleetStore(self._store, tenant)))
        )

    def _get_or_refresh(self, key: str, read: Callable[[], Facts]) -> tuple[Snapshot, Facts]:
        if not self._reading.acquire(timeout=_WAIT_SECONDS):
            raise Busy
        try:
            cached_view, began = self._views.get(key), time.monotonic()
            if cached_view is None or cached_view[0] <= began:
                facts = read()
                text = repr(facts).encode()
                expiry = began + max(
                    _FRESH_SECONDS, _CACHE_TIME_FACTOR * (time.monotonic() - began)
                )
                # This snapshot has no scheduler event, a digest of the content, and the age 0.
                cached_view = expiry, Snapshot(None, sha256(text), datetime.now(UTC), 0.0), facts
                self._views.put(key, cached_view, len(text))
            return cached_view[1:]
        finally:
            self._reading.release()


def _fleet_page_values(fleet: Fleet) -> Facts:
    page = fleet.devices(limit=_MAX_DEVICES_READ)
    rollouts = fleet.rollouts(_ROLLOUTS).rollouts
    devices = page.devices
    running = Counter((d.facts.module, d.facts.version) for d in devices if d.facts.module)
    census = Census(len(devices), sum(device.online for device in devices), running)
    census = census if page.next is None else fleet.census()
    statuses = (fleet.status(rollout.rollout_id, limit=0) for rollout in rollouts)
    # A rollout's `field` has the counters that its devices report, by version. The page shows those
    # of the newest rollout that has any.
    newest = next((status for status in statuses if status.field), None)
    return {
        "total": census.total,
        "online": census.online,
        "running": Counter(census.running).most_common(_MODULES),
        "rollouts": rollouts,
        "newest": newest,
        "field": newest.field if newest else (),
        "devices": sorted(devices, key=lambda device: device.online)[:_DEVICES],
        "remarks": fleet.remarks if devices or rollouts else [],
    }
