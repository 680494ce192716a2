"""Describes jobs and queues of a farm in lines and tables."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date

from rich import box
from rich.console import Group, RenderableType
from rich.text import Text

from tinymlaas.client.reports import report_text
from tinymlaas.client.reports.render.table import UncutTable
from tinymlaas.client.reports.terminal import printable
from tinymlaas.contract.errors import one_line
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.job_status import FetchedModule, JobStatus
from tinymlaas.contract.job.queue_messages import JobLine, JobList, QueueReport
from tinymlaas.contract.job.usage import Usage
from tinymlaas.contract.results.report import CompileResult, ResultStatus
from tinymlaas.contract.results.store_report import StoreReport

_UNFINISHED = (JobState.QUEUED, JobState.PLANNING, JobState.COMPILING)


def format_status_line(status: JobStatus) -> str:
    """Describe a farm job's state and current work in one line."""
    return ": ".join(filter(None, state_and_work(status)))


def state_and_work(status: JobStatus) -> tuple[str, str]:
    """Return a farm job's state, and what the job is doing or waiting for."""
    parts = []
    if status.stage:
        percent = "" if status.percent is None else f" {status.percent}%"
        line = f": {status.line}" if status.line else ""
        parts.append(f"{_worker_prefix(status)}{status.stage}{percent}{line}")
    elif status.waits_for:
        parts.append(f"waits for {', '.join(status.waits_for)}")
    if status.estimate_seconds is not None and not status.stage:
        parts.append(f"about {report_text.format_duration(status.estimate_seconds)} left")
    done = _format_finished_count(status)
    state = f"{status.status}, {done}" if done else str(status.status)
    return state, "; ".join(parts)


def _worker_prefix(status: JobStatus) -> str:
    """Return the name of the candidate or worker pool that is at work on a job, as a prefix."""
    worker_name = status.candidate or status.pool
    return f"{worker_name}: " if worker_name else ""


def _format_finished_count(status: JobStatus) -> str:
    """Say how many of a job's candidates have finished; empty if the job has only one."""
    total = status.candidates_total or 0
    return f"{status.candidates_done} of {total} builds done" if total > 1 else ""


def status_lines(status: JobStatus) -> Iterator[str]:
    """Yield the labelled lines that show a farm job's status, queue position and stage."""
    yield f"job         {status.job_id}"
    yield f"tenant      {status.tenant}"
    yield f"status      {status.status}"
    if status.labels:
        yield f"labels      {_append_labels('', status.labels)}"
    if done := _format_finished_count(status):
        yield f"candidates  {done}"
    if not status.stage:  # else it is being done
        for prerequisite in status.waits_for:
            yield f"waits for   {prerequisite}"
        if status.position is not None:
            yield f"position    {status.position}"
    if status.estimate_seconds is not None:
        left = report_text.format_duration(status.estimate_seconds)
        yield f"estimate    about {left} (from the last builds)"
    if status.stage:
        percent = "" if status.percent is None else f" {status.percent}%"
        yield f"stage       {_worker_prefix(status)}{status.stage}{percent}"
    if status.line:
        yield f"log         {status.line}"


def compile_result_of_job(status: JobStatus) -> CompileResult:
    """Return a finished job's result as `tinymlaas compile` would have it."""
    return CompileResult(
        status=ResultStatus.DONE if status.status is JobState.DONE else ResultStatus.FAILED,
        reasons=status.reasons,
        chosen=status.chosen,
        candidates=status.candidates,
        quantisation=status.quantisation,
    )


def module_and_log_lines(status: JobStatus) -> Iterator[str]:
    """Yield the lines that say where a finished job's module and build log are stored."""
    if status.location:
        yield f"module      {status.location}"
        yield f"action      {status.action_digest} (a hash of this build's inputs)"
    if status.log:
        yield f"log         blob {status.log}; 'tinymlaas log {status.job_id}' prints it"


def fetched_module_lines(download: FetchedModule) -> Iterator[str]:
    """Yield the lines with a downloaded module's path, provenance file and signer."""
    yield f"module      {download.module}"
    yield f"provenance  {download.provenance}"
    yield f"signer      {download.signer}"


