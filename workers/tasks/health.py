"""Checks that a worker's machine can run tasks, and repairs what it can.

No check uses anything of a task, so a model cannot make one fail, and cannot pause a pool.

A worker checks its disk and tools every two seconds and before each task. After a failed task it
also runs an empty job in its sandbox. If its temporary files are deleted, it restarts its fork
server, sandbox and signer. If a task or tool gets SIGKILL, SIGTERM, SIGINT, SIGHUP or SIGQUIT, the
worker returns the task and goes on, since the model may have used up the memory.

A *zygote* is a fork server of the sandbox, from which its jobs are forked.
"""

from __future__ import annotations

import logging
import os
import shutil
import tempfile
import threading
from collections.abc import Callable
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.errors import MachineFault, NotInstalled, TinymlaasError
from tinymlaas.contract.job.faults import MAX_SUMMARY_CHARS, Cause, Fault
from tinymlaas.system import files, fork_server, tool_paths, tools
from tinymlaas.system.stopped_processes import resume_stopped_descendants

MIN_FREE_BYTES = 4 << 20  # for a task's log; the files of sandbox jobs are in memory
_TIMEOUT_SECONDS = 60.0
_EMULATORS = ("qemu-system-arm", "qemu-system-riscv32", "qemu-system-xtensa")
_TOOLCHAIN_PROGRAMS = ("gcc", "g++", "as", "ld", "ar", "objdump")
_TEST_SOURCE = "#include <stdint.h>\n#include <string.h>\nint32_t zero(void) { return 0; }\n"
_log = logging.getLogger(__name__)


class MachineHealth:
    """Checks a worker's disk, tools and sandbox, and restarts the sandbox after a fault.

    `fault` is what the latest check has found and could not repair. Any thread may use it.
    """

    def __init__(
        self, check_compiler: Callable[[], object] = lambda: None, *, needs_tools: bool = True
    ) -> None:
        """Note which tools are installed, since only the loss of one is a fault.

        `check_compiler` raises a `TinymlaasError` if the files of the pool's compiler are lost.
        Without `needs_tools`, toolchains and QEMU are not checked.
        """
        self.fault: Fault | None = None
        self._check_compiler = check_compiler
        self._lock = threading.Lock()
        # The inode number and change time of each tool, by path.
        self._tool_stamps: dict[str, tuple[int, int]] = {}
        for name in _list_tool_names() if needs_tools else ():
            if tool_path := tool_paths.find_tool(name):
                # Jobs run the tool at `tool_path`, but only while this process's PATH has it too.
                for path in (tool_path, shutil.which(name) or tool_path):
                    self._tool_stamps[path] = _read_stamp(path)
        compilers = [path for path in self._tool_stamps if path.endswith(("gcc", "g++"))]
        self._working_compilers = list(filter(_can_compile, compilers))
        for path in set(compilers) - set(self._working_compilers):
            # Some compilers find their headers only with flags, so this is no reason to pause.
            _log.info("health checks skip %s, which compiles nothing without flags", path)

    def check(self, *, thorough: bool = False) -> Fault | None:
        """Check the machine, and return the fault that it had, even if that is now repaired.

        The usual check only looks at files. A `thorough` one also starts processes as a task
        does; a machine that had a fault must pass that.
        """
        with self._lock:
            thorough = thorough or self.fault is not None
            first_fault = remaining = self._find_fault(thorough=thorough)
            if first_fault is not None and first_fault.cause is not Cause.WORKER_DISK:
                # A zygote may hang, or have mounted a folder that has since been replaced.
                sandbox.stop_fork_servers()
                remaining = self._find_fault(thorough=thorough)
                if remaining is None:
                    _log.warning("the sandbox was restarted, because %s", first_fault.summary)
            self.fault = remaining
            return first_fault

    def _find_fault(self, *, thorough: bool) -> Fault | None:
        """Run the checks in order, and return the fault of the first one that fails, or None."""
        checks: list[tuple[Cause, str, Callable[[], object]]] = [
            (Cause.WORKER_DISK, "cannot write temporary files", _check_temporary_folder),
            (Cause.WORKER_TOOL, "has lost a tool", self._check_tools),
        ]
        if thorough:
            checks += [
                (Cause.WORKER_TOOL, "has a damaged toolchain", self._check_toolchains),
                (Cause.WORKER_TOOL, "has lost its compiler", self._check_compiler),
                (Cause.WORKER_SANDBOX, "cannot start processes", _check_processes),
            ]
        for cause, problem, check in checks:
            try:
                check()
            except (OSError, TinymlaasError) as error:
                summary = f"a worker {problem}: {_describe(error)}"
                return Fault(cause=cause, summary=summary[:MAX_SUMMARY_CHARS])
        return None

    def _check_tools(self) -> None:
        """Raise unless each tool is unchanged, or was replaced by one that runs."""
        for path, old_stamp in self._tool_stamps.items():
            name = Path(path).name
            try:
                if (stamp := _read_stamp(path)) == old_stamp:
                    continue
                status = tools.run([path, "--version"], Path(os.sep), _TIMEOUT_SECONDS).returncode
            except OSError as error:
                raise MachineFault(f"{name}: {_describe(error)}") from None
            if status != 0:
                raise MachineFault(
                    f"{name} --version ends with status {status}. Install that tool again"
                )
            self._tool_stamps[path] = stamp

    def _check_toolchains(self) -> None:
        """Raise MachineFault if a C compiler that worked at start-up fails on a trivial file."""
        for path in self._working_compilers:
            if not _can_compile(path):
                raise MachineFault(
                    f"{Path(path).name} no longer compiles a trivial function. Install that tool "
                    "again"
                )


