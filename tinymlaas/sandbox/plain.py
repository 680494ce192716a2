"""Runs jobs without a sandbox, in ordinary subprocesses (`plain_server`) that are used again.

Only pipes, files and threads are used, so this works on Windows and macOS too. A job keeps its
limits of time, answer and log, but has none of memory, processes or files.
"""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import pickle
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from tinymlaas.contract.errors import MachineFault
from tinymlaas.sandbox.bubblewrap import sandbox_environment
from tinymlaas.sandbox.frames import CHUNK, END, LOG, ConnectionLost, JobRequest, read_frame
from tinymlaas.system import guardian, tool_paths
from tinymlaas.system.host import system_environment

_MAX_IDLE_PROCESSES = 4
_MAX_KEPT_LOG_BYTES = 1 << 20  # a process whose log is longer is not used again
_POLL_SECONDS = 0.05  # for the log; and Windows interrupts no wait for Ctrl-C
_DYING_SECONDS = 5.0
_PASSED_ON = ("LD_LIBRARY_PATH", "PYTHONDONTWRITEBYTECODE")  # a Python may need the first to start


@dataclass(frozen=True)
class JobContext:
    """What jobs must have in common to share a process, since our modules cache what they find."""

    environment: Mapping[str, str]
    readable: tuple[Path, ...] = ()


class PlainProcess:
    """A subprocess that runs one job at a time, and ends with all its descendants."""

    def __init__(self, modules: Sequence[str], context: JobContext) -> None:
        """Start a process that imports `modules`, for jobs with this `context`.

        Raises:
            MachineFault: it cannot be started.
        """
        self.modules = set(modules)
        self.context = context
        self._requests: queue.SimpleQueue[JobRequest | None] = queue.SimpleQueue()
        self._frames: queue.SimpleQueue[tuple[bytes, bytes]] = queue.SimpleQueue()
        self._frame: tuple[bytes, bytes] | None = None
        self._log: Path | None = None
        self._logged = 0
        self._log_left = 0
        self._cut = False  # more was printed than a job may
        self._lock = threading.Lock()
        self._pid: int | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._killed = False
        self._failed: OSError | None = None
        start_event = threading.Event()
        # On a thread of its own the process belongs to no task, and no pipe can block the caller.
        self._thread = threading.Thread(
            target=self._run, args=(modules, start_event), name="plain process", daemon=True
        )
        self._thread.start()
        start_event.wait()
        if self._failed is not None:
            raise MachineFault(
                f"no process can be started: {self._failed}. "
                "Check the machine's load and free memory"
            )

    @property
    def is_usable(self) -> bool:
        """Whether the process can take another job."""
        runs = self._process is not None and self._process.poll() is None
        return runs and not self._killed and self._logged <= _MAX_KEPT_LOG_BYTES and not self._cut

    def send(self, order: JobRequest) -> None:
        """Begin a job, without waiting."""
        self._log_left = order.limits.log
        self._requests.put(order)

    def receive(self, seconds: float) -> tuple[bytes, bytes]:
        """Return the job's next frame; all that it has printed comes before its end.

        Raises:
            TimeoutError: none has come within `seconds`.
            ConnectionLost: the process was killed by `kill`.
        """
        deadline = time.monotonic() + seconds
        while not self._killed:
            if printed := self._read_log():
                return LOG, printed
            if self._frame is not None:
                frame = self._frame
                self._frame = None
                return frame
            if time.monotonic() >= deadline:
                raise TimeoutError
            with contextlib.suppress(queue.Empty):
                self._frame = self._frames.get(timeout=_POLL_SECONDS)
        raise ConnectionLost("the job's process was killed")

    def kill(self) -> None:
        """Kill the process and its descendants, without waiting."""
        with self._lock:
            self._killed = True
            if self._pid is not None:
                guardian.kill_group(self._pid)
        self._requests.put(None)

    def close(self) -> None:
        """Kill the process, and wait until its folder is removed."""
        self.kill()
        self._thread.join(_DYING_SECONDS)

    def _read_log(self) -> bytes:
        assert self._log is not None  # noqa: S101 - for the type checker: it has started
        with contextlib.suppress(OSError), self._log.open("rb") as file:
            file.seek(self._logged)
            printed = file.read(min(CHUNK, self._log_left))
            self._log_left -= len(printed)
            self._logged += len(printed)
            self._cut = not self._log_left
            return printed
        return b""

    def _run(self, modules: Sequence[str], start_event: threading.Event) -> None:
        with contextlib.ExitStack() as cleanup:
            try:
                folder = cleanup.enter_context(guardian.scratch_folder("jobs"))
                self._log = folder / "log"
                process = self._process = _start_server(
                    modules, self.context.environment, self._log
                )
                cleanup.enter_context(guardian.guard_process_group(process.pid))
                self._pid = process.pid
            except OSError as error:
                self._failed = error
                return
            finally:
                start_event.set()
            assert process.stdin and process.stdout  # noqa: S101, PT018 - for the type checker
            with contextlib.suppress(OSError, ConnectionLost), process.stdin, process.stdout:
                self._relay(process.stdin, process.stdout)
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(_DYING_SECONDS)  # its pipe may close before it has a status
            with self._lock:
                guardian.kill_group(process.pid)
                self._pid = None  # the number may soon be another's
            self._frames.put((END, json.dumps({"status": process.wait()}).encode()))
            while not self._killed:  # the caller still reads the log
                self._requests.get()

    def _relay(self, requests: IO[bytes], answers: IO[bytes]) -> None:
        """Pass jobs to the process and their frames back, until it is killed or has ended."""
        while (order := self._requests.get()) is not None:
            pickle.dump(order, requests, pickle.HIGHEST_PROTOCOL)
            requests.flush()
            del order  # it may be large
            while (frame := read_frame(answers))[0] != END:
                self._frames.put(frame)
            self._frames.put(frame)


