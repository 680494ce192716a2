"""Pools whose workers have two versions, as during a rolling update."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler.facts import compiler
from tests.support.scheduler.world import SERVICE, Worker, World, ended, request
from tests.unit.scheduler.updating_farm import NEW, Updating
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, TaskStatus
from tinymlaas.scheduler.dispatch.messages import WAKE_ACTION
from tinymlaas.scheduler.jobs.admission import Policy


def updating(old: int, new: int, **more: Any) -> Updating:
    world = Updating(pools={"cc": old + new, PREPARE_POOL: old + new}, **more)
    for worker in world.workers:
        worker.service = NEW if int(worker.name.rpartition("-")[2]) >= old else SERVICE
    world.beat()
    world.beats(3000, every=1)
    return world


@pytest.mark.parametrize("jobs", [1, 20])
@pytest.mark.parametrize(("old", "new"), [(1, 1), (5, 1), (1, 5), (3, 3)])
def test_rolling_update_fails_no_job_and_builds_nothing_twice(
    old: int, new: int, jobs: int
) -> None:
    world = updating(
        old,
        new,
        policy=Policy(retries=0),
        inspected=False,
        described=lambda name: compiler(name, kernels=("a", "b", "c")),
    )
    for number in range(jobs):
        world.submit(request("a", str(number), model=f"model {number}"))
    world.run()
    assert [event.data.state for event in world.events] == [JobState.DONE] * jobs
    assert sum(world.compiled.values()) == 3 * jobs
    assert world.refusals > 0
    assert len(world.core.actions) == 0


def test_a_worker_that_is_busy_with_another_job_is_not_waited_for_long() -> None:
    world = updating(1, 1, seconds_of=lambda task: 600.0)
    world.submit(request("a", "1", model="one"))
    world.submit(request("a", "2", model="two"))
    world.run()
    assert [event.data.state for event in world.events] == [JobState.DONE] * 2
    assert [when < 30 for when, _, _ in world.started] == [True, True]


def test_a_worker_that_is_busy_with_the_same_job_is_waited_for() -> None:
    world = updating(
        1,
        1,
        seconds_of=lambda task: 100.0,
        described=lambda name: compiler(name, kernels=("a", "b")),
    )
    world.submit(request("a", "1"))
    assert ended(world)[0].state is JobState.DONE
    assert len(world.started) == 2
    assert 50 < world.refusals < 110  # about one in each second


def test_a_job_is_planned_again_when_the_last_worker_of_its_version_leaves() -> None:
    world = updating(1, 1)
    world.deaf = "cc-1"
    world.submit(request("a", "1"))
    world.run(until=3)
    assert not world.started
    (leaving,) = [each for each in world.workers if each.name == world.deaf]
    world.workers.remove(leaving)
    world._hello(leaving, leaving=True)
    assert ended(world)[0].state is JobState.DONE
    assert world.now < 7
    assert [task.service for _, _, task in world.started] == [SERVICE]


def test_a_draining_worker_is_not_waited_for_long() -> None:
    world = updating(1, 1)
    world.deaf = "cc-1"
    world.submit(request("a", "1"))
    assert ended(world)[0].state is JobState.DONE
    assert world.now < 30


def test_another_build_of_the_compiler_counts_as_another_version() -> None:
    world = World(pools={"cc": 2}, seconds_of=lambda task: 1e9)
    world.submit(request("a", "1"))
    world.settle()
    world.described = lambda name: compiler(name).model_copy(update={"build": "another"})
    world.beat()
    world.end(world.workers[0], TaskStatus.STALE)
    world.settle()
    assert world.started[-1][2].work.build == "another"


class Unreadable(Updating):
    """Workers of another release set each task aside unanswered, as if it had an unknown field."""

    def _start(self, worker: Worker) -> None:
        assert worker.task is not None
        if worker.service == SERVICE or worker.task.action == WAKE_ACTION:
            super()._start(worker)
        else:
            worker.task = None
            self._hello(worker)


def test_a_task_that_another_release_cannot_read_waits_for_the_upgrade() -> None:
    world = Unreadable(pools={"cc": 2})
    pool = [worker for worker in world.workers if worker.pool == "cc"]
    for worker in pool:
        worker.service = "the last release"
    world.beat()
    world.beats(3000)
    world.submit(request("a", "1"))
    world.run(until=1500)
    assert not world.events
    for worker in pool:
        worker.service = SERVICE
    world.run()
    assert [event.data.state for event in world.events] == [JobState.DONE]
