"""A job's last step adds its facts to the winner; builds stay shared."""

from __future__ import annotations

import pytest

from tests.support.scheduler.world import World, board, ended, request
from tests.unit.scheduler.finishing_farm import BUILT, Finishing
from tinymlaas.contract.codes import Code
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.order import Calibration, Payload
from tinymlaas.contract.job.pool_messages import TaskSent, TaskStatus
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.wire import parse
from tinymlaas.scheduler.jobs.admission import Policy

LOGITS = {"meanings": {"*": "logits"}}


def test_where_builds_are_signed_a_job_without_facts_has_no_last_step() -> None:
    world = Finishing(Policy(signs_winners_only=False))
    assert BUILT in world.run_job("1").result.module
    assert [(task.work.kind, task.signs_winners_only) for *_, task in world.started] == [
        ("build", False)
    ]


def test_a_farm_finishes_only_the_winner_and_passes_on_why_it_has_no_image() -> None:
    world = Finishing(pools={"cc": 1, "dd": 1})
    world.notes = (Code.NO_DEVICE_IMAGE(why="it keeps data in RAM"),)
    for job in "12":  # the second is answered from the store
        end = world.run_job(job)
        assert world.events[0].user_notes == world.notes
    *builds, last = (task for *_, task in world.started)
    assert [(task.work.kind, task.signs_winners_only) for task in builds] == [("build", True)] * 2
    assert last.work.job.action_digest == end.result.candidates[end.result.chosen].action_digest


def test_a_build_is_asked_to_leave_its_module_unsigned() -> None:
    world = Finishing()
    world.run_job("1")
    sent = TaskSent(id="1", source="test", data=world.started[0][2]).to_json()
    assert parse(sent, TaskSent).data.signs_winners_only


def test_jobs_that_differ_in_their_facts_share_the_build_and_get_their_own_modules() -> None:
    world = Finishing()
    device = board("board").model_copy(update={"clock_hz": 8_000_000})
    orders = [LOGITS, {"meanings": {"*": "values"}}, {"board": None, "device": device}]
    orders += [{"prepared": Prepared(converted_from="1" * 64)}]
    results = [world.run_job(str(n), **order).result for n, order in enumerate(orders)]
    assert world.list_kinds() == ["build", *["finish"] * 4]
    assert len({BUILT, *(each.candidates[0].module_digest for each in results)}) == 5
    for result, (_, _, task) in zip(results, world.started[1:], strict=True):
        (winner,) = result.candidates
        assert result.module == f"tenants/a/modules/{winner.module_digest}/module.zip"
        assert (winner.built_digest, winner.finish_digest) == (BUILT, task.action)


def test_a_repeated_job_needs_no_worker() -> None:
    world = Finishing()
    first = world.run_job("1", **LOGITS)
    world.workers.clear()
    assert world.run_job("2", **LOGITS).result.module == first.result.module


def test_the_facts_of_a_quantised_winner_lead_back_to_the_users_files() -> None:
    world, samples = Finishing(), Payload.of(b"samples", "a")
    world.run_job("1", calibration=Calibration(samples=samples, only=True))
    work = world.started[-1][2].work
    (step,) = work.facts.origin.steps
    assert (work.facts.origin.model, work.facts.origin.calibration) == (
        sha256(b"m"),
        samples.digest,
    )
    assert (step.kind, step.result) == ("quantised", work.job.source_digest)
    # The board's limits do not change the result, so its record leaves them out.
    task = world.started[0][2].work
    assert step.parameters == task.model_dump(mode="json", exclude={"small_board"})


@pytest.mark.parametrize("early", [{"first": True}, {"budget": 1.5}])
def test_a_race_that_ends_early_stops_its_builds_and_finishes_its_winner(early: dict) -> None:
    seconds = lambda task: 99.0 if task.pool == "dd" else 9.0 ** (task.work.kind == "finish")  # noqa: E731
    world = Finishing(pools={"cc": 1, "dd": 1}, seconds_of=seconds)
    world.beats(30, every=1)
    end = world.run_job("1", **LOGITS, **early)
    assert end.result.candidates[end.result.chosen].finish_digest
    assert (world.list_kinds().count("finish"), world.now < 20) == (1, True)


def test_a_module_that_cannot_be_finished_is_not_delivered() -> None:
    world = Finishing()
    world.status = TaskStatus.FAILED
    end = world.run_job("1", **LOGITS)
    assert (end.state, end.result, end.reasons[-1]) == (JobState.FAILED, None, "no space left")


def test_a_worker_of_another_version_has_the_job_planned_again() -> None:
    world = Finishing()
    world.status = TaskStatus.STALE
    assert world.run_job("1", **LOGITS).state is JobState.DONE
    assert world.list_kinds() == ["build", "finish", "finish"]


@pytest.mark.parametrize("moment", [0.5, 1.5])
def test_a_new_scheduler_finishes_the_job(moment: float) -> None:
    world = Finishing()
    world.at(moment, world.kill_scheduler)
    assert BUILT not in world.run_job("1", **LOGITS).result.module
    assert world.list_kinds() == ["build", "finish"]


def test_a_winner_without_a_built_digest_gets_no_last_step() -> None:
    world = World()
    world.submit(request("a", "1", **LOGITS))
    assert BUILT in ended(world)[0].result.module


def test_the_last_step_does_not_wait_behind_the_builds_of_later_jobs() -> None:
    world = Finishing()
    world.seconds_of = lambda task: 10.0 if task.work.kind == "build" else 0.1
    world.beats(100, every=1)
    for number in range(5):
        world.submit(request("a", str(number), model=f"model {number}", **LOGITS))
    world.run(until=90)
    assert world.list_kinds() == ["build", "finish"] * 5
