"""A busy farm and a failed job leave the id free; a redelivery is no second try."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.unit.scheduler.farm import Farm, scheduler
from tests.unit.scheduler.world import START, World, request
from tinymlaas.contract.messages import CompileRequested, JobEnded, JobName, JobState
from tinymlaas.contract.pool_messages import TaskStatus
from tinymlaas.contract.wire import parse
from tinymlaas.scheduler.admission import Policy
from tinymlaas.storage import keys

REPLY = "reply.me"


def sent(second: int, **changes: object) -> CompileRequested:
    time = START + timedelta(seconds=second)
    return request("a", "1", **changes).model_copy(update={"time": time})


def failed(world: World, message: CompileRequested) -> None:
    world.submit(message)
    world.settle()
    world.end(world.workers[0], TaskStatus.FAILED, reasons=("the compiler crashed",))
    world.settle()
    assert world.records["a", "1"].data.state is JobState.FAILED
    world.now += 1


@pytest.mark.parametrize("policy", [Policy(waiting=1), Policy(total=1)])
def test_a_request_over_a_limit_is_told_to_try_later_and_then_works(policy: Policy) -> None:
    world = World(policy=policy)
    world.submit(request("a", "0"))
    world.submit(request("a", "1"), REPLY)
    world.core.status(JobName(tenant="a", job_id="1", reply=REPLY))
    world.run()
    busy, answer = (event for queue, event in world.replies if queue == REPLY)
    assert (busy.data.state, busy.retryafter) == (JobState.FAILED, 10)
    assert "try again later" in busy.data.reasons[0]
    assert (answer.data.state, answer.data.reasons) == (None, busy.data.reasons)
    assert list(world.records) == [("a", "0")]
    assert not world.unacked
    world.submit(request("a", "1"))
    world.run()
    assert world.records["a", "1"].data.state is JobState.DONE


def test_a_busy_farm_repeats_the_end_of_a_job_that_is_just_done() -> None:
    world = World(policy=Policy(waiting=1))
    world.submit(request("a", "0"))
    world.run()
    world.submit(request("a", "1"))
    world.submit(request("a", "0"), REPLY)  # as a client does that has lost its connection
    world.run()
    assert [e.data.state for _, e in world.replies if e.data.state.final] == [JobState.DONE]


def test_what_one_scheduler_has_accepted_the_next_does_not_turn_away() -> None:
    world = World(policy=Policy(waiting=2))
    world.submit(request("a", "0"))
    world.submit(request("a", "1"))
    world.policy = Policy(waiting=1)
    world.kill_scheduler()
    world.run()
    assert [event.data.state for event in world.events] == [JobState.DONE] * 2


@pytest.mark.parametrize("second", [0, 1], ids=["the same bytes", "sent anew"])
def test_a_failed_job_runs_again(second: int) -> None:
    world = World()
    failed(world, sent(0))
    world.submit(sent(second))
    world.run()
    assert [event.data.state for event in world.events] == [JobState.FAILED, JobState.DONE]
    assert [line.state for line in world.core.finished_jobs.lines(9)] == [JobState.DONE]


def test_a_second_try_outlives_its_scheduler() -> None:
    world = World()
    failed(world, sent(0))
    world.submit(sent(1))
    world.kill_scheduler()
    world.run()
    assert world.records["a", "1"].data.state is JobState.DONE


def test_a_request_whose_acknowledgement_was_lost_is_no_second_try() -> None:
    world = World()
    world.submit(sent(0))
    unacked = dict(world.unacked)
    failed(world, sent(0))
    world.unacked.update(unacked)
    world.kill_scheduler()
    world.run()
    assert world.events[0] == world.events[1]
    assert len(world.started) == 1


def test_another_order_does_not_get_the_id_of_a_failed_job() -> None:
    world = World()
    failed(world, sent(0))
    world.submit(sent(1, name="other"), REPLY)
    world.run()
    assert "was used by a different request" in world.replies[-1][1].data.reasons[0]
    assert world.records["a", "1"].data.state is JobState.FAILED


def test_the_new_end_replaces_the_record_and_has_another_id() -> None:
    farm, place = Farm(), keys.job_result("a", "1")

    def ends() -> list[JobEnded]:
        return [parse(b, JobEnded) for _, b in farm.events.published if b"job.result.v1" in b]

    with scheduler(farm):
        farm.hello()
        farm.requests.put(sent(0, deadline=START.replace(year=2000)).encoded())
        farm.until(lambda: len(ends()) == 1)
        farm.requests.put(sent(1).encoded())  # perhaps before the first is acknowledged
        farm.until(lambda: len(ends()) == 2 and not len(farm.requests))
    first, second = ends()
    assert (first.data.state, second.data.state) == (JobState.FAILED, JobState.DONE)
    assert first.id != second.id
    assert farm.store.get(place) == second.encoded()
