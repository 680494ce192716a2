"""Tests that the scheduler names the jobs it was processing when an exception was raised."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.support.scheduler.world import World, request
from tinymlaas.contract.job.client_messages import JobName
from tinymlaas.contract.job.delivery import AckToken, Reply
from tinymlaas.contract.job.pool_messages import TaskStatus
from tinymlaas.scheduler.dispatch.actions import Actions
from tinymlaas.scheduler.phases import listing
from tinymlaas.scheduler.phases.builds import BuildCandidates
from tinymlaas.scheduler.phases.job_end import JobEnder
from tinymlaas.scheduler.phases.lifecycle import Lifecycle


def broken(*_: object, **__: object) -> None:
    raise ZeroDivisionError


def cancelled(world: World) -> None:
    world.core.cancel(JobName(tenant="a", job_id="poison"), AckToken("control", 1, 7))


@pytest.mark.parametrize(
    ("owner", "name", "what"),
    [
        (Lifecycle, "_start_planning", World.settle),
        (Lifecycle, "on_order_facts_read", World.settle),
        (BuildCandidates, "on_stored_outcomes_read", World.settle),
        (listing, "make_build_work_items", World.settle),
        (Actions, "_send", World.settle),
        (JobEnder, "choose_result", World.run),
        (JobEnder, "end_with_state", cancelled),
        (JobEnder, "forget_finished_job", World.run),
    ],
)
def test_scheduler_exception_names_the_job_that_caused_it(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, what: Callable[[World], None]
) -> None:
    world = World()
    world.submit(request("a", "neighbour", name="n"))
    world.run()
    monkeypatch.setattr(owner, name, broken)
    world.submit(request("a", "poison", reply="reply.me"))
    assert not world.core.jobs_at_fault
    with pytest.raises(ZeroDivisionError):
        what(world)
    assert world.core.jobs_at_fault == (("a", "poison"),)
    assert AckToken("requests", 1, 2) in world.core.take_tokens(("a", "poison"))
    assert world.core.reply_queues_of(("a", "poison")) == (Reply("reply.me"),)


def test_exception_in_a_timer_names_the_job_that_caused_it(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(seconds_of=lambda task: 1e9)
    world.submit(request("a", "poison"))
    world.settle()
    world.end(world.workers[0], TaskStatus.SUSPECT)
    world.now = 20.0
    monkeypatch.setattr(Actions, "_resolve_suspect_task", broken)
    with pytest.raises(ZeroDivisionError):
        world.beat()
    assert world.core.jobs_at_fault == (("a", "poison"),)


def test_exception_while_sending_a_task_names_its_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    for number in range(3):
        world.submit(request("a", f"{number}"))
    monkeypatch.setattr(Actions, "_send", broken)
    with pytest.raises(ZeroDivisionError):
        world.settle()
    assert world.core.jobs_at_fault[0] == ("a", "0")


def test_exception_in_a_heartbeat_blames_no_job(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    world.submit(request("a", "innocent"))
    world.settle()
    monkeypatch.setattr(Actions, "on_heartbeat", broken)
    with pytest.raises(ZeroDivisionError):
        world.beat()
    assert not world.core.jobs_at_fault
    assert not world.core.take_tokens(("a", "nobody"))
    assert not world.core.reply_queues_of(("a", "nobody"))
