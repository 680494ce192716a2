"""A busy farm and a failed job leave the id free; a redelivery is no second try."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from unittest.mock import patch

import pytest

from tests.support.scheduler.world import START, World, request
from tests.unit.scheduler.farm import Farm, scheduler
from tinymlaas.contract.job.client_messages import CompileRequested, JobEnded, JobName, JobState
from tinymlaas.contract.job.delivery import AckToken, Delivery, Reply
from tinymlaas.contract.job.pool_messages import TaskStatus
from tinymlaas.contract.wire import parse
from tinymlaas.scheduler.effects import (
    Effect,
    ReadJobRecord,
    ReadOrderFacts,
    ReplyBusy,
    SaveCancellation,
    SaveFinalRecord,
)
from tinymlaas.scheduler.jobs.admission import Policy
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
def test_request_over_a_limit_gets_try_later_and_succeeds_on_retry(policy: Policy) -> None:
    world = World(policy=policy)
    world.submit(request("a", "0"))
    world.submit(request("a", "1"), REPLY)
    world.settle()
    world.core.answer_status_query(JobName(tenant="a", job_id="1"), Reply(REPLY))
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


def test_busy_farm_resends_the_result_of_a_just_finished_job() -> None:
    world = World(policy=Policy(waiting=1))
    world.submit(request("a", "0"))
    world.run()
    world.submit(request("a", "1"))
    world.submit(request("a", "0"), REPLY)  # as a client does that has lost its connection
    world.run()
    assert [e.data.state for _, e in world.replies if e.data.state.final] == [JobState.DONE]


@pytest.mark.parametrize(("name", "state"), [(None, JobState.DONE), ("other", JobState.REJECTED)])
def test_busy_farm_finds_an_uncached_job_result_in_the_store(
    name: str | None, state: JobState
) -> None:
    world = World(policy=Policy(waiting=1))
    world.submit(request("a", "0"))
    world.run()
    world.kill_scheduler()
    world.submit(request("a", "1", "another model"))
    world.submit(request("a", "0", **({"name": name} if name else {})), REPLY)
    world.settle()
    world.submit(request("a", "2"))  # the repetition has freed no place
    world.run()
    assert [e.data.state for queue, e in world.replies if queue == REPLY] == [state]
    assert [e.data.job_id for _, e in world.replies if getattr(e, "retryafter", 0)] == ["2"]
    assert not world.unacked


def test_overloaded_scheduler_looks_up_each_job_id_once() -> None:
    world = World(policy=Policy(waiting=0))
    world.submit(request("a", "1"))
    world.settle()
    world.submit(request("a", "1"))
    assert [type(each) for each in world.core.drain_effects()] == [ReplyBusy]


def test_a_promised_request_over_a_limit_ends_with_a_record_and_works_later() -> None:
    world = World(policy=Policy(waiting=1))
    for each in (request("a", "0"), sent(0), sent(0).model_copy(update={"promised": True})):
        world.submit(each)
    world.run()
    record = world.records["a", "1"]
    assert (record.data.state, record.retryafter) == (JobState.FAILED, None)
    assert "try again later" in record.data.reasons[0]
    assert record in world.events
    world.submit(sent(1))
    world.run()
    assert world.records["a", "1"].data.state is JobState.DONE


def test_promised_copy_of_a_failed_request_is_not_a_retry() -> None:
    world = World()
    failed(world, sent(0))
    world.submit(sent(0).model_copy(update={"promised": True}))
    world.run()
    assert (len(world.started), world.records["a", "1"].data.state) == (1, JobState.FAILED)


def test_job_accepted_before_a_takeover_is_not_refused_after_it() -> None:
    world = World(policy=Policy(waiting=2))
    world.submit(request("a", "0"))
    world.submit(request("a", "1"))
    world.policy = Policy(waiting=1)
    world.kill_scheduler()
    world.run()
    assert [event.data.state for event in world.events] == [JobState.DONE] * 2


@pytest.mark.parametrize("second", [0, 1], ids=["the same bytes", "sent anew"])
def test_resubmitted_failed_job_runs_again(second: int) -> None:
    world = World()
    failed(world, sent(0))
    world.submit(sent(second))
    world.run()
    assert [event.data.state for event in world.events] == [JobState.FAILED, JobState.DONE]
    assert [line.state for line in world.core.finished_jobs.latest_summaries(9)] == [JobState.DONE]


def test_job_retry_survives_a_scheduler_takeover() -> None:
    world = World()
    failed(world, sent(0))
    world.submit(sent(1))
    world.kill_scheduler()
    world.run()
    assert world.records["a", "1"].data.state is JobState.DONE


def test_redelivery_after_a_lost_acknowledgement_is_not_a_retry() -> None:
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


def test_retry_result_replaces_the_record_with_a_new_event_id() -> None:
    farm, place = Farm(), keys.job_result("a", "1")

    def ends() -> list[JobEnded]:
        return [parse(b, JobEnded) for _, b in farm.events.published if b"job.result.v1" in b]

    with scheduler(farm):
        farm.hello()
        farm.requests.put(sent(0, deadline=START.replace(year=2000)).to_json())
        farm.until(lambda: len(ends()) == 1)
        farm.requests.put(sent(1).to_json())  # perhaps before the first is acknowledged
        farm.until(lambda: len(ends()) == 2 and not len(farm.requests))
    first, second = ends()
    assert (first.data.state, second.data.state) == (JobState.FAILED, JobState.DONE)
    assert first.id != second.id
    assert farm.store.get(place) == second.to_json()


def test_overloaded_scheduler_answers_finished_jobs_from_the_store() -> None:
    farm = Farm()
    with scheduler(farm):
        farm.hello()
        farm.requests.put(request("a", "7").to_json())
        farm.until(lambda: farm.store.head(keys.job_result("a", "7")) and not len(farm.requests))
    farm.events.published.clear()
    with scheduler(farm, waiting=0):
        for number in range(20):
            farm.requests.put(request("a", str(number)).to_json())
        farm.until(lambda: not len(farm.requests))
    ends = [parse(body, JobEnded) for _, body in farm.events.published]
    assert len(ends) == 20
    assert [(e.data.job_id, e.data.state) for e in ends if not e.retryafter] == [("7", "done")]


CANCELLATIONS = pytest.mark.parametrize(
    ("cancelled", "tried", "state"),
    [
        pytest.param(None, 2, JobState.DONE, id="late, without a time"),
        pytest.param(1, 2, JobState.DONE, id="late"),
        pytest.param(1, 0, JobState.DONE, id="late, and the same bytes are sent again"),
        pytest.param(3, 2, JobState.CANCELLED, id="overtakes the second try"),
    ],
)


def cancel(world: World, second: int | None = None) -> None:
    time = None if second is None else START + timedelta(seconds=second)
    world.core.cancel(JobName(tenant="a", job_id="1"), AckToken("control", world.epoch, -1), time)


@pytest.mark.parametrize("restart", [False, True])
@CANCELLATIONS
def test_a_cancellation_after_a_failure_stops_only_a_try_that_was_sent_before_it(
    cancelled: int | None, tried: int, state: JobState, restart: bool
) -> None:
    world = World()
    failed(world, sent(0))
    if restart:
        world.kill_scheduler()
    cancel(world, cancelled)
    world.submit(sent(tried))
    world.run()
    assert [event.data.state for event in world.events] == [JobState.FAILED, state]
    assert not world.unacked


def test_a_second_try_can_be_cancelled_while_the_record_of_the_first_is_read() -> None:
    world = World()
    failed(world, sent(0))
    cancel(world)
    world.submit(sent(1))
    world.now += 0.01
    cancel(world)
    world.run()
    assert world.records["a", "1"].data.state is JobState.CANCELLED


def test_a_second_try_can_be_cancelled_before_it_is_delivered_to_the_next_scheduler() -> None:
    world = World()
    failed(world, sent(0))
    world.submit(sent(1))
    ((tag, delivery),) = world.unacked.items()
    world.unacked.clear()
    world.kill_scheduler()
    cancel(world)
    world.unacked[tag] = replace(delivery, token=AckToken("requests", world.epoch, tag), earlier=1)
    world.core.on_compile_request(world.unacked[tag])
    world.run()
    assert world.records["a", "1"].data.state is JobState.CANCELLED


@CANCELLATIONS
def test_a_cancellation_after_try_later_stops_only_a_try_that_was_sent_before_it(
    cancelled: int | None, tried: int, state: JobState
) -> None:
    world = World(policy=Policy(waiting=1))
    world.submit(request("a", "0"))
    world.submit(sent(0))
    world.run()
    cancel(world, cancelled)
    world.submit(sent(tried))
    world.run()
    assert world.records["a", "1"].data.state is state


def fail_without_acknowledgement(world: World) -> None:
    """Fail the first try, and have its request delivered to the next scheduler."""
    world.submit(sent(0))
    unacked = dict(world.unacked)
    failed(world, sent(0))
    world.unacked.update(unacked)
    world.kill_scheduler()


def test_a_retry_that_comes_while_the_old_failure_is_repeated_runs() -> None:
    world = World()
    fail_without_acknowledgement(world)
    carry_out = world._do

    def retry_before_saving(effect: Effect) -> None:
        if isinstance(effect, SaveFinalRecord):
            del world._do
            world.submit(sent(2))
        carry_out(effect)

    world._do = retry_before_saving  # type: ignore[method-assign]
    world.run()
    assert world.records["a", "1"].data.state is JobState.DONE


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("takeover_second", [2, 6])
def test_a_retry_does_not_fail_by_the_deadline_of_a_try_that_is_delivered_again(
    takeover_second: int, is_cancelled: bool
) -> None:
    world = World(seconds_of=lambda _: 10.0)
    first_try = sent(0, deadline=START + timedelta(seconds=5))
    world.submit(first_try)
    unacked = dict(world.unacked)
    failed(world, first_try)
    world.unacked.update(unacked)
    world.now = takeover_second
    world.kill_scheduler()
    world.submit(sent(2))
    if is_cancelled:
        cancel(world, 3)
    world.beats(30, every=1)
    world.run()
    state = JobState.CANCELLED if is_cancelled else JobState.DONE
    assert world.records["a", "1"].data.state is state
    assert not world.unacked


def test_a_repeated_failure_does_not_replace_the_record_of_its_retry() -> None:
    world = World()
    fail_without_acknowledgement(world)
    carry_out = world._do
    delayed: list[SaveFinalRecord] = []

    def delay_first_record(effect: Effect) -> None:
        if isinstance(effect, SaveFinalRecord) and not delayed:
            delayed.append(effect)
        else:
            carry_out(effect)

    world._do = delay_first_record  # type: ignore[method-assign]
    world.settle()
    failed(world, sent(2))
    newer = world.records["a", "1"]
    assert newer != delayed[0].event
    assert not delayed[0].outdated(newer)


@pytest.mark.parametrize(("cancelled", "state"), [(1, JobState.DONE), (3, JobState.CANCELLED)])
@pytest.mark.parametrize(
    "order", ["after the retry", "after the old request", "before a redelivered retry"]
)
def test_a_cancellations_time_decides_whenever_it_arrives(
    order: str, cancelled: int, state: JobState
) -> None:
    world = World()
    fail_without_acknowledgement(world)
    if order == "after the old request":
        cancel(world, cancelled)
        world.submit(sent(2))
    elif order == "after the retry":
        world.settle()
        world.submit(sent(2))
        cancel(world, cancelled)
    else:
        world.settle()
        cancel(world, cancelled)
        world.unacked[99] = Delivery(
            AckToken("requests", world.epoch, 99), sent(2).to_json(), earlier=1
        )
        world.core.on_compile_request(world.unacked[99])
    world.run()
    assert world.records["a", "1"].data.state is state


def hold_back(world: World, kind: type[Effect]) -> Callable[[], None]:
    """Delay the effects of one kind, and return the call that carries them out."""
    carry_out = world._do
    held: list[Effect] = []

    def release() -> None:
        del world._do
        for effect in held:
            carry_out(effect)

    def hold(effect: Effect) -> None:
        if isinstance(effect, kind):
            held.append(effect)
        else:
            carry_out(effect)

    world._do = hold  # type: ignore[method-assign]
    return release


@pytest.mark.parametrize(("cancelled", "state"), [(1, JobState.DONE), (3, JobState.CANCELLED)])
def test_a_cancellation_may_overtake_a_retry_that_joins_the_old_request(
    cancelled: int, state: JobState
) -> None:
    world = World()
    fail_without_acknowledgement(world)
    release = hold_back(world, ReadOrderFacts)
    cancel(world, cancelled)
    world.settle()
    world.submit(sent(2))
    release()
    world.run()
    assert world.records["a", "1"].data.state is state
    assert not world.unacked


@CANCELLATIONS
def test_a_cancellation_may_overtake_a_retry_while_the_failure_is_published(
    cancelled: int | None, tried: int, state: JobState
) -> None:
    world = World()
    with patch.object(world.core, "on_finished"):  # the broker has not confirmed the event yet
        failed(world, sent(0))
    cancel(world, cancelled)
    world.submit(sent(tried))
    world.run()
    assert [event.data.state for event in world.events] == [JobState.FAILED, state]
    assert not world.unacked


@pytest.mark.parametrize("cancelled", [None, 1])
def test_a_cancellation_that_overtakes_its_request_survives_takeovers(
    cancelled: int | None,
) -> None:
    world = World()
    cancel(world, cancelled)
    for _ in range(2):
        world.settle()
        world.kill_scheduler()
    world.submit(sent(0))
    world.run()
    assert world.records["a", "1"].data.state is JobState.CANCELLED
    assert not world.compiled


@CANCELLATIONS
@pytest.mark.parametrize("has_begun", [False, True])
def test_a_saved_cancellation_stops_only_a_try_that_was_sent_before_it(
    cancelled: int | None, tried: int, state: JobState, has_begun: bool
) -> None:
    world = World()
    failed(world, sent(0))
    cancel(world, cancelled)
    if has_begun:
        world.submit(sent(tried))
    world.settle()
    world.kill_scheduler()
    if not has_begun:
        world.submit(sent(tried))
    world.run()
    # The same bytes, delivered again, count as the first try and so repeat its failure.
    expected = JobState.FAILED if has_begun and tried == 0 else state
    assert world.records["a", "1"].data.state is expected


@pytest.mark.parametrize("time", [None, START + timedelta(seconds=1)])
def test_cancellations_of_jobs_that_cannot_end_leave_room_in_the_control_queue(time) -> None:
    world = World(pools={"cc": 0})
    names = [JobName(tenant="a", job_id=str(number)) for number in range(300)]
    for name in names:
        world.submit(request("a", name.job_id).model_copy(update={"time": START}))
    world.kill_scheduler()
    world.core.drain_effects()  # from now on, the store answers nothing
    for tag, name in enumerate(names):
        world.core.cancel(name, AckToken("control", world.epoch, -tag), time)
    effects = world.core.drain_effects()
    saved = [effect.body for effect in effects if isinstance(effect, SaveCancellation)]
    assert len(saved) == 200

    world.saved_cancellations = saved
    world.kill_scheduler()
    world.run()
    cancelled = [end for end in world.events if end.data.state is JobState.CANCELLED]
    assert [end.data.job_id for end in cancelled] == [name.job_id for name in names[100:]]


def test_a_redelivered_failure_leaves_the_retry_its_saved_cancellation() -> None:
    world = World()
    failed(world, sent(0))
    cancel(world, 60)
    world.settle()
    world.unacked[0] = Delivery(AckToken("requests", world.epoch, 0), sent(0).to_json(), None)
    world.kill_scheduler()
    world.settle()
    world.submit(sent(30))
    world.run()
    assert world.records["a", "1"].data.state is JobState.CANCELLED


def test_a_flood_of_cancellations_for_one_job_reads_its_record_a_limited_number_of_times() -> None:
    world = World(pools={"cc": 0})
    world.submit(sent(60))
    world.settle()
    name = JobName(tenant="a", job_id="1")
    for tag in range(1000):
        world.core.cancel(name, AckToken("control", world.epoch, -tag), START)
    reads = [effect for effect in world.core.drain_effects() if isinstance(effect, ReadJobRecord)]
    assert len(reads) == 101  # for those that are unacknowledged, and one for all that are saved

    world.core.reconsider_request(reads[-1].token, None)
    world.run()
    assert world.records["a", "1"].data.state is JobState.CANCELLED


def test_a_first_try_is_cancelled_by_a_client_whose_clock_is_behind() -> None:
    world = World()
    world.submit(sent(60))
    cancel(world, 1)
    world.run()
    assert world.records["a", "1"].data.state is JobState.CANCELLED


@pytest.mark.parametrize("is_rival_ending", [False, True])
def test_repeated_request_gets_its_result_while_a_different_one_with_its_id_is_open(
    is_rival_ending: bool,
) -> None:
    world = World()
    world.submit(request("a", "1"))
    world.run()
    world.submit(request("a", "1", name="other"), "reply.wrong")
    if is_rival_ending:
        world.core.fail_job(("a", "1"), "an error")
    held_effects = world.core.drain_effects()
    for _ in range(2):
        world.submit(request("a", "1"), REPLY)
    world.settle()
    for effect in held_effects:
        world._do(effect)
    world.run()
    ends = {(queue, event.data.state) for queue, event in world.replies if queue != "topic"}
    assert ends == {(REPLY, JobState.DONE), ("reply.wrong", JobState.REJECTED)}
    assert not world.unacked


def test_retry_does_not_await_the_read_of_its_failed_try() -> None:
    world = World()

    def send_until_read(second: int) -> ReadOrderFacts:
        world.submit(sent(second))
        world.core.on_files_stored(("a", "1"))
        (read,) = (e for e in world.core.drain_effects() if isinstance(e, ReadOrderFacts))
        return read

    first_read = send_until_read(0)
    world.core.fail_job(("a", "1"), "an error")
    world.settle()
    second_read = send_until_read(1)
    assert (world.core.awaits(first_read), world.core.awaits(second_read)) == (False, True)
