"""Gives a job its own /proc, and reads from /proc what the job's processes use.

If the kernel allows it, a job has its own procfs, which shows only its own processes. In a
container that is impossible: the runtime hides parts of /proc, and a new procfs would show them
(mount_too_revealing() in fs/namespace.c). There a job's /proc is a folder with a few facts about
the machine and one process, the job's own, since TensorFlow reads its program. `self` leads that
process to itself, and its children nowhere. The supervisor keeps a descriptor of the container's
/proc; no job has one when it runs.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.sandbox import linux

PROC = "/proc"
# Files that libraries and compilers read to choose the number of threads, the cache size and how to
# allocate memory. None is about a process.
_MACHINE_FILES = (
    "cpuinfo",
    "filesystems",
    "loadavg",
    "meminfo",
    "stat",
    "uptime",
    "version",
    "sys/kernel/osrelease",
    "sys/kernel/pid_max",
    "sys/kernel/threads-max",
    "sys/vm/max_map_count",
    "sys/vm/overcommit_memory",
)
_LINKS = {"mounts": "self/mounts", "net": "self/net"}
_MIN_PID_MAX = 301  # the kernel accepts no smaller kernel.pid_max
_MOUNT_FLAGS = linux.MS_NOSUID | linux.MS_NODEV | linux.MS_NOEXEC
_MEMORY_FIELDS = (b"RssAnon:", b"RssShmem:", b"VmSwap:", b"VmPTE:", b"HugetlbPages:")
_NO_PROCESS = (errno.ESRCH, errno.EINVAL, errno.ENOENT)
_MAX_FILE_BYTES = 1 << 16  # of a status or fdinfo file
_TMPFS_OPTIONS = "size=64k,nr_inodes=64,mode=0755"


@dataclass(frozen=True)
class ProcessUsage:
    """What a process uses: threads, and bytes of memory outside files, with its page tables."""

    threads: int
    memory: int


@dataclass(frozen=True)
class _ProcStatus:
    """The fields that the sandbox reads from /proc/PID/status.

    `inside` is the process's PID in each nested namespace. `memory` is None once it has exited.
    """

    threads: int
    memory: int | None
    inside: tuple[int, ...]


class ResourceMonitor:
    """Reads the resource use of a sandbox job's processes, except PID 1, from an open /proc."""

    def __init__(self, descriptor: int, *, is_private: bool) -> None:
        """Use the open /proc folder `descriptor`, which `is_private` if it shows only this job."""
        self._proc = descriptor
        self._is_private = is_private
        # How deeply our pid namespace is nested, as seen from that /proc.
        self._depth = 1 if is_private else len(self._read_status("self/status").inside)

    def usages(self) -> Iterator[ProcessUsage]:
        """Yield what each process uses; processes that end meanwhile are left out.

        Raises:
            OSError: this cannot be read here, so that no limit would work.
        """
        for name in os.listdir(self._proc):
            if not name.isdecimal():
                continue
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                status = self._read_status(f"{name}/status")
                if status.inside[-1] != 1 and self._belongs_to_job(int(name), status):
                    yield self._read_usage(name, status)

    def mount_own_proc_entry(self) -> None:
        """Bind-mount this process's entry into the sandbox job's substitute /proc.

        The process must call this before it loses the right to mount.

        Raises:
            OSError: the kernel refuses.
        """
        if self._is_private:
            return
        pid = os.readlink("self", dir_fd=self._proc)
        os.mkdir(f"{PROC}/{pid}")
        os.fchdir(self._proc)
        linux.bind_read_only(pid, f"{PROC}/{pid}", _MOUNT_FLAGS)
        os.chdir("/")
        linux.mount("tmpfs", PROC, _MOUNT_FLAGS | linux.MS_RDONLY | linux.MS_REMOUNT)

    def _belongs_to_job(self, pid: int, status: _ProcStatus) -> bool:
        """Return whether `pid` is a process in our own pid namespace."""
        if self._is_private:
            return True
        if len(status.inside) != self._depth:
            return False
        try:
            # Another job's namespace may be as deep as ours. So open the process that has the same
            # inner pid in our namespace, and see below whether it is this very process.
            descriptor = linux.pidfd_open(status.inside[-1])
        except OSError as error:
            if error.errno in _NO_PROCESS:  # a thread of ours, or no process
                return False
            raise
        try:
            # The process with that pid in the namespace of the /proc that we read.
            return b"\nPid:\t%d\n" % pid in self._read_proc_file(f"self/fdinfo/{descriptor}")
        finally:
            os.close(descriptor)

    def _read_usage(self, name: str, status: _ProcStatus) -> ProcessUsage:
        """Return a process's threads and memory; ask another thread if the main one is gone."""
        if status.memory is None:
            for thread in self._list_threads(name):
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    memory_bytes = self._read_status(f"{name}/task/{thread}/status").memory
                    if memory_bytes is not None:
                        return ProcessUsage(status.threads, memory_bytes)
        return ProcessUsage(status.threads, status.memory or 0)

    def _list_threads(self, name: str) -> list[str]:
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
        folder = os.open(f"{name}/task", flags, dir_fd=self._proc)
        try:
            return os.listdir(folder)
        finally:
            os.close(folder)

    def _read_status(self, path: str) -> _ProcStatus:
        """Return the status of a process or thread.

        The first line contains a name that the process chooses. So lines end at line feeds only,
        and are recognised by how they begin.
        """
        threads = 0
        memory = None
        inside: tuple[int, ...] = (0,)
        for line in self._read_proc_file(path).split(b"\n"):
            if line.startswith(b"Threads:"):
                threads = int(line.split()[1])
            elif line.startswith(b"NSpid:"):
                inside = tuple(map(int, line.split()[1:]))
            elif line.startswith(_MEMORY_FIELDS):
                # The fields are in KiB.
                memory = (memory or 0) + (int(line.split()[1]) << 10)
        return _ProcStatus(threads, memory, inside)

    def _read_proc_file(self, path: str) -> bytes:
        file = os.open(path, os.O_RDONLY | os.O_CLOEXEC, dir_fd=self._proc)
        try:
            return os.read(file, _MAX_FILE_BYTES)
        finally:
            os.close(file)


