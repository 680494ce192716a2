"""Starts the sandbox's fork servers (zygotes) on first use, and restarts those that die.

A process has its own zygotes, or uses those of its parent (`Settings.folder`). The processes of
tasks are short-lived, while their worker keeps the zygotes.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from tinymlaas.contract.errors import Failure, MachineFault, NotInstalled
from tinymlaas.contract.exit_status import is_killed_from_outside
from tinymlaas.sandbox import bubblewrap, error_transfer
from tinymlaas.sandbox.frames import NO_NESTING
from tinymlaas.sandbox.namespace_rights import diagnose_obstacle, no_sandbox_error
from tinymlaas.sandbox.step_limits import DEFAULTS, Limits, WorkKind
from tinymlaas.system import files, guardian, tool_paths
from tinymlaas.system.socket_address import socket_address

_BACKLOG = 64
_DYING_SECONDS = 1.0
_LACKS = re.compile(r"ModuleNotFoundError: No module named '([\w.]+)'")


class NoNesting(Exception):
    """Nested namespaces are forbidden here, so each sandbox job needs its own bubblewrap."""


@dataclass(frozen=True)
class Settings:
    """How sandbox jobs run: within `limits`, or without any isolation if `unsafe`.

    `folder`, if set, holds the sockets of a parent process's fork servers (zygotes) to reuse.
    With `plain` as well as `unsafe`, jobs run in plain subprocesses, and no zygote is used.
    """

    limits: Mapping[WorkKind, Limits] = field(default_factory=lambda: DEFAULTS)
    unsafe: bool = False
    folder: Path | None = None
    plain: bool = False

    @property
    def bare(self) -> bool:
        """Whether zygotes run outside bubblewrap, as those of a worker without a sandbox do."""
        return self.unsafe and not self.plain


@dataclass(frozen=True)
class ZygoteSpec:
    """Identifies a sandbox fork server (zygote) by its preloaded modules and readable folders."""

    preload: tuple[str, ...] = ()
    readable: tuple[Path, ...] = ()
    toolchains: str = field(default_factory=tool_paths.variable_for_jobs)

    @property
    def socket_name(self) -> str:
        """The fork server's socket file name: a short hash, as Unix socket paths are limited."""
        facts = repr((self.preload, self.readable, self.toolchains))
        return hashlib.sha256(facts.encode()).hexdigest()[:16]


