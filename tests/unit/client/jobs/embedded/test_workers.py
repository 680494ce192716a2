"""Threads that do the tasks of an embedded farm."""

from __future__ import annotations

import json
import queue
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.scheduler.facts import BOARD, compiler, inspection, summary
from tinymlaas.client.jobs.embedded.task_logs import run_task
from tinymlaas.client.jobs.embedded.workers import Workers
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.pool_messages import (
    BuildTask,
    InspectTask,
    ModelFile,
    PoolTask,
    TaskEnd,
    TaskSent,
    TaskStatus,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.dispatch.messages import kill_message
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.system import fork_server, guardian

SECONDS = 60.0


def task(name: str) -> PoolTask:
    digest = sha256(name.encode())
    work = InspectTask(model=ModelFile(digest=digest, filename=name))
    facts = {"action": digest, "pool": "prepare", "service": "s", "seconds": 1.0}
    return PoolTask(task_id=digest[:32], work=work, **facts)


def ended(asked: PoolTask, status: TaskStatus = TaskStatus.DONE) -> TaskEnd:
    return TaskEnd(
        task_id=asked.task_id, action=asked.action, pool=asked.pool, worker="w", status=status
    )


class Room:
    """Workers whose tasks go on until they are `released` or killed; `order` is by their names."""

    def __init__(self, order: str = "") -> None:
        self.begun: list[str] = []
        self.ends: dict[str, str] = {}
        self.released = threading.Event()
        self.change = threading.Condition()
        places = {task(name).action: place for place, name in enumerate(order)}
        self.workers = Workers(
            self.do, self.known, self.told, lambda action: places.get(action, 0), pytest.fail
        )

    def do(self, asked: PoolTask) -> TaskEnd:
        assert isinstance(asked.work, InspectTask)
        with self.change:
            self.begun.append(asked.work.model.filename)
            self.change.notify_all()
        assert self.released.wait(SECONDS)
        return ended(asked)

    def known(self, asked: PoolTask) -> TaskEnd | None:
        assert isinstance(asked.work, InspectTask)
        return ended(asked) if asked.work.model.filename.startswith("known") else None

    def told(self, body: bytes) -> None:
        end = json.loads(body)["data"]
        with self.change:
            self.ends[end["task_id"]] = end["status"]
            self.change.notify_all()

    def send(self, *names: str) -> None:
        for name in names:
            sent = TaskSent(id="t", source="s", data=task(name)).to_json()
            self.workers.send("prepare", sent, lambda error: None)

    def kill(self, name: str) -> None:
        self.workers.kill("prepare", kill_message(task(name).task_id, task(name).action))

    def end_of(self, name: str) -> str | None:
        return self.ends.get(task(name).task_id)

    def until(self, holds: Callable[[], object]) -> None:
        with self.change:
            assert self.change.wait_for(holds, SECONDS)


@pytest.fixture
def room() -> Iterator[Room]:
    made = Room("abcd")
    yield made
    made.released.set()
    made.workers.close(wait=True)


def test_most_promising_task_of_a_batch_runs_first(room: Room) -> None:
    room.send("d", "b", "a", "c")
    assert not room.begun, "there may be more to come"
    room.workers.start_queued_tasks()
    room.until(lambda: len(room.begun) == 2)
    assert sorted(room.begun) == ["a", "b"]
    room.released.set()
    room.until(lambda: len(room.ends) == 4)
    assert set(room.ends.values()) == {"done"}


def test_on_two_processors_a_side_step_takes_an_idle_workers_place_and_no_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("tinymlaas.client.jobs.embedded.workers._count_processors", lambda: 2)
    room = Room()
    steps: list[str] = []
    step_may_end = threading.Event()

    def run_step(name: str) -> None:
        steps.append(name)
        assert step_may_end.wait(SECONDS)
        with room.change:
            room.begun.append(f"end of {name}")

    room.send("a")
    room.workers.start_queued_tasks()
    room.until(lambda: room.begun == ["a"])
    room.workers.run_if_idle(lambda: run_step("first"))
    room.workers.run_if_idle(lambda: run_step("beside a step"))
    room.send("b")
    room.workers.start_queued_tasks()
    step_may_end.set()
    room.until(lambda: "b" in room.begun)
    room.workers.run_if_idle(lambda: run_step("beside two tasks"))
    room.released.set()
    room.workers.close(wait=True)
    assert (steps, room.begun) == (["first"], ["a", "end of first", "b"])


@pytest.mark.parametrize(("processors", "side_steps"), [(1, 0), (3, 1), (64, 2)])
def test_side_steps_use_the_processors_that_two_tasks_leave(
    processors: int, side_steps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    count_processors = "tinymlaas.client.jobs.embedded.workers._count_processors"
    monkeypatch.setattr(count_processors, lambda: processors)
    room = Room()
    room.send("a", "b", "c")
    room.workers.start_queued_tasks()
    room.until(lambda: len(room.begun) == 2)
    steps: list[bool] = []
    for _ in range(5):
        room.workers.run_if_idle(lambda: steps.append(room.released.wait(SECONDS)))
    room.released.set()
    room.workers.close(wait=True)
    assert steps == [True] * side_steps


def test_cached_tasks_are_answered_before_any_task_starts(room: Room) -> None:
    room.send("a", "known")
    assert room.end_of("known") == "done"
    room.workers.start_queued_tasks()
    assert not room.begun, "the scheduler decides first whether it is still wanted"
    room.workers.start_queued_tasks()
    room.until(lambda: room.begun == ["a"])


def test_killed_task_ends_whether_queued_or_running(room: Room) -> None:
    room.send("a", "b", "c")
    room.workers.start_queued_tasks()
    room.until(lambda: len(room.begun) == 2)
    room.kill("c")
    assert room.end_of("c") == "killed"
    room.kill("a")
    room.released.set()
    room.until(lambda: len(room.ends) == 3)
    assert (room.end_of("a"), room.end_of("b")) == ("killed", "done")
    assert "c" not in room.begun


def test_closing_workers_without_wait_does_not_block_on_tasks(room: Room) -> None:
    room.send("a", "b", "c")
    room.workers.start_queued_tasks()
    room.until(lambda: len(room.begun) == 2)
    room.workers.close(wait=False)
    assert room.ends == {}
    room.released.set()
    room.until(lambda: len(room.ends) == 2)
    assert "c" not in room.begun


@pytest.mark.parametrize("stopped", [False, True])
def test_stopped_task_is_not_reported_as_failed(
    stopped: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scope, remarks, logs_to = (
        guardian.TaskProcessScope(),
        list[str](),
        fork_server.redirect_thread_logs,
    )

    def printing(log: Path) -> object:
        log.write_text("compiling")
        return logs_to(log)

    def do() -> TaskEnd:
        if stopped:
            scope.kill_all()
        return ended(task("a"), TaskStatus.FAILED)

    monkeypatch.setattr(fork_server, "redirect_thread_logs", printing)
    with scope.track_children():
        run_task(task("a"), do, tmp_path / "logs", remarks.append)
    assert ["has failed" in each for each in remarks] == [True] * (not stopped)


def make_build(name: str, weight_bytes: int) -> PoolTask:
    model = inspection(summary(weight_bytes, Relu=DType.FLOAT32))
    candidate = Candidate(compiler("cc"), "generated")
    job = make_job(candidate, model, name=name, target=BOARD, shapes={}, service="s")
    work = BuildTask(job=job, version="1", build="b")
    return task(name).model_copy(update={"work": work})


def test_builds_of_large_models_take_turns_and_a_small_one_passes_them() -> None:
    begun: queue.Queue[str] = queue.Queue()
    may_end = {name: threading.Event() for name in ("large", "larger", "small")}

    def build(asked: PoolTask) -> TaskEnd:
        assert isinstance(asked.work, BuildTask)
        begun.put(name := asked.work.job.task.name)
        assert may_end[name].wait(SECONDS)
        return ended(asked)

    workers = Workers(build, lambda _: None, lambda _: None, lambda _: 0, pytest.fail)
    try:
        for name, weight_bytes in (("large", 100 << 20), ("larger", 200 << 20), ("small", 1 << 20)):
            sent = TaskSent(id="t", source="s", data=make_build(name, weight_bytes))
            workers.send("cc", sent.to_json(), lambda error: None)
        workers.start_queued_tasks()
        assert {begun.get(timeout=SECONDS) for _ in range(2)} == {"large", "small"}
        may_end["large"].set()
        assert begun.get(timeout=SECONDS) == "larger"
    finally:
        for event in may_end.values():
            event.set()
        workers.close(wait=True)
