"""Finds the jobs that are blocked by a service outage, or by a fault the operator must fix.

Such a job reports what it waits for, and its time budget is paused. Its deadline still applies.
"""

from __future__ import annotations

from itertools import chain

from tinymlaas.scheduler.dispatch.faults import Faults
from tinymlaas.scheduler.jobs.dropped_files import DroppedFiles
from tinymlaas.scheduler.jobs.job import FarmJob
from tinymlaas.scheduler.phases.base import SharedState
from tinymlaas.scheduler.ports import Unreachable
from tinymlaas.scheduler.rules.plan import Phase


class Outages:
    """Records in each job's `unavailable_service` which outage or fault is blocking it, if any."""

    def __init__(self, shared: SharedState, faults: Faults, dropped_files: DroppedFiles) -> None:
        """Start with no outage."""
        self._shared = shared
        self._faults = faults
        self._dropped_files = dropped_files
        self._has_outage = False
        self._last_tick = shared.clock.seconds()

    def tick(self, away: Unreachable) -> None:
        """Update what blocks each job, if there is an outage or fault now or was one last time."""
        shared = self._shared
        now = self._shared.clock.seconds()
        seconds = now - self._last_tick
        self._last_tick = now
        if is_cut_off := bool(away.store or away.broker):
            shared.pools.restart_wait_timer()  # a missing pool had no way to make itself known
        had_outage = self._has_outage
        self._has_outage = is_cut_off or bool(self._faults) or shared.actions.any_blocked()
        for job in shared.jobs.values() if had_outage or self._has_outage else ():
            cause = self._find_blocking_cause(job, away)
            # Moving the end of the time budget pauses that budget.
            if cause is not None and job.times.budget_ends_at is not None:
                job.times.budget_ends_at += seconds
            # Workers that cannot start do not pause the budget, just as missing ones do not.
            cause = cause or self._find_worker_start_fault(job)
            if cause != job.unavailable_service:
                job.unavailable_service = cause
                # Queued jobs get no event, since there may be 50,000 of them.
                if job.phase is not Phase.QUEUED and not job.is_end_stored:
                    shared.status.publish_change(job)

    def _find_blocking_cause(self, job: FarmJob, away: Unreachable) -> str | None:
        """Return the outage or fault that blocks the job's store request or its tasks, if any."""
        if job.plan is None or job.plan.reads_store:
            return self._find_store_fault(job) or away.store or away.broker
        awaited_tasks = sorted(job.plan.awaited_tasks)
        causes = chain(
            map(self._faults.wait_text, awaited_tasks),
            map(self._shared.actions.blocker, awaited_tasks),
        )
        return away.broker or next(filter(None, causes), None)

    def _find_store_fault(self, job: FarmJob) -> str | None:
        """Return the store fault that blocks a job, or the jobs that take its room."""
        requests = self._faults.requests
        fault = requests.get(job.key)
        planning_queue = self._shared.planning_queue
        lacks_turn = job.phase is Phase.QUEUED and (
            planning_queue.is_full() or planning_queue.has_too_many_stuck_jobs(job.tenant)
        )
        if requests and (lacks_turn or job.key in self._dropped_files):
            fault = requests[next(iter(requests))]
        return None if fault is None else fault.waiting_status_text()

    def _find_worker_start_fault(self, job: FarmJob) -> str | None:
        """Return why the workers of a pool that `job` waits for cannot start, if that is known."""
        actions = self._shared.actions
        plan = job.plan
        if plan is None:
            return None
        if job.phase is Phase.WAITING_FOR_POOL:
            pools = self._shared.pools.missing_pools_for(plan.order.compiler)
            pools += self._shared.pools.waking_pools_for(plan.order.compiler)
        else:
            idle = filter(actions.has_no_workers, sorted(plan.awaited_tasks))
            pools = [action.item.pool for action in map(actions.get, idle) if action is not None]
        return next(filter(None, map(self._faults.worker_start_fault_text, pools)), None)
