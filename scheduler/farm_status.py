"""Reports the status of the whole farm: jobs by tenant, pools, and recently finished jobs."""

from __future__ import annotations

import heapq
import json
from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Any

from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.job_filter import JobFilter, split_into_words
from tinymlaas.contract.job.queue_messages import (
    FarmView,
    JobLine,
    PoolQueue,
    QueueAsked,
    QueueStatusReply,
    TenantQueue,
    name_model_file,
)
from tinymlaas.contract.wire import parse
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.dispatch.messages import SOURCE
from tinymlaas.scheduler.effects import JobKey
from tinymlaas.scheduler.jobs.job import FarmJob
from tinymlaas.scheduler.phases.job_status import progress_of, short_wait_reason


def farm_overview(
    core: Core,
    of: str | None = None,
    max_jobs: int = 0,
    name: str = "",
    job_filter: JobFilter | None = None,
) -> FarmView:
    """Return the farm's status. `of` limits it to one tenant, and `name` is this scheduler's name.

    Up to `max_jobs` unfinished and as many finished jobs are listed one by one. Takes O(planned
    jobs), which are a few thousand at most, as all jobs are counted only once a second.
    """
    jobs: dict[str, dict[JobState, int]] = {}
    for (tenant, state), load in core.unfinished.cached_counts().items():
        if of in {None, tenant}:
            jobs.setdefault(tenant, {})[state] = load.number
    planned = [job for job in core.unfinished.planned_jobs() if of in {None, job.tenant}]
    running = {job.key for job in planned if _is_running(core, job)}
    first_jobs = heapq.nsmallest(
        max_jobs, _matching_jobs(iter(planned), job_filter), key=partial(_job_sort_key, running)
    )
    unplanned = _matching_jobs(core.unfinished.unplanned(of), job_filter)
    listed_jobs = [*first_jobs, *islice(unplanned, max_jobs - len(first_jobs))]
    return FarmView(
        tenants=tuple(
            TenantQueue(tenant=tenant_name, jobs=jobs[tenant_name]) for tenant_name in sorted(jobs)
        ),
        pools=tuple(_pool_queue_statuses(core)),
        unsafe_broker=core.faults.unsafe_broker,
        scheduler=name,
        running=len(running),
        jobs=tuple(_job_summary_line(core, job) for job in listed_jobs),
        ended=tuple(core.finished_jobs.latest_summaries(max_jobs, of, job_filter)),
        without_store=() if of else tuple(islice(_list_processes_without_store(core), max_jobs)),
        silent=() if of else tuple(islice(_list_silent_processes(core), max_jobs)),
    )


def _list_processes_without_store(core: Core) -> Iterator[str]:
    yield from (f"scheduler {name}" for name in core.away.schedulers_without_store)
    for pool in core.actions.pools.values():
        yield from (f"worker {name}" for name in sorted(pool.workers.without_store))


def _list_silent_processes(core: Core) -> Iterator[str]:
    yield from (f"scheduler {name}" for name in core.away.silent_schedulers)
    yield from (f"worker {name}" for name in core.silent_workers)


def _count_paused_workers(core: Core, pool: str) -> dict[str, int]:
    paused = core.faults.count_paused_workers(pool)
    # An idle worker without the store takes no tasks, and marks its heartbeats as `leaving`.
    if count := sum(x.leaving for x, _ in core.actions.pool(pool).workers.without_store.values()):
        paused["the store cannot be reached"] = count
    return paused


def _pool_queue_statuses(core: Core) -> Iterator[PoolQueue]:
    oldest = core.actions.oldest_requests()
    now = core.unfinished.clock_seconds()
    missing = core.known.missing_kernels()
    for name, load in sorted(core.current_pool_loads().items()):
        yield PoolQueue(
            pool=name,
            workers=load.workers,
            busy=load.busy,
            sent=load.running,
            waiting=load.waiting,
            seconds=core.actions.pool(name).average,
            oldest_seconds=max(0.0, now - oldest[name]) if name in oldest else None,
            missing_kernels=missing.get(name, {}),
            paused=_count_paused_workers(core, name),
        )


