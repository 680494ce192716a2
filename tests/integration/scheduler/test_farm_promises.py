"""A short test of each thing that a farm exists for, on a real RabbitMQ and S3 server.

The tests use only what tenants and operators use: AMQP messages, HTTP routes, commands, environment
variables and signals. A build is held while a process is killed, so no test depends on timing.
The long forms, with random kills and with `farm up`, are slow tests in `tests/integration/farm/`.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.integration.farm.chaos.takeover import is_active
from tests.integration.farm.jobs.desk import Desk
from tests.support.cli.runner import Cli
from tests.support.farm import FarmProcess, RunningFarm, farm, stop
from tests.support.http_api import Http
from tests.support.stub_compiler import Stub, install

TOKENS = {"acme": "the-token-of-tenant-acme", "leaver": "the-token-of-tenant-leaver"}


@pytest.fixture(scope="module")
def stub(tmp_path_factory: pytest.TempPathFactory) -> Stub:
    return install(tmp_path_factory.mktemp("stub"))


@contextlib.contextmanager
def start_farm(folder: Path, stub: Stub, schedulers: int) -> Iterator[Desk]:
    """Run a farm with one worker for builds, so that builds have a definite order."""
    with (
        farm(
            folder,
            ["stub"],
            compilers=[stub.folder],
            schedulers=schedulers,
            TINYMLAAS_KEYRING=str(folder / "keys" / "keyring.json"),
            TINYMLAAS_API_TOKENS=",".join(map("=".join, TOKENS.items())),
        ) as running,
        contextlib.closing(Desk(running)) as desk,
    ):
        yield desk


@pytest.fixture(scope="module")
def desk(stub: Stub, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    with start_farm(tmp_path_factory.mktemp("farm"), stub, schedulers=2) as started:
        yield started


@pytest.fixture(autouse=True)
def _repair_farm(desk: Desk) -> None:
    start_stopped(desk.farm)


def start_stopped(running: RunningFarm) -> None:
    for process in running.processes():
        if not process.running:
            process.start()
    running.await_ready()


def kill(processes: Sequence[FarmProcess]) -> None:
    for process in processes:
        os.kill(process.pid, signal.SIGKILL)
    for process in processes:
        assert process.await_end(60) == -signal.SIGKILL


def run_command(cli: Cli, running: RunningFarm, *arguments: str | Path) -> Any:
    ran = cli(*arguments, "--json", **running.environment)
    assert ran.status == 0, ran.out + ran.err
    return ran.json


def fetch_module(cli: Cli, running: RunningFarm, job: str) -> tuple[bytes, str]:
    """Return a module of the tenant acme and its signer. `fetch` checks digest and signature."""
    shutil.rmtree(cli.home / "fetched", ignore_errors=True)
    fetched = run_command(cli, running, "fetch", job, "--tenant", "acme", "-o", "fetched")
    return (cli.home / fetched["module"]).read_bytes(), fetched["signer"]


def build(desk: Desk, stub: Stub, tenant: str, name: str, job: str) -> None:
    end = desk.end(desk.submit(stub.order(tenant, name), job))
    assert end.state == "done", end.reasons


def assert_done_with_one_result(desk: Desk, jobs: list[str]) -> None:
    """A final event may be repeated, but each copy must be the record in the bucket."""
    store = desk.farm.store
    for job, end in zip(jobs, desk.all_ended(jobs), strict=True):
        assert end.state == "done", end.reasons
        stored = store.client.get_object(Bucket=store.bucket, Key=f"jobs/acme/{job}/result.json")
        assert set(desk.final_events[job]) == {stored["Body"].read()}


def test_each_job_has_one_result_when_every_process_is_killed(
    desk: Desk, stub: Stub, cli: Cli
) -> None:
    build(desk, stub, "acme", "finished", job="finished")
    with stub.holding("interrupted"):
        desk.submit(stub.order("acme", "interrupted"), "interrupted")
        desk.until(lambda: "interrupted" in stub.begun())
        desk.submit(stub.order("acme", "waiting"), "waiting")
        desk.all_wait_for_workers(["waiting"])
        kill(desk.farm.processes())
    desk.submit(stub.order("acme", "unseen"), "unseen")
    # A client that has missed the answer sends its request again.
    desk.submit(stub.order("acme", "finished"), "finished")
    start_stopped(desk.farm)

    desk.until(lambda: len(desk.final_events["finished"]) >= 2)
    jobs = ["finished", "interrupted", "waiting", "unseen"]
    assert_done_with_one_result(desk, jobs)
    assert [stub.begun().count(job) for job in jobs] == [1, 2, 1, 1]
    fetch_module(cli, desk.farm, "interrupted")


@pytest.mark.parametrize(
    ("sent", "status"),
    [(signal.SIGKILL, -signal.SIGKILL), (signal.SIGTERM, 0)],
    ids=["killed", "terminated"],
)
def test_standby_scheduler_takes_over_the_jobs_in_flight(
    desk: Desk, stub: Stub, sent: signal.Signals, status: int
) -> None:
    (active,) = filter(is_active, desk.farm.schedulers)
    (standby,) = (each for each in desk.farm.schedulers if each is not active)
    assert standby.await_page("/readyz").startswith("standby")
    jobs = [f"{name}{sent.value}" for name in ("building", "queued", "later")]
    building, queued, later = jobs
    with stub.holding(building):
        desk.submit(stub.order("acme", building), building)
        desk.until(lambda: building in stub.begun())
        desk.submit(stub.order("acme", queued), queued)
        desk.all_wait_for_workers([building, queued])
        os.kill(active.pid, sent)
        assert active.await_end(60) == status
        desk.until(lambda: is_active(standby))
    desk.submit(stub.order("acme", later), later)

    assert_done_with_one_result(desk, jobs)
    assert [stub.begun().count(job) for job in jobs] == [1, 1, 1]


def test_a_tenant_does_not_wait_for_the_backlog_of_another(desk: Desk, stub: Stub) -> None:
    with stub.holding("first"):
        first = desk.submit(stub.order("crowd", "first"))
        desk.until(lambda: "first" in stub.begun())
        orders = [stub.order("crowd", f"backlog{number}", priority=9) for number in range(6)]
        backlog = desk.submit_all(orders)
        desk.all_wait_for_workers(backlog)
        single = desk.submit(stub.order("acme", "single", priority=0))
        desk.all_wait_for_workers([single])

    assert {end.state for end in desk.all_ended([first, *backlog, single])} == {"done"}
    builds = stub.begun()
    overtaking = builds[builds.index("first") + 1 : builds.index("single")]
    # One job for each worker may go first. A worker that was killed counts for a while, too.
    assert len(overtaking) <= 2, builds


def test_after_a_key_rotation_modules_are_signed_again_but_not_compiled_again(
    desk: Desk, stub: Stub, cli: Cli
) -> None:
    build(desk, stub, "acme", "rotated", job="before-rotation")
    module, old_signer = fetch_module(cli, desk.farm, "before-rotation")

    stop(desk.farm.processes())
    run_command(cli, desk.farm, "keys", "rotate", "--builder", "stub", "--overlap", "1d")
    start_stopped(desk.farm)

    assert fetch_module(cli, desk.farm, "before-rotation") == (module, old_signer)
    build(desk, stub, "acme", "rotated", job="after-rotation")
    run_command(cli, desk.farm, "keys", "revoke", old_signer, "--reason", "replaced")
    same_module, new_signer = fetch_module(cli, desk.farm, "after-rotation")
    assert same_module == module
    assert new_signer != old_signer
    assert stub.begun().count("rotated") == 1


def test_a_removed_tenant_loses_access_jobs_and_data_and_others_keep_theirs(
    desk: Desk, stub: Stub, cli: Cli
) -> None:
    running = desk.farm

    def ask_for_job(tenant: str, status: int) -> None:
        Http(running.schedulers[0].url, TOKENS[tenant])("GET", f"/v1/jobs/of-{tenant}", status)

    def objects_of_leaver() -> list[str]:
        listed = running.store.client.list_objects_v2(Bucket=running.store.bucket)["Contents"]
        return [each["Key"] for each in listed if "leaver" in each["Key"]]

    for tenant in TOKENS:
        build(desk, stub, tenant, "common", job=f"of-{tenant}")
        ask_for_job(tenant, 200)

    stop(running.schedulers)
    unfinished = desk.submit(stub.order("leaver", "unfinished"))
    running.schedulers.clear()
    for _ in range(2):
        running.scheduler(TINYMLAAS_REMOVED_TENANTS="leaver")
    running.await_ready()

    ask_for_job("leaver", 401)
    end = desk.end(unfinished)
    assert (end.state, end.reasons) == (
        "rejected",
        ("tenant leaver was removed from this farm. Ask the farm's operator for access",),
    )
    assert objects_of_leaver()
    run_command(cli, running, "store", "erase", "--tenant", "leaver", "--yes")
    assert objects_of_leaver() == []
    ask_for_job("acme", 200)
    fetch_module(cli, running, "of-acme")


def test_a_new_farm_serves_the_jobs_pins_and_builds_of_a_backup(
    desk: Desk, stub: Stub, cli: Cli, tmp_path: Path
) -> None:
    build(desk, stub, "acme", "saved", job="release")
    original = fetch_module(cli, desk.farm, "release")
    api = Http(desk.farm.schedulers[0].url, TOKENS["acme"])
    api("POST", "/v1/pins", 200, json={"target": "release"})
    run_command(cli, desk.farm, "store", "backup", tmp_path / "backup")
    shutil.copytree(desk.farm.folder / "keys", tmp_path / "new" / "keys")

    with start_farm(tmp_path / "new", stub, schedulers=1) as new:
        run_command(cli, new.farm, "store", "restore", tmp_path / "backup")
        (scheduler,) = new.farm.schedulers
        stop([scheduler])
        start_stopped(new.farm)

        assert fetch_module(cli, new.farm, "release") == original
        pins = Http(scheduler.url, TOKENS["acme"])("GET", "/v1/pins", 200).json()["pins"]
        assert [pin["job_id"] for pin in pins] == ["release"]
        build(new, stub, "acme", "saved", job="repeated")
        assert fetch_module(cli, new.farm, "repeated") == original
    assert stub.begun().count("saved") == 1
