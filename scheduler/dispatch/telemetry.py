"""Defines the events that the core reports for metrics, logs and traces."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from tinymlaas.contract.job.client_messages import JobEnded, JobState
from tinymlaas.contract.job.pool_messages import TaskEnd
from tinymlaas.contract.module.board_times import TimingOutcome
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.scheduler.dispatch.task_state import Action
from tinymlaas.scheduler.jobs.job import FarmJob
from tinymlaas.scheduler.work_items import WorkItem


class Meter(Protocol):
    """Receives the scheduler's events for metrics. No method may block the scheduler's thread."""

    def count_accepted_job(self, tenant: str) -> None:
        """Count a request that is a new job."""
        return None

    def count_invalid_request(self) -> None:
        """Count a message that is not a valid request, or that reuses another order's job id."""
        return None

    def count_busy_refusal(self, tenant: str) -> None:
        """Count a request that was refused because the farm is busy."""
        return None

    def record_queue_time(self, tenant: str, seconds: float) -> None:
        """Record how long a job waited for its turn."""
        return None

    def record_total_wait(self, tenant: str, seconds: float) -> None:
        """Record how long a finished job waited, for its turn and for workers."""
        return None

    def record_task_wait(self, pool: str, kind: str, seconds: float) -> None:
        """Record how long a task waited until a worker began it."""
        return None

    def record_stage_duration(self, stage: str, seconds: float) -> None:
        """Record how long a job was in a stage: ``planning``, ``compiling`` or ``publishing``."""
        return None

    def count_shared_task(self, tenant: str) -> None:
        """Count a job that joins a task which another job waits for already."""
        return None

    def count_lost_task(self, pool: str) -> None:
        """Count a task that is sent again, because no idle worker has begun it."""
        return None

    def count_doubled_task(self, pool: str) -> None:
        """Count a second copy of a task that a worker was found to run."""
        return None

    def count_cache_hit(self) -> None:
        """Count a cache hit: a candidate whose build result was already in the store."""
        return None

    def task_ended(self, end: TaskEnd, kind: str) -> None:
        """Record the end of a task, even if no job waits for it; `kind` is that of its work."""
        return None

    def board_timing(self, pool: str, outcome: TimingOutcome) -> None:
        """Count a job that asked for a real board and ends with a module.

        `pool` is empty if no pool offered the board.
        """
        return None

    def candidate_failed(self, compiler: str) -> None:
        """Count a failed candidate of a job that is ending, whether or not a task ran for it."""
        return None

    def count_own_defect(self) -> None:
        """Count a candidate of a built-in compiler that did not build or gave wrong numbers."""
        return None

    def record_finished_job(self, tenant: str, state: JobState, seconds: float) -> None:
        """Record the end of a job, once stored and published, and how long the job took."""
        return None


class NullMeter(Meter):
    """A metrics sink for the scheduler that discards all events."""


class TraceContexts(NamedTuple):
    """W3C trace contexts of the jobs that a task is sent for: the first, and the `others`."""

    traceparent: str
    others: tuple[str, ...] = ()


class JobObserver(Protocol):
    """Receives each job's events for logs and traces. No method may block or raise."""

    def on_planning_started(self, job: FarmJob) -> str | None:
        """Record that a job starts planning, perhaps not for the first time.

        Return the trace context that the job has from here on, or None if it keeps its own.
        """
        return None

    def on_job_planned(self, job: FarmJob) -> None:
        """Record that the candidates are known, and which of them are in the store."""
        return None

    def on_candidates_recorded(self, job: FarmJob) -> None:
        """Record that the job's table of candidates has new reports."""
        return None

    def on_stored_result_found(self, job: FarmJob, item: WorkItem, report: CandidateReport) -> None:
        """Record that a candidate's build result was found in the store."""
        return None

    def on_task_requested(self, job: FarmJob, item: WorkItem) -> None:
        """Record that the job waits for a task."""
        return None

    def on_task_sent(self, action: Action) -> TraceContexts | None:
        """Record that a task is sent to its pool. Return None where nothing is traced."""
        return None

    def on_task_end(
        self, job: FarmJob, item: WorkItem, end: TaskEnd, traceparent: str | None
    ) -> None:
        """Record the result of a task that the job waits for, and the trace it was published in."""
        return None

    def on_task_abandoned(self, job: FarmJob, action: str) -> None:
        """Record that the job no longer waits for a task."""
        return None

    def on_job_ending(self, job: FarmJob, event: JobEnded) -> None:
        """Record that the job's end is about to be stored and published."""
        return None

    def on_finished(self, job: FarmJob, state: JobState) -> None:
        """Record that the job's end is stored and published."""
        return None

    def on_request_refused(self, job: FarmJob, reason: str) -> None:
        """Record that a request was refused as a job; its sender gets `reason`."""
        return None

    def on_all_jobs_dropped(self) -> None:
        """Record that all unfinished jobs are dropped here, to be read again by some scheduler."""
        return None


class NullJobObserver(JobObserver):
    """A sink for the scheduler's log and trace events that discards them all."""