def _is_running(core: Core, job: FarmJob) -> bool:
    return any(map(core.actions.is_running, core.actions.wanted_by(job)))


def _matching_jobs(jobs: Iterator[FarmJob], job_filter: JobFilter | None) -> Iterator[FarmJob]:
    """Return the jobs that match `job_filter`, parsing as few of their orders as possible."""
    if job_filter is None:
        return jobs
    if not job_filter.can_match_unfinished:
        return iter(())
    texts = [*job_filter.labels.values(), *([job_filter.board.lower()] if job_filter.board else ())]
    # An order can match only if its JSON contains each of these texts.
    encoded_texts = [
        json.dumps(text, ensure_ascii=False).encode(errors="replace") for text in texts
    ]
    states = job_filter.states or tuple(JobState)
    possible_matches = (
        j for j in jobs if j.state in states and all(map(j.order.__contains__, encoded_texts))
    )
    if job_filter.search and job_filter.search.isascii() and not job_filter.board_terms:
        # No name can match a search without words.
        words = split_into_words(" ".join(job_filter.terms))
        word = max(words, key=len, default=job_filter.search)
        encoded_word = word.encode(errors="replace")
        possible_matches = (
            job
            for job in possible_matches
            if word in job.job_id.lower() or encoded_word in job.order.lower()
        )
    return (job for job in possible_matches if job_filter.matches(_describe_order(job)))


def _job_sort_key(running: set[JobKey], job: FarmJob) -> tuple[bool, bool, float]:
    # False sorts first: running jobs, then other compiling jobs, each oldest first.
    return job.key not in running, job.state is not JobState.COMPILING, job.times.received_at


def _job_summary_line(core: Core, job: FarmJob) -> JobLine:
    progress = progress_of(job)
    progress_fields = ("candidate", "stage", "percent", "candidates_done", "candidates_total")
    standing = {
        "is_training": _is_training(job),
        "seconds": max(0.0, core.unfinished.clock_seconds() - job.times.received_at),
        "waits_for": short_wait_reason(job, core.actions),
        **{name: progress[name] for name in progress_fields if name in progress},
    }
    return _describe_order(job).model_copy(update=standing)


def _read_order_fields(job: FarmJob) -> dict[str, Any]:
    """Return the order's fields that differ from their defaults. A refused order may be huge."""
    return dict(json.loads(job.order)) if job.is_admitted else {}


def _is_training(job: FarmJob) -> bool:
    if job.plan is not None:
        return job.plan.order.training is not None
    return "training" in _read_order_fields(job)


def _describe_order(job: FarmJob) -> JobLine:
    """Return a job's line with only what a filter reads, which comes from its order."""
    if job.plan is not None:
        order = job.plan.order
        name, filename, labels = order.name, order.model.filename, order.labels
        board = order.board or (order.device.name if order.device else None)
    else:
        order_fields = _read_order_fields(job)
        name = order_fields.get("name", "model")
        filename = order_fields.get("model", {}).get("filename", name)
        labels = order_fields.get("labels")
        board = order_fields.get("board") or order_fields.get("device", {}).get("name")
    return JobLine(
        tenant=job.tenant,
        job_id=job.job_id,
        state=job.state,
        name=name,
        board=board,
        labels=labels or {},
        model_file=name_model_file(filename, name),
        seconds=0,
    )


def answer_query(core: Core, query: QueueAsked, tenant: str | None = None, name: str = "") -> bytes:
    """Return the answer to `query`. A tenant sees only its own jobs."""
    job_filter = (
        parse(query.jobfilter.encode(), JobFilter, refuse_unknown=False)
        if query.jobfilter
        else None
    )
    overview = farm_overview(core, tenant or query.data.tenant, query.data.jobs, name, job_filter)
    event = QueueStatusReply(
        id=query.id, source=SOURCE, traceparent=query.traceparent, data=overview
    )
    return event.to_json()
