"""Runs a job inside the sandbox: drops privileges, calls the function, and sends the result.

The job's supervisor is its parent process (`supervise`). A `bare` job runs without namespaces.
"""

from __future__ import annotations

import os
import resource
import signal
import socket
import sys
import tempfile
import traceback
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

from tinymlaas.sandbox import linux, seccomp
from tinymlaas.sandbox.frames import JobRequest
from tinymlaas.sandbox.job_function import compute_answer
from tinymlaas.sandbox.procfs import ResourceMonitor
from tinymlaas.sandbox.step_limits import Limits
from tinymlaas.system import guardian, tool_paths

# A job's file descriptors: the pipe for its answer, and the socket to its supervisor. The socket is
# closed before the job's function runs.
_ANSWER = 3
_FIRST_CLOSED = 4
_VARIABLES = (
    "PATH",
    "LANG",
    "PYTHONPATH",
    "PYTHONHASHSEED",
    "PYTHONDONTWRITEBYTECODE",
    "ORT_DISABLE_TELEMETRY",
    tool_paths.VARIABLE,
)


@dataclass(frozen=True)
class Descriptors:
    """A sandbox job's pipes for its result and its log, and a socket to its supervisor."""

    answer: int
    log: int
    supervisor_socket: socket.socket


def run_job(
    order: JobRequest, folder: Path, ends: Descriptors, processes: ResourceMonitor | None
) -> NoReturn:
    """Run the requested sandbox job in `folder`, then exit the process; never raises.

    `processes` is the view of the job's PID namespace, or None if it runs without namespaces.
    """
    status = 1
    try:
        os.setsid()
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        linux.die_with_parent(signal.SIGKILL)
        if processes is not None:
            processes.mount_own_proc_entry()
        _enter_folder(folder)
        _set_resource_limits(order.limits)
        supervisor_socket = _close_other_descriptors(ends)
        _drop_privileges(order.filter, supervisor_socket, bare=processes is None)
        with open(_ANSWER, "wb", closefd=False) as pipe:
            pipe.writelines(compute_answer(order))
        status = 0
    except BaseException:  # nothing may escape: this is a fork of another process
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


def _enter_folder(folder: Path) -> None:
    """Reset the job's environment, making `folder` its working, home and temporary folder."""
    inherited_variables = {name: os.environ[name] for name in _VARIABLES if name in os.environ}
    os.environ.clear()
    os.environ.update(inherited_variables, HOME=str(folder), TMPDIR=str(folder))
    os.chdir(folder)
    tempfile.tempdir = str(folder)


def _set_resource_limits(limits: Limits) -> None:
    for kind, limit in (
        (resource.RLIMIT_DATA, limits.memory),
        (resource.RLIMIT_FSIZE, limits.files),
        (resource.RLIMIT_NPROC, limits.threads + 3),  # threads; the supervisors have two
        # The soft limit below is one second less, and so equals `limits.cpu`.
        (resource.RLIMIT_CPU, limits.cpu + 1),
        (resource.RLIMIT_NOFILE, limits.descriptors),
        (resource.RLIMIT_CORE, 0),
        (resource.RLIMIT_MEMLOCK, 64 << 10),
        (resource.RLIMIT_MSGQUEUE, 0),
        (resource.RLIMIT_SIGPENDING, 1024),
    ):
        _, hard = resource.getrlimit(kind)
        granted = limit if hard == resource.RLIM_INFINITY else min(limit, hard)
        # At the hard limit of processor time Linux sends SIGKILL, which would look like the
        # machine's fault. At the soft limit it sends SIGXCPU.
        soft = granted - 1 if kind == resource.RLIMIT_CPU else granted
        resource.setrlimit(kind, (soft, granted))


def _close_other_descriptors(ends: Descriptors) -> socket.socket:
    """Close all of a sandbox job's file descriptors except its log, result pipe and socket."""
    nothing = os.open(os.devnull, os.O_RDONLY)
    supervisor_socket = ends.supervisor_socket.detach()
    # Copy them to high numbers first, so that filling 0 to 4 overwrites none that is still needed.
    high = [
        os.dup2(descriptor, 200 + i)
        for i, descriptor in enumerate((nothing, ends.log, ends.answer))
    ]
    socket_copy = os.dup2(supervisor_socket, 210)
    os.dup2(high[0], 0)
    os.dup2(high[1], 1)
    os.dup2(high[1], 2)
    os.dup2(high[2], _ANSWER, inheritable=False)
    os.dup2(socket_copy, _FIRST_CLOSED, inheritable=False)
    os.closerange(_FIRST_CLOSED + 1, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
    return socket.socket(fileno=_FIRST_CLOSED)


def _drop_privileges(program: bytes, supervisor_socket: socket.socket, *, bare: bool) -> None:
    """Drop all Linux capabilities and install the seccomp filter, unless running unsandboxed."""
    if not bare:
        guardian.rely_on_namespaces()
        linux.drop_capabilities()
        linux.set_no_new_privs()
        listener = seccomp.install(program)
        # The supervisor answers refused system calls through this descriptor. One byte of data must
        # go with it.
        socket.send_fds(supervisor_socket, [b"."], [listener])
        os.close(listener)
    supervisor_socket.close()
