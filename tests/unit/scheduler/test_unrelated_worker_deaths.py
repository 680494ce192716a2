"""Tests that a task is not blamed for dead workers while workers die for other reasons too."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

import pytest

from tests.support.scheduler.world import Worker, World, request
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.pool_messages import PoolTask
from tinymlaas.scheduler.dispatch.worker_deaths import DEATHS, Death, RecentDeaths, is_guilty

POOLS = {"tvm": 2, "cc": 2}


def named(task: PoolTask) -> str:
    """Return the name of the module that an action builds."""
    return task.work.job.task.name if task.work.kind == "build" else ""


def compiles(name: str) -> Callable[[PoolTask], float]:
    return lambda task: 12.0 if named(task) == name else 0.3


def ends(world: World) -> dict[str, JobState]:
    return {event.data.job_id: event.data.state for event in world.events}


def submit(world: World, name: str, compiler: str = "tvm") -> None:
    world.submit(request("a", name, name=name, compiler=compiler))


def at_it(world: World, name: str) -> Worker | None:
    return next((w for w in world.workers if w.task is not None and named(w.task) == name), None)


def test_unrelated_worker_deaths_after_a_takeover_quarantine_no_job() -> None:
    """From the chaos test with seed 984425: a worker is killed every 3 s, and the scheduler
    first.
    """
    world = World(pools=POOLS, seconds_of=compiles("unlucky"))
    world.beats(300)
    world.kill_scheduler()  # it forgets earlier deaths
    submit(world, "unlucky")
    world.settle()

    def strike(number: int) -> None:
        victim = at_it(world, "unlucky") if number in (0, 2) else None
        idle = [worker for worker in world.workers if worker.task is None]
        world.kill_worker(victim or idle[number % len(idle)])

    for number in range(8):
        world.at(3.0 * number + 0.5, lambda number=number: strike(number))  # type: ignore[misc]
    world.run()
    assert sum(named(task) == "unlucky" for _, _, task in world.started) == DEATHS + 1
    assert ends(world) == {"unlucky": JobState.DONE}


@pytest.mark.wide(every=4)
@pytest.mark.parametrize("seed", range(20))
def test_randomly_killed_workers_quarantine_no_healthy_job(seed: int) -> None:
    """For two minutes a worker is killed every 3 s, every second time a busy one. The scheduler is
    killed too.
    """
    draw = random.Random(seed)
    world = World(pools=POOLS, seconds_of=lambda task: 8.0 if task.pool == "tvm" else 0.4)
    world.beats(1500)

    def strike() -> None:
        busy = [worker for worker in world.workers if worker.task is not None]
        world.kill_worker(draw.choice(busy if busy and draw.random() < 0.5 else world.workers))

    for number in range(40):
        world.at(3.0 * number, strike)
    for _ in range(2):
        world.at(draw.uniform(5, 100), world.kill_scheduler)
    for number in range(60):
        compiler = "tvm" if number % 6 == 0 else "cc"
        at = draw.uniform(0, 66)
        world.at(at, lambda n=number, c=compiler: submit(world, f"j{n}", c))  # type: ignore[misc]
    world.unfinished = lambda: world.now < 1400  # type: ignore[method-assign]
    world.run(until=1500)
    assert Counter(ends(world).values()) == {JobState.DONE: 60}
    assert not world.recompiled


def test_poison_job_is_quarantined_after_two_worker_deaths() -> None:
    world = World(pools=POOLS, deadly=lambda task: named(task) == "bad")
    submit(world, "bad")
    submit(world, "good")
    world.beats(300)
    world.run()
    assert ends(world) == {"bad": JobState.QUARANTINED, "good": JobState.DONE}
    assert sum(named(task) == "bad" for _, _, task in world.started) == DEATHS
    reason = next(e.data.reasons[0] for e in world.events if e.data.job_id == "bad")
    assert reason.endswith("; at that time workers died for no other reason")


def test_several_poison_jobs_are_all_quarantined_promptly() -> None:
    world = World(pools={"tvm": 4}, deadly=lambda task: named(task).startswith("bad"))
    for number in range(8):
        submit(world, f"bad{number}")
    world.beats(2000)
    world.run()
    assert {*ends(world).values()} == {JobState.QUARANTINED}
    begun = Counter(named(task) for _, _, task in world.started)
    assert set(begun.values()) <= {DEATHS, DEATHS + 1}, begun


def test_poison_job_is_quarantined_amid_unrelated_worker_deaths() -> None:
    """It takes longer and costs more workers, but it ends."""
    world = World(pools=POOLS, deadly=lambda task: named(task) == "bad")
    submit(world, "bad")
    world.beats(4000)

    def strike() -> None:
        world.kill_worker(next(worker for worker in world.workers if worker.task is None))

    for number in range(1300):
        world.at(3.0 * number, strike)
    world.run()
    assert ends(world) == {"bad": JobState.QUARANTINED}
    assert sum(named(task) == "bad" for _, _, task in world.started) == 9
    assert 1200 < world.now < 3000


def test_old_unrelated_deaths_do_not_delay_a_quarantine() -> None:
    world = World(pools=POOLS, deadly=lambda task: named(task) == "bad")
    world.beats(1000)
    for number in range(10):
        world.at(3.0 * number, lambda: world.kill_worker(world.workers[0]))
    world.at(400.0, lambda: submit(world, "bad"))
    world.unfinished = lambda: world.now < 500  # type: ignore[method-assign]
    world.run(until=500)
    assert ends(world) == {"bad": JobState.QUARANTINED}
    assert len(world.started) == DEATHS


def test_worker_that_returns_no_longer_counts_as_an_unrelated_death() -> None:
    toll = RecentDeaths()
    for number in range(3):
        toll.add(Death(f"idle{number}", None, 10.0))
    assert toll.count_other_causes("bad", (), 20.0) == 3
    toll.retract_death("idle1")
    assert toll.count_other_causes("bad", (), 20.0) == 2


def test_only_recent_unexplained_deaths_count_as_unrelated() -> None:
    toll = RecentDeaths()
    toll.add(Death("w0", "mine", 1000.0))
    toll.add(Death("w1", "mine", 1010.0))
    toll.add(Death("w2", "long before", 1000.0 - 301.0))
    toll.add(Death("w3", "suspect", 1005.0))
    toll.add(Death("w4", "poison", 1005.0))
    toll.add(Death("w5", "other", 1005.0))
    toll.add(Death("w6", "other", 1006.0))
    toll.add(Death("w7", None, 5000.0))
    toll.forget_caused_by("poison")
    assert toll.count_other_causes("mine", {"suspect", "mine"}, 6000.0) == 2  # "other" once, and w7
    assert is_guilty(DEATHS + 2, 1, 2)
    assert not is_guilty(DEATHS + 1, 1, 2)
    assert is_guilty(0, 8, 100), "it has been tried often enough"
