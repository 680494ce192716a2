"""Tests of single jobs: states, results, shared work, cancellation, retries and quarantine."""

from __future__ import annotations

import re
from datetime import timedelta

import pytest

from tests.support.contract.malformed import kinds
from tests.support.scheduler.facts import compiler
from tests.support.scheduler.world import CONTROL, START, Worker, World, request
from tinymlaas.broker.scheduler_source import REQUESTS_AT_ONCE
from tinymlaas.contract.job.client_messages import JobEnded, JobName, JobState
from tinymlaas.contract.job.delivery import AckToken, Reply
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, PoolTask, TaskStatus
from tinymlaas.contract.wire import MalformedMessage, parse
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.dispatch.messages import WAKE_ACTION
from tinymlaas.scheduler.effects import Effect, SaveFinalRecord
from tinymlaas.scheduler.jobs.admission import Policy


def states(world: World) -> dict[str, JobState]:
    assert len({event.id for event in world.events}) == len(world.events), "two final events"
    return {event.data.job_id: event.data.state for event in world.events}


def test_a_job_is_built_and_its_request_acknowledged_at_the_end() -> None:
    world = World()
    world.submit(request("a", "1"))
    world.settle()
    assert world.unacked
    assert world.core.unfinished.count_by_state() == {JobState.COMPILING: 1}
    world.run()
    (event,) = world.events
    assert event.data.state is JobState.DONE
    assert event.data.result is not None
    assert event.data.result.module == f"tenants/a/modules/{'e' * 64}/module.zip"
    assert not world.unacked
    assert len(world.core) == 0
    assert len(world.core.actions) == 0


def test_stored_result_is_not_built_again() -> None:
    world = World()
    world.submit(request("a", "1"))
    world.run()
    world.submit(request("b", "2"))
    world.settle()
    assert states(world) == {"1": JobState.DONE, "2": JobState.DONE}
    (_, hit) = world.events
    assert hit.data.result is not None
    assert hit.data.result.candidates[0].cached
    assert world.compiled.total() == 1


def test_a_hundred_identical_requests_compile_once() -> None:
    world = World(pools={"cc": 4, "dd": 4})
    for n in range(100):
        world.submit(request(f"t{n % 7}", f"job-{n}"))
    world.run()
    assert states(world) == {f"job-{n}": JobState.DONE for n in range(100)}
    assert sorted(world.compiled.values()) == [1, 1]
    assert world.meter.counts["shared"] > 0


def test_a_model_is_inspected_first_and_once() -> None:
    world = World(inspected=False, pools={"cc": 2})
    for n in range(5):
        world.submit(request("a", f"{n}", objective="flash" if n % 2 else "ram"))
    world.settle()
    assert world.core.unfinished.count_by_state() == {JobState.PLANNING: 5}
    world.run()
    assert set(states(world).values()) == {JobState.DONE}
    assert [task.pool for _, _, task in world.started] == [PREPARE_POOL, "cc"]


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"board": "nonesuch"}, "no board is called 'nonesuch'"),
        ({"compiler": "nonesuch"}, "no compiler is called 'nonesuch'; there are: cc"),
        ({"compiler": "cc/nonesuch"}, "cc has no kernels called 'nonesuch'"),
        ({"options": {"speed": "1"}}, "no compiler has an option speed"),
        ({"deadline": START - timedelta(seconds=1)}, "its deadline passed before the scheduler"),
    ],
)
def test_impossible_order_ends_with_a_reason(changes: dict[str, object], reason: str) -> None:
    world = World()
    world.submit(request("a", "1", **changes))
    world.core.tick()
    world.settle()
    (event,) = world.events
    assert event.data.state in (JobState.REJECTED, JobState.FAILED)
    assert event.data.reasons[0].startswith(reason)
    assert not world.unacked


