"""Jobs for several boards of one core that arrive together, in the simulated farm."""

from __future__ import annotations

import random
from typing import Any

import pytest

from tests.support.scheduler.world import World, board, request
from tinymlaas.contract.job.client_messages import JobName, JobState
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.contract.job.pool_messages import TaskStatus


def submit(world: World, number: int, model: str = "m", **changes: Any) -> None:
    """Send a job for a board whose RAM depends on `number`."""
    flash, ram = board("board").memory
    memory = (flash, ram.model_copy(update={"length": ram.length + 1024 * number}))
    device = board("board").model_copy(update={"memory": memory, **changes})
    world.submit(request("a", f"job-{number}", model, board=None, device=device))


def start_times(world: World) -> list[float]:
    return [time for time, _, _ in world.started]


def four_boards() -> World:
    world = World(pools={"cc": 4})
    for number in range(4):
        submit(world, number)
    world.settle()
    return world


def test_one_board_is_built_first_and_then_the_others_side_by_side() -> None:
    world = four_boards()
    world.run()
    assert start_times(world) == [0, 1, 1, 1]
    assert [event.data.state for event in world.events] == [JobState.DONE] * 4


@pytest.mark.parametrize("change", [{"model": "another"}, {"dsp": True}])
def test_builds_that_share_nothing_pass_those_that_are_held_back(change: dict[str, Any]) -> None:
    world = four_boards()
    submit(world, 4, **change)
    world.run()
    assert start_times(world) == [0, 0, 1, 1, 1]


@pytest.mark.parametrize("status", [TaskStatus.FAILED, TaskStatus.RETRY])
def test_held_builds_start_as_soon_as_the_first_has_failed(status: TaskStatus) -> None:
    world = four_boards()
    world.end(world.workers[0], status, reasons=("no",))
    world.settle()
    assert start_times(world) == [0, 0, 0, 0]


@pytest.mark.parametrize(("tenant", "priority"), [("b", 0), ("a", 9)])
def test_many_held_builds_do_not_keep_others_from_their_turn(tenant: str, priority: int) -> None:
    world = World(pools={"cc": 2})
    for number in range(40):
        submit(world, number)
    world.at(1.5, lambda: world.submit(request(tenant, "late", "another", priority=priority)))
    world.run()
    assert [event.data.job_id for event in world.events].index("late") <= 4
    assert max(start_times(world)) == 20  # no worker was idle, and no build was held twice


def test_held_builds_stay_ahead_of_their_tenants_later_jobs() -> None:
    world = World(pools={"cc": 2})
    for number in range(10):
        submit(world, number)
    for number in range(10, 20):
        submit(world, number, f"model {number}")
    world.run()
    order = [0, 10, *range(1, 10), *range(11, 20)]
    assert [event.data.job_id for event in world.events] == [f"job-{each}" for each in order]


@pytest.mark.parametrize("seed", range(20))
def test_every_job_ends_whatever_is_killed_or_cancelled(seed: int) -> None:
    pick = random.Random(seed)
    world = World(pools={"cc": 3}, seconds_of=lambda _: pick.uniform(0.5, 3))
    world.beats(300, every=1)

    def cancel() -> None:
        name = JobName(tenant="a", job_id=f"job-{pick.randrange(8)}")
        world.core.cancel(name, AckToken("control", world.epoch, 0))

    for number in range(8):
        submit(world, number, pick.choice("mn"))
    accidents = (cancel, world.kill_scheduler, lambda: world.kill_worker(world.workers[0]))
    for accident in pick.choices(accidents, k=3):
        world.at(pick.uniform(0, 5), accident)
    world.run()
    assert len(world.records) == 8
    assert not world.unfinished()
    assert not world.recompiled
