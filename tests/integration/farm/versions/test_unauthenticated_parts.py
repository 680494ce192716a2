"""A farm serves while some of its parts cannot authenticate stored results."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.farm.jobs.desk import Desk
from tests.support.farm import FarmProcess, RunningFarm, farm, stop
from tests.support.farms.versions.released import released
from tests.support.stub_compiler import Stub, install
from tinymlaas import Client

pytestmark = pytest.mark.slow
LAST_WITHOUT_AUTHENTICATION = "40783872"


@pytest.fixture(scope="module")
def old() -> Iterator[Path]:
    with released(LAST_WITHOUT_AUTHENTICATION) as folder:
        yield folder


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


def test_an_earlier_signer_and_prepare_without_a_key_serve_and_warn(
    running: RunningFarm, stub: Stub, old: Path, tmp_path: Path
) -> None:
    socket = str(tmp_path / "signer" / "socket")
    command = [sys.executable, "-m", "tinymlaas.signer", "--pool", "stub", "--socket", socket]
    environment = running.environment | {"PYTHONPATH": str(old)}
    with subprocess.Popen(command, cwd=old, env=environment, stdout=subprocess.PIPE) as signer:
        try:
            signer.stdout.readline()
            builder = replace_worker(running, "stub", TINYMLAAS_SIGNER=socket)
            (tmp_path / "file").touch()
            preparer = replace_worker(running, "prepare", TINYMLAAS_KEYS=str(tmp_path / "file"))
            assert_served_from_one_build(running, stub, "first", "second")
        finally:
            signer.terminate()
    assert builder.log.read_text().count("upgrade its signer") == 1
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


def test_an_earlier_scheduler_reads_signed_results(
    running: RunningFarm, stub: Stub, old: Path
) -> None:
    stop(running.schedulers)
    running.scheduler(PYTHONPATH=str(old))
    running.await_ready()
    assert_served_from_one_build(running, stub, "built")
    stop([*running.workers["stub"], *running.workers["prepare"]])
    assert_served_from_one_build(running, stub, "stored")


def test_earlier_workers_serve_a_new_scheduler(running: RunningFarm, stub: Stub, old: Path) -> None:
    for pool in ("stub", "prepare"):
        replace_worker(running, pool, PYTHONPATH=str(old))
    assert_served_from_one_build(running, stub, "first", "second")
