"""Runs the sandbox's fork server (zygote), which imports modules once and forks each job.

    python -m tinymlaas.sandbox.zygote LISTENER BARE MODULE...

The zygote itself never sees a job's input.
LISTENER is the descriptor of a listening Unix socket. Each connection to it is one job, run by a
fork of a fork (`supervise`); if the other side hangs up, the job is killed. BARE is empty, or a
folder for jobs where there is no sandbox.
"""

from __future__ import annotations

import contextlib
import importlib
import json
import os
import select
import shutil
import signal
import socket
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.sandbox import linux, supervise
from tinymlaas.sandbox.frames import END, NO_NESTING, ConnectionLost, encode_frame, receive_modules
from tinymlaas.system import startup

_RECEIVE_TIMEOUT_SECONDS = 5.0
_LIFELINE = 0  # a pipe from our parent, which closes when the parent ends


@dataclass
class _RunningJob:
    """A running job: its first process, its connection, and its folder if there is no sandbox."""

    pid: int
    connection: socket.socket
    folder: Path | None


def main(arguments: list[str]) -> None:
    """Import the given modules, then fork a sandbox job per connection until the parent exits."""
    descriptor, bare, *modules = arguments
    if not bare and not supervise.can_nest_namespaces():
        sys.exit(NO_NESTING)
    with startup.pause_gc_for_imports():
        for module in modules:
            with contextlib.suppress(Exception):  # the job itself reports a missing module
                importlib.import_module(module)
        _build_pydantic_models()
    listener = socket.socket(fileno=int(descriptor))
    _serve(listener, Path(bare) if bare else None)


def _serve(listener: socket.socket, bare: Path | None) -> None:
    # SIGCHLD writes a byte to `wakeup`, so `ended` becomes readable when a job has exited. Python
    # does that only for a signal that has a handler.
    ended, wakeup = socket.socketpair()
    ended.setblocking(False)
    wakeup.setblocking(False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wakeup.fileno())
    poll = select.poll()
    poll.register(listener, select.POLLIN)
    poll.register(ended, select.POLLIN)
    poll.register(_LIFELINE, select.POLLIN)
    running: dict[int, _RunningJob] = {}
    while True:
        for descriptor, _ in poll.poll():
            if descriptor == listener.fileno():
                job = _accept_and_fork(listener, bare)
                if job is not None:
                    running[job.connection.fileno()] = job
                    poll.register(job.connection, select.POLLRDHUP)
            elif descriptor == _LIFELINE:
                return
            elif descriptor == ended.fileno():
                with contextlib.suppress(BlockingIOError):
                    ended.recv(4096)
            elif descriptor in running:
                # The caller has hung up.
                os.kill(running[descriptor].pid, signal.SIGKILL)
                poll.unregister(descriptor)
        for descriptor, job in list(running.items()):
            if os.waitpid(job.pid, os.WNOHANG)[0]:
                del running[descriptor]
                with contextlib.suppress(KeyError):
                    poll.unregister(descriptor)
                job.connection.close()
                if job.folder is not None:
                    shutil.rmtree(job.folder, ignore_errors=True)


def _accept_and_fork(listener: socket.socket, bare: Path | None) -> _RunningJob | None:
    """Accept one connection and fork its job; on failure return None and tell the other side."""
    connection, _ = listener.accept()
    _import_job_modules(connection)
    try:
        folder = None if bare is None else Path(tempfile.mkdtemp(prefix="job-", dir=bare))
        pid = os.fork()
    except OSError as error:  # no process or memory left; a later job may succeed
        _report_setup_failure(connection, error)
        connection.close()
        return None
    if pid == 0:
        _run_job_supervisor(connection, folder)
    return _RunningJob(pid, connection, folder)


def _import_job_modules(connection: socket.socket) -> None:
    """Import the modules that the job needs, so that later jobs find them loaded."""
    connection.settimeout(_RECEIVE_TIMEOUT_SECONDS)
    try:
        missing = [name for name in receive_modules(connection) if name not in sys.modules]
    except (ConnectionLost, TimeoutError):
        return  # the caller has gone, which the job will notice
    finally:
        connection.settimeout(None)
    if not missing:
        return
    with startup.pause_gc_for_imports():
        for name in missing:
            with contextlib.suppress(Exception):  # the job itself reports a missing module
                importlib.import_module(name)
        _build_pydantic_models()


def _build_pydantic_models() -> None:
    if base := sys.modules.get("tinymlaas.contract.base"):  # an external compiler's jobs have none
        base.prebuild_validators()


def _run_job_supervisor(connection: socket.socket, bare: Path | None) -> None:
    """In a new fork, enter fresh Linux namespaces, start the job's supervisor and wait for it."""
    status = 1
    try:
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # a SIGINT from a job must not end us
        linux.die_with_parent(signal.SIGKILL)
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            if descriptor not in (1, 2) and descriptor != connection.fileno():
                with contextlib.suppress(OSError):
                    os.close(descriptor)
        if bare is None:
            supervise.enter_namespaces()
        pid = os.fork()
        if pid == 0:
            supervise.supervise(connection, bare)
        os.waitpid(pid, 0)
        status = 0
    except OSError as error:
        _report_setup_failure(connection, error)
    finally:
        os._exit(status)


def _report_setup_failure(connection: socket.socket, error: OSError) -> None:
    ending = {"reason": "setup", "said": str(error)}
    with contextlib.suppress(OSError):
        connection.sendall(encode_frame(END, json.dumps(ending).encode()))


if __name__ == "__main__":
    main(sys.argv[1:])
