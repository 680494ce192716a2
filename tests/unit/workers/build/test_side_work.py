"""A step beside a build has the build's context, fails quietly, and does not outlive the build."""

from __future__ import annotations

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tinymlaas.contract.errors import MachineFault
from tinymlaas.sandbox.calls import _close_on_cancel
from tinymlaas.system import guardian
from tinymlaas.system.sandbox_choice import get_choice, use_sandbox
from tinymlaas.workers.build.side_work import run_beside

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
        with run_beside(step, lambda run: runs.append(idle.submit(run))):
            assert begun.wait(SECONDS)
            assert not killed.is_set()
            if ends_by == "a kill of the task":
                task.kill_all()
                assert killed.is_set()
        assert killed.is_set()
    assert (choices, runs[0].exception()) == ([False], None)
    assert task.killed == (ends_by == "a kill of the task")


def test_a_sandbox_job_that_begins_after_the_only_kill_is_ended_at_once() -> None:
    scope = guardian.TaskProcessScope()
    scope.kill_all()
    caller, job = socket.socketpair()
    job.setblocking(False)
    with caller, job, scope.track_children(), _close_on_cancel(caller):
        assert job.recv(1) == b""
