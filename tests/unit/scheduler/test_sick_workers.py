"""A task that fails by its machine reaches another worker, and one that fails everywhere ends."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from tests.support.scheduler.outages import standing, wait
from tests.support.scheduler.world import SERVICE, Worker, World, request
from tinymlaas.contract.errors import MachineFault, ToolNotInstalled
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.faults import Cause, Fault
from tinymlaas.contract.job.pool_messages import TaskStatus, WorkerStanding
from tinymlaas.farm.web.status.views import overview_values
from tinymlaas.scheduler.farm_status import farm_overview

KILLED = (TaskStatus.RETRY, MachineFault("cc1 was killed by SIGKILL").reasons)
NO_TOOL = (TaskStatus.FAILED, ToolNotInstalled("avr-gcc is not installed").reasons)


@dataclass
class SickWorld(World):
    """The `sick` workers end each task at once with `failure`, and their checks find nothing."""

    sick: tuple[str, ...] = ()
    failure: tuple[TaskStatus, tuple[str, ...]] = KILLED
    failures: int = 0

    def _start(self, worker: Worker) -> None:
        # RabbitMQ serves idle consumers in turn.
        self.workers = [*(each for each in self.workers if each is not worker), worker]
        if worker.name not in self.sick:
            super()._start(worker)
            return
        self.failures += 1
        status, reasons = self.failure
        self.at(self.now + 0.3, lambda: self.end(worker, status, reasons=reasons))


def run_jobs(world: World, count: int) -> list[JobState]:
    for number in range(count):
        world.submit(request("a", str(number), name=f"m{number}"))
    world.beats(2000, 1)
    world.run()
    return [event.data.state for event in world.events]


@pytest.mark.parametrize("failure", [KILLED, NO_TOOL])
def test_a_worker_that_fails_fast_does_not_use_up_the_retries(failure) -> None:
    world = SickWorld(pools={"cc": 3}, seconds_of=lambda _: 20.0, sick=("cc-0",), failure=failure)
    assert run_jobs(world, 10) == [JobState.DONE] * 10
    assert world.failures > 30


@pytest.mark.parametrize(
    ("failure", "workers", "tries"),
    [(KILLED, 1, 6), (KILLED, 9, 6), (NO_TOOL, 1, 1), (NO_TOOL, 9, 3)],
)
def test_a_task_that_fails_on_every_worker_fails_its_job(failure, workers: int, tries: int) -> None:
    names = tuple(f"cc-{number}" for number in range(workers))
    world = SickWorld(pools={"cc": workers}, sick=names, failure=failure)
    assert (run_jobs(world, 1), world.failures) == ([JobState.FAILED], tries)


def test_jobs_and_the_status_page_say_why_a_worker_is_paused() -> None:
    world = World()
    fault = Fault(cause=Cause.WORKER_DISK, summary="its disk is full")
    world.workers.pop(0)
    world.core.on_heartbeat(
        WorkerStanding(pool="cc", worker="cc-0", service=SERVICE, leaving=True, fault=fault)
    )
    world.submit(request("a", "1"))
    wait(world, 3)
    assert standing(world).waits_for == (fault.waiting_status_text("cc"),)
    assert overview_values(farm_overview(world.core))["faults"] == [
        "Pool cc has 1 paused worker, because its disk is full"
    ]
    wait(world, 20)
    faults = overview_values(farm_overview(world.core))["faults"]
    assert faults == ["Pool cc has no workers, and jobs wait for it"], "the worker is gone"


def test_long_tries_on_one_worker_are_not_repeated_for_free() -> None:
    world = World(pools={"cc": 2}, seconds_of=lambda _: 1e6)  # the first worker gets every try
    world.submit(request("a", "1"))
    for _ in range(6):
        wait(world, 12)
        world.end(world.workers[0], TaskStatus.RETRY, reasons=KILLED[1], seconds=1000.0)
    world.settle()
    assert [event.data.state for event in world.events] == [JobState.FAILED]
