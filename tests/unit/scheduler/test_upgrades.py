"""A farm that is upgraded while its pools have no workers."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from tests.support.scheduler.facts import compiler
from tests.support.scheduler.outages import BROKER, wait
from tests.support.scheduler.world import SERVICE, Worker, board, request
from tests.unit.scheduler.updating_farm import NEW, Updating
from tinymlaas.contract.codes import Code
from tinymlaas.contract.job.client_messages import JobName, JobState
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    PoolDescription,
    TaskStatus,
    WorkerStanding,
)
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.pool_descriptions import is_signed_by_pool, sign_description
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.dispatch.messages import WAKE_ACTION
from tinymlaas.scheduler.ports import Unreachable
from tinymlaas.scheduler.runtime.store import FarmStore
from tinymlaas.storage.memory import MemoryStore


class Upgrading(Updating):
    """Only the inspections of `inspected_by` are stored."""

    release = SERVICE
    inspected_by: str | None = SERVICE
    writes = 0
    settle_seconds = 0.0

    def _scheduler(self) -> Core:
        policy = replace(self.policy, settle_seconds=self.settle_seconds)
        return Core(policy, self, board, [*self.pools, PREPARE_POOL], self.release)

    def _do(self, effect: do.Effect) -> None:
        self.writes += isinstance(effect, do.StorePool)
        self.inspected = self.core.known.service_version(PREPARE_POOL) == self.inspected_by
        super()._do(effect)

    def restart_asleep(self, release: str) -> None:
        self.workers.clear()
        self.release = release
        self.kill_scheduler()

    def send(self, job: str, **changes: Any) -> None:
        self.submit(request("a", job, compiler="cc", **changes))
        self.settle()

    def start_workers(self, service: str) -> None:
        self.workers += [Worker(pool, pool, service=service) for pool in ("cc", PREPARE_POOL)]
        self.beat()
        self.dispatch()
        self.beats(60)
        self.run()

    def woken_pools(self) -> set[str]:
        loads = self.core.current_pool_loads()
        names = {name for name, tasks in self.queues.items() if tasks}
        assert names == {name for name, load in loads.items() if load.waiting + load.running}
        return names

    def build_of(self, job: str) -> str:
        end = self.records["a", job].data
        assert end.state is JobState.DONE
        return end.result.candidates[end.result.chosen].action_digest


@pytest.fixture
def world() -> Upgrading:
    made = Upgrading(pools={"cc": 1, "other": 1})
    made.send("before")
    made.run()
    return made


@pytest.mark.parametrize("workers", [NEW, SERVICE])
def test_the_first_job_after_an_upgrade_wakes_its_pools(world: Upgrading, workers: str) -> None:
    world.restart_asleep(NEW)
    world.send("after")
    wait(world, 200, step=10)
    assert (len(world.events), world.woken_pools()) == (1, {"cc", PREPARE_POOL})
    world.start_workers(workers)
    assert (world.build_of("after") == world.build_of("before")) == (workers == SERVICE)

    world.inspected_by = workers
    world.restart_asleep(NEW)
    world.send("confirmed")
    assert (world.build_of("confirmed"), world.woken_pools()) == (world.build_of("after"), set())


def test_heartbeats_from_before_the_upgrade_confirm_nothing(world: Upgrading) -> None:
    world.release = NEW
    world.settle_seconds = 1.0
    world.kill_scheduler()  # the new one hears each worker once
    world.workers.clear()
    world.send("after")
    wait(world, 30, step=5)
    assert (len(world.events), world.woken_pools()) == (1, {"cc", PREPARE_POOL})


def test_an_unconfirmed_description_refuses_nothing(world: Upgrading) -> None:
    world.inspected_by = NEW
    world.restart_asleep(NEW)
    world.submit(request("a", "after", compiler="cc/added"))
    wait(world, 10)
    world.described = partial(compiler, kernels=("added",))
    world.start_workers(NEW)
    assert world.build_of("after")


@pytest.mark.parametrize("workers", [NEW, SERVICE])
@pytest.mark.parametrize("sleeper", ["cc", PREPARE_POOL])
def test_a_pool_that_does_not_wake_gives_no_result_of_the_earlier_release(
    world: Upgrading, sleeper: str, workers: str
) -> None:
    world.restart_asleep(NEW)
    awake_pool = "cc" if sleeper == PREPARE_POOL else PREPARE_POOL
    world.workers = [Worker(awake_pool, awake_pool, service=SERVICE)]
    world.send("after")
    wait(world, 400, step=5)
    world.send("next")
    assert (len(world.events), world.woken_pools()) == (1, {sleeper})
    world.workers.clear()
    world.start_workers(workers)
    for job in ("after", "next"):
        assert (world.build_of(job) == world.build_of("before")) == (workers == SERVICE)
        assert not world.records["a", job].notes


def test_a_dead_pool_is_waited_for_once_by_each_release(world: Upgrading) -> None:
    world.inspected_by = NEW
    world.restart_asleep(NEW)
    world.submit(request("a", "after", compiler="cc/added"))
    wait(world, 310, step=10)
    world.restart_asleep(NEW)
    world.submit(request("a", "takeover", compiler="cc/added"))
    world.settle()
    for job in ("after", "takeover"):
        assert world.records["a", job].data.state is JobState.FAILED
        assert Code.POOL_NOT_WOKEN(pool="cc") in world.records["a", job].data.reasons
    world.restart_asleep("service-3")
    world.send("upgrade")
    wait(world, 200, step=10)
    assert ("a", "upgrade") not in world.records
    world.start_workers("service-3")
    assert world.told["cc"].overdue_for is None


def test_a_lost_wake_up_call_is_repeated_but_none_pile_up(world: Upgrading) -> None:
    world.restart_asleep(NEW)
    world.send("after", name="new")
    world.queues.clear()
    wait(world, 200, step=10)
    assert world.woken_pools() == {"cc", PREPARE_POOL}
    world._ended(world.queues["cc"].pop()[0], "leaving", TaskStatus.STALE)
    wait(world, 20, step=10)
    assert len(world.queues["cc"]) == 1
    wait(world, 24 * 3600, step=600)
    assert len(world.queues["cc"]) == 1


@pytest.mark.parametrize("release", [NEW, SERVICE], ids=["wake-up calls", "a task"])
def test_a_cancelled_job_leaves_nothing_in_a_dead_pool(world: Upgrading, release: str) -> None:
    world.restart_asleep(release)
    world.send("cancelled", name="new")
    wait(world, 200, step=10)
    assert "cc" in world.woken_pools()
    world.core.cancel(JobName(tenant="a", job_id="cancelled"), AckToken("control", 0, 0))
    wait(world, 90, step=10)
    assert not world.woken_pools()
    assert not any(load.oldest for load in world.core.current_pool_loads().values())
    world.send("next", name="new")
    assert "cc" in world.woken_pools()


def test_wake_up_calls_end_with_a_job_that_needs_no_build(world: Upgrading) -> None:
    world.inspected_by = NEW
    world.restart_asleep(NEW)
    world.submit(request("a", "after", compiler="cc/added"))
    wait(world, 400, step=10)
    assert ("a", "after") in world.records
    assert not world.woken_pools()


@pytest.mark.parametrize("is_taken_over", [False, True])
def test_a_sleeping_pool_does_not_serve_its_old_builds_for_ever(
    world: Upgrading, is_taken_over: bool
) -> None:
    wait(world, 1800, step=900)
    world.workers.clear()
    world.described = partial(compiler, build="edited")
    if is_taken_over:
        world.kill_scheduler()
    for job, woken in (("soon", set()), ("later", {"cc"})):
        wait(world, 2000, step=1000)
        world.send(job)
        assert world.build_of(job) == world.build_of("before")
        assert (
            Code.POOL_ASLEEP(pool="cc", time="2026-01-01 00:30 UTC")
            in world.records["a", job].notes
        )
        assert world.woken_pools() == woken
    world.start_workers(SERVICE)
    world.send("awake")
    world.run()
    assert world.build_of("awake") != world.build_of("before")
    assert not world.records["a", "awake"].notes


@pytest.mark.parametrize("loses_lock", [False, True])
def test_a_pool_is_not_asleep_while_its_workers_reconnect(
    world: Upgrading, loses_lock: bool
) -> None:
    world.workers.clear()
    if loses_lock:
        world.core.on_deactivated()
        world.core.on_activated()
    else:
        world.away = Unreachable(broker=BROKER)
        wait(world, 120, step=10)
        world.away = Unreachable()
    wait(world, 5)
    world.send("soon")
    assert not world.records["a", "soon"].notes
    wait(world, 60, step=10)
    world.send("later")
    assert "pool-asleep" in world.records["a", "later"].notecodes


def test_a_pool_is_not_asleep_while_its_workers_lack_the_store(world: Upgrading) -> None:
    worker = next(worker for worker in world.workers if worker.pool == "cc")
    world.workers.remove(worker)
    heartbeat = WorkerStanding(
        worker=worker.name, pool="cc", service=SERVICE, leaving=True, has_store=False
    )
    world.core.on_heartbeat(heartbeat)
    world.send("cached")
    assert not world.records["a", "cached"].notes


def test_a_sleeping_pool_does_not_refuse_for_ever(world: Upgrading) -> None:
    world.restart_asleep(SERVICE)
    wait(world, 4000, step=2000)
    world.submit(request("a", "added", compiler="cc/added"))
    world.settle()
    assert world.records["a", "added"].data.state is JobState.REJECTED
    assert "pool-asleep" in world.records["a", "added"].notecodes
    assert world.woken_pools() == {"cc"}


def test_a_pool_without_a_description_is_woken(world: Upgrading) -> None:
    del world.told["cc"], world.told["other"]
    world.restart_asleep(SERVICE)
    world.send("after")
    assert world.woken_pools() == {"cc"}
    world.start_workers(SERVICE)
    assert world.build_of("after")


def test_no_pool_is_woken_before_the_descriptions_are_read(world: Upgrading) -> None:
    world.restart_asleep(SERVICE)
    world.core.drain_effects()
    world.send("after")
    assert not world.woken_pools()


def test_an_unsigned_description_chooses_no_build_even_after_the_wait(world: Upgrading) -> None:
    edited = compiler("cc", kernels=("edited",))
    world.told["cc"] = PoolDescription(pool="cc", service=SERVICE, description=edited)
    world.restart_asleep(SERVICE)
    world.send("after", name="new")
    wait(world, 400, step=10)
    assert {task.action for task, _ in world.queues["cc"]} == {WAKE_ACTION}
    world.start_workers(SERVICE)
    assert [task.work.job.task.kernels for _, _, task in world.started] == ["generated"] * 2
    assert not world.records["a", "after"].notes


def test_two_versions_do_not_overwrite_each_other(world: Upgrading) -> None:
    world.restart_asleep(NEW)
    world.writes = 0
    world.workers = [Worker("cc", "new", service=NEW), Worker("cc", "old")]
    wait(world, 100, step=5)
    world.workers = []
    wait(world, 20, step=5)
    assert (world.writes, world.core.known.service_version("cc")) == (1, NEW)
    world.workers = [Worker("cc", "old")]
    wait(world, 100, step=5)
    assert (world.writes, world.told["cc"].service) == (2, SERVICE)


def test_a_new_model_wakes_prepare_and_its_compiler_together(world: Upgrading) -> None:
    world.inspected_by = None
    world.restart_asleep(SERVICE)
    world.send("new", model="new")
    assert world.woken_pools() == {"cc", PREPARE_POOL}
    world.start_workers(SERVICE)
    assert world.build_of("new")


@pytest.mark.parametrize(
    "edit",
    [
        {},
        {"service": NEW},
        {"description": compiler("cc", kernels=("edited",))},
        {"signature": None},
        {"signature": "a:é"},
    ],
)
@pytest.mark.parametrize("is_pools_key", [True, False])
def test_only_a_description_signed_by_its_pool_stays_confirmed(
    edit: dict[str, object], is_pools_key: bool
) -> None:
    own = LocalSigner.generate()
    store = FarmStore(
        MemoryStore(), is_authentic=partial(is_signed_by_pool, lambda _: [own.public_key])
    )
    pool = PoolDescription(pool="cc", service=SERVICE, description=compiler("cc"), confirmed_by=NEW)
    signature = sign_description(pool, own if is_pools_key else LocalSigner.generate())
    store.store_pool_description(pool.model_copy(update={"signature": signature} | edit))
    (found,) = store.read_pools(["cc"])
    assert found.confirmed_by == (NEW if is_pools_key and not edit else None)
