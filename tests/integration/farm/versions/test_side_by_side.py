"""Processes and clients of the last release beside today's, with jobs under way.

The old ones are the sources of a commit, from the repository's history, in the environment of
the tests.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from tests.integration.farm.jobs.desk import Desk
from tests.support.cli.runner import Cli
from tests.support.cli.tones import BOARD, QUICK, write_tones
from tests.support.farm import RunningFarm, farm, stop
from tests.support.farms.measuring.load import metric_total
from tests.support.farms.versions.released import released
from tests.support.project.project import ROOT
from tests.support.relay import Relay
from tests.support.stub_compiler import FAST, install, model
from tests.support.waiting import until
from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.contract.wire import parse_stored
from tinymlaas.storage import keys
from tinymlaas.storage.ledger import read_ledger

SECONDS = 120
RELEASE_0_6 = "58d50336e"

CLIENT = """
import json, sys
from pathlib import Path
from tinymlaas import Client
asked = json.loads(sys.argv[1])
with Client() as client:
    for job in asked["jobs"]:
        flags = dict(compiler="stub", name=job.replace("-", "_"), options=asked["options"])
        flags["labels"] = {"job": job}
        client.submit(Path(asked["model"]), asked["board"], job_id=job, **flags)
    print("sent", flush=True)
    for job in asked["jobs"]:
        status = client.result(job, 100)
        fetched = client.fetch(job, Path(asked["out"]) / job)
        assert status.labels == {"job": job}
        print(json.dumps([job, status.status, Path(fetched.module).exists(), status.reasons]))
