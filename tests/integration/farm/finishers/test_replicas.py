"""Standby schedulers do the active one's copies and writes, and no job depends on them."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from tests.support.farm import farm
from tests.support.farms.measuring.load import connected, metric_total
from tests.support.farms.measuring.new_models import add_standbys, watch_schedulers_requests
from tests.support.full_store import full_store
from tests.support.stub_compiler import install
from tests.support.waiting import until
from tinymlaas.storage.ledger import read_ledger

WORK = "tinymlaas_finisher_work_total"


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["killed", "frozen", "store is full"])
def test_active_scheduler_moves_files_only_while_no_standby_does(
    tmp_path: Path, trouble: str
) -> None:
    stub = install(tmp_path / "stub")
    with (
        farm(tmp_path / "farm", ["stub"], compilers=[stub.folder], schedulers=0) as running,
        full_store(running.environment["TINYMLAAS_S3_ENDPOINT"]) as store_of_standby,
        watch_schedulers_requests(running) as paths_of_active,
        connected(running.amqp_url, running.names) as client,
    ):

        def count_usage() -> int:
            return sum(month.jobs for month in read_ledger(running.store, "a").months.values())

        def run_job(name: str) -> None:
            paths_of_active.clear()
            job = client.submit(stub.order("a", name))
            client.await_ended(len(client.jobs))
            assert job.state == "done"
            until(lambda: count_usage() == len(client.jobs))

        running.environment["TINYMLAAS_S3_ENDPOINT"] = store_of_standby.endpoint
        (standby,) = add_standbys(running, 1)
        run_job("first")
        for part in ("/blobs/", "/modules/", "/jobs/a/", "/history/", "/usage/"):
            assert any(part in path for path in store_of_standby.requests)
            assert not any(part in path for path in paths_of_active if ".probe" not in path)
        assert metric_total(running.schedulers[0], WORK) == 0
        assert metric_total(standby, WORK, kind="result") == 1

        assert standby.pid is not None
        if trouble == "store is full":
            store_of_standby.room = 0
        else:
            os.kill(standby.pid, signal.SIGKILL if trouble == "killed" else signal.SIGSTOP)
        run_job("second")
        assert any("/tenants/a/modules/" in path for path in paths_of_active)
        standby.kill()