def jobs_table(job_list: JobList) -> RenderableType:
    """Return the table of a tenant's jobs, the unfinished ones first."""
    if not (job_list.jobs or job_list.ended):
        return Text(f"tenant {job_list.tenant} has no job to list")
    table = UncutTable(
        "job", "module", "board", "state", "since", box=box.SIMPLE_HEAD, pad_edge=False
    )
    table.add_column("", overflow="fold")
    for job in job_list.jobs:
        remark = _append_labels(job.waits_for or _format_job_progress(job), job.labels)
        since = f"{job.seconds:,.0f} s"
        table.add_row(job.job_id, job.name, job.board or "", str(job.state), since, Text(remark))
    for end in job_list.ended:
        local = end.time.astimezone()
        end_time = (
            f"{local:%H:%M:%S}" if local.date() == date.today() else f"{local:%Y-%m-%d %H:%M}"
        )
        remark = _append_labels(end.candidate or end.reason, end.labels)
        table.add_row(end.job_id, end.name, end.board or "", str(end.state), end_time, Text(remark))
    return table


def _append_labels(text: str, labels: dict[str, str]) -> str:
    return one_line(" ".join([text, *(f"{name}={value}" for name, value in labels.items())]))


def usage_table(usage: Usage) -> RenderableType:
    """Return the table of a tenant's monthly jobs, build seconds and bytes, with any limits."""
    table = UncutTable(usage.tenant, box=box.SIMPLE_HEAD, pad_edge=False)
    for heading in ("jobs", "build seconds", "bytes"):
        table.add_column(heading, justify="right")
    limits = [("limit", usage.limits)] if usage.limits.model_dump(exclude_none=True) else []
    for name, row in (*limits, *usage.months.items()):
        table.add_row(name, *("–" if value is None else f"{value:,.0f}" for _, value in row))
    return table


def _format_job_progress(job: JobLine) -> str:
    done = f"{job.candidates_done} of {job.candidates_total}" if job.candidates_total else ""
    return " ".join(filter(None, (done, job.candidate, job.stage)))


def render_queue_report(report: QueueReport) -> RenderableType:
    """Lay out a farm's waiting jobs by tenant and by pool, and its unread and dead messages."""
    parts: list[RenderableType] = []
    if report.scheduler:
        parts += [_tenants_table(report), _pools_table(report)]
        parts += [Text(printable(x)) for pool in report.pools for x in pool.describe_pauses()]
    parts.append(Text(f"unread      {report.unread:,} requests that no scheduler has taken"))
    for name, count in report.dead.items():
        if count:
            parts.append(Text(f"dead        {count:,} in {name}: inspect them"))
    return Group(*parts)


def _tenants_table(report: QueueReport) -> RenderableType:
    if not report.tenants:
        return Text("no jobs are waiting")
    table = UncutTable("tenant", box=box.SIMPLE_HEAD, pad_edge=False)
    for state in _UNFINISHED:
        table.add_column(str(state), justify="right")
    for tenant_load in report.tenants:
        table.add_row(
            tenant_load.tenant, *(f"{tenant_load.jobs.get(state, 0):,}" for state in _UNFINISHED)
        )
    return table


def _pools_table(report: QueueReport) -> RenderableType:
    table = UncutTable("pool", box=box.SIMPLE_HEAD, pad_edge=False)
    for heading in ("workers", "busy", "sent", "waiting", "s a task"):
        table.add_column(heading, justify="right")
    for pool in report.pools:
        counts = (pool.workers, pool.busy, pool.sent, pool.waiting)
        took = "–" if pool.seconds is None else f"{pool.seconds:.1f}"
        table.add_row(pool.pool, *(f"{count:,}" for count in counts), took)
    return table


def gc_report_lines(report: StoreReport) -> Iterator[str]:
    """Yield the lines that say what `tinymlaas store gc` has removed and kept."""
    yield f"store       {report.store}"
    verb = "to remove" if report.dry_run else "removed"
    yield f"{verb:<12}{report.removed:,} of its objects, {report.removed_bytes:,} B"
    yield f"kept        {report.kept:,}, {report.kept_bytes:,} B"
    if report.aborted_uploads:
        yield f"aborted     {report.aborted_uploads:,} uploads that were never finished"