"""


@dataclass
class Asker:
    """A client that waits for its jobs."""

    jobs: list[str]
    process: subprocess.Popen[str]

    def check(self) -> None:
        said, wrong = self.process.communicate(timeout=SECONDS)
        assert self.process.returncode == 0, wrong[-2000:]
        ends = [json.loads(line) for line in said.splitlines() if line != "sent"]
        assert ends == [[job, "done", True, []] for job in self.jobs]


@pytest.fixture(scope="module")
def old() -> Iterator[Path]:
    """A folder with the packages of the last release."""
    with released() as folder:
        yield folder


class Farm:
    """A farm whose parts are of either version."""

    def __init__(self, running: RunningFarm, folder: Path) -> None:
        self.running = running
        self.folder = folder
        self.numbers = itertools.count()
        (folder / "model.onnx").write_bytes(model())

    def ask(self, sources: Path, jobs: int, milliseconds: int = 1000) -> Asker:
        """Have a client send `jobs` jobs; return once RabbitMQ has them."""
        names = [f"job-{next(self.numbers)}" for _ in range(jobs)]
        asked = {
            "jobs": names,
            "board": FAST,
            "model": str(self.folder / "model.onnx"),
            "options": {"does": "work", "milliseconds": str(milliseconds)},
            "out": str(self.folder / "out"),
        }
        environment = {**self.running.environment, "PYTHONPATH": str(sources)}
        process = subprocess.Popen(
            [sys.executable, "-c", CLIENT, json.dumps(asked)],
            env=environment,
            cwd=self.folder,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        assert process.stdout is not None
        assert process.stdout.readline() == "sent\n", process.communicate()[1][-2000:]
        return Asker(names, process)


def test_farm_is_upgraded_and_rolled_back_with_jobs_running(old: Path, tmp_path: Path) -> None:
    stub = install(tmp_path / "stub")
    former = {"PYTHONPATH": str(old)}
    with farm(tmp_path / "farm", ["stub"], compilers=[stub.folder], **former) as running:
        both = Farm(running, tmp_path)
        asked = [both.ask(old, 3), both.ask(ROOT, 3)]
        first = running.schedulers[0]
        running.scheduler(PYTHONPATH=str(ROOT)).await_page("/readyz", "standby")
        stop([first])
        running.schedulers.remove(first)
        running.await_ready()
        asked += [both.ask(old, 2), both.ask(ROOT, 2)]
        before = running.processes()[1:]
        for pool in ("stub", "prepare"):
            running.worker(pool, PYTHONPATH=str(ROOT)).await_page("/readyz")
        stop(before)
        asked += [both.ask(old, 2), both.ask(ROOT, 2)]
        for each in asked:
            each.check()
        # The former scheduler finds what the new one has left.
        stop(running.schedulers)
        running.schedulers.clear()
        running.scheduler(PYTHONPATH=str(old))
        running.await_ready()
        for each in [both.ask(old, 1), both.ask(ROOT, 1)]:
            each.check()


@pytest.mark.slow
@pytest.mark.parametrize("is_active_old", [False, True])
def test_a_standby_finishes_jobs_for_a_scheduler_of_the_other_release(
    old: Path, tmp_path: Path, is_active_old: bool
) -> None:
    stub = install(tmp_path / "stub")
    active_sources, standby_sources = (old, ROOT) if is_active_old else (ROOT, old)
    with farm(
        tmp_path / "farm", ["stub"], compilers=[stub.folder], PYTHONPATH=str(active_sources)
    ) as running:
        (active,) = running.schedulers
        standby = running.scheduler(PYTHONPATH=str(standby_sources))
        until(lambda: metric_total(active, "tinymlaas_scheduler_finishers") == 1)
        both = Farm(running, tmp_path)
        for asker in [both.ask(old, 1), both.ask(ROOT, 1)]:
            asker.check()
        assert metric_total(standby, "tinymlaas_finisher_work_total", kind="result") == 2
        ledger = partial(read_ledger, running.store, "default")
        until(lambda: sum(month.jobs for month in ledger().months.values()) == 2)


@pytest.mark.slow
def test_the_queued_requests_of_a_stopped_farm_of_0_6_end_after_the_upgrade(tmp_path: Path) -> None:
    stub = install(tmp_path / "stub")
    with (
        released(RELEASE_0_6) as old,
        farm(tmp_path / "farm", ["stub"], compilers=[stub.folder], PYTHONPATH=str(old)) as running,
    ):
        both = Farm(running, tmp_path)
        interrupted = both.ask(old, 3, milliseconds=3000)
        until(stub.begun)
        stop(running.processes())
        unread = both.ask(old, 2)
        running.scheduler(PYTHONPATH=str(ROOT))
        for pool in ("stub", "prepare"):
            running.worker(pool, PYTHONPATH=str(ROOT))
        for asker in (interrupted, unread):
            asker.process.kill()
            asker.process.communicate()
        running.await_ready()
        with contextlib.closing(Desk(running)) as desk:
            store = running.store
            records = [keys.job_result("default", job) for job in interrupted.jobs + unread.jobs]
            until(lambda: all(map(store.head, records)), SECONDS)
            ends = [parse_stored(store.get(record), JobEnded).data for record in records]
            assert all((end.state, end.labels) == ("done", {"job": end.job_id}) for end in ends)
            assert desk.count(running.names.dead_letters) == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_scheduler_old", [False, True])
def test_real_jobs_pass_between_a_scheduler_and_workers_of_two_releases(
    old: Path, tmp_path: Path, cli: Cli, is_scheduler_old: bool
) -> None:
    """The stub's jobs have few of the fields that tasks and results can have."""
    scheduler_sources, worker_sources = (old, ROOT) if is_scheduler_old else (ROOT, old)
    token = "t" * 32
    variables = {
        "TINYMLAAS_API_TOKENS": f"default={token}",
        "TINYMLAAS_KEYRING": str(tmp_path / "farm/keys/keyring.json"),
        "PYTHONPATH": str(worker_sources),
    }
    with farm(tmp_path / "farm", ["native"], **variables) as running:
        stop([running.schedulers.pop()])
        running.scheduler(PYTHONPATH=str(scheduler_sources))
        running.await_ready()
        digits = ROOT / "examples/digits"
        job = ("compile", digits / "digits.onnx", "--board", BOARD, "--first")
        job += ("--calibration", digits / "calibration_digits.npz")
        job += ("--data", digits / "test_digits.npz")
        write_tones(cli.home)
        commands = (
            (*job, "--limit", "recall=50%", "--max-loss", "5%"),
            ("train", "tones.npz", *QUICK, "--first"),
        )
        user = {"TINYMLAAS_API_URL": running.schedulers[0].url, "TINYMLAAS_API_TOKEN": token}
        for number, command in enumerate(commands):
            # The client is of the release that the scheduler is not.
            options = ("-o", str(number), "--json")
            process = cli(*command, *options, PYTHONPATH=str(worker_sources), **user)
            assert process.status == 0, process.err
            assert process.json["candidates"][process.json["chosen"]]["cycles"] > 0
        with contextlib.closing(Desk(running)) as desk:
            names = running.names
            queues = (names.dead_letters, *map(names.pool_dead_queue, ("native", "prepare")))
            assert [*map(desk.count, queues)] == [0, 0, 0]


@pytest.mark.slow
def test_schedulers_of_two_versions_take_over_when_the_other_loses_the_store(
    old: Path,
    tmp_path: Path,
) -> None:
    stub = install(tmp_path / "stub")
    with (
        farm(
            tmp_path / "farm", ["stub"], compilers=[stub.folder], schedulers=0, workers=0
        ) as running,
        contextlib.ExitStack() as stack,
    ):
        relays = []
        for sources, pool in ((ROOT, "prepare"), (old, "stub")):
            relay = stack.enter_context(Relay(running.environment["TINYMLAAS_S3_ENDPOINT"]))
            relays.append(relay)
            running.scheduler(PYTHONPATH=str(sources), TINYMLAAS_S3_ENDPOINT=relay.url)
            running.worker(pool, PYTHONPATH=str(sources))
            running.await_ready()
        stack.callback(stop, running.processes())
        desk = stack.enter_context(contextlib.closing(Desk(running)))
        desk.end(desk.submit(stub.order("a", "first")))  # a finisher does all for a new model
        for number, relay in enumerate(relays):
            relay.cut("resets")
            assert desk.end(desk.submit(stub.order("a", f"m{number}"))).state == "done"
            relay.mend()
            running.schedulers[number].await_page("/readyz", "standby")
