"""The supervisor of a sandbox job, with a real seccomp filter but without namespaces."""

from __future__ import annotations

import json
import multiprocessing
import os
import socket
from pathlib import Path

import pytest

from tinymlaas.sandbox import frames, linux, perform, seccomp
from tinymlaas.sandbox.step_limits import DEFAULTS, WorkKind
from tinymlaas.sandbox.supervise import supervise


def simulate_exiting_job(order, _folder, ends: perform.Descriptors, _processes) -> None:
    """Act as a job that has left its filter and still exists, as one does while it exits."""
    if os.fork() == 0:
        linux.set_no_new_privs()
        socket.send_fds(ends.supervisor_socket, [b"."], [seccomp.install(order.filter)])
        os._exit(0)
    _, status = os.wait()
    if status == 0:
        ends.supervisor_socket.recv(1)  # returns when the supervisor has taken the listener
    os._exit(os.waitstatus_to_exitcode(status))


def test_supervisor_does_not_read_a_seccomp_listener_that_has_hung_up(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A listener reports POLLHUP once no process uses its filter (seccomp_unotify(2))."""
    monkeypatch.setattr(perform, "run_job", simulate_exiting_job)
    monkeypatch.setattr(seccomp, "deny_pending_syscall", lambda _: 1)  # a read sends a frame
    program = seccomp.compile_filter(seccomp.Profile.TOOLS)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        fork = multiprocessing.get_context("fork")
        supervisor = fork.Process(target=supervise, args=(theirs, tmp_path), daemon=True)
        supervisor.start()
        frames.send_job_request(ours, frames.JobRequest("", DEFAULTS[WorkKind.LINK], program, b""))
        kind, body = frames.receive(ours, 60)
        supervisor.join(60)
    assert (kind, json.loads(body)) == (frames.END, {"status": 0})
