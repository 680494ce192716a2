"""Logs and traces each job as it passes through the scheduler.

A job is a trace with the root span `request`. Below it are `wait`, `plan`, a span for each task
that the job waits for (`prepare`, `candidate`, `judge`) and `publish`. The traces of the client and
of the workers are linked, not part of it: a task may serve several jobs, run twice, or outlive the
scheduler.

An "action" is a piece of work that is known by its digest, and its `waiters` are the jobs that need
it. A "candidate" is one way to compile a job's model. `facts` are a span's attributes, and `ago`
dates its start back by so many seconds.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field

from opentelemetry.trace import INVALID_SPAN, Span, SpanKind
from opentelemetry.util.types import AttributeValue

from tinymlaas.contract.job.client_messages import JobEnded, JobState
from tinymlaas.contract.job.pool_messages import (
    MAX_LINKS,
    TaskEnd,
    TaskStatus,
)
from tinymlaas.contract.job.task_adapter import encode_task, logged_name
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus, candidate_name
from tinymlaas.farm import spans
from tinymlaas.farm.spans import message_attrs
from tinymlaas.scheduler.dispatch.task_state import Action
from tinymlaas.scheduler.dispatch.telemetry import TraceContexts
from tinymlaas.scheduler.effects import JobKey
from tinymlaas.scheduler.jobs.job import FarmJob
from tinymlaas.scheduler.work_items import WorkItem, candidate_of
from tinymlaas.system.observability.logs import get_logger
from tinymlaas.system.observability.metrics import task_outcome_label
from tinymlaas.system.observability.tracing import SpanRef, Tracing, end_span, reference_to

_ERROR_STATES = (JobState.FAILED, JobState.QUARANTINED)
_log = get_logger(__name__)


@dataclass(slots=True)
class _JobSpans:
    """The spans of one job: the whole, its present phase, and the tasks it waits for, by action."""

    request: Span
    phase: Span = INVALID_SPAN
    works: dict[str, Span] = field(default_factory=dict)


class JobLoggerAndTracer:
    """Writes log lines and trace spans for the scheduler's job events."""

    def __init__(self, tracing: Tracing, requests: str, results: str) -> None:
        """Create spans with `tracing`. `requests` names the queue, and `results` the exchange."""
        self._tracing = tracing
        self._requests = requests
        self._results = results
        self._jobs: dict[JobKey, _JobSpans] = {}
        self._last_logged_task = ""

    def on_planning_started(self, job: FarmJob) -> str | None:
        """Log that a job starts planning, and open its spans.

        Return its new trace context, if any.
        """
        traceparent = None
        if job.key not in self._jobs:
            traceparent = self._start_job_spans(job)
            self._start_phase_span(job, "wait", ago=_job_age_seconds(job))
            sender = {}
            if traceparent and job.request.traceparent:
                sender = {"sender_trace_id": SpanRef(job.request.traceparent).ids["trace_id"]}
            if not job.was_planned:
                waited = round(_job_age_seconds(job), 3)
                _log.info("job begun", waited=waited, **sender, **_job_log_fields(job, traceparent))
        self._start_phase_span(job, "plan")
        return traceparent

    def _start_job_spans(self, job: FarmJob) -> str | None:
        """Start the spans of a job, dated back to its arrival: waiting jobs, which may be many,
        have none.
        """
        traceparent = job.request.traceparent
        request = self._tracing.begin(
            "request",
            links=[SpanRef(traceparent, job.request.tracestate)] if traceparent else (),
            kind=SpanKind.CONSUMER,
            facts=_span_attributes(job)
            | {spans.PRIORITY: job.priority}
            | message_attrs("process", self._requests, job.job_id),
            ago=_job_age_seconds(job),
        )
        span_ref = reference_to(request)
        if span_ref is None:
            return None
        self._jobs[job.key] = _JobSpans(request)
        return span_ref.traceparent

    def on_candidates_recorded(self, job: FarmJob) -> None:
        """Log nothing: each task's end has a line of its own."""

    def on_job_planned(self, job: FarmJob) -> None:
        """End a job's ``plan`` span, recording the number of its candidates."""
        if (job_spans := self._jobs.get(job.key)) is not None:
            if job.plan is not None:
                job_spans.phase.set_attribute(spans.CANDIDATES, len(job.plan.table))
            job_spans.phase.end()
            job_spans.phase = INVALID_SPAN

    def on_stored_result_found(self, job: FarmJob, item: WorkItem, report: CandidateReport) -> None:
        """Add a span for a candidate whose build result was found in the store."""
        span = self._start_task_span(job, item)
        span.set_attributes({spans.OUTCOME: report.status.value, spans.CACHED: True})
        span.end()

    def on_task_requested(self, job: FarmJob, item: WorkItem) -> None:
        """Open a span for a task that a job starts to wait for."""
        if (job_spans := self._jobs.get(job.key)) is not None:
            job_spans.works[item.digest] = self._start_task_span(job, item)

    def on_task_sent(self, action: Action) -> TraceContexts | None:
        """Log that a task was sent to its pool, and return the trace contexts of its jobs."""
        item = action.item
        first_job = next(iter(action.waiters.values()))
        names = {"action": item.digest, "task_id": action.task_id, "pool": item.pool}
        job_count = len(action.waiters)
        _log.info("task sent", **names, waiting_jobs=job_count, **_job_log_fields(first_job))
        contexts: list[str] = []
        for key in action.waiters:
            job_spans = self._jobs.get(key)
            span = job_spans.works.get(item.digest, INVALID_SPAN) if job_spans else INVALID_SPAN
            if (span_ref := reference_to(span)) is not None:
                span.add_event("sent", {spans.TASK: action.task_id, spans.MERGED: job_count})
                contexts.append(span_ref.traceparent)
            if len(contexts) > MAX_LINKS:
                break
        return TraceContexts(contexts[0], tuple(contexts[1:])) if contexts else None

    def on_task_end(
        self, job: FarmJob, item: WorkItem, end: TaskEnd, traceparent: str | None
    ) -> None:
        """Log a task's result, and end the job's span for that task."""
        outcome = task_outcome_label(end)
        work = logged_name(encode_task(item.work))
        names = {"action": end.action, "task_id": end.task_id, "pool": end.pool}
        facts = {"work": work, "outcome": outcome, "cached": end.cached, "worker": end.worker}
        reasons = {"reasons": end.reasons} if end.reasons else {}
        seconds = round(end.seconds, 3)
        # Thousands of jobs may wait for one task: its end is logged once.
        log = _log.debug if end.task_id == self._last_logged_task else _log.info
        self._last_logged_task = end.task_id
        log("task ended", **names, **facts, seconds=seconds, **reasons, **_job_log_fields(job))
        job_spans = self._jobs.get(job.key)
        if job_spans is None or (span := job_spans.works.pop(end.action, None)) is None:
            return
        span.set_attributes(
            {
                spans.OUTCOME: outcome,
                spans.CACHED: end.cached,
                spans.TASK: end.task_id,
                spans.WORKER: end.worker,
            }
        )
        if traceparent is not None:
            span.add_link(SpanRef(traceparent).context)
        end_span(span, _task_error_text(end))

    def on_task_abandoned(self, job: FarmJob, action: str) -> None:
        """End the span of a task that the job no longer waits for."""
        if (job_spans := self._jobs.get(job.key)) is not None:
            span = job_spans.works.pop(action, INVALID_SPAN)
            span.set_attribute(spans.OUTCOME, "left")
            span.end()

    def on_job_ending(self, job: FarmJob, event: JobEnded) -> None:
        """Open the ``publish`` span of a job whose result is about to be stored."""
        if job.key not in self._jobs:  # it ended before its turn
            self._start_job_spans(job)
        span = self._start_phase_span(job, "publish", SpanKind.PRODUCER)
        span.set_attribute(spans.STATE, event.data.state.value)
        span.set_attributes(message_attrs("send", self._results, event.id))

    def on_finished(self, job: FarmJob, state: JobState) -> None:
        """Log that a job has ended, and end all of its spans."""
        _log.info("job ended", state=state.value, **_job_log_fields(job))
        self._end_spans(
            job.key, state.value, f"the job is {state.value}" if state in _ERROR_STATES else ""
        )

    def on_request_refused(self, job: FarmJob, reason: str) -> None:
        """Log that a job was refused for `reason`, and end all of its spans."""
        _log.warning("job refused", reason=reason, **_job_log_fields(job))
        self._end_spans(job.key, "refused", reason)

    def on_all_jobs_dropped(self) -> None:
        """End the spans of all unfinished jobs, which this scheduler is releasing."""
        if self._jobs:
            _log.info("released unfinished jobs", jobs=len(self._jobs))
        for key in [*self._jobs]:
            self._end_spans(key, "let go of", "")

    def _start_phase_span(
        self, job: FarmJob, name: str, kind: SpanKind = SpanKind.INTERNAL, ago: float = 0.0
    ) -> Span:
        """End the present phase of `job` and start the next."""
        job_spans = self._jobs.get(job.key)
        if job_spans is None:
            return INVALID_SPAN
        job_spans.phase.end()
        job_spans.phase = self._tracing.begin(
            name, parent=job_spans.request, kind=kind, facts=_span_attributes(job), ago=ago
        )
        return job_spans.phase

    def _start_task_span(self, job: FarmJob, item: WorkItem) -> Span:
        job_spans = self._jobs.get(job.key)
        if job_spans is None:
            return INVALID_SPAN
        facts: dict[str, AttributeValue] = {spans.WORK: logged_name(encode_task(item.work))}
        name = item.kind.span
        if item.runs_compiler:
            build = candidate_of(item)
            task = build.task
            candidate_label = candidate_name(build.compiler, task.kernels, task.options)
            facts |= {spans.COMPILER: build.compiler, spans.CANDIDATE: candidate_label}
        facts |= {spans.ACTION: item.digest, spans.POOL: item.pool}
        return self._tracing.begin(
            name, parent=job_spans.request, facts=facts | _span_attributes(job)
        )

    def _end_spans(self, key: JobKey, state: str, error: str) -> None:
        job_spans = self._jobs.pop(key, None)
        if job_spans is None:
            return
        for span in (*job_spans.works.values(), job_spans.phase):
            span.end()
        job_spans.request.set_attribute(spans.STATE, state)
        end_span(job_spans.request, error)


def _job_age_seconds(job: FarmJob) -> float:
    """Return the seconds since a job arrived, by the clock that the core uses."""
    return max(0.0, time.monotonic() - job.times.received_at)


def _span_attributes(job: FarmJob) -> dict[str, AttributeValue]:
    return {spans.JOB: job.job_id, spans.TENANT: job.tenant}


def _job_log_fields(job: FarmJob, traceparent: str | None = None) -> dict[str, str]:
    """Return the fields by which a log line names a job and its trace."""
    context = traceparent or job.request.traceparent
    ids = SpanRef(context).ids if context else {}
    return {"tenant": job.tenant, "job_id": job.job_id, **ids}


def _task_error_text(end: TaskEnd) -> str:
    failed = end.outcome is not None and end.outcome.report.status is CandidateStatus.FAILED
    if end.status in (TaskStatus.FAILED, TaskStatus.QUARANTINED) or failed:
        return "; ".join(end.reasons) or end.status.value
    return ""