class PlainProcesses:
    """The idle subprocesses of this process, which have their libraries imported."""

    def __init__(self) -> None:
        """Create an empty set."""
        self._closes_at_exit = False
        self._forget_processes()
        if sys.platform != "win32":  # the user's own forks must not take or end our processes
            os.register_at_fork(after_in_child=self._forget_processes)

    def _forget_processes(self) -> None:
        self._lock = threading.Lock()
        self._idle: list[PlainProcess] = []

    def preload(self, modules: Sequence[str]) -> None:
        """Have a process import `modules` for later jobs, without waiting."""
        self._put_back(self._take(modules, JobContext(_job_environment())))

    @contextlib.contextmanager
    def borrow(
        self, modules: Sequence[str], readable: tuple[Path, ...], *, reuse: bool
    ) -> Iterator[PlainProcess]:
        """Yield a process for one job that needs `modules`; it is killed if the task is.

        Without `reuse` it is a new one, and ends with the job. After an exception it always ends.
        """
        context = JobContext(_job_environment(), readable)
        process = self._take(modules, context) if reuse else PlainProcess(modules, context)
        try:
            with guardian.on_task_killed(process.kill):
                if guardian.was_killed():  # before this job had begun
                    process.kill()
                yield process
        except BaseException:
            process.close()
            raise
        if reuse and process.is_usable:
            self._put_back(process)
        else:
            process.close()

    def close(self) -> None:
        """End all idle processes."""
        with self._lock:
            idle = self._idle
            self._idle = []
        for process in idle:
            process.kill()
        for process in idle:
            process.close()

    def _take(self, modules: Sequence[str], context: JobContext) -> PlainProcess:
        """Return the idle process that has the most of `modules` imported, or a new one."""
        with self._lock:
            usable = [x for x in self._idle if x.is_usable and x.context == context]
            if usable:
                best = max(usable, key=lambda process: len(process.modules.intersection(modules)))
                self._idle.remove(best)
                best.modules.update(modules)
                return best
        return PlainProcess(modules, context)

    def _put_back(self, process: PlainProcess) -> None:
        with self._lock:
            if not self._closes_at_exit:
                # Handlers run in reverse, and this must precede the one of `tempfile`'s folders.
                atexit.register(self.close)
                self._closes_at_exit = True
            self._idle.append(process)
            oldest = self._idle.pop(0) if len(self._idle) > _MAX_IDLE_PROCESSES else None
        if oldest is not None:
            oldest.close()


def _job_environment() -> dict[str, str]:
    """Return the variables of a sandbox job, so that results are the same, and the system's own."""
    common = sandbox_environment()
    del common["PYTHONDONTWRITEBYTECODE"]  # uv installs none, and every start would compile onnx
    inherited_variables = {name: os.environ[name] for name in _PASSED_ON if name in os.environ}
    # Windows would read and write files in a code page.
    return {**system_environment(), **common, **inherited_variables, "PYTHONUTF8": "1"}


def _start_server(
    modules: Sequence[str], environment: Mapping[str, str], log: Path
) -> subprocess.Popen[bytes]:
    folder_variables = dict.fromkeys(
        ("HOME", "TMPDIR", "USERPROFILE", "TEMP", "TMP"), str(log.parent)
    )
    with log.open("ab") as sink:
        return subprocess.Popen(
            [
                tool_paths.python_executable(),
                "-P",
                "-m",
                "tinymlaas.sandbox.plain_server",
                *modules,
            ],
            cwd=log.parent,
            env={**environment, **folder_variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=sink,
            start_new_session=True,
            creationflags=guardian.DETACHED,
        )