def test_malformed_message_is_refused_by_reply_or_dead_lettered() -> None:
    world = World()
    malformed = kinds()
    for number, (_, body) in enumerate(malformed):
        world.submit(body, reply_to="reply.me" if number % 2 else "compile.requests")
    world.settle()
    refused = [event for reply, event in world.replies if reply == "reply.me"]
    assert all(event.data.state is JobState.REJECTED for event in refused)
    assert len(refused) == len(malformed) // 2
    assert len(world.dead) == len(malformed) - len(refused)
    assert all(reason.isprintable() and reason for _, reason in world.dead)
    assert not world.events
    assert not world.unacked
    world.submit(request("a", "1"))
    world.run()
    assert states(world) == {"1": JobState.DONE}


def test_a_malformed_address_of_direct_reply_to_is_not_answered() -> None:
    """RabbitMQ closes the connection of a publisher that uses a forged name."""
    world, forged = World(), "amq.rabbitmq.reply-to.A.B"
    world.submit(request("a", "1").to_json(), reply_to=forged)
    world.submit(b"{}", reply_to=forged)
    world.run()
    assert states(world) == {"1": JobState.DONE}
    assert len(world.dead) == 1
    assert forged not in {reply for reply, _ in world.replies}
    asked = b'{"tenant": "a", "job_id": "1", "reply": "%b"}'
    parse(asked % b"reply.me", JobName)
    with pytest.raises(MalformedMessage, match="reply"):
        parse(asked % forged.encode(), JobName)


def test_duplicate_request_is_one_job_and_a_conflicting_one_is_refused() -> None:
    world = World()
    for _ in range(2):
        world.submit(request("a", "1"))
    world.submit(request("a", "1", model="other"), reply_to="reply.me")
    world.settle()
    (refusal,) = [event for reply, event in world.replies if reply == "reply.me"]
    assert refusal.data.reasons == (
        "job id 1 is in use by a different request, still open: choose another id",
    )
    world.run()
    assert states(world) == {"1": JobState.DONE}
    assert not world.unacked


def test_repeated_request_for_a_finished_job_gets_the_same_result() -> None:
    world = World()
    world.submit(request("a", "1"))
    world.run()
    world.submit(request("a", "1", reply="reply.me"))
    world.settle()
    assert world.events[0] == world.events[1]
    assert [event.data.state for r, event in world.replies if r == "reply.me"] == [JobState.DONE]


def test_job_limits_apply_per_tenant_and_in_total() -> None:
    world = World(policy=Policy(waiting=2, total=3, tenants=frozenset("abc")))
    for number, tenant in enumerate("aaabcd"):
        world.submit(request(tenant, f"{number}"))
    world.settle()
    ends = [*world.events, *(event for _, event in world.replies if isinstance(event, JobEnded))]
    reasons = {event.data.job_id: event.data.reasons[0] for event in ends}
    assert reasons["2"].startswith("tenant a has 2 unfinished jobs, which is the limit")
    assert reasons["4"].startswith("the farm has reached its limit of unfinished jobs")
    assert reasons["5"] == "tenant d is not known to this farm. Ask the farm's operator for access"
    world.run()
    assert list(states(world).values()).count(JobState.DONE) == 3
    world.submit(request("a", "again"))
    world.run()
    assert states(world)["again"] is JobState.DONE


def test_cancelling_kills_tasks_that_no_other_job_needs() -> None:
    world = World(pools={"cc": 1})
    world.submit(request("a", "1"))
    world.submit(request("b", "2"))
    world.run(until=0.5)
    world.core.cancel(JobName(tenant="a", job_id="1"), CONTROL)
    world.settle()
    assert states(world) == {"1": JobState.CANCELLED}
    assert world.workers[0].task is not None, "another job wants it"
    world.core.cancel(JobName(tenant="b", job_id="2"), CONTROL)
    world.settle()
    assert world.workers[0].task is None
    assert set(states(world).values()) == {JobState.CANCELLED}
    assert len(world.core.actions) == 0
    world.submit(request("a", "3"))
    world.run()
    assert states(world)["3"] is JobState.DONE


def test_job_that_needs_a_task_being_killed_still_completes() -> None:
    world = World()
    world.submit(request("a", "1"))
    world.run(until=0.5)
    world.core.cancel(JobName(tenant="a", job_id="1"), CONTROL)
    world.submit(request("b", "2"))
    world.run()
    assert states(world) == {"1": JobState.CANCELLED, "2": JobState.DONE}


