"""Tests the farm's status as clients receive it."""

from __future__ import annotations

import json
from types import SimpleNamespace

import jsonschema
import pytest

from tests.support.contract.published_schemas import payload
from tests.support.scheduler.facts import compiler
from tests.support.scheduler.outages import wait
from tests.support.scheduler.training_farm import TrainingFarm
from tests.support.scheduler.world import World, request
from tinymlaas.client.jobs.job_lists import list_jobs
from tinymlaas.contract.job.client_messages import JobChanged, JobName, JobStanding, JobState
from tinymlaas.contract.job.delivery import AckToken, Delivery, Reply
from tinymlaas.contract.job.job_filter import JobFilter
from tinymlaas.contract.job.queue_messages import (
    FarmView,
    JobLine,
    QueueAsked,
    QueueQuestion,
    QueueStatusReply,
)
from tinymlaas.farm.web.status.views import overview_values
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.effects import PublishStatus
from tinymlaas.scheduler.farm_status import answer_query, farm_overview
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.scheduler.runtime.incoming_messages import MessageDispatcher


def asked(world: World) -> QueueStatusReply:
    question = QueueAsked(id="q", source="t", data=QueueQuestion(reply="reply.t"))
    MessageDispatcher(world.core).handle_control_message(
        Delivery(AckToken("control", 0, 1), question.to_json(), None)
    )
    world.settle()
    ((reply, body),) = world.answers
    assert reply == "reply.t"
    jsonschema.validate(json.loads(body), payload("queue-state"))
    return QueueStatusReply.model_validate_json(body)


def test_jobs_are_counted_by_tenant_and_state_and_pools_by_work() -> None:
    world = World(pools={"cc": 1})
    for number in range(3):
        world.submit(request("b", f"b{number}", model=f"b{number}"))
    world.submit(request("a", "a0", model="a0"))
    world.run(until=0.5)
    told = asked(world)
    assert told.id == "q"
    assert [each.tenant for each in told.data.tenants] == ["a", "b"]
    unfinished = {each.tenant: sum(each.jobs.values()) for each in told.data.tenants}
    assert unfinished == {"a": 1, "b": 3}
    (pool,) = [each for each in told.data.pools if each.pool == "cc"]
    assert (pool.workers, pool.sent, pool.waiting) == (1, 1, 3)
    assert pool.seconds is None, "nothing has been built yet"
    assert told.data.tenants[0].jobs.keys() <= {JobState.COMPILING}


def test_idle_farm_reports_no_waiting_jobs() -> None:
    world = World()
    world.submit(request("a", "1"))
    world.run()
    found = farm_overview(world.core)
    assert found.tenants == ()
    assert [(pool.sent, pool.waiting) for pool in found.pools if pool.pool == "cc"] == [(0, 0)]


def asked_for(world: World, most: int, tenant: str | None = None) -> FarmView:
    question = QueueQuestion(reply="reply.t", jobs=most, tenant=tenant)
    event = QueueAsked(id="q", source="t", data=question)
    return QueueStatusReply.model_validate_json(answer_query(world.core, event, None, "s")).data


def test_status_lists_running_jobs_first_and_ended_jobs_newest_first() -> None:
    world = World(pools={"cc": 1})
    for number in range(4):
        tenant = "b" if number else "a"
        world.submit(request(tenant, f"j{number}", model=f"m{number}", name=f"n{number}"))
    world.run(until=1.5)
    found = asked_for(world, 10)
    assert found.scheduler == "s"
    (ended,) = found.ended
    assert (ended.job_id, ended.state, ended.name) == ("j0", JobState.DONE, "n0")
    assert ended.seconds > 0
    assert [each.job_id for each in found.jobs] == ["j1", "j2", "j3"]
    assert {each.board for each in found.jobs} == {"board"}
    assert all(each.waits_for == "pool cc" for each in found.jobs)
    (pool,) = [each for each in found.pools if each.pool == "cc"]
    assert pool.oldest_seconds is not None
    assert [each.job_id for each in asked_for(world, 1).jobs] == ["j1"]
    assert asked_for(world, 0).jobs == ()
    assert asked_for(world, 9, "a").jobs == ()
    world.run()
    ends = [each.job_id for each in asked_for(world, 3).ended]
    assert ends == ["j3", "j2", "j1"]
    first = asked_for(world, 9, "a").ended
    assert [each.job_id for each in first] == ["j0"]
    world.submit(request("a", "j0", model="m0", name="n0"))
    world.run()
    assert len(world.events) == 5, "whoever asks again is told again"
    assert asked_for(world, 9, "a").ended == first


