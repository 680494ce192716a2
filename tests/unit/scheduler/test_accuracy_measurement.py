"""Tests that the accuracy of verified candidates is measured by the pool that built them."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler.world import World, ended, request
from tinymlaas.contract.job.client_messages import CompileRequested, JobName, JobState
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.contract.job.order import Payload
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.contract.results.report import CandidateStatus

DATA = Payload.of(b"labelled", "a", "secret.npz")


def wanted(job: str, least: float = 0.9, **changes: Any) -> CompileRequested:
    race = Race(limits=Limits(accuracy=least))
    return request("a", job, data=DATA, race=race, **changes)


def kinds(world: World) -> list[tuple[str, str]]:
    return [(task.pool, task.work.kind) for _, _, task in world.started]


def test_accuracy_is_measured_by_the_pool_that_built_the_module() -> None:
    world = World(pools={"cc": 1, "dd": 1})
    world.submit(wanted("1"))
    end, candidates = ended(world)
    assert end.state is JobState.DONE
    assert [each.accuracy for each in candidates] == [0.95, 0.95]
    # Both compilers build the same module, so only the first one is measured.
    assert sorted(kinds(world)) == [("cc", "build"), ("cc", "judge"), ("dd", "build")]
    (judge,) = [task.work for _, _, task in world.started if task.work.kind == "judge"]
    assert judge.samples.filename == "data", "it may be shared with other tenants"


def test_candidate_below_the_minimum_accuracy_is_rejected() -> None:
    world = World()
    world.submit(wanted("1", 0.96))
    end, (candidate,) = ended(world)
    assert end.state is JobState.REJECTED
    assert candidate.lost == "its accuracy is 95%, at least 96% is required"


def test_stored_module_is_evaluated_without_a_rebuild() -> None:
    world = World()
    world.submit(request("a", "0"))
    world.run()
    world.events.clear()
    world.submit(wanted("1"))
    _, (candidate,) = ended(world)
    assert (candidate.cached, candidate.accuracy) == (True, 0.95)
    assert kinds(world) == [("cc", "build"), ("cc", "judge")]


def test_unusable_evaluation_samples_reject_the_job() -> None:
    world = World(judged={"refused": True, "reasons": ("data: has no array 'labels'",)})
    world.submit(wanted("1"))
    end, _ = ended(world)
    assert (end.state, end.reasons) == (JobState.REJECTED, ("data: has no array 'labels'",))


@pytest.mark.parametrize("deadly", [False, True])
def test_a_module_that_breaks_on_a_sample_has_failed(deadly: bool) -> None:
    world = World(
        judged={"reasons": ("the module faulted",)},
        deadly=lambda task: deadly and task.work.kind == "judge",
    )
    world.submit(wanted("1"))
    world.beats(80)
    end, _ = ended(world)
    assert end.state is (JobState.QUARANTINED if deadly else JobState.FAILED)
    assert end.result is not None
    assert end.result.candidates[0].status is CandidateStatus.FAILED


def test_first_candidate_with_enough_accuracy_ends_the_job() -> None:
    world = World(pools={"cc": 1, "dd": 1}, seconds_of=lambda task: 50.0 * (task.pool == "dd") + 1)
    world.submit(wanted("1", first=True))
    end, candidates = ended(world)
    assert end.state is JobState.DONE
    assert [each.accuracy for each in candidates] == [0.95, None]
    assert candidates[1].reasons == ("not finished because another was verified first",)
    assert world.now < 10


def test_budget_may_expire_during_accuracy_measurement() -> None:
    world = World(seconds_of=lambda task: 1e9 if task.work.kind == "judge" else 1.0)
    world.submit(wanted("1", budget=5.0))
    world.beats(30, every=1)
    end, _ = ended(world)
    assert (end.state, end.reasons) == (
        JobState.FAILED,
        ("not finished within the budget of 5 s",),
    )
    assert not any(worker.task for worker in world.workers)


def test_new_scheduler_measures_accuracy_without_rebuilding() -> None:
    world = World(seconds_of=lambda task: 5.0)
    world.submit(wanted("1"))
    world.run(until=7)
    world.kill_scheduler()
    world.beats(30, every=1)
    end, (candidate,) = ended(world)
    assert (end.state, candidate.accuracy) == (JobState.DONE, 0.95)
    assert kinds(world) == [("cc", "build"), ("cc", "judge")]
    assert not world.recompiled


def test_cancel_stops_accuracy_measurement() -> None:
    world = World(seconds_of=lambda task: 1e9 if task.work.kind == "judge" else 1.0)
    world.submit(wanted("1"))
    world.run(until=5)
    assert world.workers[0].task is not None
    world.core.cancel(JobName(tenant="a", job_id="1"), AckToken("control", 1, -1))
    end, _ = ended(world)
    assert end.state is JobState.CANCELLED
    assert world.workers[0].task is None
