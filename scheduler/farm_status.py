"""Reports the status of the whole farm: jobs by tenant, pools, and recently finished jobs."""

from __future__ import annotations

import heapq
import json
from collections.abc import Iterator
from itertools import islice

from tinymlaas.contract.messages import JobState
from tinymlaas.contract.queue_messages import (
    FarmView,
    JobLine,
    PoolQueue,
    QueueAnswered,
    QueueAsked,
    TenantQueue,
)
from tinymlaas.scheduler.actions import SOURCE
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.job_status import progress_of, short_wait
from tinymlaas.scheduler.jobs import Job, Phase
from tinymlaas.scheduler.pools import Pool


def overview(core: Core, of: str | None = None, most: int = 0, name: str = "") -> FarmView:
    """Return the farm's status. `of` limits it to one tenant, and `name` is this scheduler's name.

    Up to `most` unfinished and as many finished jobs are listed one by one. Takes O(planned jobs),
    which are a few thousand at most, as all jobs are counted only once a second.
    """
    jobs: dict[str, dict[JobState, int]] = {}
    for (tenant, state), now in core.unfinished.recent().items():
        if of in {None, tenant}:
            jobs.setdefault(tenant, {})[state] = now.number
    return FarmView(
        tenants=tuple(TenantQueue(tenant=each, jobs=jobs[each]) for each in sorted(jobs)),
        pools=tuple(_pools(core)),
        scheduler=name,
        jobs=tuple(_line(core, job) for job in _first(core, of, most)),
        ended=tuple(core.finished_jobs.lines(most, of)),
    )


def _pools(core: Core) -> Iterator[PoolQueue]:
    for name, now in sorted(core.pools_now().items()):
        pool = core.actions.pool(name)
        yield PoolQueue(
            pool=name,
            workers=now.workers,
            busy=now.busy,
            sent=now.running,
            waiting=now.waiting,
            seconds=pool.average,
            oldest_seconds=_oldest(core, pool),
        )


def _oldest(core: Core, pool: Pool) -> float | None:
    """Return the age of the oldest job that waits for `pool`."""
    waiting = map(core.unfinished.get, pool.groups)
    received = min((job.received for job in waiting if job is not None), default=None)
    return None if received is None else max(0.0, core.unfinished.seconds() - received)


def _first(core: Core, of: str | None, most: int) -> list[Job]:
    """Return up to `most` jobs: first those being built, then planned jobs, then those that
    wait.
    """
    planned = (job for job in core.unfinished.at_work() if of in {None, job.tenant})
    found = heapq.nsmallest(most, planned, key=_rank)
    return [*found, *islice(core.unfinished.waiting(of), most - len(found))]


def _rank(job: Job) -> tuple[bool, bool, float]:
    progress = job.plan.progress if job.plan else None
    return progress is None, job.step is not Phase.BUILDING, job.received


def _line(core: Core, job: Job) -> JobLine:
    name, board = _asked(job)
    progress = progress_of(job)
    progress_fields = ("candidate", "stage", "percent", "candidates_done", "candidates_total")
    return JobLine(
        tenant=job.tenant,
        job_id=job.job_id,
        state=job.state,
        name=name,
        board=board,
        seconds=max(0.0, core.unfinished.seconds() - job.received),
        waits_for=short_wait(job, core.actions),
        **{each: progress[each] for each in progress_fields if each in progress},
    )


def _asked(job: Job) -> tuple[str, str | None]:
    """Return the module's name and the board."""
    if job.plan is not None:
        order = job.plan.order
        return order.name, order.board or (order.device.name if order.device else None)
    asked = json.loads(job.order or b"{}")  # written by us, without default values
    return asked.get("name", "model"), asked.get("board") or asked.get("device", {}).get("name")


def answer(
    core: Core, asked: QueueAsked, tenant: str | None = None, name: str = ""
) -> tuple[str, bytes]:
    """Return the reply queue and the answer to `asked`. A tenant sees only its own jobs."""
    found = overview(core, tenant or asked.data.tenant, asked.data.jobs, name)
    event = QueueAnswered(id=asked.id, source=SOURCE, traceparent=asked.traceparent, data=found)
    return asked.data.reply, event.encoded()
