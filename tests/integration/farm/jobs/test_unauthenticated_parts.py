"""A farm serves while some of its parts cannot authenticate stored results."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.farm.jobs.desk import Desk
from tests.support.farm import FarmProcess, RunningFarm, farm, stop
from tests.support.stub_compiler import Stub, install
from tinymlaas import Client

pytestmark = pytest.mark.slow


@pytest.fixture
def stub(tmp_path: Path) -> Stub:
    return install(tmp_path / "stub")


@pytest.fixture
def running(stub: Stub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningFarm]:
    keyring = str(tmp_path / "farm/keys/keyring.json")
    with farm(
        tmp_path / "farm", ["stub"], compilers=[stub.folder], TINYMLAAS_KEYRING=keyring
    ) as started:
        for name, value in started.environment.items():
            if name.startswith(("TINYMLAAS_", "AWS_")):
                monkeypatch.setenv(name, value)
        yield started


def replace_worker(running: RunningFarm, pool: str, **variables: str) -> FarmProcess:
    stop(running.workers[pool])
    worker = running.worker(pool, **variables)
    running.await_ready()
    return worker


def assert_served_from_one_build(running: RunningFarm, stub: Stub, *jobs: str) -> None:
    with contextlib.closing(Desk(running)) as desk, Client(tenant="acme") as client:
        for job in jobs:
            end = desk.end(desk.submit(stub.order("acme", "net"), job))
            assert end.state == "done", end.reasons
            client.fetch(job, running.folder / job)
    assert stub.begun() == ["net"]


def test_prepare_without_a_key_serves_and_warns(
    running: RunningFarm, stub: Stub, tmp_path: Path
) -> None:
    (tmp_path / "file").touch()
    preparer = replace_worker(running, "prepare", TINYMLAAS_KEYS=str(tmp_path / "file"))
    assert_served_from_one_build(running, stub, "first", "second")
    assert preparer.log.read_text().count("give it a signer") == 1


def test_prepare_workers_that_distrust_each_other_fail_no_job(
    running: RunningFarm, stub: Stub, tmp_path: Path
) -> None:
    (tmp_path / "file").touch()
    # The first has no signer, and the keyring lacks the key of the second.
    replace_worker(running, "prepare", TINYMLAAS_KEYS=str(tmp_path / "file"))
    running.worker("prepare", TINYMLAAS_KEYS=str(tmp_path / "newer-keys"))
    running.await_ready()
    signers = set()
    for number in range(20):
        assert_served_from_one_build(running, stub, f"job-{number}")
        (summary,) = running.store.list("models/")
        signers.add(json.loads(running.store.get(summary.key))["attestation"].partition(":")[0])
        if number >= 2 and len(signers) == 2:
            return
    pytest.fail("no worker has replaced the result of the other")
