"""Supervises one untrusted sandbox job, as the first process (PID 1) of its namespaces.

It prepares the job's files, starts it, passes on its output and ends with it; the kernel then ends
all processes that are left. It also enforces limits that Linux lacks: the memory of all processes
together, and the number of processes where the user is root (to which RLIMIT_NPROC does not apply).
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import socket
import time
import traceback
from pathlib import Path
from typing import NoReturn

from tinymlaas.sandbox import linux, perform, procfs, seccomp
from tinymlaas.sandbox.bubblewrap import JOB, SHM, SHM_BYTES
from tinymlaas.sandbox.frames import (
    ANSWER,
    CHUNK,
    END,
    LOG,
    REFUSED,
    ConnectionLost,
    JobRequest,
    encode_frame,
    receive_job_request,
)
from tinymlaas.sandbox.step_limits import Limits

_POLL_SECONDS = 0.05
_GRACE_SECONDS = 10  # the outside ends a late job; this is for an outside that hangs
_INODES_PER_MIB = 64
_SHM_INODES = 1024
_PIPE_BYTES = 2 << 20  # twice the maximum size of a pipe without privileges
_MOUNT_FLAGS = linux.MS_NOSUID | linux.MS_NODEV


def supervise(connection: socket.socket, bare: Path | None, *, mounted: bool = False) -> NoReturn:
    """Run one job, then end the process.

    `bare` is its folder if there are no namespaces. `mounted` says that bubblewrap has made its
    namespaces and mounts.
    """
    linux.die_with_parent(signal.SIGKILL)
    linux.forbid_tracing()
    try:
        order = receive_job_request(connection)
        try:
            folder, processes = (bare, None) if bare else _mount_filesystems(order.limits, mounted)
        except OSError as error:
            _send_end_frame(connection, {"reason": "setup", "said": str(error)})
        else:
            _SupervisedJob(connection, order, folder, processes).run()
    except (ConnectionLost, OSError):  # the caller has gone
        pass
    except BaseException:  # no known job makes this fail; if one did, only that job would end
        traceback.print_exc()
        with contextlib.suppress(OSError):
            _send_end_frame(connection, {"reason": "supervisor"})
    finally:
        os._exit(0)


def enter_namespaces() -> None:
    """Leave all namespaces; the next forked process is the first of the new ones.

    Raises:
        OSError: the kernel refuses.
    """
    user = os.getuid()
    group = os.getgid()
    linux.unshare(linux.ALL_NAMESPACES)
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
    Path("/proc/self/gid_map").write_text(f"{group} {group} 1")


def can_nest_namespaces() -> bool:
    """Test in a child process whether new Linux namespaces can be created and mounted in."""
    pid = os.fork()
    if pid == 0:
        status = 1
        try:
            enter_namespaces()
            linux.make_mounts_private()
            status = 0
        finally:
            os._exit(status)
    return os.waitpid(pid, 0)[1] == 0


def _tmpfs_quotas(limits: Limits) -> dict[str, tuple[int, int]]:
    """Return the maximum bytes and number of files for each writable folder of a sandbox job."""
    inodes = limits.files // (1 << 20) * _INODES_PER_MIB
    return {JOB: (limits.files, inodes), SHM: (SHM_BYTES, _SHM_INODES)}


def _mount_filesystems(limits: Limits, mounted: bool) -> tuple[Path, procfs.ResourceMonitor]:
    """Mount a sandbox job's /proc and tmpfs; return its working folder and process monitor."""
    if mounted:
        processes = procfs.open_job_proc()
    else:
        linux.make_mounts_private()
        processes = procfs.mount_job_proc(JOB, limits.threads)
        for mount_point, (size, inodes) in _tmpfs_quotas(limits).items():
            linux.mount(
                "tmpfs", mount_point, _MOUNT_FLAGS, f"size={size},nr_inodes={inodes},mode=0700"
            )
    folder = Path(JOB, "work")
    folder.mkdir()
    return folder, processes


def _send_end_frame(connection: socket.socket, ending: dict[str, object]) -> None:
    connection.sendall(encode_frame(END, json.dumps(ending).encode()[:CHUNK]))


class _UsageUnreadable(Exception):
    """A sandbox job's use of memory and processes cannot be read from /proc."""


