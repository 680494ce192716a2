"""Tests the progress that is published: which candidate is being built, and how many are done."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from tests.support.scheduler.world import World, request
from tests.unit.scheduler.calibrated_jobs import calibrated
from tinymlaas.client.workflows.compilation import _follow_farm_job
from tinymlaas.contract.codes import Code, Message
from tinymlaas.contract.job.client_messages import (
    JobChanged,
    JobEnded,
    JobName,
    JobStanding,
    JobState,
)
from tinymlaas.contract.job.delivery import AckToken, Reply
from tinymlaas.contract.job.job_status import JobStatus, finished_job_status, unfinished_job_status
from tinymlaas.contract.job.order import Payload
from tinymlaas.contract.progress import SO_FAR
from tinymlaas.contract.wire import parse
from tinymlaas.farm.webhooks.events import to_webhook_event

DATA = Payload.of(b"labelled", "a", "data.npz")


def told(world: World) -> list[JobStanding]:
    """Return the progress that was published."""
    found = [event.data for _, event in world.replies if isinstance(event, JobChanged)]
    return [each for each in found if each.stage is not None]


def candidates(world: World) -> list[tuple[str | None, int | None, int | None]]:
    found = [(e.candidate, e.candidates_done, e.candidates_total) for e in told(world)]
    return list(dict.fromkeys(found))


def test_progress_gives_each_candidate_of_a_compiler_its_own_name() -> None:
    world = World()
    world.submit(calibrated("1"))
    world.run()
    assert [state.data.state for state in world.events] == [JobState.DONE]
    assert candidates(world) == [(None, None, None), ("cc", 0, 2), ("cc int8", 1, 2)]
    assert list(dict.fromkeys(each.pool for each in told(world))) == ["prepare", "cc"]


def test_a_built_candidate_stays_counted_while_it_is_evaluated() -> None:
    world = World()
    world.submit(request("a", "1", data=DATA))
    world.run()
    assert candidates(world) == [("cc", 0, 1), ("cc", 1, 1)]
    assert len(told(world)) == 2, "it was built, then judged"


def test_stored_candidate_counts_as_done_in_progress() -> None:
    world = World(pools={"cc": 1, "dd": 1}, seconds_of=lambda task: 1e9 * (task.pool == "dd") + 1)
    world.submit(request("a", "0", compiler="cc"))
    world.run(until=10)
    world.submit(request("a", "1"))
    world.run(until=20)
    world.core.answer_status_query(JobName(tenant="a", job_id="1"), Reply("reply.me"))
    world.settle()
    assert candidates(world)[-1] == ("dd", 1, 2)


def status_during_a_race(stage: str, line: str = "3 of 1,200 inputs done") -> JobStatus:
    """Return a job's status after `cc` has failed, while `dd` has logged `line` in `stage`."""
    world = World(
        pools={"cc": 1, "dd": 1},
        seconds_of=lambda task: 1e9 * (task.pool == "dd") + 1,
        deadly=lambda task: task.pool == "cc",
    )
    world.submit(request("a", "1"))
    world.beats(2000)
    world.run(until=2000)
    (job,) = world.core.unfinished.planned_jobs()
    for action, standing in job.plan.progress.items():
        changes = {"stage": stage, "line": line}
        job.plan.progress[action] = standing.model_copy(update=changes)
    world.core.answer_status_query(JobName(tenant="a", job_id="1"), Reply("reply.me"))
    world.settle()
    standing = parse(world.replies[-1][1].to_json(), JobChanged).data
    status = unfinished_job_status(standing, JobState.COMPILING)
    return JobStatus.model_validate_json(status.model_dump_json())  # as over HTTP


def follow(status: JobStatus) -> list[tuple[str, str]]:
    """Return the stages that a client shows for a job whose `status` comes twice."""
    progress = Mock()
    _follow_farm_job(Mock(watch=lambda job_id: [status, status]), "1", progress)
    return [call.args for call in progress.stage.call_args_list]


def test_progress_has_codes_beside_its_sentences() -> None:
    status = status_during_a_race("running in the simulator")
    count, failure = status.codes
    assert (count.code, count.fields) == ("inputs-done", {"done": 3, "total": 1200})
    assert (failure.code, failure.fields["candidate"]) == ("candidate-failed", "cc")
    assert status.line == "3 of 1,200 inputs done"
    assert status.reasons == (f"cc: failed: {failure.fields['why']}",)


@pytest.mark.parametrize(
    ("stage", "count"), [("running in the simulator", ", 3 of 1,200 inputs done"), ("packing", "")]
)
def test_client_shows_a_failure_and_the_inputs_done_while_the_race_goes_on(
    stage: str, count: str
) -> None:
    status = status_during_a_race(stage)
    failure = status.reasons[0].removeprefix("cc: ")
    assert follow(status) == [("cc", failure), ("dd", stage + count)]


def test_client_shows_the_figures_that_a_worker_has_logged() -> None:
    line = str(Code.NOT_YET_VERIFIED(figures="fits with 3 MiB of flash"))
    status = status_during_a_race("running the reference", line)
    assert follow(status)[1:] == [("dd", "running the reference"), (SO_FAR, line)]


def test_client_follows_the_codes_of_a_farm_that_words_its_progress_differently() -> None:
    status = JobStatus(
        job_id="1",
        tenant="a",
        status=JobState.COMPILING,
        candidate="dd",
        stage="simulating",
        line=Message("a third is done", "inputs-done", {"done": 3, "total": 9}),
        reasons=(Message("cc broke", "candidate-failed", {"candidate": "cc", "why": "a crash"}),),
    )
    assert follow(status) == [("cc", "failed: a crash"), ("dd", "simulating, a third is done")]


def test_job_labels_are_in_every_state() -> None:
    labels = {"ticket": "T-4711"}
    world = World()
    world.seconds_of = lambda task: 1e9
    world.submit(request("a", "1", labels=labels))
    world.settle()
    world.core.answer_status_query(JobName(tenant="a", job_id="1"), Reply("reply.me"))
    world.settle()
    events = [event for _, event in world.replies if isinstance(event, JobChanged)]
    assert len(events) > 1
    for event in events:
        standing = parse(event.to_json(), JobChanged).data
        assert unfinished_job_status(standing, standing.state).labels == labels
    world.core.cancel(JobName(tenant="a", job_id="1"), AckToken("control", 0, 99))
    world.settle()
    body = world.events[0].to_json()
    assert finished_job_status(parse(body, JobEnded).data, "").labels == labels
    assert to_webhook_event("a", body)[1].model_dump()["data"]["labels"] == labels
