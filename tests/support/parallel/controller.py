"""Hands out test files to worker processes, and passes their reports to pytest's own reporters.

So the summary, the JUnit file and the exit status are those of an ordinary run of pytest.
"""

from __future__ import annotations

import itertools
import subprocess
import sys
import tempfile
import time
import warnings
from collections import Counter
from collections.abc import Generator, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from multiprocessing import connection
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.parallel import durations
from tests.support.parallel.journal import Journal, SerialisedReport
from tests.support.parallel.schedule import Schedule, select_shard
from tests.tiers import AREAS, is_in_area

_EXIT_SECONDS = 120  # for a worker to stop its servers
_QUIET_SECONDS = 120  # after so long without a finished file, the running tests are named
_NORMAL_EXITS = (
    pytest.ExitCode.OK,
    pytest.ExitCode.TESTS_FAILED,
    pytest.ExitCode.NO_TESTS_COLLECTED,
)


@dataclass
class _FileRun:
    """A test file that a worker is running."""

    name: str
    began: float = field(default_factory=time.monotonic)
    reports: list[SerialisedReport] = field(default_factory=list)


class _WorkerProcess:
    """Another pytest, with the controller's arguments and a temporary folder of its own."""

    def __init__(self, config: pytest.Config, slot: int, folder: Path) -> None:
        self.slot = slot  # the replacement of a crashed worker has the same one
        self.file: _FileRun | None = None
        self.test = ""
        self.has_finished = False
        self.connection, theirs = connection.Pipe()
        self._output = tempfile.TemporaryFile()  # noqa: SIM115 - closed by `await_exit`
        own = [f"--controller-fd={theirs.fileno()}", f"--basetemp={folder}", "--junitxml="]
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "pytest", *config.invocation_params.args, *own],
                cwd=config.invocation_params.dir,
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                pass_fds=[theirs.fileno()],
            )

    def receive(self) -> tuple[str, Any] | None:
        """Return the next message without waiting. The last one is ``exited``."""
        # A child that outlives the worker may keep the connection open, so the process is asked.
        has_exited = self._process.poll() is not None
        try:
            if self.connection.poll():
                return self.connection.recv()
        except (EOFError, OSError):
            has_exited = True
        return ("exited", None) if has_exited else None

    def await_exit(self) -> str | None:
        """Wait until the process has ended. Return a description if that was a crash."""
        self.connection.close()
        try:
            how = f"ended with status {self._process.wait(_EXIT_SECONDS)}"
        except subprocess.TimeoutExpired:
            how = f"did not exit within {_EXIT_SECONDS} s"
            self._process.kill()
        with self._output:
            if self._process.wait() in _NORMAL_EXITS and self.has_finished:
                return None
            self._output.seek(0)
            output = self._output.read()[-4000:].decode(errors="replace")
        lost = f", so the rest of {self.file.name} was not run" if self.file else ""
        return f"the test process {how}{lost}. Its last output:\n{output}"