def test_only_the_owner_can_cancel_and_a_cancel_may_precede_the_job() -> None:
    world = World()
    world.submit(request("a", "1"))
    world.core.cancel(JobName(tenant="b", job_id="1"), CONTROL)
    world.core.cancel(JobName(tenant="a", job_id="2"), CONTROL)
    world.submit(request("a", "2"))
    world.run()
    assert states(world) == {"1": JobState.DONE, "2": JobState.CANCELLED}


def test_a_deadline_ends_the_job_and_its_build() -> None:
    world = World(seconds_of=lambda task: 100.0)
    world.submit(request("a", "1", deadline=START + timedelta(seconds=5)))
    world.run(until=4)
    world.now = 6
    world.core.tick()
    world.settle()
    (event,) = world.events
    assert event.data.reasons == ("its deadline passed while it was compiling",)
    assert world.workers[0].task is None


def test_a_job_that_kills_its_worker_twice_is_quarantined_and_its_neighbours_finish() -> None:
    world = World(deadly=lambda task: "bad" in task.work.job.task.name)
    world.submit(request("a", "1", name="bad"))
    world.submit(request("a", "2", name="good"))
    world.beats(60)
    world.run()
    assert states(world) == {"1": JobState.QUARANTINED, "2": JobState.DONE}
    end = next(event.data for event in world.events if event.data.job_id == "1")
    assert re.fullmatch(
        r"it killed its worker 2 times: cc-\d+ while compiling \(at work\); cc-\d+ while .*",
        end.reasons[0],
    )
    assert world.logs[end.log or ""].count(b"begun\nat work") == 2
    assert end.order is not None, "so that it can be sent again"
    assert [task.work.job.task.name for _, _, task in world.started].count("bad") == 2
    world.deadly = lambda task: False  # replay after a fix
    world.submit(request("a", "3", name="bad"))
    world.run()
    assert states(world)["3"] is JobState.DONE


def test_a_quarantined_candidate_does_not_spoil_the_others() -> None:
    world = World(pools={"cc": 1, "dd": 1}, deadly=lambda task: task.pool == "dd")
    world.submit(request("a", "1"))
    world.beats(60)
    world.run()
    (event,) = world.events
    assert event.data.state is JobState.DONE
    assert event.data.result is not None
    assert event.data.result.candidates[1].reasons[0].startswith("it killed its worker 2 times")


def test_transient_failure_is_retried_a_limited_number_of_times() -> None:
    world = World(policy=Policy(retries=2), seconds_of=lambda task: 1e9)
    world.submit(request("a", "1"))
    for tries in range(1, 4):
        world.settle()
        assert len(world.started) == tries
        world.end(world.workers[0], TaskStatus.RETRY, reasons=("the store is away",))
        world.now += 5
        world.core.tick()
    world.settle()
    (event,) = world.events
    assert (event.data.state, event.data.reasons) == (JobState.FAILED, ("the store is away",))


def test_worker_version_mismatch_replans_the_job() -> None:
    world = World(policy=Policy(replans=2), seconds_of=lambda task: 1e9)
    world.submit(request("a", "1"))
    for _ in range(3):
        world.settle()
        world.end(world.workers[0], TaskStatus.STALE)
    world.settle()
    assert len(world.started) == 3
    (event,) = world.events
    assert event.data.reasons[0].startswith("workers of several versions are running")


def test_a_task_that_no_worker_has_seen_is_sent_again() -> None:
    world = World()
    lost: list[PoolTask] = []
    world.dispatch = lambda: None  # type: ignore[method-assign]
    world.submit(request("a", "1"))
    world.settle()
    lost += [task for task, _ in world.queues["cc"]]
    world.queues["cc"].clear()
    world.now = 61
    for worker in world.workers:
        world._hello(worker)
    world.core.tick()
    world.settle()
    ((again, _),) = world.queues["cc"]
    assert again.action == lost[0].action
    assert again.task_id != lost[0].task_id