def mount_job_proc(staging: str, threads: int) -> ResourceMonitor:
    """Mount the job's /proc, for at most `threads` threads; `staging` is a folder to mount on.

    Raises:
        OSError: the kernel refuses.
    """
    outer = os.open(PROC, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        linux.mount("proc", PROC, _MOUNT_FLAGS)
    except PermissionError:
        _mount_substitute_proc(staging)
        return ResourceMonitor(outer, is_private=False)
    os.close(outer)
    if linux.has_per_namespace_pid_max():
        with contextlib.suppress(OSError):  # only a second limit: we count them as well
            Path(PROC, "sys/kernel/pid_max").write_text(str(max(threads, _MIN_PID_MAX)))
    # Read-only, since root on the machine could write to /proc/sys.
    linux.mount("proc", PROC, _MOUNT_FLAGS | linux.MS_RDONLY | linux.MS_REMOUNT)
    return open_job_proc()


def open_job_proc() -> ResourceMonitor:
    """Open a /proc that was mounted for this sandbox job alone, to monitor it. Raises OSError."""
    return ResourceMonitor(
        os.open(PROC, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC), is_private=True
    )


def _mount_substitute_proc(staging: str) -> None:
    """Mount a substitute over /proc that has only machine-wide files, such as cpuinfo."""
    linux.mount("tmpfs", staging, _MOUNT_FLAGS, _TMPFS_OPTIONS)
    for name in _MACHINE_FILES:
        source = Path(PROC, name)
        mount_point = Path(staging, name)
        if source.is_file():
            mount_point.parent.mkdir(parents=True, exist_ok=True)
            mount_point.touch()
            linux.bind_read_only(str(source), str(mount_point), _MOUNT_FLAGS)
    for name, target in _LINKS.items():
        Path(staging, name).symlink_to(target)
    # Bind the link itself, which differs for each process, and not its target.
    link = os.open(f"{PROC}/self", os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
    Path(staging, "self").touch()
    linux.bind_mount(f"{PROC}/self/fd/{link}", f"{staging}/self")
    os.close(link)
    linux.move_mount(staging, PROC)