class Zygotes:
    """The set of sandbox fork servers (zygotes) that this process has started."""

    def __init__(self) -> None:
        """Create an empty set; each fork server is started on first use."""
        self._lock = threading.Lock()
        self._settings = Settings()
        self._folder: Path | None = None
        self._keep = contextlib.ExitStack()
        self._started: dict[ZygoteSpec, _Zygote] = {}

    @property
    def settings(self) -> Settings:
        """The limits and mode with which sandbox jobs run."""
        return self._settings

    @property
    def can_nest_namespaces(self) -> bool:
        """Whether sandbox jobs can create nested namespaces, as far as is known so far."""
        with self._lock:
            return not any(zygote.failed_to_nest for zygote in self._started.values())

    def configure(self, settings: Settings) -> None:
        """Apply `settings` to all sandbox jobs; stop the fork servers if their kind changes."""
        with self._lock:
            if settings.bare != self._settings.bare:
                self._kill_all()
            self._settings = settings

    def settings_for_child(self) -> Settings:
        """Return settings for a child to reuse our sandbox fork servers; restart dead ones."""
        with self._lock:
            for base in self._started:
                self._get_or_start_zygote(base)
            return replace(self._settings, folder=self._socket_folder())

    def ensure_running(self, base: ZygoteSpec) -> None:
        """Start the sandbox fork server (zygote) described by `base`, unless it is running.

        Raises:
            Failure: it cannot be started.
        """
        with self._lock:
            self._get_or_start_zygote(base)

    def connect(self, base: ZygoteSpec) -> tuple[socket.socket, _Zygote | None]:
        """Connect to the sandbox fork server (zygote) described by `base`, to run one job.

        Returns the socket, and the zygote if this process started it.

        Raises:
            Failure: none can be started; says what to install or allow.
            NoNesting: none is of use here.
        """
        shared_folder = self._settings.folder
        if shared_folder is not None:
            with contextlib.suppress(OSError):
                return _connect_socket(shared_folder / base.socket_name), None
        with self._lock:
            zygote = self._get_or_start_zygote(base)
        with contextlib.suppress(OSError):
            return _connect_socket(zygote.path), zygote
        raise NoNesting if zygote.failed_to_nest else zygote.unavailable_error()

    def _get_or_start_zygote(self, base: ZygoteSpec) -> _Zygote:
        zygote = self._started.get(base)
        if zygote is not None and zygote.is_running:
            if zygote.path.exists():
                return zygote
            zygote.kill()  # nobody can reach it without its socket
        for other_zygote in self._started.values():
            # If one zygote could not nest namespaces, no other can, so do not start one.
            if not other_zygote.is_running and other_zygote.failed_to_nest:
                return other_zygote
        socket_folder = self._socket_folder()
        path = socket_folder / base.socket_name
        path.unlink(missing_ok=True)
        zygote = self._started[base] = _Zygote(path, base, bare=self._settings.bare)
        return zygote

    def _socket_folder(self) -> Path:
        """Return the folder of our sockets, which is removed when this process ends."""
        if self._folder is None:
            self._folder = self._keep.enter_context(guardian.scratch_folder("zygotes"))
        else:
            files.restore_private_folder(self._folder)
        return self._folder

    def stop_all(self) -> None:
        """Kill all zygotes with their jobs. Each is started again when it is needed."""
        with self._lock:
            for zygote in self._started.values():
                zygote.kill()

    def close(self) -> None:
        """End all zygotes and remove their folder. Call it before Python's own shutdown: that would
        wait forever for a thread which was stopped while it held a lock.
        """
        with self._lock:
            self._kill_all()
            self._keep.close()
            self._folder = None

    def _kill_all(self) -> None:
        for zygote in self._started.values():
            zygote.kill()
        self._started.clear()


