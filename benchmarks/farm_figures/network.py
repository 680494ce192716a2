"""Measures a farm whose store is distant, or cannot be reached by one of its processes."""

from __future__ import annotations

import time

from tests.integration.farm.chaos.cut_links import ROLES, RelayedFarm, relayed_farm
from tests.support import running
from tests.support.farm import farm, stop
from tests.support.farms.measuring.figure import Figure
from tests.support.farms.measuring.load import Client, connected
from tests.support.farms.measuring.new_models import (
    BOARD,
    MODEL,
    build_new_models,
    check_all_done,
    fresh_model,
)
from tests.support.full_store import FullStore, full_store
from tests.support.relay import CUTS
from tests.support.waiting import until
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.system import guardian

_REQUEST_SECONDS = 0.075
_UPLOADS = 1000
_NOT_OF_THE_JOB = (".probe", "/history/", "/usage/")


def distant_store() -> list[Figure]:
    """Count the requests of all processes to a store that takes 75 ms for each."""
    with (
        guardian.scratch_folder("farm") as folder,
        full_store(running.s3_variables()["TINYMLAAS_S3_ENDPOINT"]) as store,
        farm(folder, ["native"], keep_bucket=True, TINYMLAAS_S3_ENDPOINT=store.endpoint) as started,
        connected(started.amqp_url, started.names) as client,
    ):
        stored = _make_order("a", MODEL.read_bytes())
        client.submit(stored)
        build_new_models(client, 0)
        store.delay_seconds = _REQUEST_SECONDS
        rounds = _count_rounds(client, store)
        stop([worker for pool in started.workers.values() for worker in pool])
        return [rounds, _count_uploads_ahead(client, store, stored)]


def _make_order(tenant: str, model: bytes) -> CompileOrder:
    return CompileOrder(tenant=tenant, model=Payload.of(model, tenant, MODEL.name), board=BOARD)


def _count_rounds(client: Client, store: FullStore) -> Figure:
    """Return the length of the longest chain of a new model's requests that do not overlap."""
    store.answered.clear()
    build_new_models(client)
    requests = [x for x in store.answered if not any(map(x.path.__contains__, _NOT_OF_THE_JOB))]
    rounds = 0
    last_end = 0.0
    for request in sorted(requests, key=lambda each: each.ended):
        if request.began >= last_end:
            rounds += 1
            last_end = request.ended
    what = "store requests in a row, for a new model"
    return Figure("distant", what, rounds, "", most=25, beside=f"{len(requests)} in all")


def _count_uploads_ahead(client: Client, store: FullStore, stored: CompileOrder) -> Figure:
    def count() -> int:
        return sum(x.method == "PUT" and "/crowd/blobs/" in x.path for x in list(store.answered))

    orders = [_make_order("crowd", fresh_model(_UPLOADS + number)) for number in range(_UPLOADS)]
    ended = len(client.jobs)
    for order in orders:
        client.submit(order)
    until(lambda: client.confirmed == len(client.jobs))
    before = count()
    client.submit(stored)
    client.await_ended(ended + 1)
    passed = count() - before
    check_all_done(client)
    what = "another tenant's uploads that end while a stored job waits"
    return Figure("distant", what, passed, "", most=150, beside=f"of {_UPLOADS - before} waiting")


def cut_links() -> list[Figure]:
    """Measure how much longer jobs take if one process has just lost the store."""
    figures = []
    with guardian.scratch_folder("farm") as folder, relayed_farm(folder) as rig:
        for role in ROLES:
            for how in CUTS:
                usual = _time_jobs(rig)
                rig.relays[rig.find(role), "store"].cut(how)
                delay = _time_jobs(rig) - usual
                what = f"delay by a {role} without the store ({how})"
                figures.append(
                    Figure("cut", what, delay, "s", most=45, beside=f"on top of {usual:.1f} s")
                )
                rig.mend()
    return figures


def _time_jobs(rig: RelayedFarm) -> float:
    began = time.monotonic()
    rig.await_done(rig.submit_jobs())
    return time.monotonic() - began
