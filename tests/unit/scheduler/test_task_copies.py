"""Tasks that run twice, and tasks that seem lost."""

from __future__ import annotations

import pytest

from tests.support.scheduler.outages import slow, wait
from tests.support.scheduler.world import World, request
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.pool_messages import TaskEnd, TaskStatus


@pytest.fixture
def world() -> World:
    """Return a farm whose first worker has been building for a while."""
    made = slow(World(pools={"cc": 2}))
    made.submit(request("a", "1"))
    wait(made, 5)
    return made


def deliver_again(world: World) -> None:
    world.queues["cc"].append((world.workers[0].task, 1))
    world.dispatch()
    assert list_busy(world) == ["cc-0", "cc-1"]


def list_busy(world: World) -> list[str]:
    return [worker.name for worker in world.workers if worker.task]


def test_the_later_of_two_copies_is_stopped(world: World) -> None:
    deliver_again(world)
    wait(world, 60)
    assert list_busy(world) == ["cc-0"]
    assert len(world.started) == 2
    assert world.meter.counts["doubled"] == 1


def report_third_delivery(world: World) -> None:
    task = world.workers[0].task
    third_delivery = TaskEnd(
        task_id=task.task_id,
        action=task.action,
        pool="cc",
        worker="cc-2",
        status=TaskStatus.SUSPECT,
    )
    world.core.on_task_ended(third_delivery)


def test_repeated_reports_of_one_suspect_task_do_not_quarantine_it(world: World) -> None:
    for _ in range(10):
        report_third_delivery(world)
    wait(world, 60)
    assert not world.events
    assert list_busy(world) == ["cc-0"]


def test_the_later_copy_is_stopped_while_their_task_is_suspect(world: World) -> None:
    deliver_again(world)
    report_third_delivery(world)
    world.now += 2
    wait(world, 5)
    assert list_busy(world) == ["cc-0"]


def test_a_copy_that_outlives_its_job_is_stopped(world: World) -> None:
    deliver_again(world)
    world._done(world.workers[0])
    wait(world, 1)
    assert not list_busy(world)
    assert world.meter.counts["doubled"] == 1


def test_the_copy_of_a_dead_workers_task_goes_on(world: World) -> None:
    deliver_again(world)
    del world.workers[0]
    wait(world, 60)
    assert list_busy(world) == ["cc-1"]
    assert len(world.started) == 2
    assert not world.meter.counts["doubled"]


def test_a_task_is_sent_again_if_the_kept_copy_dies(world: World) -> None:
    deliver_again(world)
    wait(world, 5)
    del world.workers[0]
    wait(world, 25)
    assert list_busy(world) == ["cc-1"]
    assert world.meter.counts["lost"] == 1


def test_a_lost_task_that_turns_up_does_not_run_beside_its_successor(world: World) -> None:
    silent = world.workers.pop(0)
    wait(world, 25)
    world.workers.insert(0, silent)
    wait(world, 60)
    assert list_busy(world) == ["cc-1"]
    assert len(world.started) == 2


def test_a_task_that_only_waits_in_the_queue_never_fails_its_job() -> None:
    world = World()
    world.dispatch = lambda: None  # type: ignore[method-assign]
    world.submit(request("a", "1"))
    wait(world, 3600, step=10)
    assert not world.events
    assert len(world.queues["cc"]) < 40
    del world.dispatch
    world.dispatch()
    world.run()
    assert [event.data.state for event in world.events] == [JobState.DONE]
