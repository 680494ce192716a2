"""Long tasks beside short ones in the pool `prepare`, in the simulated farm."""

from __future__ import annotations

import random

import pytest

from tests.support.scheduler.compressing_farm import lossy
from tests.support.scheduler.world import request
from tests.unit.scheduler.lanes_farm import LONG, Lanes, is_long, lanes
from tests.unit.scheduler.updating_farm import NEW, Updating
from tinymlaas.contract.job.client_messages import JobName, JobState
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.contract.job.order import Payload
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.scheduler.dispatch.lanes import LONG_TURN_SECONDS


def assert_all_done(farm: Lanes, jobs: int) -> None:
    farm.run()
    assert [event.data.state for event in farm.events] == [JobState.DONE] * jobs
    assert len(farm.core.actions) == 0


@pytest.mark.parametrize("workers", [2, 3, 5])
def test_a_new_model_takes_its_usual_time_while_five_compressions_are_queued(workers: int) -> None:
    farm = lanes(workers)
    usual = farm.time_new_model("first")
    farm.compress(5)
    assert len(farm.compressing()) == workers - 1
    assert farm.time_new_model() == usual
    assert_all_done(farm, 7)


def test_a_single_worker_serves_both_lanes_and_short_tasks_wait_for_one_long_task_only() -> None:
    farm = lanes(1)
    farm.compress(5)
    assert len(farm.compressing()) == 1
    assert LONG / 2 < farm.time_new_model() < LONG
    assert_all_done(farm, 6)


@pytest.mark.parametrize("workers", [1, 2])
def test_a_flood_of_short_tasks_does_not_starve_a_long_one(workers: int) -> None:
    farm = lanes(workers)
    farm.submit(lossy("long", 5000))
    for number in range(400):
        samples = {"samples": Payload.of(b"samples", "b")}
        farm.submit(request("b", str(number), model=str(number), calibration=samples))
    farm.run(until=4 * LONG_TURN_SECONDS)
    assert farm.compressing()
    assert len(farm.events) < 400


def test_a_pool_that_scales_from_zero_keeps_its_second_worker_for_short_tasks() -> None:
    farm = lanes(0)
    farm.compress(3)
    assert len(farm.queues[PREPARE_POOL]) == 1  # for the autoscaler to see
    farm.add_worker()
    farm.run(until=farm.now + 60)
    farm.add_worker()
    farm.run(until=farm.now + 60)
    assert len(farm.compressing()) == 1
    assert farm.time_new_model() < 5
    assert_all_done(farm, 4)


@pytest.mark.parametrize("busy", [False, True])
def test_a_worker_that_has_died_unnoticed_does_not_count_as_the_spare_one(busy: bool) -> None:
    farm = lanes(2)
    farm.compress(3)
    (victim,) = (w for w in farm.workers if w.pool == PREPARE_POOL and is_long(w.task) == busy)
    farm.kill_worker(victim)
    farm.run(until=farm.now + 40)
    assert len(farm.compressing()) == 1


def test_a_scheduler_that_takes_over_leaves_the_spare_worker_alone() -> None:
    farm = lanes(2)
    farm.compress(3)
    farm.unacked = dict(reversed(farm.unacked.items()))  # the running one is planned last
    farm.kill_scheduler()
    for _ in range(40):
        farm.run(until=farm._agenda[0][0])
        assert len(farm.compressing()) <= 1
    assert_all_done(farm, 3)


class UpdatingLanes(Lanes, Updating):
    """Workers also refuse tasks of another version."""


def test_an_old_worker_that_drains_on_a_long_task_delays_no_new_model() -> None:
    farm = UpdatingLanes(pools={"cc": 1, PREPARE_POOL: 1})
    usual = farm.time_new_model("first")
    farm.compress(1)
    (old,) = farm.compressing()
    farm.add_worker(service=NEW)
    for number in range(5):
        farm.run(until=farm.now + 2)
        farm._hello(old)
        assert farm.time_new_model(f"small-{number}") == usual
    assert farm.refusals == 0


@pytest.mark.parametrize("seed", range(6))
def test_long_tasks_never_have_all_workers_whatever_is_sent_and_cancelled(seed: int) -> None:
    rng = random.Random(seed)
    workers = rng.randint(2, 4)
    farm = lanes(workers)
    for number in range(20):
        if rng.random() < 0.5:
            farm.submit(lossy(str(number), 5000, model=str(rng.randrange(6))))
        else:
            farm.submit(request("a", str(number), model=str(number)))
        if rng.random() < 0.2:
            name = JobName(tenant="a", job_id=str(rng.randint(0, number)))
            farm.core.cancel(name, AckToken("control", 0, 0))
        for _ in range(rng.randrange(12)):
            if farm.unfinished():
                farm.run(until=farm._agenda[0][0])
            assert len(farm.compressing()) < workers
    farm.run()
    assert {event.data.state for event in farm.events} <= {JobState.DONE, JobState.CANCELLED}
    assert len(farm.events) == 20
