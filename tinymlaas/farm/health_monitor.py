"""Runs `farm.health` in a process of the farm, with real time, probes and connections."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from tinymlaas.broker.link import Reconnector
from tinymlaas.farm.health import BrokerState, ProcessHealth
from tinymlaas.farm.self_checks import SelfChecks, list_job_folders
from tinymlaas.farm.suspect_reads import SuspectReads
from tinymlaas.storage.health import ProbeEnded, StoreHealth
from tinymlaas.storage.observed import failure_kind
from tinymlaas.storage.rights import Rights
from tinymlaas.storage.s3 import S3Store
from tinymlaas.storage.s3_probe import AccessProbe, check_record_passes

_TICK_SECONDS = 0.5


def monitor_health(
    role: str,
    store: S3Store,
    rights: Rights,
    *,
    list_links: Callable[[], Sequence[Reconnector]],
    report: Callable[[bool], None],
    checks: SelfChecks,
    suspects: SuspectReads | None = None,
) -> ProcessHealth:
    """Return this process's health, which a thread keeps up to date.

    Args:
        role: "scheduler" or "worker".
        store: The process's store.
        rights: What the process needs in the store.
        list_links: Returns the connections to RabbitMQ that it needs at present.
        report: Tells its peers whether it has the store.
        checks: Gets the regular check of `rights`.
        suspects: The reads that each probe repeats.
    """

    def probe(folders: Sequence[str], on_end: ProbeEnded) -> None:
        """Test the store once, and give `on_end` the kind of failure, or None for success."""
        probe_store = partial(_probe_store, store, folders)
        try:
            if suspects is None:
                probe_store()
            else:
                suspects.probe(probe_store, is_cut_off=health.store.is_cut_off)
        except Exception as error:
            on_end(failure_kind(error))
        else:
            on_end(None)

    def start_probe(on_end: ProbeEnded, with_folders: bool) -> None:
        folders = list_job_folders(rights) if with_folders else []
        run = partial(probe, folders, on_end)
        try:
            threading.Thread(target=run, name="store-probe", daemon=True).start()
        except RuntimeError as error:  # the machine has no thread to spare
            on_end(failure_kind(error))

    def tick() -> None:
        while True:
            time.sleep(_TICK_SECONDS)
            health.tick()

    health = ProcessHealth(
        StoreHealth(start_probe, report), lambda: _read_links(list_links()), role
    )
    # Ordinary requests that make the store look unwell trigger a probe.
    store.attempts.on_doubt = health.store.request_probe
    checks.add_store_access_check(store, rights)
    threading.Thread(target=tick, name="health", daemon=True).start()
    return health


def _probe_store(store: S3Store, folders: Sequence[str]) -> None:
    """Raise StoreError unless a record gets through, and `folders` can be used."""
    probes = [AccessProbe(store.client, store.bucket, store.prefix, [folder]) for folder in folders]
    # One after the other would look like a slow store.
    with ThreadPoolExecutor(max(1, len(probes))) as threads:
        checks = threads.map(AccessProbe.check, probes)
        check_record_passes(store.client, store.bucket, store.prefix)
        list(checks)


def _read_links(links: Sequence[Reconnector]) -> BrokerState:
    alarm = next(filter(None, (link.alarm for link in links)), None)
    return BrokerState(
        is_connected=all(link.is_working for link in links),
        is_partly_connected=any(link.is_working for link in links),
        lacks_majority=any(link.nodes.lacks_majority for link in links),
        alarm=None if alarm is None else str(alarm),
    )
