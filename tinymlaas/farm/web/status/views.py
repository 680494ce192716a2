"""Turns messages and records into the values that the templates show; no I/O."""

from __future__ import annotations

from typing import Any

from tinymlaas.client.reports import report_text
from tinymlaas.client.reports.result_views import candidate_table_values
from tinymlaas.client.reports.templating import format_clock_time
from tinymlaas.client.reports.training import hide_detail_lines, list_training_facts
from tinymlaas.contract.codes import Code, code_of
from tinymlaas.contract.job.client_messages import JobChanged, JobEnded, JobState
from tinymlaas.contract.job.job_status import finished_job_status
from tinymlaas.contract.job.pool_messages import describe_missing_kernels
from tinymlaas.contract.job.queue_messages import FarmView
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.results.report import CompileResult, ResultStatus

_LOG_LINES = 200
_LOG_COLUMNS = 2000


def overview_values(view: FarmView) -> dict[str, Any]:
    """Return the template values for the status page's overview of jobs and workers."""
    totals = dict.fromkeys(JobState, 0)
    for tenant in view.tenants:
        for state, count in tenant.jobs.items():
            totals[state] += count
    unfinished = sum(totals.values())
    running = view.running
    if running is None:  # during an upgrade, the active scheduler may not count them
        running = sum(job.stage is not None for job in view.jobs)
    counts = {
        "running": running,
        "waiting": max(0, unfinished - running),
        "more": max(0, unfinished - len(view.jobs)),
        "workers": sum(pool.workers for pool in view.pools),
        "busy": sum(pool.busy for pool in view.pools),
        "done": sum(job_end.state is JobState.DONE for job_end in view.ended),
    }
    limitations = [
        f"Pool {pool.pool} {limitation}"
        for pool in view.pools
        for limitation in describe_missing_kernels(pool.missing_kernels)
    ]
    faults = [
        f"Pool {pool.pool} has no workers, and jobs wait for it"
        for pool in view.pools
        if not (pool.workers or pool.paused) and (pool.waiting or pool.sent)
    ]
    faults += [line for pool in view.pools for line in pool.describe_pauses()]
    faults += [f"The {name} cannot reach the store" for name in view.without_store]
    faults += [f"The {name} cannot reach RabbitMQ, or has died" for name in view.silent]
    return {"view": view, "counts": counts, "limitations": limitations, "faults": faults}


def unfinished_job_values(event: JobChanged) -> dict[str, Any]:
    """Return the template values for the page of a job that has not ended."""
    current_status = event.data
    details = event.data.details
    order = details.order if details else None
    device = order.device.name if order and order.device else None
    candidates = details.candidates if details else ()
    logs = [
        (candidate.name, _last_log_lines(candidate.tail))
        for candidate in candidates
        if candidate.tail
    ]
    latest = _last_log_lines(details.tail if details else None) or _last_log_lines(
        current_status.line
    )
    return _empty_job_values() | {
        "standing": current_status,
        "state": current_status.state,
        "ended": False,
        "order": order,
        "board": (order.board or device) if order else None,
        "reasons": current_status.reasons,
        "build_logs": logs,
        "log": () if any(lines == latest for _, lines in logs) else latest,
        "trace": _trace_id(event.traceparent),
        "known_for": report_text.format_duration(details.seconds) if details else None,
    }


def finished_job_values(record: JobEnded, tail: str | None) -> dict[str, Any]:
    """Return the template values for the page of a finished job, with the end of its log."""
    end = record.data
    status = finished_job_status(record.data, "", record.user_notes)
    result = CompileResult(
        status=ResultStatus.DONE if end.state is JobState.DONE else ResultStatus.FAILED,
        chosen=status.chosen,
        candidates=status.candidates,
        quantisation=status.quantisation,
    )
    end_time = (
        f"at {format_clock_time(record.time)} on {record.time:%Y-%m-%d}" if record.time else ""
    )
    table = candidate_table_values(result)
    # If the job has a module, notes on compilers that were not tried are of little interest. They
    # are then shown among the explanations of the choice ("why"), and not among the job's notes.
    skipped_compiler_notes = [
        note for note in status.notes if code_of(note) == Code.DID_NOT_RACE.code
    ]
    explanation_notes = skipped_compiler_notes if status.chosen is not None else []
    return _empty_job_values() | {
        "state": end.state,
        "ended": True,
        "ended_at": end_time,
        "order": end.order,
        "board": end.board,
        "reasons": status.reasons,
        "notes": [note for note in status.notes if note not in explanation_notes],
        "training": _list_training_facts(status.training) if status.training else (),
        **table,
        "why": [*table["why"], *explanation_notes],
        "downloads": end.state is JobState.DONE and status.module is not None,
        "log": _last_log_lines(tail),
        "trace": _trace_id(record.traceparent),
        "action": status.action_digest,
    }


def _list_training_facts(report: TrainingReport) -> list[tuple[str, str]]:
    """Return a training's figures and classes, without the names of people or files."""
    facts = hide_detail_lines(list_training_facts(report.without_user_data()), report)
    has_classes = report.classes and not (report.is_regression or report.is_anomaly_detector)
    return [*facts, ("classes", ", ".join(report.classes))] if has_classes else facts


def _empty_job_values() -> dict[str, Any]:
    """Return empty defaults for the template values that only some jobs have.

    An unfinished job has "standing", its current status, and "known_for", its age as text. A
    finished one has "action", its action digest, and the values of `candidate_table_values`:
    "judged" says that an accuracy was measured, "changes" is what compression did to the layers,
    and "fits" shows how candidates fit the board's memory.
    """
    names = ("standing", "known_for", "action", "ended_at", "downloads", "judged", "changes")
    return dict.fromkeys((*names, "evaluation")) | dict.fromkeys(
        ("rows", "why", "fits", "log", "build_logs", "notes", "training"), ()
    )


def _last_log_lines(log: str | None) -> list[str]:
    """Return the last lines of a log; carriage returns, of progress bars, begin a new one."""
    lines = (log or "").replace("\r\n", "\n").replace("\r", "\n").split("\n")
    while lines and not lines[-1].strip():
        lines.pop()
    return [line[:_LOG_COLUMNS] for line in lines[-_LOG_LINES:]]


def _trace_id(traceparent: str | None) -> str | None:
    """Return the trace's id: the second part of W3C's traceparent."""
    return traceparent.split("-")[1] if traceparent else None
