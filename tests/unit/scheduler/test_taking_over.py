"""Tests schedulers that become active, stop being active, and become active again."""

from __future__ import annotations

from tests.support.scheduler.world import World, request
from tinymlaas.contract.job.client_messages import JobName, JobState
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.scheduler import effects as do


def cancel(world: World, name: str) -> None:
    world.core.cancel(JobName(tenant="a", job_id=name), AckToken("control", world.epoch, -1))


def test_reactivated_scheduler_drops_jobs_that_another_has_ended() -> None:
    world = World(seconds_of=lambda task: 5.0)
    for number in range(3):
        world.submit(request("a", f"{number}", name=f"n{number}"))
    world.run(until=1)
    first = world.core
    world.change_schedulers()
    for number in range(3):
        cancel(world, f"{number}")
    world.settle()
    told = len(world.events)
    world.now = 100.0
    world.change_schedulers()
    assert world.core is first
    world.beats(60)
    world.unfinished = lambda: True  # type: ignore[method-assign]
    world.run(until=160)
    assert len(world.started) == 1, "only what ran before; the other scheduler cancelled the rest"
    assert len(world.events) == told, "an end is told once"
    assert len(first) == 0
    assert len(first.actions) == 0
    assert first._term.planning_queue.is_idle()
    admission = first._term.intake._admission
    assert admission._jobs.total() == admission._bytes == 0


def test_job_end_being_saved_during_a_takeover_stays_final() -> None:
    world = World()
    world.submit(request("a", "1"))
    world.settle()
    cancel(world, "1")
    (finish,) = [e for e in world.core.drain_effects() if isinstance(e, do.SaveFinalRecord)]
    world.change_schedulers()
    world.change_schedulers()
    world._do(
        finish
    )  # by the first scheduler, which is active again and has received the job again
    world.run()
    assert {event.data.state for event in world.events} == {JobState.CANCELLED}
    assert len({event.id for event in world.events}) == 1
    assert not world.unacked
    assert len(world.core) == 0


def test_stale_store_answer_after_a_takeover_is_harmless() -> None:
    world = World(pools={"cc": 1, "dd": 1})
    world.submit(request("a", "1"))
    world.run()
    world.submit(request("a", "2", compiler="cc"))
    while not isinstance((ask := world.core.drain_effects()[0]), do.ReadOutcomes):
        world._do(ask)
    world.core.on_stored_outcomes_read(
        ask.key, {**world.outcomes, "another": next(iter(world.outcomes.values()))}
    )
    world.run()
    assert [event.data.state for event in world.events] == [JobState.DONE, JobState.DONE]
    assert world.compiled.total() == 2


def test_task_of_a_job_cancelled_during_a_takeover_is_killed() -> None:
    world = World(seconds_of=lambda task: 1e9)
    world.submit(request("a", "x"))
    world.run(until=1)
    assert world.workers[0].task is not None
    world.kill_scheduler()
    cancel(world, "x")
    world.settle()
    assert [event.data.state for event in world.events] == [JobState.CANCELLED]
    for _ in range(2):
        world.now += 1.0
        world.core.tick()
        world.settle()
    assert world.workers[0].task is None, "a cancel frees the worker within 2 s"


def test_running_task_survives_while_its_job_is_replanned() -> None:
    world = World(inspected=False, seconds_of=lambda task: 1.0 if task.pool == "prepare" else 9.0)
    world.submit(request("a", "x"))
    world.run(until=2)
    assert [task.pool for _, _, task in world.started] == ["prepare", "cc"]
    world.kill_scheduler()
    world.seconds_of = lambda task: 5.0
    world.beats(30, every=1)
    world.run()
    assert [event.data.state for event in world.events] == [JobState.DONE]
    assert [task.pool for _, _, task in world.started] == ["prepare", "cc", "prepare"]


def test_orphaned_task_is_killed_even_while_a_job_cannot_be_planned() -> None:
    world = World(pools={"cc": 1, "late": 0}, seconds_of=lambda task: 1e9)
    world.submit(request("a", "x", compiler="cc"))
    world.submit(request("a", "waits", name="w", compiler="late"))
    world.run(until=1)
    world.kill_scheduler()
    cancel(world, "x")
    world.beats(60)
    world.run(until=25)
    assert world.workers[0].task is not None, "the job that waits might want it"
    world.run(until=40)
    assert world.workers[0].task is None


def test_lost_kill_message_is_resent() -> None:
    world = World(seconds_of=lambda task: 1e9)
    world.submit(request("a", "x"))
    world.run(until=1)
    world.kill_scheduler()
    cancel(world, "x")
    world.settle()
    world.now += 2.0
    world.core.tick()
    lost = [effect for effect in world.core.drain_effects() if isinstance(effect, do.KillTask)]
    assert len(lost) == 1
    world.core.tick()
    assert not world.core.drain_effects(), "once with each word of the worker"
    world.beat()
    world.settle()
    assert world.workers[0].task is None
