"""A step beside a build has the build's context, fails quietly, and does not outlive the build."""

from __future__ import annotations

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tinymlaas.contract.errors import MachineFault
from tinymlaas.sandbox.calls import _close_on_cancel
from tinymlaas.system import guardian
from tinymlaas.system.sandbox_choice import get_choice, use_sandbox
from tinymlaas.system.side_work import lend_processors, run_all, run_beside

SECONDS = 60.0


@pytest.mark.parametrize("ends_by", ["the build's end", "a kill of the task"])
def test_the_steps_job_is_killed(ends_by: str) -> None:
    begun = threading.Event()
    killed = threading.Event()
    choices = []
    runs = []

    def step() -> None:
        choices.append(get_choice())
        with guardian.on_task_killed(killed.set):
            begun.set()
            killed.wait(SECONDS)
        raise MachineFault("its sandbox was killed")

    task = guardian.TaskProcessScope()
    with ThreadPoolExecutor(1) as idle, task.track_children(), use_sandbox(False):
        with lend_processors(lambda run: runs.append(idle.submit(run))), run_beside(step):
            assert begun.wait(SECONDS)
            assert not killed.is_set()
            if ends_by == "a kill of the task":
                task.kill_all()
                assert killed.is_set()
        assert killed.is_set()
    assert (choices, runs[0].exception()) == ([False], None)
    assert task.killed == (ends_by == "a kill of the task")


def test_steps_run_once_each_and_beside_each_other() -> None:
    first_and_last = threading.Barrier(2, timeout=SECONDS)
    runs = []

    def step(number: int) -> int:
        runs.append(number)
        if number in (0, 3):
            first_and_last.wait()
        return 10 * number

    with ThreadPoolExecutor(1) as idle, lend_processors(idle.submit):
        assert run_all([partial(step, number) for number in range(4)]) == [0, 10, 20, 30]
    assert sorted(runs) == [0, 1, 2, 3]


@pytest.mark.parametrize("has_idle_processor", [False, True])
def test_the_first_failing_step_is_reported(has_idle_processor: bool) -> None:
    failures = []

    def fail(name: str) -> None:
        failures.append(name)
        raise MachineFault(name)

    with (
        lend_processors(lambda run: run() if has_idle_processor else None),
        pytest.raises(MachineFault, match="second"),
    ):
        run_all([lambda: None, partial(fail, "second"), partial(fail, "third")])
    assert failures.count("second") == 1


def test_a_sandbox_job_that_begins_after_the_only_kill_is_ended_at_once() -> None:
    scope = guardian.TaskProcessScope()
    scope.kill_all()
    caller, job = socket.socketpair()
    job.setblocking(False)
    with caller, job, scope.track_children(), _close_on_cancel(caller):
        assert job.recv(1) == b""
