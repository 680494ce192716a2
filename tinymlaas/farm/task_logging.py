"""Logs and traces each task as it passes through a worker.

A task is a trace of its own, with links to the traces of the jobs that wait for it. The task's
process reports its stages (`workers.tasks.observations`), and the spans are made here: a forked
process has no exporter.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

from opentelemetry.trace import INVALID_SPAN, Span, SpanKind
from opentelemetry.util.types import AttributeValue

from tinymlaas.contract.job.pool_messages import TaskEnd, TaskSent, TaskStatus
from tinymlaas.contract.job.task_adapter import decode_task, logged_name
from tinymlaas.contract.results.report import candidate_name
from tinymlaas.farm import spans
from tinymlaas.farm.spans import message_attrs
from tinymlaas.system.observability.log_context import bind
from tinymlaas.system.observability.logs import get_logger
from tinymlaas.system.observability.metrics import task_outcome_label
from tinymlaas.system.observability.tracing import SpanRef, Tracing, end_span, reference_to
from tinymlaas.workers.tasks.observations import EventKind, TaskEvent
from tinymlaas.workers.tasks.task_trace import TaskTrace

# The name of the span for each stage that a task reports. Other stages keep their own names.
STAGES = {
    "starting": "start",
    "inspecting": "inspect",
    "reading the model": "read",
    "quantising to int8": "quantise",
    "quantising to int16x8": "quantise",
    "compiling": "compile",
    "building the library": "library",
    "linking for the board": "link",
    "running the reference": "reference",
    "running on the host": "simulate",
    "running in the simulator": "simulate",
    "comparing with the reference": "verify",
    "comparing layer by layer": "verify",
    "packing": "pack",
    "running samples in the reference": "reference",
    "running samples in the simulator": "simulate",
    "running labelled samples": "judge",
}
_SPAN_OF_STORE_REQUEST = {"get": "fetch", "put": "store", "put_if_absent": "store"}
_log = get_logger(__name__)


class TaskTracer:
    """Traces tasks, and makes spans of what their processes report."""

    def __init__(self, tracing: Tracing, queue: str, exchange: str) -> None:
        """Start spans by `tracing`; tasks come from `queue`, their results go to `exchange`."""
        self._tracing = tracing
        self._queue = queue
        self._exchange = exchange
        self._task: Span = INVALID_SPAN

    @contextlib.contextmanager
    def trace_task(self, message: TaskSent, deliveries: int) -> Iterator[TaskTrace]:
        """Log and trace one task on a worker for the duration of this context."""
        self._task = self._tracing.begin(
            "task",
            links=_span_links(message),
            kind=SpanKind.CONSUMER,
            facts=_attributes(message, deliveries)
            | message_attrs("process", self._queue, message.id),
        )
        sent_in = SpanRef(message.traceparent) if message.traceparent else None
        context = reference_to(self._task) or sent_in
        names = {"task_id": message.data.task_id, "action": message.data.action}
        traced = _TracedTask(self._tracing, self._task, context, self._exchange)
        with bind(
            {**names, **(context.ids if context else {}), **_trace_fields(message, self._task)}
        ):
            _log.info("task begun", work=logged_name(message.data.work), attempt=deliveries)
            try:
                yield traced
            except Exception as error:
                traced.finish(f"{type(error).__name__}: its result could not be reported")
                raise
            else:
                traced.finish("")
            finally:
                self._task = INVALID_SPAN

    def record_report(self, note: TaskEvent) -> None:
        """Turn a report from the task's process (a stage, store request or signature) into
        a span.
        """
        name = ""
        match note.what:
            case EventKind.STAGE:
                name = STAGES.get(note.name, note.name)
            case EventKind.STORE:
                name = _SPAN_OF_STORE_REQUEST.get(note.name, "")
            case EventKind.SIGNATURE:
                name = "sign"
            case EventKind.STOP:
                self._task.add_event("stopped", {"step": note.name, "reason": note.detail})
        if name:
            facts = {"tinymlaas.stage": note.name} if note.what is EventKind.STAGE else {}
            span = self._tracing.begin(name, parent=self._task, facts=facts, ago=note.seconds)
            # A signature's report is named "made" if it has succeeded.
            failed = note.what is EventKind.SIGNATURE and note.name != "made"
            end_span(span, note.detail or ("not signed" if failed else ""))


class _TracedTask:
    """The trace spans of the one task that a worker is running."""

    def __init__(
        self, tracing: Tracing, task: Span, span_ref: SpanRef | None, exchange: str
    ) -> None:
        self._tracing = tracing
        self._task = task
        self._context = span_ref
        self._exchange = exchange
        self._publish: Span = INVALID_SPAN
        self._end: TaskEnd | None = None
        self._began = time.monotonic()

    @property
    def traceparent(self) -> str | None:
        """The W3C trace context of the running task, or None if it has none."""
        return self._context.traceparent if self._context else None

    def start_publish_span(self, end: TaskEnd) -> str | None:
        """Open the span for publishing a task's result, and return the trace context to send."""
        self._end = end
        self._publish.end()
        self._publish = self._tracing.begin(
            "publish",
            parent=self._task,
            kind=SpanKind.PRODUCER,
            facts=message_attrs("send", self._exchange, f"{end.task_id}-end"),
        )
        published = reference_to(self._publish) or self._context
        return published.traceparent if published else None

    def finish(self, error: str) -> None:
        """Log a task's end and close its spans. `error` says why its result was not published."""
        end_span(self._publish, error)
        if (end := self._end) is not None:
            outcome = task_outcome_label(end)
            facts = {"status": end.status.value, "outcome": outcome, "cached": end.cached}
            reasons = {"reasons": end.reasons} if end.reasons else {}
            seconds = round(time.monotonic() - self._began, 3)
            _log.info("task ended", **facts, seconds=seconds, **reasons)
            self._task.set_attributes({spans.OUTCOME: outcome, spans.CACHED: end.cached})
            if end.status is TaskStatus.FAILED:
                error = error or "; ".join(end.reasons) or "failed"
        end_span(self._task, error)


def _span_links(message: TaskSent) -> list[SpanRef]:
    other_links = [SpanRef(traceparent) for traceparent in message.data.links]
    if message.traceparent is None:
        return other_links
    return [SpanRef(message.traceparent, message.tracestate), *other_links]


def _trace_fields(message: TaskSent, task: Span) -> dict[str, str]:
    """Return the id of the job's trace, if the task has one of its own."""
    if reference_to(task) is None or message.traceparent is None:
        return {}
    return {"job_trace_id": SpanRef(message.traceparent).ids["trace_id"]}


def _attributes(message: TaskSent, deliveries: int) -> dict[str, AttributeValue]:
    """Return the attributes of a task's span; `deliveries` counts the attempts at it."""
    task = message.data
    facts: dict[str, AttributeValue] = {
        spans.TASK: task.task_id,
        spans.ACTION: task.action,
        spans.POOL: task.pool,
        spans.WORK: logged_name(task.work),
        spans.ATTEMPT: deliveries,
    }
    kind, work = decode_task(task.work)
    if kind.compiler(work) and (built := kind.candidate(work)):
        called = candidate_name(built.compiler, built.task.kernels, built.task.options)
        facts |= {spans.COMPILER: built.compiler, spans.CANDIDATE: called}
    return facts
