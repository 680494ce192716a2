"""Tests the main loop with real threads and ports in memory, and with schedulers that are
replaced.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.contract.malformed import kinds
from tests.support.scheduler.memory_ports import MemoryPublisher
from tests.support.scheduler.world import MODEL, SERVICE, board, request
from tests.unit.scheduler.farm import Farm, scheduler
from tinymlaas.broker.errors import BrokerUnavailable, QueueRefused
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.client_messages import (
    CancelRequested,
    JobEnded,
    JobName,
    JobState,
    StatusAsked,
)
from tinymlaas.contract.job.delivery import AckToken, Reply
from tinymlaas.contract.job.order import Payload
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    TaskKilled,
)
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.scheduler.jobs.fair_queue import PlanningQueue
from tinymlaas.scheduler.phases.job_end import JobEnder
from tinymlaas.scheduler.phases.lifecycle import Lifecycle
from tinymlaas.scheduler.ports import Confirmed
from tinymlaas.scheduler.runtime.in_memory import MemorySource, SystemClock
from tinymlaas.scheduler.runtime.incoming_messages import MessageMemoryBudget
from tinymlaas.scheduler.runtime.service import Service
from tinymlaas.scheduler.runtime.store import FarmStore
from tinymlaas.scheduler.work_items import inspection_hash
from tinymlaas.storage import keys
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import StoreUnavailable


def test_jobs_complete_and_leave_nothing_behind() -> None:
    farm = Farm()
    with scheduler(farm):
        farm.hello()
        for number in range(20):
            farm.requests.put(request("a", f"{number}", name=f"n{number % 4}").to_json())
        farm.until(lambda: len(farm.ends()) == 20 and not len(farm.requests))
    assert set(farm.ends().values()) == {JobState.DONE}
    assert len(farm.built) == 4
    assert len(farm.pool) == len(farm.control) == 0
    key = keys.tenant_blob("a", sha256(b"m"))
    assert farm.store.get(key) == b"m", "what came inline is in the store"


def test_new_scheduler_finishes_the_jobs_of_its_predecessor() -> None:
    farm = Farm()
    with scheduler(farm):
        farm.hello()
        for number in range(10):
            farm.requests.put(request("a", f"{number}", name=f"n{number}").to_json())
        farm.until(lambda: len(farm.ends()) >= 3)
    before = len(farm.built)
    # A job may have been published but not acknowledged. The reverse never happens.
    assert 10 - len(farm.ends()) <= len(farm.requests) <= 7
    with scheduler(farm):
        farm.hello()
        farm.until(lambda: len(farm.ends()) == 10 and not len(farm.requests))
    assert set(farm.ends().values()) == {JobState.DONE}
    assert before <= len(farm.built) == len({*farm.built})


@pytest.mark.parametrize("again", ["n0", "other"])
def test_reused_job_id_gets_the_stored_record_without_a_build(again: str) -> None:
    farm = Farm()
    with scheduler(farm):
        farm.hello()
        farm.requests.put(request("a", "1", name="n0").to_json())
        farm.until(lambda: len(farm.ends()) == 1 and not len(farm.requests))
    with scheduler(farm):
        farm.hello()
        farm.requests.put(request("a", "1", name=again).to_json())
        farm.until(lambda: not len(farm.requests))
    bodies = [body for _, body in farm.events.published if b"job.result.v1" in body]
    assert len(bodies) == (2 if again == "n0" else 1)
    assert {*bodies} == {farm.store.get(keys.job_result("a", "1"))}
    assert [reason for _, reason in farm.requests.dead] == (
        [] if again == "n0" else ["job id 1 was used by a different request: choose another id"]
    )
    assert len(farm.built) == 1


def test_redelivered_finished_job_is_not_evaluated_again() -> None:
    """The scheduler was killed after it stored the record, and before it acknowledged the
    request.
    """
    farm = Farm()
    model = request("a", "1", data=Payload.of(b"labelled", "a", "data.npz"))
    facts = {"source_digest": sha256(b"m"), "static_digest": sha256(b"static")}
    found = MODEL.model_copy(update=facts)
    known = keys.model_summary(found.source_digest, inspection_hash(model.data, SERVICE)[:40])
    assert farm.store.put_if_absent(known, found.model_dump_json().encode())
    farm.store.put(keys.blob_of(b"static"), b"static")
    for _ in range(2):
        with scheduler(farm):
            farm.hello()
            farm.requests.put(model.to_json())
            farm.until(lambda: not len(farm.requests))
    assert farm.ends() == {"1": JobState.DONE}
    assert (len(farm.built), len(farm.judged)) == (1, 1)


def test_core_exception_stops_the_scheduler_and_the_next_one_continues(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    farm = Farm()
    farm.requests.put(request("a", "1").to_json())
    core = Core(Policy(), SystemClock(), board, ["cc", PREPARE_POOL], SERVICE)
    service = Service(core, farm.ports())

    def stumble(*_: object) -> None:
        raise KeyError("half done")

    monkeypatch.setattr(core, "on_heartbeat", stumble)
    farm.hello()
    service.run()
    assert service.failed
    assert [reason for _, reason in farm.pool.dead] == ["internal error in the scheduler: KeyError"]
    with scheduler(farm):
        farm.hello()
        farm.until(lambda: not len(farm.requests))
    assert farm.ends() == {"1": JobState.DONE}


@pytest.mark.parametrize("where", ["looked", "go_on", "found", "finished"])
def test_request_that_crashes_the_core_is_dead_lettered(
    monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    farm = Farm()
    farm.requests.put(request("a", "poison", name="poison", reply="reply.me").to_json())
    farm.requests.put(request("b", "good").to_json())
    core = Core(Policy(settle_seconds=0.0), SystemClock(), board, ["cc", PREPARE_POOL], SERVICE)
    service = Service(core, farm.ports())

    owner, name = {
        "looked": (Lifecycle, "on_order_facts_read"),
        "go_on": (PlanningQueue, "on_store_read_started"),
        "found": (Lifecycle, "on_stored_outcomes_read"),
        "finished": (JobEnder, "forget_finished_job"),
    }[where]
    real = getattr(owner, name)

    def poisoned(self: object, first: Any, *more: Any) -> Any:
        if (first if isinstance(first, tuple) else first.key) == ("a", "poison"):
            raise OverflowError("planted")
        return real(self, first, *more)

    monkeypatch.setattr(owner, name, poisoned)
    farm.hello()
    running = threading.Thread(target=service.run)
    running.start()
    farm.until(lambda: not running.is_alive())
    assert service.failed
    reason = "internal error in the scheduler: OverflowError"
    assert [(b"poison" in body, said) for body, said in farm.requests.dead] == [(True, reason)]
    record = JobEnded.model_validate_json(farm.store.get(keys.job_result("a", "poison")))
    if where == "finished":  # it had ended already
        assert record.data.state is JobState.DONE
    else:
        assert (record.data.state, record.data.reasons) == (JobState.FAILED, (reason,))
    assert record.to_json() in farm.events.queues["reply.me"]
    with scheduler(farm):
        farm.hello()
        farm.until(lambda: not len(farm.requests))
    assert farm.ends()["good"] is JobState.DONE


@pytest.mark.parametrize("call", ["store_files", "read_facts", "read_outcomes", "save_final"])
def test_internal_error_in_a_store_call_fails_the_job_without_retry(
    monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    farm = Farm()
    farm.store.put(keys.blob_of(b"m"), b"m")  # no outcomes are read for a new model
    calls = []
    real = getattr(FarmStore, call)

    def mistaken(self: FarmStore, *given: Any) -> Any:
        calls.append(call)
        if call != "save_final" or len(calls) == 1:  # only a failure can be stored
            raise ZeroDivisionError
        return real(self, *given)

    monkeypatch.setattr(FarmStore, call, mistaken)
    with scheduler(farm):
        farm.hello()
        farm.requests.put(request("a", "1").to_json())
        farm.until(lambda: not len(farm.requests))
    assert not farm.requests.dead
    end = JobEnded.model_validate_json(farm.store.get(keys.job_result("a", "1")))
    assert end.data.state is JobState.FAILED
    assert end.data.reasons == ("internal error in the scheduler: ZeroDivisionError",)


class Once(MemorySource):
    """A source that fails if a message is acknowledged twice, as RabbitMQ does."""

    def __init__(self) -> None:
        super().__init__("requests")
        self.settled: list[AckToken] = []

    def ack(self, token: AckToken) -> None:
        self.settled.append(token)
        super().ack(token)

    def dead_letter(self, token: AckToken, reason: str) -> None:
        self.settled.append(token)
        super().dead_letter(token, reason)


def test_unstorable_job_end_is_sent_and_its_request_settled_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def mistaken(*_: object) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr(FarmStore, "save_final", mistaken)
    farm = Farm()
    farm.requests = requests = Once()
    told = farm.events.queues["reply.me"]
    with scheduler(farm):
        farm.hello()
        for number in (1, 2):  # the first job is over before the second is published
            requests.put(request("a", f"{number}", reply="reply.me").to_json())
            farm.until(lambda number=number: len(told) == number)  # type: ignore[misc]
    assert len(requests.dead) == 2
    assert len(requests.settled) == len({*requests.settled})


def test_fault_during_a_store_outage_loses_no_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    farm = Farm()
    answers = threading.Event()

    def looked(*_: object) -> None:
        raise OverflowError("planted")

    def silent(*_: object) -> None:
        answers.wait(60)
        raise StoreUnavailable("too late")

    monkeypatch.setattr(Lifecycle, "on_order_facts_read", looked)
    monkeypatch.setattr(FarmStore, "save_final", silent)
    monkeypatch.setattr("tinymlaas.scheduler.runtime.final_records._RECORD_SECONDS", 0.1)
    monkeypatch.setattr("tinymlaas.scheduler.runtime.service._LETTER_SECONDS", 0.0)
    core = Core(Policy(settle_seconds=0.0), SystemClock(), board, ["cc", PREPARE_POOL], SERVICE)
    service = Service(core, farm.ports())
    farm.requests.put(request("a", "1").to_json())
    running = threading.Thread(target=service.run)
    running.start()
    farm.until(lambda: service.failed and len(farm.requests) == 1 and not farm.requests._unacked)
    answers.set()
    running.join(60)
    assert not farm.requests.dead
    assert not farm.ends()


@pytest.mark.parametrize("answer", [None, BrokerUnavailable("full")])
@pytest.mark.parametrize("where", [(Lifecycle, "on_order_facts_read"), (PlanningQueue, "enqueue")])
def test_the_end_after_a_fault_is_published_though_the_broker_fails(
    monkeypatch: pytest.MonkeyPatch, where: tuple[type, str], answer: Exception | None
) -> None:
    farm = Farm()

    def planted(*_: object) -> None:
        raise OverflowError("planted")

    def lost(_: str, __: bytes, confirmed: Confirmed | None = None, *___: object) -> None:
        if confirmed is not None and answer is not None:
            confirmed(answer)

    monkeypatch.setattr("tinymlaas.scheduler.runtime.final_records._RECORD_SECONDS", 0.5)
    monkeypatch.setattr("tinymlaas.scheduler.runtime.service._LETTER_SECONDS", 0.0)
    model = "m" * 50_000  # not inline, so that the job waits as soon as its request is read
    farm.store.put(keys.tenant_blob("a", sha256(model.encode())), model.encode())
    farm.requests.put(request("a", "1", model).to_json())
    core = Core(Policy(settle_seconds=0.0), SystemClock(), board, ["cc", PREPARE_POOL], SERVICE)
    with monkeypatch.context() as faulty:
        faulty.setattr(*where, planted)
        faulty.setattr(farm.events, "publish", lost)
        Service(core, farm.ports()).run()
    assert not farm.requests.dead
    with scheduler(farm):
        farm.hello()
        farm.until(lambda: not len(farm.requests))
    assert farm.ends() == {"1": JobState.FAILED}


@pytest.mark.parametrize("damaged", [False, True])
def test_a_record_of_a_newer_version_stays_and_a_damaged_one_is_written_anew(
    damaged: bool,
) -> None:
    farm = Farm()
    key = keys.job_result("a", "1")
    newer = b'{"type": "tinymlaas.job.result.v2", "data": {"ended": "well"}}'
    written = newer[:-9] if damaged else newer
    assert farm.store.put_if_absent(key, written)
    with scheduler(farm):
        farm.hello()
        farm.requests.put(request("a", "1").to_json())
        farm.until(lambda: not len(farm.requests))
    assert farm.ends() == {"1": JobState.DONE}, "who waits is told"
    assert (farm.store.get(key) == written) is not damaged


class Blips(MemoryPublisher):
    """A publisher that fails at first. Meanwhile another client sends the same request."""

    def __init__(self, meanwhile: Callable[[], None]) -> None:
        super().__init__(("reply.me", "reply.other"))
        self.meanwhile: Callable[[], None] | None = meanwhile

    def reply(self, to: Reply, body: bytes, confirmed: Confirmed | None = None) -> None:
        assert confirmed is not None, "an end is sent so that it is known to have come"
        if (meanwhile := self.meanwhile) is None:
            super().reply(to, body, confirmed)
            return
        self.meanwhile = None
        meanwhile()
        confirmed(BrokerUnavailable("not now"))


def test_job_end_reaches_every_waiting_reply_queue() -> None:
    farm = Farm()
    again = request("a", "1", reply="reply.other").to_json()
    farm.events = Blips(lambda: farm.requests.put(again))
    with scheduler(farm):
        farm.hello()
        farm.requests.put(request("a", "1", reply="reply.me").to_json())
        farm.requests.put(request("a", "2", name="n2", reply="reply.gone").to_json())
        farm.until(lambda: not len(farm.requests))
    assert farm.ends() == {"1": JobState.DONE, "2": JobState.DONE}
    assert [len(told) for told in farm.events.queues.values()] == [1, 1]


def test_a_full_reply_queue_does_not_hold_back_the_reply_to_another_sender() -> None:
    farm, asked = Farm(), []
    deliver = farm.events.reply

    def reply(to: Reply, body: bytes, confirmed: Confirmed) -> None:
        asked.append(to.queue)
        if to.queue == "reply.full" and len(asked) < 4:
            confirmed(QueueRefused("full"))
        else:
            deliver(to, body, confirmed)

    farm.events.reply = reply  # type: ignore[method-assign]
    for queue in ("reply.full", "reply.me"):
        farm.requests.put(request("a", "1").to_json(), queue)
    with scheduler(farm):
        farm.hello()
        farm.until(lambda: not len(farm.requests))
    assert asked == ["reply.full", "reply.me", "reply.full", "reply.full"]


def test_store_outage_delays_jobs_and_loses_none() -> None:
    farm = Farm()
    with scheduler(farm):
        farm.hello()
        farm.store.away = True
        farm.requests.put(request("a", "1", reply="reply.me").to_json())
        time.sleep(0.3)
        assert not farm.ends()
        farm.store.away = False
        farm.until(lambda: not len(farm.requests))
    assert farm.ends() == {"1": JobState.DONE}
    assert len(farm.events.queues["reply.me"]) == 1


def test_files_that_come_faster_than_the_store_takes_them_wait_at_the_broker() -> None:
    farm = Farm()
    clock = SystemClock()
    core = Core(Policy(settle_seconds=0.0), clock, board, ["cc", PREPARE_POOL], SERVICE)
    service = Service(core, farm.ports())
    service.budget = MessageMemoryBudget(1_000_000)
    taking, most, real = threading.Event(), [0], farm.store.put

    def slow(key: Key, data: bytes) -> None:
        taking.wait(20)
        most.append(service.budget.held)
        real(key, data)

    farm.store.put = slow  # type: ignore[method-assign]
    bodies = [request("a", f"{n}", model=f"{n}" * 20_000).to_json() for n in range(10, 90)]
    scheduling = threading.Thread(target=service.run)
    scheduling.start()
    farm.until(lambda: farm.requests._deliver is not None, work=False)
    sending = threading.Thread(target=lambda: [farm.requests.put(body) for body in bodies])
    sending.start()
    time.sleep(1)
    assert sending.is_alive(), "the source is made to wait"
    taking.set()
    farm.hello()
    farm.until(lambda: len(farm.ends()) == len(bodies) and not len(farm.requests))
    service.stop()
    scheduling.join(20)
    sending.join(20)
    assert max(most) < 1_900_000  # of 4 million: for a moment a message and its file both count
    assert service.budget.held == 0


def test_requests_that_wait_for_the_store_keep_no_other_message_waiting() -> None:
    farm = Farm()
    core = Core(Policy(), SystemClock(), board, ["cc", PREPARE_POOL], SERVICE)
    service = Service(core, farm.ports())
    service.budget = MessageMemoryBudget(1_000)
    taking, real = threading.Event(), farm.store.put

    def slow(key: Key, data: bytes) -> None:
        taking.wait(20)
        real(key, data)

    farm.store.put = slow  # type: ignore[method-assign]
    scheduling = threading.Thread(target=service.run)
    scheduling.start()
    farm.until(lambda: farm.control._deliver is not None, work=False)
    bodies = [request("a", f"{n}", model=f"{n}" * 2_000).to_json() for n in range(3)]
    sending = threading.Thread(target=lambda: [farm.requests.put(body) for body in bodies])
    sending.start()
    farm.until(lambda: len(core) == 1, work=False)
    name = JobName(tenant="a", job_id="0", reply="reply.me")

    def say() -> None:
        farm.hello()
        farm.control.put(CancelRequested(id="c", source="c", data=name).to_json())

    saying = threading.Thread(target=say)
    saying.start()
    farm.until(lambda: bool(farm.ends()), work=False)
    assert farm.ends() == {"0": JobState.CANCELLED}
    assert core.current_pool_loads()["cc"].workers == 1
    assert sending.is_alive(), "further requests wait"
    taking.set()
    farm.until(lambda: len(farm.ends()) == 3 and not len(farm.requests))
    service.stop()
    for thread in (scheduling, sending, saying):
        thread.join(20)


def test_missing_models_and_malformed_messages_are_refused_or_dead_lettered() -> None:
    farm = Farm()
    malformed = kinds()
    where = {"digest": "0" * 64, "reference": f"tenants/a/blobs/{'0' * 64}"}
    with scheduler(farm):
        farm.hello()
        farm.requests.put(
            request("a", "1")
            .model_copy(
                update={
                    "data": request("a", "1", model="x").data.model_copy(
                        update={"model": request("a", "1").data.model.model_validate(where)}
                    )
                }
            )
            .to_json()
        )
        for number, (_, body) in enumerate(malformed):
            farm.requests.put(body, ("reply.me", "reply.gone", None)[number % 3])
        farm.until(lambda: not len(farm.requests))
    assert farm.ends() == {"1": JobState.REJECTED}
    told, dead = len(farm.events.queues["reply.me"]), len(farm.requests.dead)
    assert told + dead == len(malformed)
    assert told >= len(malformed) // 3


def test_cancel_and_status_come_through_the_control_queue() -> None:
    farm = Farm()
    with scheduler(farm) as core:
        farm.hello()
        farm.requests.put(request("a", "1").to_json())
        farm.until(lambda: any(farm.pools.tasks.values()), work=False)
        assert core.unfinished.count_by_state() == {JobState.PLANNING: 1}
        name = JobName(tenant="a", job_id="1", reply="reply.me")
        farm.control.put(StatusAsked(id="q", source="c", data=name).to_json())
        farm.control.put(b"{}")
        farm.until(lambda: bool(farm.events.queues["reply.me"]), work=False)
        farm.control.put(CancelRequested(id="c", source="c", data=name).to_json())
        farm.until(lambda: bool(farm.ends()), work=False)
        farm.until(lambda: not len(farm.control), work=False)
    assert farm.ends() == {"1": JobState.CANCELLED}
    assert b'"state":"planning"' in farm.events.queues["reply.me"][0]
    kills = [body for _, body in farm.pools.kills if TaskKilled.TYPE.encode() in body]
    assert len(kills) == 1
    assert len(farm.control.dead) == 1
