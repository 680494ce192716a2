"""Runs a task in a process of its own, which can be killed at any moment with all its children.

The parent (`workers.tasks.pool_worker`) gets progress reports. The process itself only calls the
steps and uses the store. All code that reads a model, or runs what a compiler made, runs in the
sandbox.

The sandbox forks its jobs from *zygotes*: processes that have the jobs' imports loaded.
"""

from __future__ import annotations

import contextlib
import logging
import multiprocessing
import os
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from tinymlaas import sandbox
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import MachineFault
from tinymlaas.contract.exit_status import is_killed_from_outside
from tinymlaas.contract.job.pool_messages import MAX_TAIL, PoolTask, TaskEnd, TaskStatus
from tinymlaas.contract.progress import Silent, report_figures_to, report_inputs_to
from tinymlaas.contract.results.early_figures import describe_figures
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.module.toolchain import kernel_objects
from tinymlaas.system import fork_server, guardian, tool_versions
from tinymlaas.system.fork_server import last_log_line, launch
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.tasks.execution import execute_task
from tinymlaas.workers.tasks.observations import (
    EventKind,
    TaskEvent,
    count_open_requests,
    instrument_context,
)
from tinymlaas.workers.tasks.task_end import make_end

POLL_SECONDS = 0.1
REPEAT_SECONDS = 5.0  # progress may be lost, and a scheduler that takes over has heard none
_LOG_BYTES = 1024 * 1024  # only so much of the end of a task's log is kept
_FORK_SERVER_DIED = 255  # the exit code that `multiprocessing` gives if nobody reports the real one
_context = multiprocessing.get_context("forkserver")


@dataclass(frozen=True)
class ToolsFactory:
    """A picklable recipe by which a task's process opens its own store, signer and compilers."""

    function: Callable[[Any], BuildTools]
    argument: Any = None

    def open(self) -> BuildTools:
        """Open the task's store, signer and compilers in the current process."""
        return self.function(self.argument)


class _Reporter(Silent):
    """A `Progress` that reports to the parent process."""

    def __init__(self, pipe: Connection) -> None:
        self._pipe = pipe
        self._lock = threading.Lock()

    def stage(self, who: str, what: str) -> None:
        self.send_to_parent(what)

    def send_to_parent(self, message: str | TaskEvent) -> None:
        """Send a task's current stage or a metrics event to the parent worker process."""
        with contextlib.suppress(OSError), self._lock:  # without a parent we are killed too
            self._pipe.send(message)


def _task_process_main(
    opener: ToolsFactory,
    task: bytes,
    worker: str,
    sandbox_settings: sandbox.Settings,
    folder: str,
    pipe: Connection,
    versions: tool_versions.Versions,
) -> None:
    """Run one task in the child process, with its output in the log, and send its result."""
    os.setsid()  # a session of its own, so that the parent can kill all its children
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
    tempfile.tempdir = folder
    # Otherwise the socket of this process's fork server would be in the parent's folder, and would
    # delete it.
    multiprocessing.current_process()._config.pop("tempdir", None)  # type: ignore[attr-defined]
    log = Path(folder) / "log"
    # Standard output (1) and standard error (2) go to the log, also those of child processes.
    with log.open("ab", buffering=0) as sink:
        os.dup2(sink.fileno(), 1)
        os.dup2(sink.fileno(), 2)
    fork_server.redirect_process_logs(log)
    _log_kernel_objects()
    sandbox.configure(sandbox_settings)
    tool_versions.add_known(versions)
    reporter = _Reporter(pipe)
    tools = replace(instrument_context(opener.open(), reporter.send_to_parent), progress=reporter)
    with report_inputs_to(_log_inputs_done), report_figures_to(_log_figures):
        end = execute_task(PoolTask.model_validate_json(task), worker, tools, is_store_distant=True)
    # The parent hands these versions to later tasks, which need not ask the tools again.
    pipe.send(tool_versions.export_known())
    pipe.send(end)