def test_unreadable_task_is_not_resent_forever() -> None:
    world = World()
    sent: list[PoolTask] = []

    def lose() -> None:
        for task, _ in world.queues["cc"]:
            if task.action == WAKE_ACTION:  # workers of any release can read this one
                world._ended(task, "cc-0", TaskStatus.STALE)
            else:
                sent.append(task)
        world.queues["cc"].clear()

    world.dispatch = lose  # type: ignore[method-assign]
    world.submit(request("a", "1"))
    world.beats(400)
    world.unfinished = lambda: True  # type: ignore[method-assign]
    world.run(until=400)
    (event,) = world.events
    assert event.data.state is JobState.FAILED
    assert event.data.reasons[0].startswith(
        "the task was sent 11 times and no idle worker of cc started"
    )
    assert len(sent) == 11
    assert len(world.core.actions) == 0


def test_status_says_what_a_job_waits_for() -> None:
    world = World(policy=Policy(lookahead=2))
    for number in range(4):
        world.submit(request("a", f"{number}", name=f"n{number}"))
    world.settle()
    for number in range(4):
        world.core.answer_status_query(JobName(tenant="a", job_id=f"{number}"), Reply("reply.me"))
    world.settle()
    told = [event.data for reply, event in world.replies if reply == "reply.me"]
    assert [each.state for each in told] == ["compiling", "compiling", "queued", "queued"]
    assert [each.position for each in told[1:4]] == [0, 0, 1]
    assert told[0].waits_for == ("pool cc to finish a step of this job",)
    assert told[1].waits_for == ("pool cc, whose worker is busy; it is the tenant's next job",)


def test_a_new_leader_waits_for_redeliveries_before_it_calls_a_job_unknown() -> None:
    world = World()
    for job_id in ("delivered-again", "never-sent"):
        world.core.answer_status_query(JobName(tenant="a", job_id=job_id), Reply("reply.me"))
    world.submit(request("a", "delivered-again"))
    world.settle()
    world.now += 2
    world.core.tick()
    world.settle()
    states = [event.data.state for reply, event in world.replies if reply == "reply.me"]
    assert states == ["compiling", None]


def test_job_is_not_reported_ended_before_its_record_is_stored() -> None:
    """A client that hears of the end earlier would look for a result that is not stored yet."""
    world = World()
    world.submit(request("a", "1"))
    world.settle()
    core = world.core
    core.cancel(JobName(tenant="a", job_id="1"), AckToken("control", 1, 99))
    core.answer_status_query(JobName(tenant="a", job_id="1"), Reply("reply.me"))
    effects = core.drain_effects()
    told = [
        each.event.data for each in effects if isinstance(each, do.PublishStatus) and each.reply
    ]
    assert [each.state for each in told] == [JobState.COMPILING]
    assert told[0].waits_for == ("the store, which is saving its result",)
    (end,) = (each for each in effects if isinstance(each, do.SaveFinalRecord))
    assert end.event.data.state is JobState.CANCELLED


def test_a_pool_without_workers_has_one_task_in_its_queue() -> None:
    """An autoscaler that looks at the length of the queue then starts a worker."""
    world = World()
    world.dispatch = lambda: None  # type: ignore[method-assign]
    world.settle()
    world._hello(world.workers[0], leaving=True)
    for number in range(3):
        world.submit(request("a", f"{number}", name=f"n{number}"))
    world.settle()
    assert len(world.queues["cc"]) == 1
    world.core.answer_status_query(JobName(tenant="a", job_id="1"), Reply("reply.me"))
    world.settle()
    assert world.replies[-1][1].data.waits_for == ("pool cc, which has no workers now",)
    del world.dispatch
    world._hello(world.workers[0])
    world.dispatch()
    world.run()
    assert set(states(world).values()) == {JobState.DONE}


def test_late_heartbeat_for_an_ended_task_is_ignored() -> None:
    world = World(seconds_of=lambda task: 1e9)
    world.submit(request("a", "1"))
    world.settle()
    worker = world.workers[0]
    task = worker.task
    assert task is not None
    world.end(worker, TaskStatus.FAILED)
    worker.task = task
    world._hello(worker)  # late
    worker.task = None
    world.submit(request("a", "2"))
    world.settle()
    assert len(world.started) == 2
    assert world.core.unfinished.count_by_state() == {JobState.COMPILING: 1}


