"""Processes and clients of released versions beside today's, with jobs under way.

The old ones are the sources of a commit, from the repository's history, in the environment of
the tests.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from benchmarks.farm_figures.load import metric_total
from tests.integration.farm.jobs.desk import Desk
from tests.support.farm import FarmProcess, RunningFarm, farm, stop
from tests.support.farms.versions.released import (
    BEFORE_FINISHERS,
    BEFORE_MAJORITY_PROBES,
    BEFORE_SIGNED_POOLS,
    released,
)
from tests.support.project.project import ROOT
from tests.support.relay import Relay
from tests.support.stub_compiler import FAST, install, model
from tests.support.waiting import until
from tinymlaas.storage.ledger import read_ledger

SECONDS = 120

CLIENT = """
import json, sys
from pathlib import Path
from tinymlaas import Client
asked = json.loads(sys.argv[1])
with Client() as client:
    for job in asked["jobs"]:
        flags = dict(compiler="stub", name=job.replace("-", "_"), options=asked["options"])
        client.submit(Path(asked["model"]), asked["board"], job_id=job, **flags)
    print("sent", flush=True)
    for job in asked["jobs"]:
        status = client.result(job, 100)
        fetched = client.fetch(job, Path(asked["out"]) / job)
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
    """A folder with the packages as they were released."""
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
        again = both.ask(old, 1)
        again.check()


@pytest.mark.slow
def test_version_without_finishers_works_beside_this_one_in_every_role(tmp_path: Path) -> None:
    stub = install(tmp_path / "stub")
    with (
        released(BEFORE_FINISHERS) as old,
        farm(tmp_path / "farm", ["stub"], compilers=[stub.folder], PYTHONPATH=str(old)) as running,
    ):
        both = Farm(running, tmp_path)

        def start_standby(sources: Path) -> FarmProcess:
            scheduler = running.scheduler(PYTHONPATH=str(sources))
            scheduler.await_page("/readyz", "standby")
            return scheduler

        def serve_both_clients(meanwhile: Callable[[], None] = lambda: None) -> None:
            askers = [both.ask(old, 1), both.ask(ROOT, 1)]
            meanwhile()
            for each in askers:
                each.check()

        def count_results(scheduler: FarmProcess) -> float:
            return metric_total(scheduler, "tinymlaas_finisher_work_total", kind="result")

        first, *old_workers = running.processes()
        upgraded = start_standby(ROOT)
        serve_both_clients(meanwhile=lambda: stop([first]))

        # An old standby takes no work, so the active scheduler does it.
        running.await_ready()
        old_standby = start_standby(old)
        before = count_results(upgraded)
        serve_both_clients()
        assert count_results(upgraded) == before + 2

        # A new standby delivers the modules of old and new workers.
        finisher = start_standby(ROOT)
        until(lambda: metric_total(upgraded, "tinymlaas_scheduler_finishers") == 1)
        serve_both_clients()
        for pool in ("stub", "prepare"):
            running.worker(pool, PYTHONPATH=str(ROOT)).await_page("/readyz")
        serve_both_clients(meanwhile=lambda: stop(old_workers))
        assert count_results(finisher) == 4

        # RabbitMQ gives the lock to the standby that has waited longest.
        serve_both_clients(meanwhile=lambda: stop([upgraded]))
        running.await_ready()
        assert old_standby.get("/readyz")[1].startswith("active")
        ledger = partial(read_ledger, running.store, "default")
        until(lambda: sum(month.jobs for month in ledger().months.values()) == 10)


@pytest.mark.slow
@pytest.mark.parametrize("client", ["old", "new"])
@pytest.mark.parametrize("scheduler", ["old", "new"])
@pytest.mark.parametrize("worker", ["old", "new"])
def test_every_mix_of_old_and_new_versions_completes_jobs(
    old: Path, tmp_path: Path, client: str, scheduler: str, worker: str
) -> None:
    sources = {"old": old, "new": ROOT}
    stub = install(tmp_path / "stub")
    pythonpath = str(sources[worker])
    folder = tmp_path / "farm"
    with farm(folder, ["stub"], compilers=[stub.folder], PYTHONPATH=pythonpath) as running:
        if scheduler != worker:
            first = running.schedulers.pop()
            running.scheduler(PYTHONPATH=str(sources[scheduler]))
            stop([first])
            running.await_ready()
        Farm(running, tmp_path).ask(sources[client], 4, 100).check()


@pytest.mark.slow
def test_sleeping_pools_are_woken_until_they_have_signed_their_descriptions(tmp_path: Path) -> None:
    stub = install(tmp_path / "stub")
    pools = ("stub", "prepare")
    with (
        released(BEFORE_SIGNED_POOLS) as old,
        farm(tmp_path / "farm", ["stub"], compilers=[stub.folder], PYTHONPATH=str(old)) as running,
        contextlib.closing(Desk(running)) as desk,
    ):
        order = stub.order("a", "same")

        def submit_to_sleeping_farm(sources: Path) -> str:
            stop(running.processes())
            running.scheduler(PYTHONPATH=str(sources))
            running.await_ready()
            return desk.submit(order)

        assert desk.end(desk.submit(order)).state == "done"
        for workers, builds in ((old, 1), (ROOT, 2)):
            job = submit_to_sleeping_farm(ROOT)
            desk.until(lambda: all(desk.count(running.names.pool_queue(x)) for x in pools))
            for pool in pools:
                running.worker(pool, PYTHONPATH=str(workers))
            assert (desk.end(job).state, len(stub.begun())) == ("done", builds)
        for scheduler in (ROOT, old):
            assert desk.end(submit_to_sleeping_farm(scheduler)).state == "done"


@pytest.mark.slow
def test_schedulers_of_two_versions_take_over_when_the_other_loses_the_store(
    tmp_path: Path,
) -> None:
    stub = install(tmp_path / "stub")
    with (
        released(BEFORE_MAJORITY_PROBES) as old,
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