def _log_inputs_done(done: int, total: int) -> None:
    """Write a long run's progress to the task's log, whose last line is in the job's status."""
    print(Code.INPUTS_DONE(done=done, total=total), file=sys.stderr, flush=True)


def _log_figures(report: CandidateReport) -> None:
    """Write a long build's sizes to the log. A worker does not know the board, and so no time."""
    print(Code.NOT_YET_VERIFIED(figures=describe_figures(report)), file=sys.stderr, flush=True)


def _log_kernel_objects() -> None:
    """Name each source of a kernel library in the task's log: a first build takes minutes."""
    logger = logging.getLogger(kernel_objects.__name__)
    logger.addHandler(logging.StreamHandler(sys.stderr))
    logger.setLevel(logging.DEBUG)
    logger.propagate = False


@dataclass(frozen=True)
class Monitor:
    """The callbacks by which a worker monitors and cancels a task that is running.

    `on_stage` gets each stage, and the log's tail every `tail_seconds` if it has grown, and
    the same again every few seconds. The task goes on while `wanted()` is true. `note` gets the
    observations. `beat` is called at each poll, so that the worker can send its heartbeats.
    """

    on_stage: Callable[[str, str | None], None]
    wanted: Callable[[], bool]
    beat: Callable[[], None]
    tail_seconds: float = 1.0
    note: Callable[[TaskEvent], None] = lambda note: None


def run_task(
    task: PoolTask, worker: str, opener: ToolsFactory, watch: Monitor
) -> tuple[TaskEnd, bytes]:
    """Run `task` in its own process; return its result message, and the end of its log.

    Its sandbox jobs are forked from this process's zygotes, which have their imports loaded.
    """
    with guardian.scratch_folder("task") as folder:
        (folder / "log").touch()
        receiver, sender = _context.Pipe(duplex=False)
        encoded = task.model_dump_json().encode()
        arguments = (opener, encoded, worker, sandbox.settings_for_child(), str(folder), sender)
        versions = tool_versions.export_known()
        process = _context.Process(target=_task_process_main, args=(*arguments, versions))
        launch(process)
        sender.close()
        assert process.pid is not None  # noqa: S101 - for the type checker: it was started
        with guardian.guard_process_group(process.pid):
            try:
                end = _wait_for_task(task, worker, receiver, process, folder / "log", watch)
            finally:
                receiver.close()
                _kill_process_group(process)
        if end.status is TaskStatus.FAILED and not (folder / "log").exists():
            lost = MachineFault(
                "the task's temporary files are missing. Check that nothing cleans the folder in "
                "TMPDIR, and try again"
            )
            end = end.model_copy(update={"reasons": (*end.reasons, *lost.reasons)})
        return end, _read_log_tail(folder / "log", _LOG_BYTES)


def _wait_for_task(
    task: PoolTask, worker: str, receiver: Connection, process: Any, log: Path, watch: Monitor
) -> TaskEnd:
    """Relay the messages of a task's process until it ends, is cancelled or runs out of time.

    The process sends a `TaskEvent` for metrics, a string when a stage begins, a dict of the tool
    versions that it has found, and finally its `TaskEnd`.
    """
    began = time.monotonic()

    def ended(status: TaskStatus, *reasons: str) -> TaskEnd:
        return make_end(task, worker, status=status, reasons=reasons, seconds=spent())

    def spent() -> float:
        return time.monotonic() - began

    progress = _ProgressTracker(log, watch)
    store_wait = _StoreWaitTimer()
    while True:
        if not watch.wanted():
            return ended(TaskStatus.KILLED)
        if spent() - store_wait.seconds() > task.seconds:
            reason = f"the task took longer than {task.seconds:g} s and was stopped"
            return ended(TaskStatus.FAILED, reason)
        watch.beat()
        progress.poll_log(spent())
        if not receiver.poll(POLL_SECONDS):
            continue
        try:
            message = receiver.recv()
        except (EOFError, OSError):  # or killed while it sent something
            process.join(2.0)
            return ended(TaskStatus.FAILED, _describe_crash(process.exitcode, log))
        if isinstance(message, TaskEvent):
            store_wait.record_event(message)
            watch.note(message)
            continue
        if isinstance(message, dict):
            tool_versions.add_known(message)
            continue
        if isinstance(message, TaskEnd):
            progress.end_stage()
            return message.model_copy(update={"seconds": spent()})
        progress.begin_stage(message)


