"""What jobs and operators are told about waiting, in the simulated farm."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace

import pytest

from tests.support.scheduler.world import SERVICE, World, board, request
from tests.unit.scheduler.lanes_farm import LONG, Lanes, lanes
from tinymlaas.contract.job.client_messages import JobChanged, JobName, JobStanding
from tinymlaas.contract.job.delivery import Reply
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, TaskStanding
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.dispatch.telemetry import Meter
from tinymlaas.scheduler.effects import PublishStatus
from tinymlaas.scheduler.farm_status import farm_overview
from tinymlaas.scheduler.jobs.admission import Policy


def status_event(world: World, tenant: str, job: str) -> JobChanged:
    world.settle()
    world.core.answer_status_query(JobName(tenant=tenant, job_id=job, details=True), Reply("r"))
    (told,) = (each for each in world.core.drain_effects() if isinstance(each, PublishStatus))
    return told.event


def status(world: World, tenant: str, job: str) -> JobStanding:
    return status_event(world, tenant, job).data


def test_no_time_is_promised_for_or_behind_a_kind_of_task_that_has_never_ended() -> None:
    farm = lanes(1)
    farm.time_new_model("first")
    farm.compress(1)
    farm.submit(request("b", "small", model="small"))
    assert status(farm, "a", "long-0").estimate_seconds is None
    told = status(farm, "b", "small")
    assert told.estimate_seconds is None
    assert "whose only worker is compressing or training a model" in told.waits_for[0]


@pytest.mark.parametrize("workers", [1, 2, 3])
def test_estimates_match_when_the_tasks_really_end(workers: int) -> None:
    farm = lanes(workers)
    farm.compress(6)
    farm.run(until=LONG + 100)
    farm.submit(request("b", "small", model="small"))
    farm.settle()
    asked, wanted, told = farm.now, {}, {}
    for job in farm.core.unfinished.planned_jobs():
        (wanted[job.key],) = job.plan.awaited_tasks
        told[job.key] = status(farm, *job.key).estimate_seconds
    farm.run()
    ends = {task.action: at + farm.seconds_of(task) for at, _, task in farm.started}
    assert len(told) >= 4
    for key, action in wanted.items():
        real = ends[action] - asked
        assert told[key] == pytest.approx(real, rel=0.02, abs=1), key


def test_a_new_models_estimate_ignores_the_long_lane() -> None:
    farm = lanes(2)
    farm.compress(3)
    farm.run(until=LONG + 100)
    farm.submit(request("b", "small", model="small"))
    assert status(farm, "b", "small").estimate_seconds == 1.0
    assert "compresses and trains on 1 of its 2 workers" in status(farm, "a", "long-2").waits_for[0]


def test_a_task_that_takes_far_longer_than_usual_loses_its_estimate() -> None:
    world = World(seconds_of=lambda task: 10.0 if task.work.job.task.name == "usual" else 500.0)
    world.beats(600, every=1)
    world.submit(request("a", "1", name="usual"))
    world.run()
    began = world.now
    world.submit(request("a", "2", name="slow"))
    world.run(until=began + 4)
    assert status(world, "a", "2").estimate_seconds == 6.0
    world.run(until=began + 40)
    assert status(world, "a", "2").estimate_seconds is None


class Waits(Meter):
    def __init__(self) -> None:
        self.jobs: dict[str, list[float]] = defaultdict(list)
        self.tasks: dict[tuple[str, str], list[float]] = defaultdict(list)

    def record_total_wait(self, tenant: str, seconds: float) -> None:
        self.jobs[tenant].append(seconds)

    def record_task_wait(self, pool: str, kind: str, seconds: float) -> None:
        self.tasks[pool, kind].append(seconds)


class Metered(Lanes):
    def _scheduler(self) -> Core:
        self.waits, policy = Waits(), replace(self.policy, settle_seconds=0.0)
        return Core(policy, self, board, [*self.pools], SERVICE, self.waits)


@pytest.mark.parametrize("workers", [1, 2])
def test_the_wait_for_a_worker_is_measured_and_the_work_itself_is_not(workers: int) -> None:
    farm = Metered(pools={"cc": 1, PREPARE_POOL: workers})
    farm.compress(1)
    waited = farm.time_new_model() - 2  # a second each to inspect and to build
    farm.run()
    assert (waited > LONG / 2) == (workers == 1)
    assert farm.waits.jobs["b"] == [pytest.approx(waited, abs=2)]
    assert farm.waits.jobs["a"][0] < 5
    assert max(farm.waits.tasks[PREPARE_POOL, "inspect"]) == pytest.approx(waited, abs=2)
    assert farm.waits.tasks[PREPARE_POOL, "compress"] == [0.0]


def test_the_wait_goes_on_when_the_worker_of_a_task_dies() -> None:
    farm = Metered(pools={"cc": 1, PREPARE_POOL: 1})
    farm.compress(1)
    (worker,) = farm.compressing()
    farm.workers.remove(worker)
    farm.kill_worker(worker)
    farm.run(until=farm.now + 200)
    assert farm.core.current_pool_loads()[PREPARE_POOL].oldest > 180
    farm.add_worker()
    farm.run()
    assert 180 < farm.waits.jobs["a"][0] < 205


def test_the_wait_goes_on_when_a_job_is_queued_again() -> None:
    policy = Policy(lookahead=1, planned=40)
    farm = Metered(pools={"cc": 1, PREPARE_POOL: 1}, policy=policy, inspected=True)
    farm.settle()
    worker = farm.workers.pop(0)
    farm.kill_scheduler()
    for tenant in "ab":
        for number in range(12):
            farm.now += 0.001
            farm.submit(request(tenant, str(number), name=f"{tenant}{number}"))
            farm.settle()
    began = farm.now
    farm.workers.append(worker)
    farm.dispatch()
    farm.beat()
    farm.run()
    starts = [at - began for at, name, _ in farm.started if name == worker.name]
    assert len(starts) == 24
    assert sorted(farm.waits.jobs["a"] + farm.waits.jobs["b"]) == pytest.approx(starts, abs=3)


def test_oldest_waits_counts_the_rest_of_a_job_whose_first_task_was_sent() -> None:
    farm = lanes(0)
    farm.compress(1)
    farm.run(until=900)
    (pool,) = (each for each in farm_overview(farm.core).pools if each.pool == PREPARE_POOL)
    assert pool.oldest_seconds == farm.now > 890


def report(world: World, pool: str, stage: str) -> None:
    (worker,) = (each for each in world.workers if each.pool == pool)
    task = {"task_id": worker.task.task_id, "action": worker.task.action, "pool": pool}
    log = {"line": f"{pool} works", "tail": f"begun\n{pool} works"}
    world.core.on_task_progress(
        TaskStanding(**task, **log, worker=worker.name, attempt=1, stage=stage, percent=40)
    )
    world.settle()


def racing() -> World:
    seconds = {"cc": 10.0, "other": 300.0}
    world = World(pools=dict.fromkeys(seconds, 1), seconds_of=lambda task: seconds[task.pool])
    world.submit(request("a", "1", compiler="all"))
    world.settle()
    report(world, "other", "building the library")
    report(world, "cc", "packing")
    return world


def test_each_running_build_has_its_own_stage_and_log() -> None:
    event = status_event(racing(), "a", "1")
    assert [(each.stage, each.line, each.tail) for each in event.data.details.candidates] == [
        ("packing", "cc works", "begun\ncc works"),
        ("building the library", "other works", "begun\nother works"),
    ]
    assert JobChanged.model_validate_json(event.to_json()).data == event.data


def test_a_quiet_build_is_shown_once_the_one_that_reported_last_has_ended() -> None:
    world = racing()
    world.run(until=20)
    told = status(world, "a", "1")
    assert (told.stage, told.percent, told.line) == ("building the library", 40, "other works")
    assert told.details.tail == "begun\nother works"


def test_repeated_progress_is_published_once() -> None:
    world = racing()
    before = len(world.replies)
    report(world, "other", "building the library")
    assert len(world.replies) == before