def test_jobs_that_are_not_planned_are_listed_too_and_counted_once_a_second() -> None:
    policy = Policy(lookahead=2)
    world = World(policy=policy, pools={"cc": 1})
    for number in range(30):
        world.submit(request("a", f"j{number:02}", model=f"m{number}", name="kws"))
    world.run(until=0.5)
    found = asked_for(world, 6)
    assert [each.state for each in found.jobs].count(JobState.QUEUED) == 4
    assert {each.name for each in found.jobs} == {"kws"}
    assert sum(found.tenants[0].jobs.values()) == 30
    counted = world.core.unfinished.cached_counts()
    assert world.core.unfinished.cached_counts() is counted
    assert [each.job_id for each in asked_for(world, 5, "a").jobs][-1] == "j04"


def test_job_details_are_included_only_on_request() -> None:
    world = World(pools={"cc": 1})
    world.submit(request("a", "1", name="kws"))
    world.run(until=0.5)

    def told(details: bool) -> JobStanding:
        world.core.answer_status_query(
            JobName(tenant="a", job_id="1", details=details), Reply("reply.me")
        )
        (told,) = (each for each in world.core.drain_effects() if isinstance(each, PublishStatus))
        assert told.reply == Reply("reply.me")
        return told.event.data

    assert told(False).details is None
    details = told(True).details
    assert details is not None
    assert (details.order.name, details.order.reply) == ("kws", None)
    assert details.tail == "begun\nat work"
    (candidate,) = details.candidates
    assert (candidate.status, candidate.running) == (None, True)


def test_the_queue_names_missing_kernels() -> None:
    lack = {"arm": "no source tree: set TINYMLAAS_CMSIS_NN_ROOT"}
    world = World(
        pools={"cc": 1, "native": 1},
        described=lambda name: compiler(name).model_copy(update={"unavailable": lack}),
    )
    pools = {each.pool: each.missing_kernels for each in asked(world).data.pools}
    assert pools == {"cc": lack, "native": {}, "prepare": {}}


def test_a_training_is_marked_in_the_list_of_jobs() -> None:
    world = TrainingFarm(policy=Policy(lookahead=2), pools={"cc": 1})
    for number in range(30):
        world.submit(request("a", f"j{number}", model=f"m{number}", training={"seed": 3}))
    world.submit(request("a", "compile"))
    world.run(until=0.5)
    jobs = asked_for(world, 40).jobs
    assert [each.job_id for each in jobs if not each.is_training] == ["compile"]
    states = {each.state for each in jobs if each.is_training}
    assert states == {JobState.PLANNING, JobState.QUEUED}
    reply = QueueStatusReply(id="q", source="t", data=asked_for(world, 9))
    assert QueueStatusReply.model_validate_json(reply.to_json()).data == reply.data


def test_the_details_have_the_report_of_a_finished_candidate() -> None:
    seconds = {"cc": 1.0, "other": 50.0}
    world = World(pools=dict.fromkeys(seconds, 1), seconds_of=lambda task: seconds[task.pool])
    world.submit(request("a", "1", compiler="all"))
    world.run(until=5)
    world.core.answer_status_query(JobName(tenant="a", job_id="1", details=True), Reply("reply.me"))
    (told,) = (each for each in world.core.drain_effects() if isinstance(each, PublishStatus))
    (finished,) = (each for each in told.event.data.details.candidates if not each.running)
    assert finished.report.flash_bytes
    sent = told.event.to_json()
    assert JobChanged.model_validate_json(sent).data == told.event.data


