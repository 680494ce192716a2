"""Real workers and the real core exchange heartbeats and roll calls, in simulated time."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from tests.support.scheduler.facts import compiler
from tinymlaas.contract.job.delivery import AckToken, Delivery
from tinymlaas.contract.job.pool_messages import RollCall, RollCalled
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.scheduler.runtime.incoming_messages import MessageDispatcher
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.workers.tasks import pool_worker

OLD_ROLL_CALL = RollCalled(id="r", source="s", data=RollCall(pool="cc")).to_json()


class IdleWorker(pool_worker.BaseWorker):
    def _run(self, task, watch):
        raise AssertionError("it gets no task")


class Wire:
    """Carries the messages of the pool ``cc``; `sent` has all that workers have sent."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.workers: list[IdleWorker] = []
        self.sent: list[dict] = []
        self.queue: list[bytes] = []
        self.roll_calls: list[bytes] = []
        self.restart()

    def restart(self) -> None:
        clock = SimpleNamespace(seconds=lambda: self.now, utc=lambda: datetime.now(UTC))
        self.core = Core(Policy(), clock, None, ["cc"], "s")
        self.core.on_activated()

    def add_worker(self, version: str = "1") -> IdleWorker:
        about = compiler("cc").model_copy(update={"version": version})
        identity = pool_worker.WorkerIdentity("cc", f"cc-{len(self.workers)}", "s", about)
        self.workers.append(IdleWorker(identity, MemoryStore(), self))
        return self.workers[-1]

    def mention(self, body: bytes) -> None:
        self.sent.append(json.loads(body))
        self.queue.append(body)

    def deliver(self) -> None:
        while (effects := self.core.drain_effects()) or self.queue:
            for effect in effects:
                assert not isinstance(effect, do.DeadLetter)
                if isinstance(effect, do.PollWorkers):
                    self.roll_calls.append(effect.body)
                    for worker in self.workers:
                        worker.handle_control_message(effect.body)
            if self.queue:
                delivery = Delivery(AckToken("seen", 1, 1), self.queue.pop(0))
                MessageDispatcher(self.core).handle_worker_message(delivery)

    def beat(self, times: int = 1, *, heard: bool = True) -> list[bool]:
        """Let workers send heartbeats; return for each message whether it has a description."""
        self.sent.clear()
        for _ in range(times):
            self.now += 5
            for worker in self.workers:
                worker.send_heartbeat()
            if heard:
                self.deliver()
        return [each["data"]["description"] is not None for each in self.sent]

    def versions(self) -> list[str]:
        workers = self.core.actions.pool("cc").workers.confirmed_workers()
        return sorted(worker.compiler[0] for worker in workers)


@pytest.fixture
def wire(monkeypatch: pytest.MonkeyPatch) -> Wire:
    made = Wire()
    monkeypatch.setattr(pool_worker, "time", SimpleNamespace(monotonic=lambda: made.now))
    made.deliver()
    made.add_worker()
    assert made.beat() == [True, False]
    return made


def test_a_description_is_not_repeated_within_an_hour(wire: Wire) -> None:
    assert not any(wire.beat(720))
    assert len(wire.sent) == 720 + 60  # a roll call a minute
    assert wire.core.known.all_compilers() == (compiler("cc"),)
    assert wire.versions() == ["1"]


def test_workers_of_two_versions_keep_their_own_descriptions(wire: Wire) -> None:
    wire.add_worker("2")
    wire.beat()
    assert not any(wire.beat(50))
    assert wire.versions() == ["1", "2"]


def test_a_restarted_scheduler_learns_descriptions_at_once(wire: Wire) -> None:
    wire.beat(3, heard=False)
    wire.restart()
    wire.deliver()
    assert wire.core.known.all_compilers() == (compiler("cc"),)
    wire.beat()
    assert not any(wire.beat(20))


def test_a_scheduler_whose_roll_call_is_lost_asks_at_the_next_heartbeat(wire: Wire) -> None:
    wire.restart()
    wire.core.drain_effects()
    assert wire.beat() == [False, True]
    assert wire.core.known.all_compilers() == (compiler("cc"),)


def test_a_roll_call_that_knows_no_description_gets_only_full_heartbeats(wire: Wire) -> None:
    wire.workers[0].handle_control_message(OLD_ROLL_CALL)
    assert wire.sent[-1]["data"]["description"] is not None
    assert all(wire.beat(50, heard=False))
    assert {each["type"] for each in wire.sent} == {"tinymlaas.pool.hello.v1"}


def test_heartbeats_are_full_again_unless_a_roll_call_renews_its_permission(wire: Wire) -> None:
    assert wire.beat(20, heard=False) == [False] * 17 + [True] * 3


def test_heartbeats_are_full_after_a_lost_connection_and_when_leaving(wire: Wire) -> None:
    wire.workers[0].forget_roll_call()
    assert wire.beat() == [True, False]
    wire.workers[0].announce_leaving()
    assert wire.sent[-1]["data"]["description"] is not None


def test_workers_that_start_together_cause_one_roll_call(wire: Wire) -> None:
    for _ in range(50):
        wire.add_worker()
    wire.roll_calls.clear()
    wire.beat()
    assert len(wire.roll_calls) == 1
    assert not any(wire.beat())
