"""Ends child processes and removes scratch folders even if this process is killed.

Compilers and simulators run in process groups of their own, which a Ctrl-C does not reach, and a
process cannot clean up after a SIGKILL. So a second process, the guardian, knows all these groups
and folders. When the pipe from this process closes, for whatever reason, it kills the groups and
removes the folders that are left.

Every task has a guardian, and few leave anything behind. So the guardian is a shell, which starts
ten times faster than Python, and becomes `guardian_program` only if there is work for it.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from pathlib import Path

from tinymlaas.system import guardian_program
from tinymlaas.system.guardian_program import FOLDER, GROUP

# Each line lists all that is to be cleaned up. `read` fails for a last line without an end, left by
# a parent that was killed while it wrote. With TMOUT set, bash's `read` would stop waiting.
_SCRIPT = """
trap '' INT TERM HUP; unset TMOUT; left=
while read -r line; do left=$line; done
[ -z "$left" ] || exec "$@" $left
"""

# `creationflags` that do on Windows what `start_new_session` does elsewhere: Ctrl-C does not reach
# the child. It opens no console window either, as it would below a notebook.
DETACHED: int = sum(
    getattr(subprocess, name, 0) for name in ("CREATE_NEW_PROCESS_GROUP", "CREATE_NO_WINDOW")
)


@contextlib.contextmanager
def scratch_folder(purpose: str, parent: Path | None = None) -> Iterator[Path]:
    """Yield a private temporary folder that is removed afterwards, even if this process is killed.

    It is created below `parent`, or else in the system's temporary folder.

    Raises:
        OSError: it cannot be made.
    """
    prefix = f"tinymlaas-{purpose}-" if parent is None else f".tinymlaas-{purpose}-"
    # Start the guardian first: if we are killed while it starts, nobody would remove the folder.
    _guardian.begin()
    directory = tempfile.TemporaryDirectory(prefix=prefix, dir=parent, ignore_cleanup_errors=True)
    # An absolute path, since the guardian has another working directory.
    with _register_for_cleanup(FOLDER, os.path.abspath(directory.name)), directory as folder:
        yield Path(folder)


def remove_if_killed(folder: str) -> None:
    """Have `folder` removed if this process is killed; otherwise its owner removes it."""
    _guardian.add(FOLDER, os.path.abspath(folder))
    atexit.register(_guardian.discard, FOLDER, os.path.abspath(folder))


@contextlib.contextmanager
def guard_process_group(pid: int) -> Iterator[None]:
    """Have the process group that `pid` leads killed if this process ends within the context."""
    scope = _scope.get()
    if scope is not None:
        scope.groups.add(pid)
    try:
        with _guard_group(pid):
            yield
    finally:
        if scope is not None:
            scope.groups.discard(pid)


@contextlib.contextmanager
def on_task_killed(cancel: Callable[[], None]) -> Iterator[None]:
    """Within the context, register `cancel` to be called if this thread's task is killed."""
    scope = _scope.get()
    if scope is not None:
        scope.cancels.append(cancel)
    try:
        yield
    finally:
        if scope is not None:
            scope.cancels.remove(cancel)


def was_killed() -> bool:
    """Return whether this thread's task was killed on purpose, so its errors mean nothing."""
    scope = _scope.get()
    return scope is not None and scope.killed


class TaskProcessScope:
    """Tracks the child processes of one task's threads, so that only they can be killed."""

    def __init__(self) -> None:
        """Create a scope that tracks no child processes yet."""
        self.groups: set[int] = set()
        self.cancels: list[Callable[[], None]] = []
        self.killed = False

    @contextlib.contextmanager
    def track_children(self) -> Iterator[None]:
        """Within the context, track the child processes that this thread starts in this scope."""
        token = _scope.set(self)
        try:
            yield
        finally:
            _scope.reset(token)

    def kill_all(self) -> None:
        """Kill all child processes that this scope tracks; calls that wait for them then fail."""
        self.killed = True
        for cancel in self.cancels.copy():
            cancel()
        for pid in self.groups.copy():
            kill_group(pid)


_scope: ContextVar[TaskProcessScope | None] = ContextVar("scope", default=None)


def rely_on_namespaces() -> None:
    """Disable the clean-up process, because in a PID namespace our children die with us anyway."""
    _guardian.idle = True


def kill_group(pid: int) -> None:
    """Kill all processes of the group that `pid` leads, if it still exists."""
    if sys.platform == "win32":
        from tinymlaas.system import windows_jobs

        windows_jobs.kill(pid)
        return
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)


def _guard_group(pid: int) -> contextlib.AbstractContextManager[None]:
    if sys.platform == "win32":
        from tinymlaas.system import windows_jobs

        return windows_jobs.contain(pid)
    return _register_for_cleanup(GROUP, str(pid))


@contextlib.contextmanager
def _register_for_cleanup(kind: str, resource: str) -> Iterator[None]:
    _guardian.add(kind, resource)
    try:
        yield
    finally:
        _guardian.discard(kind, resource)


class _Guardian:
    """The pipe to the helper process that cleans up after us if we are killed; started lazily."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._things: set[str] = set()
        self._process: subprocess.Popen[bytes] | None = None
        self.idle = sys.platform == "win32"  # no shell there; job objects end the processes

    def begin(self) -> None:
        """Start the clean-up process (the guardian), unless it is already running."""
        if not self.idle:
            with self._lock:
                self._process = self._process or _spawn_guardian()

    def add(self, kind: str, resource: str) -> None:
        if self.idle:
            return
        with self._lock:
            self._things.add(guardian_program.encode_argument(kind, resource))
            if self._process is None or not _send_cleanup_list(self._process, self._things):
                self._process = _spawn_guardian()  # the first one, or the previous was killed
                _send_cleanup_list(self._process, self._things)

    def discard(self, kind: str, resource: str) -> None:
        with self._lock:
            self._things.discard(guardian_program.encode_argument(kind, resource))
            if self._process is not None:
                _send_cleanup_list(self._process, self._things)

    def stop(self) -> None:
        if self._process is not None:
            self._process.communicate()


def _send_cleanup_list(process: subprocess.Popen[bytes], things: set[str]) -> bool:
    """Send the clean-up process the current process groups and folders; return whether it lives."""
    assert process.stdin is not None  # noqa: S101 - for the type checker: we asked for a pipe
    try:
        process.stdin.write(" ".join(things).encode() + b"\n")
        process.stdin.flush()
    except (BrokenPipeError, ValueError):  # the guardian has died, or this process is about to exit
        return False
    return True


def _spawn_guardian() -> subprocess.Popen[bytes]:
    # In a session of its own, out of reach of signals to our group or terminal. Without our file
    # descriptors, so that nobody who reads our output waits for it.
    program = [sys.executable, "-I", "-S", guardian_program.__file__]
    return subprocess.Popen(
        ["/bin/sh", "-c", _SCRIPT, "guardian", *program],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        cwd=os.sep,
        start_new_session=True,
    )


_guardian = _Guardian()
atexit.register(_guardian.stop)
