"""A saved cancellation outlasts other tenants' cancellations, but not its job."""

from __future__ import annotations

import random
from collections import deque

import pytest

from tests.support.scheduler.world import World, request
from tinymlaas.contract.job.client_messages import JobName, JobState
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.scheduler.jobs import saved_cancellations

_QUEUE_LENGTH = 40


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    """A farm whose queue of cancellations is short, and drops the oldest as RabbitMQ's does."""
    monkeypatch.setattr(saved_cancellations, "MAX_CANCELLATIONS", _QUEUE_LENGTH)
    monkeypatch.setattr(saved_cancellations, "RESERVED_CANCELLATIONS", _QUEUE_LENGTH // 2)
    world = World()
    world.saved_cancellations = deque(maxlen=_QUEUE_LENGTH)
    return world


def cancel(world: World, tenant: str, job_id: str) -> int:
    """Cancel a job, and return how many messages that has written to the queue."""
    world.core.cancel(JobName(tenant=tenant, job_id=job_id), AckToken("control", world.epoch, -1))
    effects = world.core.drain_effects()
    for effect in effects:
        world._do(effect)
    return len(effects)


def run_job(world: World, tenant: str, job_id: str) -> JobState:
    world.submit(request(tenant, job_id))
    world.run()
    return world.records[tenant, job_id].data.state


@pytest.mark.parametrize("restarts_first", [False, True])
def test_a_used_cancellation_spares_a_new_job_of_the_same_id(
    world: World, restarts_first: bool
) -> None:
    cancel(world, "a", "1")
    if restarts_first:
        world.kill_scheduler()
    assert run_job(world, "a", "1") is JobState.CANCELLED
    del world.records["a", "1"]
    world.kill_scheduler()
    assert run_job(world, "a", "1") is JobState.DONE


def test_a_new_job_of_the_same_id_can_be_cancelled_before_it_arrives(world: World) -> None:
    for _ in range(2):
        cancel(world, "a", "1")
        world.kill_scheduler()
        assert run_job(world, "a", "1") is JobState.CANCELLED
        del world.records["a", "1"]
        world.kill_scheduler()


def test_a_cancellation_of_a_finished_job_spares_a_new_one_of_the_same_id(world: World) -> None:
    run_job(world, "a", "1")
    cancel(world, "a", "1")
    del world.records["a", "1"]
    assert run_job(world, "a", "1") is JobState.DONE


@pytest.mark.parametrize("distinct_ids", [1, 1000])
@pytest.mark.parametrize("seed", range(3))
def test_a_flood_of_one_tenant_leaves_the_others_their_cancellations(
    world: World, distinct_ids: int, seed: int
) -> None:
    rng = random.Random(seed)
    sparing = [(tenant, str(number)) for tenant in "ab" for number in range(6)]
    flood = [("z", str(number % distinct_ids)) for number in range(10 * _QUEUE_LENGTH)]
    keys = flood.copy()
    for key in sparing:
        keys.insert(rng.randrange(len(keys) // 2), key)
    writes = 0
    for key in keys:
        writes += cancel(world, *key)
        if rng.random() < 0.02 * seed:
            world.kill_scheduler()
            world.settle()
    assert writes <= 2 * len(keys)
    if seed:
        world.kill_scheduler()
    for key in (*sparing, flood[-1]):
        assert run_job(world, *key) is JobState.CANCELLED


def test_a_tenant_beyond_its_share_keeps_its_latest_cancellations(world: World) -> None:
    for number in range(_QUEUE_LENGTH + 1):
        cancel(world, "z", str(number))
    assert run_job(world, "z", "0") is JobState.DONE
    assert run_job(world, "z", "1") is JobState.CANCELLED
