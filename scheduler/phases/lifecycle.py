"""Moves each job through its phases. This is the only place that says which follows which.

A job's files are stored, and it is queued. When its turn comes, it gets a plan and passes through
`SEQUENCE`. There are nine other transitions:

- After new times from a board it goes back, since the winner may have changed (`next_phase`).
- If a task meets a worker of another version, it is queued again (`Lifecycle.replan`).
- If a worker contradicts its pool's stored description, it is queued again (`discard_candidates`).
- If the pool `prepare` does not wake after an upgrade, the job is queued again
  (`_use_earlier_inspections`).
- If its tenant has too many planned jobs after a pool was away, it is queued again
  (`_requeue_surplus`).
- If a stored object is lost, even while the job ends, it is queued again (`Lifecycle.repair`).
- If a worker finds that a file must be unpacked, the job is queued again, and begins with that.
- If the samples show where an output splits its classes, it is queued again (`open_splits`).
- Any phase, a cancellation or a deadline may end it (`job_end`). So does a note whose code stops,
  as soon as the phase that has added it is over.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple, TypeVar

from tinymlaas.contract.codes import Code
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import TaskEnd, TaskStatus
from tinymlaas.contract.levels import find_stops
from tinymlaas.contract.module.board_times import BoardTime
from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.scheduler.effects import JobKey, StorePool
from tinymlaas.scheduler.jobs.job import FarmJob, plan_of, read_order
from tinymlaas.scheduler.phases.base import JobPhase, SharedState
from tinymlaas.scheduler.phases.board_timing import TimeOnBoard
from tinymlaas.scheduler.phases.builds import BuildCandidates, TimeOnWorker
from tinymlaas.scheduler.phases.compression import Compress
from tinymlaas.scheduler.phases.finishing import SignWinner
from tinymlaas.scheduler.phases.listing import ListCandidates, WaitForPools
from tinymlaas.scheduler.phases.planning_ways import PlanWays
from tinymlaas.scheduler.phases.preparation import (
    CheckOrder,
    CompareWithFramework,
    PrepareModel,
    TrainModel,
    UnpackFiles,
)
from tinymlaas.scheduler.phases.waking import wake_pools
from tinymlaas.scheduler.ports import OrderFacts
from tinymlaas.scheduler.rules.open_splits import apply_splits, find_splits
from tinymlaas.scheduler.rules.plan import Phase, Plan
from tinymlaas.scheduler.rules.unpacking import must_read_samples_first
from tinymlaas.scheduler.work_items import WorkItem

_Runner = TypeVar("_Runner", bound=JobPhase)


class Step(NamedTuple):
    """The class that runs a phase, and whether a job needs that phase."""

    runner: type[JobPhase]
    is_needed: Callable[[Plan], bool] = lambda _: True


SEQUENCE = {
    Phase.CHECKING_ORDER: Step(CheckOrder),
    Phase.UNPACKING: Step(UnpackFiles, lambda plan: plan.unpacks),
    Phase.TRAINING: Step(TrainModel, lambda plan: plan.order.training is not None),
    Phase.PREPARING_MODEL: Step(PrepareModel),
    Phase.COMPARING: Step(CompareWithFramework, lambda plan: plan.model.is_converted),
    Phase.WAITING_FOR_POOL: Step(WaitForPools),
    Phase.LISTING_CANDIDATES: Step(ListCandidates),
    Phase.BUILDING: Step(BuildCandidates),
    Phase.TIMING_ON_WORKER: Step(TimeOnWorker),
    Phase.COMPRESSING: Step(Compress, lambda plan: plan.has_loss_limit),
    Phase.TIMING_ON_BOARD: Step(TimeOnBoard, lambda plan: bool(plan.order.measure)),
    Phase.PLANNING_WAYS: Step(
        PlanWays, lambda plan: not (plan.has_loss_limit or plan.model.trained)
    ),
    Phase.FINISHING: Step(SignWinner),
}
_NEXT_PHASES = dict(pairwise(SEQUENCE))
# A job may return to these phases, so their objects are kept.
_RESUMABLE_PHASES = (Phase.COMPRESSING, Phase.TIMING_ON_BOARD)
_MAX_REPAIRS = 3  # one is enough, unless the job joins a task that has begun before the repair


def next_phase(ended: Phase, plan: Plan) -> Phase:
    """Return the phase that follows the one that has `ended`."""
    if ended is Phase.TIMING_ON_BOARD and _runner_as(plan, TimeOnBoard).attempt is not None:
        phase = Phase.COMPRESSING  # a new winner needs its loss measured, and its own time
    else:
        phase = _NEXT_PHASES[ended]
    while not SEQUENCE[phase].is_needed(plan):
        phase = _NEXT_PHASES[phase]
    return phase


class Lifecycle:
    """Passes each event to the present phase of its job, and then moves the job on."""

    def __init__(self, shared: SharedState) -> None:
        """Start with no job."""
        self._shared = shared
        # An ordered set of the jobs in the phase `WAITING_FOR_POOL`.
        self._waiting_for_pool: dict[JobKey, None] = {}

    def enqueue(self, job: FarmJob) -> None:
        """Let a job wait for its turn."""
        job.phase = Phase.QUEUED
        job.state = JobState.QUEUED
        now = self._shared.clock.seconds()
        if job.times.queued_at is None:
            job.times.queued_at = now
        self._shared.planning_queue.enqueue(job, now)

    def plan_waiting_jobs(self) -> None:
        """Resume jobs whose worker pools have appeared, and start queued jobs as limits allow."""
        shared = self._shared
        for waiting in shared.current.iterate_marking_current([*self._waiting_for_pool]):
            del self._waiting_for_pool[waiting]
            if (job := shared.jobs.get(waiting)) is not None:
                self._advance(job)
        while (key := shared.planning_queue.pop_next_job()) is not None:
            with shared.current.mark_in_progress(key):
                self._start_planning(shared.jobs[key])

    def _start_planning(self, job: FarmJob) -> None:
        """Give a job whose turn has come a plan, record its wait, and enter its first phase."""
        shared = self._shared
        job.state = JobState.PLANNING
        now = shared.clock.seconds()
        # A job that was planned before has waited only since it was queued again.
        if job.was_planned:
            job.times.waited_seconds += now - job.times.stage_began_at
        else:
            job.times.waited_seconds = now - job.times.received_at
            shared.meter.record_queue_time(job.tenant, job.times.waited_seconds)
        job.times.stage_began_at = now
        order = read_order(job.order)
        unpacks = job.has_packed_file or must_read_samples_first(order)
        job.plan = Plan(order, unpacks=unpacks)
        if job.splits:
            apply_splits(job.plan, job.splits)
        shared.planning_queue.mark_planned(job)
        if (traceparent := shared.observer.on_planning_started(job)) is not None:
            job.request.traceparent = traceparent
            job.request.tracestate = None
        job.was_planned = True
        self._enter(job, Phase.CHECKING_ORDER)

    def _enter(self, job: FarmJob, phase: Phase) -> None:
        """Start `phase`. A phase that the job returns to still has its data."""
        plan = plan_of(job)
        job.phase = phase
        runner_type = SEQUENCE[phase].runner
        earlier_runners = (
            runner for runner in plan.resumable_runners if type(runner) is runner_type
        )
        plan.runner = next(earlier_runners, None)
        if plan.runner is None:
            plan.runner = runner_type(job, self._shared)
            if phase in _RESUMABLE_PHASES:
                plan.resumable_runners += (plan.runner,)
        plan.runner.start()

    def _advance(self, job: FarmJob) -> None:
        """Enter one phase after the other, until the job waits for something or has ended."""
        if job.plan is not None and job.plan.is_outdated and not job.plan.reads_store:
            self._plan_again(job)  # this happens once for a pool, so it needs no limit
        while job.plan is not None and not _present_phase(job).is_waiting():
            if stops := find_stops(job.plan.notes):
                job.plan.notes = tuple(note for note in job.plan.notes if note not in stops)
                self._shared.ending.end_with_state(job, JobState.REJECTED, stops)
            elif not job.splits and (splits := find_splits(job.plan)):
                job.splits = splits
                self._plan_again(job)
            else:
                self._enter(job, next_phase(job.phase, job.plan))
        if job.plan is not None:
            wake_pools(job.plan, self._shared)
        if job.phase is Phase.WAITING_FOR_POOL:
            self._waiting_for_pool[job.key] = None

    def replan(self, job: FarmJob) -> None:
        """Drop the job's plan and queue it again, or fail it if that has happened too often."""
        job.version_mismatches += 1
        if job.version_mismatches > self._shared.policy.replans:
            reason = "workers of several versions are running: try again when the farm is updated"
            self._shared.ending.end_with_state(job, JobState.FAILED, (reason,))
        else:
            self._plan_again(job)

    def discard_candidates(self, pool: str) -> None:
        """Restart the planning of each job that has a build in the worker pool `pool`.

        A job that is reading the object store restarts when that read ends.
        """
        for job in self._shared.planning_queue.planned_jobs():
            builds = (row.build or row.item for row in plan_of(job).table)
            if any(build is not None and build.pool == pool for build in builds):
                with self._shared.current.mark_in_progress(job.key):
                    plan_of(job).is_outdated = True
                    self._advance(job)

    def _plan_again(self, job: FarmJob) -> None:
        self._shared.ending.drop_plan(job)
        job.times.stage_began_at = self._shared.clock.seconds()
        self.enqueue(job)

    def repair(self, job: FarmJob) -> bool:
        """Requeue a job that met a lost or damaged object; False if earlier repairs have failed.

        The new plan ignores stored results. Each step goes to a worker, which checks its stored
        objects and replaces bad ones.
        """
        if job.repairs >= _MAX_REPAIRS:
            return False
        job.repairs += 1
        job.end = None
        job.times.budget_ends_at = None
        self._plan_again(job)
        return True

    def on_order_facts_read(self, job: FarmJob, facts: OrderFacts) -> None:
        """Tell the job's phase what the store knows of its files, and move the job on."""
        _runner_as(plan_of(job), CheckOrder).on_order_facts_read(facts)
        self._advance(job)

    def on_stored_outcomes_read(
        self, job: FarmJob, outcomes: Mapping[str, Outcome], races: Sequence[RaceRecord]
    ) -> None:
        """Give cached builds and past rankings to the job's phase, and move the job on."""
        _present_phase(job).on_stored_outcomes_read(outcomes, races)
        self._advance(job)

    def on_times_read(self, job: FarmJob, stored: Mapping[str, BoardTime]) -> None:
        """Give the `stored` board timings to the job's phase, and move on."""
        _runner_as(plan_of(job), TimeOnBoard).on_stored_times_read(stored)
        self._advance(job)

    def on_task_begun(self, job: FarmJob) -> None:
        """Pass on that a worker runs one of the job's tasks."""
        _present_phase(job).on_task_begun()

    def on_task_end(self, job: FarmJob, item: WorkItem, end: TaskEnd) -> None:
        """Pass a task's result to the callback that waits for it, and move the job on.

        The job is planned again instead if the worker has another version, a file must first be
        unpacked, or a stored object is unusable.
        """
        on_end = plan_of(job).awaited_tasks.pop(item.digest)
        # A new plan does not help if it is the worker's board that does not fit.
        if end.status is TaskStatus.STALE and item.kind.board(item.work) is None:
            self.replan(job)
        elif any(map(Code.NEEDS_UNPACKING.matches, end.reasons)) and not plan_of(job).unpacks:
            job.has_packed_file = True
            self._plan_again(job)
        elif not (any(map(Code.UNUSABLE_OBJECT.matches, end.reasons)) and self.repair(job)):
            on_end(item, end)
            self._advance(job)

    def tick(self) -> None:
        """Check planned jobs' time limits and pools, move them on, and plan waiting jobs."""
        for overdue in self._shared.pools.mark_overdue(self._shared.clock.seconds()):
            self._shared.effects.append(StorePool(overdue))
        for job in self._shared.planning_queue.planned_jobs():
            with self._shared.current.mark_in_progress(job.key):
                _present_phase(job).tick()
                self._advance(job)
                if job.plan is not None:
                    _present_phase(job).park_if_stalled()
        self._requeue_surplus()
        self.plan_waiting_jobs()

    def _requeue_surplus(self) -> None:
        """Requeue a tenant's active jobs that exceed its share and so delay other tenants."""
        planning_queue = self._shared.planning_queue
        for job in planning_queue.list_surplus_jobs():
            if self._can_requeue(job):
                with self._shared.current.mark_in_progress(job.key):
                    self._plan_again(job)
                    planning_queue.queue.move_to_front(job.tenant, job.priority, job.key)

    def _can_requeue(self, job: FarmJob) -> bool:
        """Return whether a planned job loses nothing by waiting for its turn again.

        The results of its finished tasks are in the store. But a running task would be killed, a
        quarantined one would kill workers again, and the clock of ``--budget`` would not stop.
        """
        plan = plan_of(job)
        if plan.reads_store or plan.failures.quarantined or job.times.budget_ends_at is not None:
            return False
        return all(not action.has_task for action in self._shared.actions.wanted_by(job))


def _present_phase(job: FarmJob) -> JobPhase:
    return _runner_as(plan_of(job), JobPhase)


def _runner_as(plan: Plan, phase_type: type[_Runner]) -> _Runner:
    """Return the runner of the present phase, whose type the caller knows from the event."""
    assert isinstance(plan.runner, phase_type)  # noqa: S101 - for the type checker
    return plan.runner
