"""Reports the progress of each candidate build when jobs run inside this process.

A job builds several candidates and chooses the best; this is its race. The job's plan has a row for
each candidate. A work item is a task that either builds a candidate or judges it on samples. Its
digest, also called its action, identifies it.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable

from tinymlaas.contract.codes import Code, fields_of
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.contract.job.pool_messages import TaskEnd, TaskStatus
from tinymlaas.contract.progress import FAILED_BECAUSE, NPU, RULED_OUT, SO_FAR, Progress, Silent
from tinymlaas.contract.results.early_figures import describe_figures
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    candidate_name,
    name_of,
)
from tinymlaas.scheduler.dispatch.telemetry import NullJobObserver
from tinymlaas.scheduler.effects import JobKey
from tinymlaas.scheduler.jobs.job import FarmJob, plan_of
from tinymlaas.scheduler.rules.missed_candidates import why_npu_is_ruled_out
from tinymlaas.scheduler.work_items import WorkItem, candidate_of
from tinymlaas.targets.speed import with_estimated_time


class BuildProgressReporter(NullJobObserver):
    """A scheduler `JobObserver` that reports each candidate build to `progress`."""

    def __init__(self, progress: Progress) -> None:
        """Report to `progress`; no job is known yet."""
        self.progress = progress
        self._names: dict[str, str] = {}  # the candidate's name, by a task's action digest
        self._open: set[str] = set()  # the candidates whose end has not been reported yet
        self._positions: dict[str, int] = {}  # by action; see `request_position`
        self._count = itertools.count()
        self._without_npu: set[JobKey] = set()  # the jobs whose NPU was reported as ruled out
        self._boards: dict[str, DeviceProfile | None] = {}  # by a build's action digest
        self._shown: str | None = None  # the candidate whose figures the step `SO_FAR` shows
        self._shown_lock = threading.Lock()  # builds report their figures from several threads

    def request_position(self, action: str) -> int:
        """Return the position in which the scheduler requested a task; the lowest runs first."""
        return self._positions.get(action, 0)

    def task_progress(self, action: str, on_stage: Callable[[str], None]) -> _TaskStageReporter:
        """Return the `Progress` for a task's worker; `on_stage` also gets each stage."""
        return _TaskStageReporter(self.progress, self._names.get(action), on_stage)

    def show_figures(self, action: str, report: CandidateReport) -> None:
        """Show what a build knows before it is verified, unless another's figures are shown."""
        name = self._names.get(action)
        if board := self._boards.get(action):
            report = with_estimated_time(report, board)
        with self._shown_lock:
            if name in self._open and self._shown in (None, name):
                self._shown = name
                self.progress.stage(SO_FAR, Code.NOT_YET_VERIFIED(figures=describe_figures(report)))

    def on_job_planned(self, job: FarmJob) -> None:
        """Announce the candidate builds of a job; see `JobObserver.on_job_planned`."""
        self.progress.expect(
            [self._register_candidate(job, item) for item in plan_of(job).pending_builds()]
        )

    def _register_candidate(self, job: FarmJob, item: WorkItem) -> str:
        """Record the display name of an unfinished candidate build, and return it."""
        task = candidate_of(item).task
        row = plan_of(job).rows_by_build[item.digest]
        name = self._names[item.digest] = candidate_name(
            item.pool,
            task.kernels,
            task.options,
            quantised=row.quantisation is not None,
            mixed=row.quantisation is not None and row.quantisation.mixed,
            int8_weights=row.quantisation is not None and row.quantisation.int8_weights,
            all_options=bool(task.target.vendor_chip),
            compression=row.compression,
        )
        self._open.add(name)
        self._boards[item.digest] = row.board
        return name

    def on_stored_result_found(self, job: FarmJob, item: WorkItem, report: CandidateReport) -> None:
        """Report a candidate with a stored result; see `JobObserver.on_stored_result_found`."""
        self.progress.expect([self._register_candidate(job, item)])
        self._on_built(job, item, report)

    def on_candidates_recorded(self, job: FarmJob) -> None:
        """Say once that the board's NPU is ruled out; see `JobObserver.on_candidates_recorded`."""
        if job.key not in self._without_npu and (note := why_npu_is_ruled_out(plan_of(job))):
            self._without_npu.add(job.key)
            self.progress.end(NPU, f"{RULED_OUT}{fields_of(note)['why']}")

    def on_task_requested(self, job: FarmJob, item: WorkItem) -> None:
        """Record a new task's order and display name; see `JobObserver.on_task_requested`."""
        self._positions[item.digest] = next(self._count)
        if item.runs_compiler:
            # A candidate that was held back at first was not announced with the plan.
            self.progress.expect([self._register_candidate(job, item)])
        else:
            # A task that runs a module on samples is shown under that candidate's name.
            judged_rows = plan_of(job).rows_by_judge.get(item.digest, [])
            for row in judged_rows:
                if (build := row.item or row.build) is not None:
                    self._names[item.digest] = self._names[build.digest]

    def on_task_end(
        self, job: FarmJob, item: WorkItem, end: TaskEnd, traceparent: str | None
    ) -> None:
        """Report the result of a finished build task; see `JobObserver.on_task_end`."""
        # The result has the reason too, but the other candidates may take long.
        if (reasons := _list_failure_reasons(end)) and item.digest in self._names:
            self.progress.stage(self._names[item.digest], FAILED_BECAUSE + reasons[0])
        if end.outcome is not None and item.runs_compiler:
            self._on_built(job, item, end.outcome.report.model_copy(update={"cached": end.cached}))

    def on_job_ending(self, job: FarmJob, event: JobEnded) -> None:
        """When a job ends, report the candidate builds that have not been reported yet."""
        self._without_npu.discard(job.key)
        result = event.data.result
        for report in result.candidates if result is not None else ():
            self._report_candidate_end(name_of(report), report)

    def _on_built(self, job: FarmJob, item: WorkItem, report: CandidateReport) -> None:
        """Report a build's result, unless its accuracy on samples is still to be measured."""
        if not plan_of(job).order.has_samples or not report.checked:
            self._report_candidate_end(self._names[item.digest], report)

    def _report_candidate_end(self, name: str, report: CandidateReport) -> None:
        if name in self._open:
            with self._shown_lock:
                self._open.discard(name)
                if self._shown == name:
                    self._shown = None
                    self.progress.end(SO_FAR, report.label)
            self.progress.end(name, report.label + (", in the store" if report.cached else ""))


def _list_failure_reasons(end: TaskEnd) -> tuple[str, ...]:
    if end.outcome is not None and end.outcome.report.status is CandidateStatus.FAILED:
        return end.outcome.report.reasons
    return end.reasons if end.status is TaskStatus.FAILED else ()


class _TaskStageReporter(Silent):
    """Reports the stages of one task.

    A candidate appears under its name in the race's report; the scheduler reports its end.
    """

    def __init__(
        self, progress: Progress, name: str | None, on_stage: Callable[[str], None]
    ) -> None:
        self.progress = progress
        self._name = name
        self._on_stage = on_stage
        # The displayed name and the text of the latest stage.
        self._current: tuple[str, str] | None = None

    def count_inputs(self, done: int, total: int) -> None:
        if self._current is not None:
            step_name, stage_text = self._current
            self.progress.stage(
                step_name, f"{stage_text}, {Code.INPUTS_DONE(done=done, total=total)}"
            )

    def stage(self, who: str, what: str) -> None:
        self._current = self._name or who, what
        self.progress.stage(self._name or who, what)
        self._on_stage(what)

    def end(self, who: str, how: str) -> None:
        if self._name is None:
            self.progress.end(who, how)