@pytest.mark.parametrize(
    "unanswered", [do.StoreFiles, do.ReadOrderFacts, do.ReadOutcomes, do.SaveFinalRecord]
)
def test_job_waiting_for_the_store_is_listed(unanswered: type) -> None:
    world = World()
    answer = world._do
    world._do = lambda effect: None if isinstance(effect, unanswered) else answer(effect)
    world.submit(request("a", "1"))
    world.run(100)
    assert not world.events
    for tenant, listed in (("a", ["1"]), (None, ["1"]), ("b", [])):
        assert [each.job_id for each in farm_overview(world.core, tenant, 10).jobs] == listed
    assert farm_overview(world.core, "a", 10).jobs[0].waits_for == "the store"


def test_running_jobs_are_counted_beyond_those_that_are_listed() -> None:
    world = World(pools={"cc": 4}, seconds_of=lambda _: 1e6)
    for number in range(7):
        world.submit(request("a" if number else "b", f"j{number}", model=f"m{number}"))
    wait(world, 3)
    counts = overview_values(asked_for(world, 2))["counts"]
    assert (counts["running"], counts["waiting"]) == (4, 3)
    assert asked_for(world, 2, "b").running == 1


@pytest.mark.parametrize(
    ("search", "ids"),
    [
        ("Door-Bell", ["j5"]),
        ("J4", ["j4"]),
        ("bell door", ["j5"]),
        ("bell-door", []),
        ("-", []),
        ("模型", []),
        ("door_bell.onnx", ["j5"]),
    ],
)
def test_a_search_finds_waiting_jobs_even_if_the_scheduler_skips_it(search, ids) -> None:
    world = World(policy=Policy(lookahead=2), pools={"cc": 1})
    for number, name in enumerate(["kws"] * 5 + ["door_bell"]):
        world.submit(request("a", f"j{number}", model=f"m{number}", name=name))
    world.submit(request("b", "j4", name="door_bell"))
    world.run(until=0.5)
    job_filter = JobFilter(search=search)
    assert [line.job_id for line in farm_overview(world.core, "a", 9, "", job_filter).jobs] == ids
    farm = SimpleNamespace(tenant="a", store=None)
    job_list = list_jobs(farm, lambda *_: asked_for(world, 9, "a"), job_filter, None, 9)
    assert [line.job_id for line in job_list.jobs] == ids


def make_line(job_id: str, name: str, board: str, model_file: str = "") -> JobLine:
    fields = {"job_id": job_id, "name": name, "board": board, "model_file": model_file}
    return JobLine(tenant="a", state=JobState.QUEUED, seconds=0, **fields)


@pytest.mark.parametrize(
    ("search", "ids"),
    [
        ("Raspberry Pi Pico", "ac"),
        ("digits on rpi-pico", "a"),
        ("Test of digits.tflite on Raspberry", "a"),
        ("digits.onnx", "ab"),
        ("数字.onnx on pico", "c"),
        ("switch on", "d"),
        ("on", "d"),
        ("digits teensy", "b"),
        ("pico digits", "a"),
        ("RP2040", "ac"),
        ("digits rp2040", "a"),
        ("digits uno", ""),
        ("lamp.tflite", "d"),
        ("灯", "d"),
    ],
)
def test_a_search_takes_a_jobs_title_its_file_and_its_boards_title(search: str, ids: str) -> None:
    jobs = {
        "a": ("digits", "rpi-pico"),
        "b": ("digits", "teensy41"),
        "c": ("u6570_u5b57", "rpi-pico"),
        "d": ("switch_on", "teensy41", "灯 lamp.tflite"),
    }
    titles = {"rpi-pico": "Raspberry Pi Pico RP2040", "teensy41": "Teensy 4.1"}
    job_filter = JobFilter(search=search).with_titles(titles)
    assert "".join(x for x in jobs if job_filter.matches(make_line(x, *jobs[x]))) == ids


@pytest.mark.parametrize("search", ["my_board", "My Board", "my-board.v2"])
def test_a_search_ignores_the_signs_in_a_boards_name(search: str) -> None:
    assert JobFilter(search=search).matches(make_line("1", "kws", "My_Board-v2"))
