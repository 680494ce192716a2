"""Holds the state that planning and building share, and makes a job wait for a task."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from tinymlaas.scheduler.dispatch.actions import Actions
from tinymlaas.scheduler.dispatch.pools import KnownPools
from tinymlaas.scheduler.dispatch.telemetry import JobObserver, Meter
from tinymlaas.scheduler.effects import Effect, JobKey
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.scheduler.jobs.fair_queue import PlanningQueue
from tinymlaas.scheduler.jobs.job import CurrentJobs, FarmJob, Phase, plan_of
from tinymlaas.scheduler.phases.job_end import JobFinisher
from tinymlaas.scheduler.phases.job_status import StatusMessages
from tinymlaas.scheduler.ports import Clock
from tinymlaas.scheduler.work_items import WorkItem


@dataclass(frozen=True)
class SharedState:
    """The scheduler's state. New `effects` are appended to the list."""

    jobs: dict[JobKey, FarmJob]
    effects: list[Effect]
    clock: Clock
    turns: PlanningQueue
    actions: Actions
    pools: KnownPools
    status: StatusMessages
    ending: JobFinisher
    meter: Meter
    trail: JobObserver
    current: CurrentJobs
    policy: Policy

    def move_to_phase(self, job: FarmJob, step: Phase) -> None:
        """Move `job` to `step`, after the store has answered."""
        before = job.state
        job.step = step
        if job.state is not before:
            self.ending.record_stage_duration(job, before)
        self.turns.on_store_read_finished(job.key)

    def wait_for_tasks(self, job: FarmJob, step: Phase, needs: Sequence[WorkItem]) -> None:
        """Move `job` to `step`, and add the tasks `needs` to those that it waits for."""
        self.move_to_phase(job, step)
        plan_of(job).wants |= {need.action for need in needs}
        self.actions.add_waiting_job(job, needs, self.clock.seconds())
        self.park_if_no_workers(job)
        self.status.publish_change(job)

    def park_if_no_workers(self, job: FarmJob) -> None:
        """Free a job's planning slot while it waits only for pools that have no workers."""
        wants = plan_of(job).wants
        away = bool(wants) and all(map(self.actions.has_no_workers, wants))
        self.turns.set_parked(job, away or job.step is Phase.WAITING_FOR_POOL)