class _StoreWaitTimer:
    """How long a task has waited for the store, which does not count against its time limit."""

    def __init__(self) -> None:
        self._finished_seconds = 0.0  # the time waited up to the latest event
        self._open_requests = 0
        self._since: float | None = None  # the time of that event; None if no request is open

    def record_event(self, note: TaskEvent) -> None:
        if note.what in (EventKind.STORE_CALL, EventKind.STORE):
            self._finished_seconds = self.seconds()
            self._open_requests = count_open_requests(self._open_requests, note)
            self._since = time.monotonic() if self._open_requests else None

    def seconds(self) -> float:
        return self._finished_seconds + (
            0.0 if self._since is None else time.monotonic() - self._since
        )


class _ProgressTracker:
    """Reports a running task's stages as they begin, and its log as it grows."""

    def __init__(self, log: Path, watch: Monitor) -> None:
        self._log = log
        self._watch = watch
        self._stage = "starting"
        self._size = 0  # of the log at the last report, in bytes
        self._next_poll = 0.0  # in seconds since the task began
        # When the stage began, and when it was last reported, by `time.monotonic`.
        self._since = self._reported = time.monotonic()

    def begin_stage(self, stage: str) -> None:
        self.end_stage()
        self._stage = stage
        self._report_stage_and_log()

    def end_stage(self) -> None:
        """Report to the worker's metrics how long the task's current stage took."""
        now = time.monotonic()
        self._watch.note(TaskEvent(EventKind.STAGE, self._stage, seconds=now - self._since))
        self._since = now

    def poll_log(self, now: float) -> None:
        """Report the end of the log if it has grown, at most every `tail_seconds`."""
        if now < self._next_poll:
            return
        self._next_poll = now + self._watch.tail_seconds
        with contextlib.suppress(OSError):
            due = time.monotonic() - self._reported >= REPEAT_SECONDS
            if due or self._log.stat().st_size != self._size:
                self._report_stage_and_log()

    def _report_stage_and_log(self) -> None:
        self._reported = time.monotonic()
        tail = _read_log_tail(self._log, MAX_TAIL)
        with contextlib.suppress(OSError):
            self._size = self._log.stat().st_size
        self._watch.on_stage(self._stage, tail.decode(errors="replace") or None)


def _describe_crash(exitcode: int | None, log: Path) -> str:
    """Return why a task's process ended without a result. A negative code is a signal's number."""
    if exitcode is not None and exitcode < 0:
        reason = f"the task was killed by {signal.Signals(-exitcode).name}"
        return MachineFault(reason).reasons[0] if is_killed_from_outside(exitcode) else reason
    if exitcode == _FORK_SERVER_DIED:
        return MachineFault(
            "the task was killed together with its fork server, perhaps by the system for lack "
            "of memory. Check the machine's load and free memory, and try again"
        ).reasons[0]
    return f"the task crashed: {last_log_line(log)}"


def _kill_process_group(process: Any) -> None:
    """Kill a task's process and its process group; its guardian kills any other children."""
    process.join(0.05)
    # It has had a moment to exit by itself. Now kill it until it is gone, for up to five seconds.
    for _ in range(100):
        if not process.is_alive():
            break
        guardian.kill_group(process.pid)
        process.kill()
        process.join(0.05)
    guardian.kill_group(process.pid)
    process.close()


def _read_log_tail(log: Path, max_bytes: int) -> bytes:
    """Return the last bytes of the log, at most `max_bytes`."""
    with contextlib.suppress(OSError), log.open("rb") as file:
        file.seek(max(log.stat().st_size - max_bytes, 0))
        return file.read(max_bytes)
    return b""
