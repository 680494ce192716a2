"""A farm on each real S3 server, with each part limited to the rights of its role."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from typer.testing import CliRunner

from tests.integration.farm.jobs.desk import Desk
from tests.integration.storage.contract.servers import OPERATOR, REAL_SERVERS, ServerUnderTest
from tests.support.cli.runner import Cli
from tests.support.farm import RunningFarm, farm
from tests.support.stub_compiler import Stub, install
from tinymlaas.cli.app import app
from tinymlaas.module.signing.own_keyring import add_folder_keys
from tinymlaas.storage import keys
from tinymlaas.storage.s3_dialect import S3Dialect

pytestmark = pytest.mark.slow
TENANT = "acme"


@contextlib.contextmanager
def start_farm(server: ServerUnderTest, folder: Path, stub: Stub) -> Iterator[Desk]:
    with farm(
        folder,
        ["stub"],
        compilers=[stub.folder],
        schedulers=0,
        workers=0,
        keep_bucket=True,
        **server.variables_of(OPERATOR),
    ) as running:
        running.scheduler(**server.variables_of("scheduler"))
        for pool in ("stub", "prepare"):
            running.worker(pool, **server.variables_of(f"worker-{pool}"))
        running.await_ready()
        add_folder_keys(Path(running.environment["TINYMLAAS_KEYS"]))
        with contextlib.closing(Desk(running)) as desk:
            yield desk


def read_stored_state(running: RunningFarm, job: str) -> str:
    return str(json.loads(running.store.get(keys.job_result(TENANT, job)))["data"]["state"])


def run_store_gc(running: RunningFarm, later: timedelta) -> Any:
    """Run `store gc` as the operator, as if it were `later`."""
    with mock.patch("tinymlaas.cli.store.datetime") as clock:
        clock.now.return_value = datetime.now(UTC) + later
        arguments = ["store", "gc", "--older-than", "1d", "--json"]
        ran = CliRunner().invoke(app, arguments, env=running.environment, catch_exceptions=False)
    return json.loads(ran.stdout)


@pytest.mark.parametrize("name", REAL_SERVERS)
def test_farm_runs_repeats_cancels_and_collects_jobs(name: str, tmp_path: Path, cli: Cli) -> None:
    stub = install(tmp_path / "stub")
    with REAL_SERVERS[name]() as server, start_farm(server, tmp_path / "farm", stub) as desk:
        running = desk.farm

        def run_as_tenant(*arguments: str) -> Any:
            variables = running.environment | server.variables_of(f"tenant-{TENANT}")
            ran = cli(*arguments, "--json", TINYMLAAS_TENANT=TENANT, **variables)
            assert ran.status == 0, ran.out + ran.err
            return ran.json

        # A job
        assert desk.end(desk.submit(stub.order(TENANT, "plain"), "plain")).state == "done"
        run_as_tenant("fetch", "plain", "-o", "before")

        # A failed job that is sent again
        crashing = stub.order(TENANT, "flaky", does="crash")
        assert desk.end(desk.submit(crashing, "flaky")).state == "failed"
        stub.mend()
        desk.submit(crashing, "flaky")
        desk.until(lambda: desk.ends["flaky"].state == "done")

        # A cancellation
        with stub.holding("unwanted"):
            desk.submit(stub.order(TENANT, "unwanted"), "unwanted")
            desk.until(lambda: "unwanted" in stub.begun())
            desk.cancel(TENANT, "unwanted")
            assert desk.end("unwanted").state == "cancelled"
        states = [read_stored_state(running, job) for job in ("plain", "flaky", "unwanted")]
        assert states == ["done", "done", "cancelled"]

        # `store gc`
        assert (
            cli("store", "pin", "plain", TINYMLAAS_TENANT=TENANT, **running.environment).status == 0
        )
        assert run_store_gc(running, later=timedelta(0))["removed"] == 0
        removed = run_store_gc(running, later=timedelta(days=2))["keys"]
        assert keys.job_result(TENANT, "flaky").path in removed
        assert not {path for path, _ in running.store.paths("")} & set(removed)
        run_as_tenant("fetch", "plain", "-o", "after")

        findings = run_as_tenant("doctor", "--farm-only", "--no-jobs")["findings"]
        dialect = S3Dialect.UNQUOTED_TAGS if server.kind == "ceph" else S3Dialect.QUOTED_TAGS
        assert [row["detail"] for row in findings if row["name"] == "store"] == [dialect.value]