class _SupervisedJob:
    """The supervisor's handle on a running sandbox job: relays its output and enforces limits."""

    def __init__(
        self,
        connection: socket.socket,
        order: JobRequest,
        folder: Path,
        processes: procfs.ResourceMonitor | None,  # None: there are no namespaces
    ) -> None:
        self._connection = connection
        self._limits = order.limits
        self._monitor = processes
        self._deadline = time.monotonic() + order.limits.seconds + _GRACE_SECONDS
        self._refused: set[int] = set()
        self._bytes_left = {ANSWER: order.limits.answer, LOG: order.limits.log}
        answer = os.pipe()
        log = os.pipe()
        supervisor_end, job_end = socket.socketpair()
        self._pid = os.fork()
        if self._pid == 0:
            supervisor_end.close()
            ends = perform.Descriptors(answer[1], log[1], job_end)
            perform.run_job(order, folder, ends, processes)
        order.free_arguments()
        os.close(answer[1])
        os.close(log[1])
        job_end.close()
        self._pipes = {answer[0]: ANSWER, log[0]: LOG}
        for pipe in self._pipes:
            os.set_blocking(pipe, False)
        self._job_socket: socket.socket | None = supervisor_end
        self._listener: int | None = None
        self._process = linux.pidfd_open(self._pid)

    def run(self) -> None:
        """Relay the sandbox job's output to the caller until the job ends or exceeds a limit."""
        poll = select.poll()
        for descriptor in (*self._pipes, self._process, self._job_socket):
            poll.register(descriptor, select.POLLIN)  # type: ignore[arg-type]
        poll.register(self._connection, select.POLLRDHUP)
        try:
            self._monitor_loop(poll)
        except _UsageUnreadable as error:
            _send_end_frame(self._connection, {"reason": "setup", "said": str(error)})

    def _monitor_loop(self, poll: select.poll) -> None:
        self._measure_usage()  # at once, to find out early if counting is impossible
        next_check = 0.0
        while True:
            ready = dict(poll.poll(_POLL_SECONDS * 1000))
            if self._connection.fileno() in ready:
                return
            if self._job_socket is not None and self._job_socket.fileno() in ready:
                self._receive_seccomp_listener(poll)
            if self._listener in ready:
                if ready[self._listener] & select.POLLHUP:
                    # The job is exiting. Polling on would spin until Linux has freed its memory.
                    poll.unregister(self._listener)
                else:
                    self._deny_syscall()
            for pipe in ready.keys() & self._pipes.keys():
                if not self._forward_output(pipe):
                    poll.unregister(pipe)
            if self._process in ready:
                return self._report_exit()
            if time.monotonic() >= next_check:
                next_check = time.monotonic() + _POLL_SECONDS
                if reason := self._find_exceeded_limit():
                    return _send_end_frame(self._connection, {"reason": reason})

    def _receive_seccomp_listener(self, poll: select.poll) -> None:
        """Receive from the job the seccomp descriptor on which denied system calls are reported."""
        assert self._job_socket is not None  # noqa: S101 - for the type checker
        poll.unregister(self._job_socket)
        _, descriptors, _, _ = socket.recv_fds(self._job_socket, 1, 1)
        self._job_socket.close()
        self._job_socket = None
        if descriptors:
            self._listener = descriptors[0]
            poll.register(self._listener, select.POLLIN)

    def _deny_syscall(self) -> None:
        assert self._listener is not None  # noqa: S101 - for the type checker
        number = seccomp.deny_pending_syscall(self._listener)
        # Each system call is reported once, and at most 100 different ones.
        if number is not None and number not in self._refused and len(self._refused) < 100:
            self._refused.add(number)
            self._connection.sendall(encode_frame(REFUSED, str(number).encode()))

    def _forward_output(self, pipe: int) -> bool:
        """Send the caller what is available in the job's `pipe`; return False at its end."""
        kind = self._pipes[pipe]
        try:
            data = os.read(pipe, CHUNK)
        except BlockingIOError:
            return True
        allowed_part = data[: max(self._bytes_left[kind], 0)]
        if allowed_part:
            self._connection.sendall(encode_frame(kind, allowed_part))
        self._bytes_left[kind] -= len(data)
        if self._bytes_left[kind] < 0 and kind == ANSWER:
            _send_end_frame(self._connection, {"reason": "answer"})
            os._exit(0)
        return bool(data)

    def _report_exit(self) -> None:
        """After the sandbox job exits, forward its remaining output and its exit status."""
        _, status = os.waitpid(self._pid, 0)
        if self._monitor is not None:
            with contextlib.suppress(ProcessLookupError):
                # Kill all others in our PID namespace, so that nobody refills the pipes.
                os.kill(-1, signal.SIGKILL)
        for pipe in self._pipes:
            left = self._bytes_left[self._pipes[pipe]]
            while self._has_pending_output(pipe) and self._forward_output(pipe):
                if self._bytes_left[self._pipes[pipe]] < left - _PIPE_BYTES:
                    break  # a process outside all namespaces still writes
        _send_end_frame(self._connection, {"status": os.waitstatus_to_exitcode(status)})

    @staticmethod
    def _has_pending_output(pipe: int) -> bool:
        return bool(select.select([pipe], [], [], 0)[0])

    def _find_exceeded_limit(self) -> str:
        """Reap orphans, and return the name of the limit that the sandbox job exceeds, if any."""
        self._reap_orphans()
        if time.monotonic() > self._deadline:
            return "time"
        if self._monitor is None:
            return ""
        processes, threads, memory = self._measure_usage()
        for mount_point, (_, inodes) in _tmpfs_quotas(self._limits).items():
            filesystem_stats = os.statvfs(mount_point)
            if (
                filesystem_stats.f_files - filesystem_stats.f_ffree > inodes
            ):  # bubblewrap's tmpfs has no such limit
                return "files"
            # Files in a tmpfs take RAM too.
            memory += (
                filesystem_stats.f_blocks - filesystem_stats.f_bfree
            ) * filesystem_stats.f_frsize
        if processes > self._limits.processes:
            return "processes"
        if threads > self._limits.threads:
            return "threads"
        return "memory" if memory > self._limits.memory else ""

    def _measure_usage(self) -> tuple[int, int, int]:
        """Return a sandbox job's number of processes, number of threads, and bytes of memory.

        Raises:
            _UsageUnreadable: these cannot be read, so that no limit would work.
        """
        if self._monitor is None:
            return 0, 0, 0
        try:
            usages = list(self._monitor.usages())
        except OSError as error:
            raise _UsageUnreadable(f"a job's processes cannot be counted: {error}") from error
        if not usages:  # the job's first process exists until we wait for it
            raise _UsageUnreadable("a job's processes cannot be counted: /proc shows none")
        return len(usages), sum(x.threads for x in usages), sum(x.memory for x in usages)

    def _reap_orphans(self) -> None:
        """Reap orphans, which become our children; another method waits for the job itself."""
        while True:
            try:
                child_status = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            except ChildProcessError:
                return
            if child_status is None or child_status.si_pid == self._pid:
                return
            os.waitpid(child_status.si_pid, 0)
