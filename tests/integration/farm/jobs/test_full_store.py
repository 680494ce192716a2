"""A real farm whose store fills up."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from tests.integration.farm.jobs.desk import Desk
from tests.integration.farm.jobs.farm_controls import metric, restart
from tests.support import running
from tests.support.farm import farm
from tests.support.full_store import full_store
from tests.support.stub_compiler import install
from tests.support.waiting import until
from tinymlaas.contract.job.client_messages import JobState

FULL = "the store is full (XMinioStorageFull)"


@pytest.mark.slow
def test_full_store_raises_the_alert_and_no_module_is_built_again_meanwhile(tmp_path: Path) -> None:
    stub = install(tmp_path / "stub")
    with (
        full_store(running.s3_variables()["TINYMLAAS_S3_ENDPOINT"]) as store,
        farm(
            tmp_path / "farm",
            ["stub"],
            compilers=[stub.folder],
            TINYMLAAS_S3_ENDPOINT=store.endpoint,
        ) as started,
        contextlib.closing(Desk(started)) as desk,
    ):
        (scheduler,) = started.schedulers
        assert desk.end(desk.submit(stub.order("a", "before"))).state is JobState.DONE
        store.room = 4096  # enough for a request and a small probe, but not for a module
        jobs = desk.submit_all([stub.order("a", "first"), stub.order("a", "second")])
        scheduler.await_page("/metrics", metric("stub", "store-full"))
        until(lambda: sum(path.endswith("/.probe") for path in store.refused) >= 10)
        assert len(stub.begun()) == 2, "one build finds out that the store is full"
        for job in jobs:
            waits = f"the farm's operator: in pool stub, {FULL}"
            desk.until(lambda j=job, w=waits: w in desk.changes[j][-1][1].waits_for)

        store.room = 0
        restart(scheduler)
        scheduler.await_page("/readyz", f"in the scheduler, {FULL}")
        scheduler.await_page("/metrics", metric("scheduler", "store-full"))

        store.room = float("inf")
        assert [end.state for end in desk.all_ended(jobs)] == [JobState.DONE] * 2
        assert len(stub.begun()) == 4
        until(lambda: scheduler.get("/readyz")[1].strip() == "active")