def resume_stopped_children() -> None:
    """Resume helpers and tools that SIGSTOP has frozen, which would fail or block every task."""
    if resumed := resume_stopped_descendants():
        _log.warning("resumed processes that a signal had stopped: %s", resumed)


def _can_compile(compiler: str) -> bool:
    try:
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "zero.c").write_text(_TEST_SOURCE)
            done = tools.run([compiler, "-c", "zero.c"], Path(folder), _TIMEOUT_SECONDS)
    except (OSError, TinymlaasError):
        return False
    return done.returncode == 0


def _list_tool_names() -> list[str]:
    """Return the names of all tools to watch: each toolchain's programs, and the emulators."""
    names = {
        compiler.replace("gcc", program)
        for compiler in tool_paths.COMPILERS
        for program in _TOOLCHAIN_PROGRAMS
    }
    return [*sorted(names), *_EMULATORS]


def _read_stamp(path: str) -> tuple[int, int]:
    """Return numbers that change with a file's content or permissions."""
    facts = os.stat(path)
    return facts.st_ino, facts.st_ctime_ns


def _check_temporary_folder() -> None:
    folder = Path(tempfile.gettempdir())
    files.make_private_folder(folder)
    with tempfile.TemporaryFile(buffering=0) as file:  # finds a quota, or a read-only disk
        file.write(b"?")
    usage = shutil.disk_usage(folder)
    if usage.total and usage.free < MIN_FREE_BYTES:  # a tmpfs without a limit reports no size
        raise MachineFault(
            f"less than {MIN_FREE_BYTES >> 20} MiB are free in the folder for temporary files. "
            "Free some disk space there, or set TMPDIR to another folder"
        )


def _check_processes() -> None:
    fork_server.check(_TIMEOUT_SECONDS)
    sandbox.check(_TIMEOUT_SECONDS)


def _describe(error: OSError | TinymlaasError) -> str:
    if isinstance(error, OSError):
        return error.strerror or str(error)
    # The further reasons of `NotInstalled` are advice for a laptop.
    return error.lack if isinstance(error, NotInstalled) else str(error)