class Controller:
    """The plugin that replaces pytest's main loop in the process that the user has started."""

    def __init__(self, config: pytest.Config, files: Mapping[str, pytest.Module]) -> None:
        self._config = config
        self._files = files
        self._journal = Journal(config.option.resume, config) if config.option.resume else None
        self._estimates: dict[str, float] = {}
        self._finished_files: list[str] = []
        self._measured: durations.Durations = {kind: {} for kind in durations.KINDS}
        self._workers: list[_WorkerProcess] = []
        self._folder_numbers = itertools.count()
        self._is_running = False
        self._began = time.monotonic()
        self._last_printed = self._began

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        self._session = session
        self._estimates = self._select_files()
        self._is_running = True
        try:
            waiting = self._replay_journal()
            processes = min(self._config.option.processes, len(waiting))
            self._print(f"running {len(waiting)} files in {processes} processes")
            self._schedule = Schedule(self._config.rootpath, waiting, processes)
            for slot in range(processes):
                self._start_worker(slot)
            self._serve_workers()
            while self._workers:
                self._on_exit(self._workers[0])
        finally:
            self._is_running = False
            self._save_durations()
            for worker in self._workers:
                worker.connection.close()  # which makes it stop after its current test
            for worker in self._workers:
                worker.await_exit()
        return True

    @pytest.hookimpl(wrapper=True)
    def pytest_report_teststatus(self) -> Generator[None, Any, Any]:
        """Print no dot for each test: there is a line for each file."""
        status = yield
        return (status[0], "", "") if self._is_running else status

    def _select_files(self) -> dict[str, float]:
        option = self._config.option
        files = [file for file in self._files if is_in_area(file, option.area or "")]
        if option.area and not files:
            raise pytest.UsageError(
                f"no test file has {option.area} in its path; the areas are {', '.join(AREAS)}"
            )
        estimates = durations.estimate(self._config.rootpath, files, option.markexpr)
        return select_shard(estimates, *option.shard) if option.shard else estimates

    def _replay_journal(self) -> dict[str, float]:
        """Report the files that have passed earlier, and return the estimates of the others."""
        passed = self._journal.read() if self._journal else {}
        self._finished_files = [file for file in self._estimates if file in passed]
        for file in self._finished_files:
            for report in passed[file]:
                self._report(report)
        if passed:
            self._print(
                f"resuming: {len(passed)} files have passed with the same code; "
                f"to run them again, delete {self._config.option.resume}"
            )
        return {file: seconds for file, seconds in self._estimates.items() if file not in passed}

    def _start_worker(self, slot: int) -> None:
        # Outside a fixture, pytest has no public name for its temporary folder; xdist uses this.
        base = self._config._tmp_path_factory.getbasetemp()
        folder = base / f"worker{next(self._folder_numbers)}"
        self._workers.append(_WorkerProcess(self._config, slot, folder))

    def _serve_workers(self) -> None:
        while busy := [worker for worker in self._workers if not worker.has_finished]:
            connection.wait([worker.connection for worker in busy], timeout=1)
            for worker in busy:
                if message := worker.receive():
                    self._handle(worker, *message)
            if self._session.shouldfail:  # by -x or --maxfail
                raise self._session.Failed(self._session.shouldfail)
            if time.monotonic() - self._last_printed > _QUIET_SECONDS:
                self._print("\n".join(f"still running: {worker.test}" for worker in busy))

    def _handle(self, worker: _WorkerProcess, name: str, value: Any) -> None:
        match name:
            case "ready":
                self._send_next_file(worker)
            case "started":
                worker.test = value
            case "report":
                self._on_report(worker, value)
            case "warning":
                self._on_warning(*value)
            case "deselected":
                items = [SimpleNamespace(nodeid=test) for test in value]
                self._config.hook.pytest_deselected(items=items)
            case "finished":
                worker.has_finished = True
            case "exited":
                self._on_exit(worker)

    def _send_next_file(self, worker: _WorkerProcess) -> None:
        if worker.file:
            self._finish_file(worker.file)
        file = self._schedule.take(worker.slot)
        worker.file = _FileRun(file) if file else None
        worker.test = file or ""
        try:
            worker.connection.send(file)
        except OSError:
            self._on_exit(worker)

    def _on_exit(self, worker: _WorkerProcess) -> None:
        self._workers.remove(worker)
        if (crash := worker.await_exit()) is None:
            return
        test = worker.test or "the start or end of a test process"
        report = pytest.TestReport(test, (test, None, test), {}, "failed", crash, "call")
        serialise = self._config.hook.pytest_report_to_serializable
        self._on_report(worker, serialise(config=self._config, report=report))
        if worker.file:  # one that cannot even start is not replaced
            self._finish_file(worker.file)
            self._start_worker(worker.slot)

    def _on_report(self, worker: _WorkerProcess, data: SerialisedReport) -> None:
        if worker.file:
            worker.file.reports.append(data)
        self._report(data)

    def _on_warning(self, text: str, file: str, line: int, test: str) -> None:
        message = warnings.WarningMessage(text, Warning, file, line)
        self._config.hook.pytest_warning_recorded.call_historic(
            kwargs={"warning_message": message, "when": "runtest", "nodeid": test, "location": None}
        )

    def _report(self, data: SerialisedReport) -> None:
        hook = self._config.hook
        report = hook.pytest_report_from_serializable(config=self._config, data=dict(data))
        if isinstance(report.longrepr, list):  # the place and reason of a skip, read from JSON
            report.longrepr = tuple(report.longrepr)
        if isinstance(report, pytest.CollectReport):
            hook.pytest_collectreport(report=report)
        else:
            self._session.testscollected += report.when == "setup"
            hook.pytest_runtest_logreport(report=report)
        if report.failed:
            self._print(f"\nFAILED {report.nodeid} ({report.when})\n{report.longreprtext}\n")

    def _finish_file(self, file: _FileRun) -> None:
        seconds = time.monotonic() - file.began
        outcomes = Counter(
            report["outcome"]
            for report in file.reports
            if report["outcome"] != "passed" or report["when"] == "call"
        )
        self._finished_files.append(file.name)
        if not outcomes["failed"]:
            slow = sum(r["duration"] for r in file.reports if "slow" in r.get("keywords", ()))
            self._measured["slow"][file.name] = slow
            self._measured["quick"][file.name] = max(0.0, seconds - slow)
            if self._journal:
                self._journal.add(file.name, file.reports)
        if outcomes:
            counts = ", ".join(f"{outcome} {count}" for outcome, count in sorted(outcomes.items()))
            self._print(f"[{self._describe_progress()}] {file.name}: {counts} ({seconds:.0f} s)")

    def _describe_progress(self) -> str:
        done = sum(self._estimates[file] for file in self._finished_files)
        share = done / sum(self._estimates.values())
        elapsed = timedelta(seconds=round(time.monotonic() - self._began))
        return f"{share:4.0%} {len(self._finished_files)}/{len(self._estimates)} {elapsed}"

    def _save_durations(self) -> None:
        option = self._config.option
        if any(getattr(option, name, None) for name in ("keyword", "tier", "every_combination")):
            return  # such a run has other tests than `make test-full` and `make test-all`
        kinds = durations.KINDS_BY_MARK_EXPRESSION.get(option.markexpr, ())
        measured = {kind: self._measured[kind] for kind in kinds}
        durations.update(self._config.rootpath, durations.MEASURED, measured)

    def _print(self, text: str) -> None:
        reporter = self._config.pluginmanager.get_plugin("terminalreporter")
        reporter.write_line(text)
        reporter.flush()
        self._last_printed = time.monotonic()
