"""Scheduler and workers as processes: how they begin, what they say of themselves, how they end."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.integration.farm.processes.running_up import Client, alive, family, farm_up
from tests.support import running, stub_compiler
from tests.support.farm import FarmProcess, RunningFarm, farm
from tests.support.ports import reserve_port
from tests.support.project.project import ROOT
from tests.support.stub_compiler import Stub
from tests.support.waiting import until
from tinymlaas.broker.connection import connect
from tinymlaas.broker.declaration import delete_topology
from tinymlaas.broker.topology import Names, topology
from tinymlaas.system import guardian

SECONDS = 120.0


@pytest.fixture(scope="module")
def folder() -> Iterator[Path]:
    with guardian.scratch_folder("test-roots") as made:
        yield made


@pytest.fixture(scope="module")
def stub(folder: Path) -> Stub:
    return stub_compiler.install(folder / "stub")


@pytest.fixture(scope="module")
def ours(folder: Path, stub: Stub) -> Iterator[RunningFarm]:
    with farm(folder / "farm", ["stub"], compilers=[stub.folder]) as started:
        yield started


def run(*arguments: str, env: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", *arguments]
    return subprocess.run(
        command, cwd=ROOT, env=env, capture_output=True, text=True, timeout=SECONDS, check=False
    )


WRONG = {
    "a wrong password": (
        {"TINYMLAAS_AMQP_URL": lambda url: url.replace("tinymlaas:", "tinymlaas:x")},
        "refuses the login",
    ),
    "not an AMQP URL": ({"TINYMLAAS_AMQP_URL": lambda _: "amqp://[broken"}, "not an AMQP URL"),
    "a wrong secret": ({"AWS_SECRET_ACCESS_KEY": lambda _: "x" * 32}, "AWS_SECRET_ACCESS_KEY"),
    "no bucket's name": ({"TINYMLAAS_S3_BUCKET": lambda _: "No Bucket"}, "bucket"),
    "no compiler": ({"TINYMLAAS_COMPILERS": lambda _: "/none"}, "/none"),
    "two mistakes": (
        {"TINYMLAAS_S3_BUCKET": lambda _: "", "TINYMLAAS_HTTP_PORT": lambda _: "x"},
        "TINYMLAAS_HTTP_PORT",
    ),
}


@pytest.mark.parametrize("case", WRONG)
def test_wrong_environment_is_reported_with_exit_status_2(ours: RunningFarm, case: str) -> None:
    changes, word = WRONG[case]
    env = ours.environment | {
        name: change(ours.environment.get(name, "")) for name, change in changes.items()
    }
    done = run("tinymlaas.workers", "--pool", "stub", env=env)
    errors = [line for line in done.stderr.splitlines() if line.startswith("error: ")]
    assert done.returncode == 2, done.stderr
    assert word in "\n".join(errors)
    assert len(errors) == len(changes)
    assert "Traceback" not in done.stderr
    for secret in ("TINYMLAAS_AMQP_URL", "AWS_SECRET_ACCESS_KEY"):
        assert env[secret] not in done.stderr


def test_pool_without_a_compiler_is_reported(ours: RunningFarm) -> None:
    done = run("tinymlaas.workers", "--pool", "nonsense", env=ours.environment)
    assert done.returncode == 2
    assert "no compiler is called 'nonsense'; there are: cmsis-nn, emx, iree, native" in done.stderr


def test_a_broker_that_is_not_there_yet_is_waited_for(ours: RunningFarm) -> None:
    port = reserve_port()
    env = ours.environment | {"TINYMLAAS_AMQP_URL": f"amqp://guest:guest@127.0.0.1:{port}/"}
    process = FarmProcess("waiting", ["tinymlaas.scheduler"], env, ours.folder, reserve_port())
    process.start()
    try:
        said = "service unavailable; retrying"
        until(lambda: said in process.log.read_text() or not process.running, SECONDS)
        assert process.running, process.log.read_text()
        assert process.get("/healthz")[0] == 200, "a restart would not help"
        assert process.get("/readyz")[0] == 503
        process.terminate()
        assert process.await_end(SECONDS) == 0
    finally:
        process.kill()


@pytest.mark.no_fork
def test_a_drained_worker_ends_its_task_and_takes_no_more(ours: RunningFarm, stub: Stub) -> None:
    (worker,) = ours.workers["stub"]
    with Client(ours.environment) as client:
        for job in ("drained", "left"):
            client.submit(job, stub.order("acme", job, milliseconds="2000"))
        until(lambda: bool({"drained", "left"} & {*stub.begun()}), SECONDS)
        worker.terminate()
        (first,) = {"drained", "left"} & {*stub.begun()}  # whichever came first
        assert worker.await_end(SECONDS) == 0
        assert set(stub.begun()) & {"drained", "left"} == {first}
        worker.start()  # it signs the first job's module, without building it again
        client.await_states({"drained": "done", "left": "done"})
    assert [name for name in stub.begun() if name in {"drained", "left"}] in (
        ["drained", "left"],
        ["left", "drained"],
    )


@pytest.mark.no_fork
def test_worker_killed_while_draining_returns_its_task_to_the_queue(
    ours: RunningFarm, stub: Stub
) -> None:
    (worker,) = ours.workers["stub"]
    with Client(ours.environment) as client:
        client.submit("given-up", stub.order("acme", "given_up", milliseconds="600000"))
        until(lambda: "given_up" in stub.begun(), SECONDS)
        worker.terminate()
        worker.await_page("/readyz", "draining", status=503)
        worker.terminate()  # the second one
        assert worker.await_end(SECONDS) == -signal.SIGKILL
        worker.start()
        until(lambda: stub.begun().count("given_up") == 2, SECONDS)
        client.cancel("given-up", "acme")
        client.await_states({"given-up": "cancelled"})


@pytest.mark.slow
def test_readiness_endpoints_follow_a_broker_outage_and_recovery(folder: Path, stub: Stub) -> None:
    broker = running.rabbitmq()
    url = {"TINYMLAAS_AMQP_URL": broker.url}
    with farm(folder / "away", ["stub"], compilers=[stub.folder], **url) as started:
        broker.kill()
        try:
            for process in started.processes():
                process.await_page("/readyz", status=503)
                assert process.get("/healthz")[0] == 200
        finally:
            broker.start()
        started.await_ready()
        with Client(started.environment) as client:
            client.submit("back", stub.order("acme", "back"))
            client.await_states({"back": "done"})


@pytest.mark.slow
def test_farm_up_uses_existing_services_and_stops_immediately(
    ours: RunningFarm, folder: Path, stub: Stub
) -> None:
    names = Names(f"{ours.names.prefix}up.")
    env = ours.environment | {"TINYMLAAS_QUEUE_PREFIX": names.prefix}
    with farm_up(folder / "up", "--pool", "stub=2", variables=env) as up:
        for name in ("TINYMLAAS_AMQP_URL", "TINYMLAAS_S3_BUCKET", "TINYMLAAS_QUEUE_PREFIX"):
            assert up.env[name] == env[name]
        assert {"TINYMLAAS_METRICS_STUB", "TINYMLAAS_METRICS_STUB_2"} < set(up.env)
        with Client(up.env) as client:
            client.submit("endless", stub.order("acme", "endless", milliseconds="600000"))
            up.until(lambda: "endless" in stub.begun())
        processes = family(up.process.pid)
        up.process.send_signal(signal.SIGTERM)
        up.await_said("draining")
        up.process.send_signal(signal.SIGINT)
        assert up.process.wait(SECONDS) == 0
        assert not (up.state / "env").exists()
        up.until(lambda: not alive(processes))
    with connect(ours.amqp_url, "test") as connection:
        delete_topology(connection, topology(["stub", "native", "prepare"], names))


def test_farm_up_without_services_reports_what_is_missing(folder: Path) -> None:
    env = {"PATH": os.environ["PATH"], "HOME": str(folder)}
    done = run("tinymlaas", "farm", "up", "--pool", "tvm", env=env)
    assert done.returncode == 2
    (line,) = done.stderr.splitlines()
    assert "set TINYMLAAS_AMQP_URL and TINYMLAAS_S3_BUCKET" in line


@pytest.mark.slow
def test_deleted_queue_is_recreated(ours: RunningFarm, stub: Stub) -> None:
    with Client(ours.environment) as client:
        client.channel.queue_delete(ours.names.outcome_queue)
        client.channel.queue_delete(ours.names.pool_queue("stub"))
        ours.schedulers[-1].await_page("/readyz", "standby")
        ours.schedulers[-1].await_page("/readyz", "active")
        client.submit("deleted", stub.order("acme", "deleted"))
        client.await_states({"deleted": "done"})


def test_farm_declare_is_idempotent(ours: RunningFarm) -> None:
    for _ in range(2):
        done = run("tinymlaas", "farm", "declare", env=ours.environment)
        assert (done.returncode, done.stderr) == (0, "")
        assert done.stdout.startswith("declared 7 exchanges, ")


def test_farm_declare_reports_conflicts(ours: RunningFarm) -> None:
    env = ours.environment | {"TINYMLAAS_QUEUE_PREFIX": f"{ours.names.prefix}other."}
    name = f"{env['TINYMLAAS_QUEUE_PREFIX']}compile.requests"
    with Client(ours.environment) as client:
        client.channel.queue_declare(name, auto_delete=True)
        done = run("tinymlaas", "farm", "declare", env=env)
        client.channel.queue_delete(name)
        for kind in ("requests", "results", "fleets", "pools", "kills", "dead"):
            client.channel.exchange_delete(f"{env['TINYMLAAS_QUEUE_PREFIX']}tinymlaas.{kind}")
    assert done.returncode == 1
    (line,) = done.stderr.splitlines()
    assert name in line
    assert "delete it when it is empty" in line


def test_a_dry_run_needs_no_broker() -> None:
    env = {"PATH": os.environ["PATH"], "HOME": "/nonexistent", "TINYMLAAS_QUEUE_PREFIX": "p."}
    shown = run("tinymlaas", "farm", "declare", "--dry-run", "--pool", "tvm", env=env)
    assert shown.returncode == 0, shown.stderr
    assert "queue p.pool.tvm: " in shown.stdout
    asked = ("farm", "declare", "--dry-run", "--json", "--pool", "tvm")
    told = json.loads(run("tinymlaas", *asked, env=env).stdout)
    assert told["declared"] is False
    queues = {queue["name"]: queue["arguments"] for queue in told["queues"]}
    assert {"p.compile.requests", "p.pool.tvm", "p.pool.native", "p.pool.prepare"} <= set(queues)
    assert queues["p.pool.tvm"]["x-queue-type"] == "quorum"