class _Zygote:
    """A handle on one sandbox fork server's process, held outside the sandbox."""

    def __init__(self, path: Path, base: ZygoteSpec, *, bare: bool) -> None:
        self.path = path
        self._log = path.with_suffix(".log")
        self._failed: OSError | None = None
        self._process: subprocess.Popen[bytes] | None = None
        listener = socket.socket(socket.AF_UNIX)
        try:
            with socket_address(path) as address:
                listener.bind(address)
        except OSError as error:
            listener.close()
            raise MachineFault(
                f"no sandbox can be started below {path.parent}: {error}; "
                "set TMPDIR to another folder, with a short path"
            ) from None
        listener.listen(_BACKLOG)
        folder = str(path.with_suffix(".jobs")) if bare else ""
        if bare:
            path.with_suffix(".jobs").mkdir(exist_ok=True)
        program = [
            tool_paths.python_executable(),
            "-P",
            "-m",
            "tinymlaas.sandbox.zygote",
            str(listener.fileno()),
            folder,
        ]
        program += base.preload
        argv = program if bare else bubblewrap.command(program, base.readable)
        start_event = threading.Event()
        # A thread that lives as long as the zygote. The kernel ends the zygote with the *thread*
        # that started it, and the threads of jobs are short-lived.
        self._thread = threading.Thread(
            target=self._run,
            args=(argv, listener, start_event),
            name=f"zygote {path.name}",
            daemon=True,
        )
        self._thread.start()
        start_event.wait()
        if self._failed is not None:
            raise no_sandbox_error(f"{argv[0]}: {self._failed.strerror}")

    def has_died(self) -> bool:
        """Return whether the sandbox fork server has exited, waiting a moment for it to do so."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            if self._process is not None:
                self._process.wait(_DYING_SECONDS)
        return not self.is_running

    @property
    def is_running(self) -> bool:
        """Whether the sandbox fork server's process is running."""
        return self._process is not None and self._process.poll() is None

    @property
    def failed_to_nest(self) -> bool:
        """Whether the sandbox fork server exited because it could not create nested namespaces."""
        return NO_NESTING in self._read_log()

    def unavailable_error(self) -> Failure:
        """Return an error that says why the sandbox's fork server is unavailable."""
        status = (self._process.poll() if self._process else None) or 0
        # Like a shell, bubblewrap exits with 128 plus the signal that has ended its child.
        if is_killed_from_outside(status) or is_killed_from_outside(128 - status):
            return MachineFault(
                "the sandbox was killed from outside, perhaps by the system for lack of memory. "
                "Check the machine's load and free memory, and try again"
            )
        return _error_from_output(self._read_log())

    def kill(self) -> None:
        """Kill the sandbox fork server and all of its jobs."""
        if self._process is not None and self.is_running:  # a dead one's id may be another's by now
            guardian.kill_group(self._process.pid)
        self._thread.join(_DYING_SECONDS)

    def _read_log(self) -> str:
        with contextlib.suppress(OSError):
            return self._log.read_text(errors="replace")
        return ""

    def _run(self, argv: list[str], listener: socket.socket, start_event: threading.Event) -> None:
        folder = str(self.path.parent)
        environment = {**bubblewrap.sandbox_environment(), "HOME": folder, "TMPDIR": folder}
        try:
            with self._log.open("wb") as log:
                self._process = subprocess.Popen(
                    argv,
                    env=environment,
                    stdin=subprocess.PIPE,  # closes when we end, and ends the zygote
                    stdout=log,
                    stderr=log,
                    pass_fds=[listener.fileno()],
                    start_new_session=True,
                )
        except OSError as error:
            self._failed = error
            return
        finally:
            listener.close()
            start_event.set()
        with guardian.guard_process_group(self._process.pid):
            self._process.wait()
            guardian.kill_group(self._process.pid)  # jobs that have outlived it


@contextlib.contextmanager
def start_standalone(
    base: ZygoteSpec, limits: Limits
) -> Iterator[tuple[socket.socket, Callable[[], Failure | None]]]:
    """Start a bubblewrap for one job (`standalone_job`), and end it with the context.

    Yields the connection, and a function that says why it has broken, if that is known.

    Raises:
        Failure: bubblewrap is not installed.
    """
    caller_end, job_end = socket.socketpair()
    with caller_end, job_end, tempfile.TemporaryFile() as log:
        program = [tool_paths.python_executable(), "-P", "-m", "tinymlaas.sandbox.standalone_job"]
        program += [str(job_end.fileno()), *base.preload]
        process = subprocess.Popen(
            bubblewrap.command(program, base.readable, limits),
            env={},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            pass_fds=[job_end.fileno()],
            start_new_session=True,
        )
        job_end.close()

        def why() -> Failure | None:
            log.seek(0)
            log_text = log.read().decode(errors="replace")
            return _error_from_output(log_text) if log_text.strip() else None

        with guardian.guard_process_group(process.pid):
            try:
                yield caller_end, why
            finally:
                guardian.kill_group(process.pid)
                process.wait()


def _error_from_output(output: str) -> NotInstalled:
    """Return why there is no sandbox, from what bubblewrap or its program printed."""
    lines = [line.strip() for line in output.split("\n") if line.strip()]
    reason = lines[-1][:300] if lines else "its zygote has ended"
    lacks = _LACKS.search(reason)
    if lacks and (unseen := error_transfer.explain_unmounted(lacks[1])):
        return no_sandbox_error(unseen)
    if reason.startswith("bwrap: "):
        first = reason.partition(". ")[0].rstrip(".")  # later sentences only have links
        obstacle = diagnose_obstacle()
        return no_sandbox_error(f"{first}; {obstacle.cause}", obstacle.command)
    return no_sandbox_error(reason)


def _connect_socket(path: Path) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    try:
        with socket_address(path) as address:
            connection.connect(address)
    except OSError:
        connection.close()
        raise
    return connection
