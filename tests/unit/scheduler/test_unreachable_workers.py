"""Tests that silent workers do not count as dead if they return, or have stopped properly."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from tests.support.scheduler.world import SERVICE, World, request
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.pool_messages import (
    PoolTask,
    TaskEnd,
    TaskStanding,
    TaskStatus,
    WorkerStanding,
)

JUDGED_BY = 200.0


class Rack:
    """The workers of one pool, under the control of the test."""

    def __init__(self, names: str) -> None:
        self.world = World(pools={"cc": 0})
        self.world.dispatch = lambda: None  # type: ignore[method-assign]
        self.hello(names)
        self.world.submit(request("a", "job", compiler="cc"))
        self.world.settle()

    def hello(self, names: Iterable[str], leaving: bool = False) -> None:
        for name in names:
            standing = WorkerStanding(
                pool="cc",
                worker=name,
                service=SERVICE,
                description=self.world.described("cc"),
                leaving=leaving,
            )
            self.world.core.on_heartbeat(standing)

    def sent(self) -> PoolTask:
        task, _ = self.world.queues["cc"].popleft()
        return task

    def begins(self, name: str, task: PoolTask) -> None:
        self.world.core.on_task_progress(
            TaskStanding(
                task_id=task.task_id,
                action=task.action,
                pool="cc",
                worker=name,
                attempt=1,
                stage="compiling",
            )
        )

    def gives_back(self, name: str, task: PoolTask) -> None:
        end = TaskEnd(
            task_id=task.task_id,
            action=task.action,
            pool="cc",
            worker=name,
            status=TaskStatus.SUSPECT,
        )
        self.world.core.on_task_ended(end)
        self.world.settle()

    def pass_time(self, seconds: int, alive: str) -> None:
        for _ in range(seconds):
            self.world.now += 1.0
            self.hello(alive)
            self.world.beat()
            self.world.settle()

    def judged(self, alive: str) -> list[JobState]:
        """Let time pass until the task is sent again or its job has ended. Return the final
        events.
        """
        while not self.world.queues["cc"] and not self.world.events:
            assert self.world.now < JUDGED_BY
            self.pass_time(1, alive)
        return [event.data.state for event in self.world.events]

    def both_lose_it(self, alive: str) -> None:
        """Let A begin the task, then B, and then C return it."""
        task = self.sent()
        for name in "AB":
            self.begins(name, task)
            self.pass_time(1, alive)
        self.gives_back("C", task)


def test_disconnected_workers_that_shut_down_do_not_count_as_dead() -> None:
    rack = Rack("ABC")
    rack.both_lose_it("ABC")
    rack.pass_time(2, "ABC")
    rack.hello("AB", leaving=True)
    assert rack.judged("C") == []


def test_workers_that_shut_down_during_a_quarantine_check_are_not_dead() -> None:
    rack = Rack("ABC")
    rack.both_lose_it("C")
    rack.hello("AB", leaving=True)
    assert rack.judged("C") == []


def test_task_is_not_blamed_for_workers_that_reconnect_and_die_later() -> None:
    rack = Rack("ABC")
    rack.both_lose_it("C")
    rack.pass_time(5, "ABC")
    assert rack.judged("C") == []


def test_delayed_heartbeat_does_not_prove_a_worker_alive() -> None:
    rack = Rack("ABC")
    rack.both_lose_it("C")
    rack.world.now += 0.5
    rack.hello("AB")
    assert rack.judged("C") == [JobState.QUARANTINED]


@pytest.mark.parametrize("leaving", [False, True])
def test_worker_deaths_are_retracted_when_the_workers_return(leaving: bool) -> None:
    """A rack's network fails and returns. D was idle there, which shows that there is another
    cause.
    """
    rack = Rack("ABCDE")
    rack.both_lose_it("CE")
    assert rack.judged("CE") == []
    again = rack.sent()
    assert again.suspect
    rack.hello("ABD", leaving)
    rack.begins("E", again)
    rack.gives_back("C", again)
    assert rack.judged("CE" if leaving else "ABCDE") == []
    third = rack.sent()
    assert not third.suspect
    for _ in range(6):  # the only reason: the task was returned too often
        rack.gives_back("C", third)
        if rack.judged("ABCDE"):
            break
        third = rack.sent()
    (event,) = rack.world.events
    assert event.data.reasons == ("it was delivered 15 times and never finished",)


def test_worker_still_running_a_redelivered_task_is_not_dead() -> None:
    rack = Rack("ABC")
    task = rack.sent()
    for name in "AB":
        rack.begins(name, task)
    rack.gives_back("C", task)
    while not rack.world.queues["cc"] and not rack.world.events:
        rack.pass_time(1, "ABC")
        rack.begins("A", task)
        rack.begins("B", task)
    assert not rack.world.events
