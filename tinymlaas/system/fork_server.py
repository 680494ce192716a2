"""Starts the processes of tasks from a fork server, and directs their tools' output to a log.

The fork server imports the modules named in `preload` once for all tasks.
"""

from __future__ import annotations

import contextlib
import functools
import os
import signal
import sys
import tempfile
import threading
import types
from collections.abc import Iterator
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.contract.errors import MachineFault
from tinymlaas.system import files, guardian

if TYPE_CHECKING:  # Windows has no fork server, and imports this module all the same
    from multiprocessing.context import ForkServerProcess

_LOG_TAIL = 400  # characters of a log's last line that are reported

_main_hidden = threading.Lock()
_one_log: Path | None = None
_thread_log: ContextVar[Path | None] = ContextVar("log", default=None)


def preload(*modules: str) -> None:
    """Have the fork server import `modules` at its start; no effect if it runs already."""
    import multiprocessing  # a laptop needs only the logs of this module

    multiprocessing.set_forkserver_preload([__name__, *modules])


def redirect_process_logs(log: Path) -> None:
    """Send the output of all tools of this process to `log`, whatever file is named for them.

    For a process that runs a single task, whose log is followed.
    """
    global _one_log  # noqa: PLW0603 - as stdout is, it is the whole process's
    _one_log = log


@contextlib.contextmanager
def redirect_thread_logs(log: Path) -> Iterator[None]:
    """Within the context, send the output of all tools that this thread runs to the file `log`."""
    before = _thread_log.set(log)
    try:
        yield
    finally:
        _thread_log.reset(before)


def log_path(log: Path) -> Path:
    """Return the file for a tool's output: this thread's or process's log if set, else `log`."""
    return _thread_log.get() or _one_log or log


@contextlib.contextmanager
def _hide_main_module() -> Iterator[None]:
    """Hide our main module: otherwise each child would import it, which takes longer than its work.

    Children need only what can be imported by name.
    """
    with _main_hidden:
        main_module = sys.modules["__main__"]
        sys.modules["__main__"] = types.ModuleType("__main__")
        try:
            yield
        finally:
            sys.modules["__main__"] = main_module


def launch(process: ForkServerProcess) -> None:
    """Start `process`; its target must be importable by name.

    Raises:
        MachineFault: it cannot be started.
    """
    with _explain_start_errors():
        process.start()


@contextlib.contextmanager
def _explain_start_errors() -> Iterator[None]:
    """Wrap the start of the fork server or of a child, turning failures into helpful errors."""
    _register_socket_cleanup()
    try:
        with _hide_main_module():
            _stop_if_socket_lost()
            yield
    except OSError as error:
        # The path of the fork server's socket has at most 107 bytes.
        advice = "; set TMPDIR to a short path" if "too long" in str(error) else ""
        raise MachineFault(
            f"no child process can be started with temporary files in {tempfile.gettempdir()}: "
            f"{error.strerror or error}{advice}"
        ) from None
    except EOFError:  # the fork server or its child died; the next call starts a new one
        raise MachineFault(
            "no child process can be started: is there too little memory, or too many processes? "
            "Free some, and try again"
        ) from None


def _stop_if_socket_lost() -> None:
    """Kill a fork server whose socket was deleted: `multiprocessing` replaces only a dead one."""
    from multiprocessing import forkserver, util

    server = vars(forkserver._forkserver)  # no public function tells its address
    address = server["_forkserver_address"]
    if address is not None and os.path.exists(address):
        return
    files.restore_private_folder(Path(util.get_temp_dir()))
    if (pid := server["_forkserver_pid"]) is not None:
        os.kill(pid, signal.SIGKILL)
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)  # `multiprocessing` reaps it


def check(seconds: float) -> None:
    """Run an empty process, to check that the fork server works.

    Raises:
        MachineFault: it cannot be started, or does not end normally within `seconds`.
    """
    import multiprocessing

    process = multiprocessing.get_context("forkserver").Process()
    launch(process)
    process.join(seconds)
    if process.exitcode != 0:
        process.kill()
        raise MachineFault(
            "an empty process does not end normally. Check the machine's load and free memory, "
            "and try again"
        )
    process.close()


def warm_up() -> None:
    """Start the fork server now, so that the first task need not wait for its imports.

    Raises:
        MachineFault: it cannot be started.
    """
    from multiprocessing import forkserver

    with _explain_start_errors():
        forkserver.ensure_running()


@functools.cache
def _register_socket_cleanup() -> None:
    """Have the folder with the fork server's socket removed, however this process ends."""
    import multiprocessing.util

    guardian.remove_if_killed(multiprocessing.util.get_temp_dir())


def last_log_line(log: Path, since: int = 0) -> str:
    """Return the last non-blank line of `log`, shortened, or a remark that there is none.

    Only reads from byte `since` on, where this tool's output begins.
    """
    with contextlib.suppress(OSError), log.open("rb") as file:
        file.seek(max(log.stat().st_size - 2 * _LOG_TAIL, since))
        lines = file.read(2 * _LOG_TAIL).decode(errors="replace").split("\n")
        if nonblank := [line.strip() for line in lines if line.strip()]:
            return nonblank[-1][-_LOG_TAIL:]
    return "it printed nothing"
