"""Runs `storage.health` in a process of the farm, with real time and real probes."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from tinymlaas.storage.health import ProbeEnded, StoreHealth
from tinymlaas.storage.observed import failure_kind
from tinymlaas.storage.s3 import S3Store
from tinymlaas.storage.s3_probe import AccessProbe

_TICK_SECONDS = 0.5


def watch_store(store: S3Store, report: Callable[[bool], None]) -> StoreHealth:
    """Return this process's health, which a thread keeps up to date; see it for `report`."""

    def probe(on_end: ProbeEnded) -> None:
        try:
            AccessProbe(store.client, store.bucket, store.prefix, [".probe/"]).check()
        except Exception as error:
            on_end(failure_kind(error))
        else:
            on_end(None)

    def start_probe(on_end: ProbeEnded) -> None:
        try:
            threading.Thread(target=probe, args=[on_end], name="store-probe", daemon=True).start()
        except RuntimeError as error:  # the machine has no thread to spare
            on_end(failure_kind(error))

    def tick() -> None:
        while True:
            time.sleep(_TICK_SECONDS)
            health.tick()

    health = StoreHealth(start_probe, report)
    store.attempts.on_doubt = health.request_probe
    threading.Thread(target=tick, name="store-health", daemon=True).start()
    return health