def test_new_scheduler_does_not_resend_running_tasks() -> None:
    world = World(seconds_of=lambda task: 10.0)
    world.submit(request("a", "1"))
    world.run(until=5)
    world.kill_scheduler()
    world.run()
    assert len(world.started) == 1
    assert states(world) == {"1": JobState.DONE}


def test_jobs_waiting_for_an_empty_pool_do_not_block_others() -> None:
    world = World(pools={"cc": 1, "away": 1}, policy=Policy(lookahead=4, planned=64))
    world.workers = [worker for worker in world.workers if worker.pool != "away"]
    world.core.actions.pool("away").workers.forget_silent(1e9)
    for number in range(12):
        world.submit(request("a", f"away-{number}", name=f"n{number}", compiler="away"))
    world.submit(request("a", "here", compiler="cc"))
    world.run()
    assert states(world) == {"here": JobState.DONE}
    assert len(world.queues["away"]) == 1, "one is sent, so that workers are started for it"
    world.workers.append(Worker("away", "away-1"))
    world.beat()
    world.dispatch()
    world.run()
    assert set(states(world).values()) == {JobState.DONE}
    assert len(states(world)) == 13
    assert world.core._term.planning_queue.is_idle()


def test_held_jobs_are_bounded_and_do_not_block_others() -> None:
    policy = Policy(lookahead=2, planned=32)
    world = World(pools={"cc": 1, "late": 0}, policy=policy)
    for number in range(40):
        world.submit(request("a", f"late-{number}", name=f"n{number}", compiler="late"))
    world.settle()
    assert len(world.core._term.planning_queue.planned_jobs()) == 32 // 4 + 2
    world = World(pools={"cc": 1, "late": 0}, policy=policy)
    for number in range(6):
        world.submit(request("a", f"late-{number}", name=f"n{number}", compiler="late"))
    world.submit(request("a", "here", compiler="cc"))
    world.run()
    assert states(world) == {"here": JobState.DONE}


def test_planned_jobs_are_bounded_for_any_number_of_tenants() -> None:
    world = World(policy=Policy(planned=8), seconds_of=lambda task: 1e9)
    for number in range(40):
        world.submit(request(f"t{number}", "1", name=f"n{number}"))
    world.settle()
    assert len(world.core._term.planning_queue.planned_jobs()) == 16


def test_broker_prefetch_exceeds_the_job_limit() -> None:
    """Otherwise a client that sends a request above the limit would get no refusal."""
    assert Policy().total < REQUESTS_AT_ONCE < 1 << 16


def test_flood_of_cached_jobs_does_not_delay_another_tenant() -> None:
    """All ends are stored through one queue, in order of arrival."""
    world = World(policy=Policy(planning=4))
    world.submit(request("crowd", "first"))
    world.run()
    for number in range(500):
        world.submit(request("crowd", f"{number}"))
    saving: list[SaveFinalRecord] = []
    act = world._do

    def slow(effect: Effect) -> None:
        """The store saves one record at a time."""
        if not isinstance(effect, SaveFinalRecord):
            act(effect)
            return
        saving.append(effect)
        assert len(saving) <= 4

    world._do = slow  # type: ignore[method-assign]
    world.settle()
    world.submit(request("single", "one"))
    ended = []
    while saving:
        act(saving.pop(0))
        world.settle()
        ended.append(world.events[-1].data.tenant)
    assert len(ended) == 501
    assert "single" in ended[:6]


def test_the_same_order_is_built_again_once_its_compiler_has_changed() -> None:
    world = World()
    for job_id in ("first", "same"):
        world.submit(request("a", job_id))
        world.run()
    assert sum(world.compiled.values()) == 1
    world.described = lambda name: compiler(name, build="another")
    world.beat()
    world.submit(request("a", "after"))
    world.run()
    assert sum(world.compiled.values()) == 2
