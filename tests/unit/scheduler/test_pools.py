"""Tests jobs whose pool has never had a worker: how long they wait, and what they report."""

from __future__ import annotations

import pytest

from tests.support.scheduler.facts import compiler
from tests.support.scheduler.world import SERVICE, Worker, World, request
from tinymlaas.contract.job.client_messages import JobName, JobState
from tinymlaas.contract.job.delivery import Reply
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, PoolDescription, WorkerStanding
from tinymlaas.scheduler.dispatch.messages import WAKE_ACTION
from tinymlaas.scheduler.jobs.admission import Policy


class Away(World):
    """A farm that expects a pool ``late``, which has never had a worker."""

    def kill_scheduler(self) -> None:
        pools, self.pools = self.pools, {**self.pools, "late": 0}
        super().kill_scheduler()
        self.pools = pools


def standing(world: World, job: str):
    world.core.answer_status_query(JobName(tenant="a", job_id=job), Reply("reply.me"))
    world.settle()
    return world.replies[-1][1].data


def test_a_named_compiler_needs_no_other_pool() -> None:
    world = Away()
    world.submit(request("a", "named", compiler="cc"))
    world.submit(request("a", "all"))
    world.run(until=5)
    assert {event.data.job_id for event in world.events} == {"named"}
    told = standing(world, "all")
    assert told.state is JobState.PLANNING
    assert told.waits_for[0].startswith("pool late")


def test_job_waits_for_missing_pools_and_then_names_them() -> None:
    world = Away(policy=Policy(pool_seconds=30))
    world.submit(request("a", "1"))
    world.beats(60)
    world.run(until=29)
    assert not world.events
    world.run()
    (event,) = world.events
    assert event.data.state is JobState.DONE
    assert event.data.result is not None
    away = event.data.result.candidates[-1]
    assert away.compiler == "late"
    assert away.reasons[0].startswith("pool late has never had a worker")
    world.submit(request("a", "2", name="second"))
    before = world.now
    world.run()
    assert len(world.events) == 2
    assert world.now - before < 5, "it is waited for once, not by every job"


def test_job_whose_only_pool_is_missing_fails_instead_of_being_rejected() -> None:
    world = Away(pools={}, policy=Policy(pool_seconds=3))
    world.submit(request("a", "1"))
    world.beats(20)
    world.run()
    (event,) = world.events
    assert event.data.state is JobState.FAILED
    assert event.data.reasons[0].startswith("pool late has never had a worker")


def test_job_waits_for_an_explicitly_named_pool() -> None:
    world = Away()
    world.submit(request("a", "1", compiler="late"))
    world.beats(300)
    world.run(until=200)
    assert not world.events
    assert {task.action for task, _ in world.queues.pop("late")} == {WAKE_ACTION}
    hello(world)
    world.run(until=201)
    ((task, _),) = world.queues["late"]
    assert task.pool == "late"


def hello(world: World) -> None:
    world.core.on_heartbeat(
        WorkerStanding(pool="late", worker="late-0", service=SERVICE, description=compiler("late"))
    )


def test_a_pool_that_was_known_once_is_planned_for_while_it_has_no_worker() -> None:
    world = Away()
    hello(world)
    world.settle()
    assert world.told["late"].description == compiler("late")
    world.kill_scheduler()
    world.submit(request("a", "1"))
    world.run(until=1)
    assert world.core.unfinished.count_by_state() == {JobState.COMPILING: 1}
    assert [task.pool for task, _ in world.queues["late"]] == ["late"]


@pytest.mark.parametrize("is_edited", [False, True])
def test_an_edited_description_does_not_choose_what_is_built(is_edited: bool) -> None:
    world = Away()
    stored = compiler("late").model_copy(update={"kernels": ("edited",)} if is_edited else {})
    world.told["late"] = PoolDescription(
        pool="late", service=SERVICE, description=stored, confirmed_by=SERVICE
    )
    world.kill_scheduler()
    world.submit(request("a", "1", compiler="late"))
    world.run(until=1)
    ((first_task, _),) = world.queues["late"]
    world.workers.append(Worker("late", "late-0"))
    world.beat()
    world.settle()
    world.dispatch()
    world.beats(30)
    world.run()
    (event,) = world.events
    assert event.data.state is JobState.DONE
    assert [each.kernels for each in event.data.result.candidates] == ["generated"]
    assert world.compiled[first_task.action] == (0 if is_edited else 1)
    assert world.told["late"].description == compiler("late")


@pytest.mark.parametrize("is_model_new", [False, True])
def test_tenants_get_fair_shares_when_a_pool_gets_its_first_workers(is_model_new: bool) -> None:
    """Those who came while the pool had no worker have far more planned jobs than the last."""
    world = Away(
        policy=Policy(weights={"e": 2.0}, lookahead=8, planned=160),
        inspected=not is_model_new,
        seconds_of=lambda task: 1.0 if task.pool == "late" else 0.0,
    )
    world.told["late"] = PoolDescription(
        pool="late", service=SERVICE, description=compiler("late"), confirmed_by=SERVICE
    )
    world.kill_scheduler()
    for tenant in "abcde":
        for number in range(50):
            name = f"{tenant}{number:02}"
            world.now += 0.001
            world.submit(request(tenant, name, name=name, compiler="late"))
            world.run(until=world.now)
    world.workers += [Worker("late", f"late-{number}") for number in range(12)]
    world.beat()
    world.beats(60, every=1)
    world.run()
    assert [event.data.state for event in world.events] == [JobState.DONE] * 250
    started = [task.work.job.task.name for _, _, task in world.started if task.pool == "late"]
    assert 17 <= sum(name[0] == "e" for name in started[:60]) <= 23
    assert [name for name in started if name[0] == "a"] == [f"a{n:02}" for n in range(50)]


def test_stored_descriptions_of_retired_pools_are_ignored() -> None:
    world = World()
    world.core.on_stored_pools_read(
        [PoolDescription(pool="gone", service="s", description=compiler("gone"))]
    )
    world.submit(request("a", "1"))
    world.run()
    (event,) = world.events
    assert event.data.result is not None
    assert [each.compiler for each in event.data.result.candidates] == ["cc"]


def test_pool_load_counts_workers_and_tasks() -> None:
    world = Away(pools={"cc": 2})
    for number in range(5):
        world.submit(request("a", f"{number}", name=f"n{number}", compiler="cc"))
    world.settle()
    world.beat()
    now = world.core.current_pool_loads()
    assert now["cc"] == (2, 2, 3, 2, 0.0)
    assert now["late"] == (0, 0, 0, 0, 0.0)
    assert now[PREPARE_POOL].workers == 1
    world.now += 7.0
    assert world.core.current_pool_loads()["cc"].oldest == 7.0, "three have not been begun"
    ((key, jobs),) = world.core.unfinished.count_by_tenant_and_state().items()
    assert key == ("a", JobState.COMPILING)
    assert (jobs.number, jobs.oldest) == (5, world.now)
