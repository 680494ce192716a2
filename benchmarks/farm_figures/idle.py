"""Counts the S3 requests of a farm without jobs, in a proxy before its S3 server."""

from __future__ import annotations

import time
from urllib.parse import unquote

from tests.support import running
from tests.support.farm import farm
from tests.support.farms.measuring.figure import Figure
from tests.support.full_store import full_store
from tinymlaas.farm.up import parse_workers
from tinymlaas.storage.keys import FLEETS
from tinymlaas.system import guardian

_SETTLE_SECONDS = 15
_MINUTES = 12  # longer than any period in an idle farm


def idle() -> list[Figure]:
    """Measure the pools that ``farm up`` starts, with a device server for each of two tenants."""
    workers = parse_workers(())
    with (
        guardian.scratch_folder("farm") as folder,
        full_store(running.s3_variables()["TINYMLAAS_S3_ENDPOINT"]) as proxy,
        farm(folder, list(workers), workers=0, TINYMLAAS_S3_ENDPOINT=proxy.endpoint) as started,
    ):
        for pool, number in workers.items():
            for _ in range(number):
                started.worker(pool)
        started.device_server()
        started.device_server(TINYMLAAS_TENANT="second")
        started.await_ready()
        time.sleep(_SETTLE_SECONDS)
        proxy.requests.clear()
        time.sleep(60 * _MINUTES)
        paths = [unquote(each) for each in proxy.requests]
        assert all(each.running for each in started.processes())
    added = sum(f"{FLEETS}second/" in path for path in paths) / _MINUTES
    default = len(paths) / _MINUTES - added
    probes = sum(".probe" in path for path in paths) / _MINUTES
    beside = f"{probes:.1f} probes; {sum(workers.values())} workers"
    return [
        Figure("idle", "S3 requests of a default farm", default, "a minute", 40, beside=beside),
        Figure("idle", "S3 requests of a further tenant", added, "a minute", 2),
    ]
