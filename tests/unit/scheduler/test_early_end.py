"""Tests jobs that end early: with the first good candidate, or when their time budget is spent."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler.candidate_reports import report
from tests.support.scheduler.facts import BOARD, compiler, inspection, summary
from tests.support.scheduler.world import MODEL, World, request
from tinymlaas.contract.job.client_messages import JobEnd, JobName, JobState
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.contract.job.pool_messages import PoolTask, TaskStatus
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.scheduler.rules.race_history import core_kind_digest, make_record
from tinymlaas.scheduler.rules.race_rules import EarlyEndRules

SKIPPED, VERIFIED = CandidateStatus.SKIPPED, CandidateStatus.VERIFIED
POOLS = {"cc": 1, "dd": 1}


def seconds(**by_pool: float) -> Any:
    return lambda task: by_pool.get(task.pool, 1.0)


def ends(world: World) -> dict[str, JobEnd]:
    return {event.data.job_id: event.data for event in world.events}


def candidates(end: JobEnd) -> dict[str, CandidateReport]:
    assert end.result is not None
    return {each.compiler: each for each in end.result.candidates}


def at_rest(world: World) -> bool:
    working = any(worker.task for worker in world.workers)
    return not (working or world.unacked or len(world.core) or len(world.core.actions))


def test_first_verified_candidate_ends_the_job_and_its_other_builds() -> None:
    world = World(pools=POOLS, seconds_of=seconds(dd=1e9))
    world.submit(request("a", "1", first=True))
    world.run(until=10)
    end = ends(world)["1"]
    assert end.state is JobState.DONE
    assert candidates(end)["cc"].status is VERIFIED
    assert candidates(end)["dd"].status is SKIPPED
    assert candidates(end)["dd"].reasons == ("not finished because another was verified first",)
    assert at_rest(world)
    assert world.now < 10


def test_early_end_keeps_builds_that_another_job_needs() -> None:
    world = World(pools=POOLS, seconds_of=seconds(dd=30.0))
    world.submit(request("a", "hasty", first=True))
    world.submit(request("b", "patient"))
    world.run()
    assert {job: end.state for job, end in ends(world).items()} == {
        "hasty": JobState.DONE,
        "patient": JobState.DONE,
    }
    assert candidates(ends(world)["patient"])["dd"].status is VERIFIED
    assert world.compiled.total() == 2
    assert at_rest(world)


def test_candidate_that_breaks_a_limit_does_not_end_the_race() -> None:
    world = World(pools=POOLS, seconds_of=seconds(dd=5.0))
    world.submit(request("a", "1", first=True, race=Race(limits=Limits(flash_bytes=4))))
    world.run()
    end = ends(world)["1"]
    assert end.state is JobState.REJECTED
    assert {each.status for each in candidates(end).values()} == {VERIFIED}


@pytest.mark.parametrize("early_end", [{"first": True}, {"first": True, "budget": 1.0}])
def test_stored_candidate_is_used_before_anything_is_built(early_end: dict[str, Any]) -> None:
    world = World(pools=POOLS)
    world.submit(request("a", "1", compiler="dd"))
    world.run()
    world.submit(request("a", "2", **early_end))
    world.settle()
    end = ends(world)["2"]
    assert candidates(end)["dd"].cached
    assert candidates(end)["cc"].reasons == ("not tried because another was verified first",)
    assert len(world.started) == 1


def test_expired_budget_ends_the_job_with_its_finished_candidates() -> None:
    world = World(pools=POOLS, seconds_of=seconds(dd=1e9))
    world.submit(request("a", "1", budget=5.0))
    world.submit(request("a", "2", name="other", compiler="dd", budget=5.0))
    world.beats(60, every=1)
    world.run(until=6.5)
    end = ends(world)["1"]
    assert end.state is JobState.DONE
    assert candidates(end)["dd"].reasons == ("not finished within the budget of 5 s",)
    assert "2" not in ends(world), "its turn came when the other's time was up"
    world.run(until=20)
    late = ends(world)["2"]
    assert (late.state, late.reasons) == (
        JobState.FAILED,
        ("not finished within the budget of 5 s",),
    )
    assert at_rest(world)


def test_time_budget_starts_with_the_first_build() -> None:
    world = World(seconds_of=lambda task: 50.0 if task.work.job.task.name == "lengthy" else 3.0)
    world.submit(request("a", "before", name="lengthy"))
    world.submit(request("a", "1", budget=5.0))
    world.beats(120, every=1)
    world.run()
    assert {end.state for end in ends(world).values()} == {JobState.DONE}


def test_heartbeat_starts_the_budget_if_the_progress_message_is_lost() -> None:
    world = World(seconds_of=lambda task: 1e9)
    world.core.on_task_progress = lambda standing: None  # type: ignore[method-assign]
    world.submit(request("a", "1", budget=5.0))
    world.beats(60, every=1)
    world.run(until=30)
    assert ends(world)["1"].reasons == ("not finished within the budget of 5 s",)


def test_new_scheduler_restarts_the_budget_and_reuses_finished_builds() -> None:
    world = World(pools=POOLS, seconds_of=seconds(dd=1e9))
    world.submit(request("a", "1", budget=10.0))
    world.beats(60, every=1)
    world.run(until=8)
    world.kill_scheduler()
    world.run(until=17)
    assert not ends(world), "nine seconds after the takeover"
    world.run(until=20)
    end = ends(world)["1"]
    assert end.state is JobState.DONE
    assert candidates(end)["cc"].cached
    assert candidates(end)["dd"].status is SKIPPED
    assert len(world.started) == 2
    assert at_rest(world)


def test_candidate_finished_without_a_scheduler_ends_a_first_mode_job() -> None:
    world = World(pools=POOLS, seconds_of=seconds(dd=1e9))
    world.submit(request("a", "1", first=True))
    world.core.on_task_ended = lambda end: None  # type: ignore[method-assign]
    world.run(until=3)
    assert not ends(world)
    world.kill_scheduler()
    world.beats(30, every=1)
    world.run(until=10)
    assert ends(world)["1"].state is JobState.DONE
    assert at_rest(world)


def test_worker_version_change_does_not_reset_the_budget() -> None:
    world = World(seconds_of=lambda task: 1e9)
    world.submit(request("a", "1", budget=5.0))
    world.beats(60, every=1)
    world.run(until=3)
    world.end(world.workers[0], TaskStatus.STALE)
    world.run(until=7)
    assert ends(world)["1"].state is JobState.FAILED
    assert at_rest(world)


def test_job_with_first_and_budget_can_be_cancelled() -> None:
    world = World(pools=POOLS, seconds_of=lambda task: 1e9)
    world.submit(request("a", "1", first=True, budget=5.0))
    world.beats(20, every=1)
    world.run(until=2)
    world.core.cancel(JobName(tenant="a", job_id="1"), AckToken("control", 1, -1))
    world.unfinished = lambda: True  # type: ignore[method-assign]
    world.run(until=20)
    assert [event.data.state for event in world.events] == [JobState.CANCELLED]
    assert at_rest(world)


def two_kernels(name: str) -> CompilerDescription:
    return compiler(name, kernels=("ample", "brisk"))


@pytest.mark.parametrize(
    ("early_end", "started"), [({"first": True}, ["brisk"]), ({}, ["ample", "brisk"])]
)
def test_past_race_winners_are_dispatched_first(
    early_end: dict[str, Any], started: list[str]
) -> None:
    world = World(described=two_kernels)
    facts = MODEL.summary
    past = [
        (facts, report(VERIFIED, number, 1, 1, "cc").model_copy(update={"kernels": kernels}))
        for kernels, number in (("ample", 900), ("brisk", 100))
    ]
    record = make_record(past)
    assert record is not None
    world.races.append((core_kind_digest(BOARD), record))
    world.submit(request("a", "1", **early_end))
    world.run()

    def kernels(task: PoolTask) -> str:
        return str(task.work.job.task.kernels)  # type: ignore[union-attr]

    assert [kernels(task) for _, _, task in world.started] == started


def test_completed_race_is_recorded_in_the_history() -> None:
    world = World(pools=POOLS)
    world.submit(request("a", "hasty", first=True, name="n"))
    world.submit(request("a", "1"))
    world.run()
    ((core, record),) = world.races
    assert core == core_kind_digest(BOARD)
    assert [entry.compiler for form in record.forms for entry in form.entries] == ["cc", "dd"]


def test_skipped_candidates_state_why_the_race_ended() -> None:
    job = make_job(
        Candidate(compiler("cc"), "generated"),
        inspection(summary()),
        name="m",
        target=BOARD,
        shapes={},
        service="s",
    )
    both = EarlyEndRules(first=True, budget=1.5, limits=Limits(flash_bytes=4))
    won, large = report(VERIFIED, 9, 4, 9), report(VERIFIED, 9, 5, 9)
    assert both.skipped_report(job, False, [large, won]).reasons == (
        "not tried because another was verified first",
    )
    assert both.skipped_report(job, True, [large]).reasons == (
        "not finished within the budget of 1.5 s",
    )
    assert not EarlyEndRules(budget=1.0).is_good_enough(won)
    assert not both.is_good_enough(won.model_copy(update={"status": CandidateStatus.BUILT}))
