"""The scheduler's state machine: messages and answers come in, effects go out. It does no I/O.

`intake` admits requests as jobs, and `phases.lifecycle` takes each job from there to its end.

A request is acknowledged only when its job's end is stored and published. So if this scheduler
stops, the next one receives all unfinished requests, finds what is finished in the store, and does
the rest.

A *term* is one period as the active scheduler. It begins when this process gets the lock on the
broker, and ends when it loses that lock.

An *action* is a piece of work, named by its digest, and a *task* is one sending of it to a pool of
workers. A job's *record* is its stored end. A *token* acknowledges one message of the broker.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from tinymlaas.contract.codes import Code
from tinymlaas.contract.job.client_messages import JobEnded, JobName, JobState
from tinymlaas.contract.job.delivery import AckToken, Delivery, Reply
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.load import PoolLoad
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    PoolDescription,
    TaskEnd,
    TaskStanding,
    TaskStatus,
    WorkerStanding,
)
from tinymlaas.contract.job.task_adapter import infer_label
from tinymlaas.contract.module.board_times import BoardTime
from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.scheduler.dispatch.actions import Actions
from tinymlaas.scheduler.dispatch.board_pools import BoardPools
from tinymlaas.scheduler.dispatch.descriptions import Descriptions
from tinymlaas.scheduler.dispatch.faults import Faults, NoKeyring, PoolKeys
from tinymlaas.scheduler.dispatch.messages import WAKE_ACTION
from tinymlaas.scheduler.dispatch.pools import KnownPools
from tinymlaas.scheduler.dispatch.telemetry import (
    JobObserver,
    Meter,
    NullJobObserver,
    NullMeter,
)
from tinymlaas.scheduler.dispatch.worker_deaths import last_log_lines
from tinymlaas.scheduler.effects import (
    Ack,
    DeadLetter,
    Effect,
    JobKey,
    PlanningRead,
    ReadPools,
    SendAnswer,
    StorePool,
)
from tinymlaas.scheduler.intake import RequestIntake
from tinymlaas.scheduler.jobs.admission import Policy, Quota
from tinymlaas.scheduler.jobs.cancellations import PendingCancellations
from tinymlaas.scheduler.jobs.deadlines import Deadlines
from tinymlaas.scheduler.jobs.dropped_files import DroppedFiles
from tinymlaas.scheduler.jobs.fair_queue import PlanningQueue
from tinymlaas.scheduler.jobs.job import CurrentJobs, FarmJob, plan_of
from tinymlaas.scheduler.jobs.requests import (
    has_same_order,
    retries_failure,
)
from tinymlaas.scheduler.phases.base import SharedState
from tinymlaas.scheduler.phases.job_end import (
    FinishedJobs,
    JobEnder,
    check_outcome_matches_task,
    end_event,
)
from tinymlaas.scheduler.phases.job_status import (
    StatusMessages,
    UnfinishedJobs,
    missed_deadline_message,
)
from tinymlaas.scheduler.phases.lifecycle import Lifecycle
from tinymlaas.scheduler.phases.outages import Outages
from tinymlaas.scheduler.ports import ALL_REACHABLE, Boards, Clock, OrderFacts, Unreachable
from tinymlaas.scheduler.rules.plan import Phase
from tinymlaas.system.silent_processes import SilentProcesses

_REDELIVERY_SECONDS = 1.0  # enough for most unacknowledged messages to be delivered again
# Requests have a connection of their own, which may need one more try after a node was lost.
_TAKEOVER_SECONDS = _REDELIVERY_SECONDS + 1.0
_BACKLOG_SETTLE_TIMES = 3  # times `settle_seconds`, in which the heartbeats that waited are read
# The phases that neither `PlanningQueue` nor `Actions` counts.
_BEFORE_BUILDS = (Phase.STORING_FILES, Phase.WAITING_FOR_POOL)


@dataclass(kw_only=True)
class Term:
    """All that a scheduler rebuilds when it becomes active, and drops when it loses the lock.

    Attributes:
        began_at: When the scheduler became active, in seconds of its clock.
        jobs: The unfinished jobs, by tenant and job id.
        intake: Decides on clients' requests and cancellations.
        planning_queue: The jobs that wait to be planned.
        lifecycle: Passes each event to the present phase of its job.
        actions: The work that jobs wait for, and its dispatch to workers.
        ending: Ends jobs.
        deadlines: The jobs' deadlines.
        dropped_files: The jobs whose files must come from the broker again.
        outages: Records which outage or fault blocks each job.
        unfinished: Counts and lists the `jobs`.
        heard_workers: The time of each worker's last heartbeat.
        silent_workers: The workers whose heartbeats had stopped at the last check.
        early_queries: The status queries for jobs whose requests may not be delivered again yet.
    """

    began_at: float
    jobs: dict[JobKey, FarmJob]
    intake: RequestIntake
    planning_queue: PlanningQueue
    lifecycle: Lifecycle
    actions: Actions
    ending: JobEnder
    deadlines: Deadlines
    dropped_files: DroppedFiles
    outages: Outages
    unfinished: UnfinishedJobs
    heard_workers: SilentProcesses
    silent_workers: tuple[str, ...] = ()
    early_queries: list[tuple[JobName, Reply]] = field(default_factory=list)


class Core:
    """Makes all scheduler decisions. One thread calls all methods, and then `drain_effects`."""

    def __init__(
        self,
        policy: Policy,
        clock: Clock,
        boards: Boards,
        pools: Sequence[str],
        service: str = "unknown",
        meter: Meter | None = None,
        observer: JobObserver | None = None,
        quota: Quota | None = None,
        keys: PoolKeys | None = None,
        not_installed: Sequence[str] = (),
    ) -> None:
        """Start with no job. `pools` are the expected pools, and `service` is our own version."""
        self._policy = policy
        self._service = service
        self._quota = quota
        self._clock = clock
        self._boards = boards
        self._pools = (*pools, *policy.boards)
        self._effects: list[Effect] = []
        self._meter = meter or NullMeter()
        self._observer: JobObserver = observer or NullJobObserver()
        self.known = KnownPools(pools, service, policy, not_installed)
        self.descriptions = Descriptions(self._effects)
        self._board_pools = BoardPools(policy.boards, policy.worker_seconds)
        self._status = StatusMessages(self._effects, clock)
        self._current = CurrentJobs()
        self._last_tick = clock.seconds()
        self.finished_jobs = FinishedJobs()
        self.faults = Faults(keys or NoKeyring(), policy.worker_seconds)
        self.away = ALL_REACHABLE  # as of the last `tick`
        self._term = self._begin_term()

    def _begin_term(self, saved_cancellations: Sequence[bytes] = ()) -> Term:
        """Return a term with no job and no task."""
        jobs: dict[JobKey, FarmJob] = {}
        planning_queue = PlanningQueue(self._policy)
        actions = Actions(
            self._policy, self._effects, self._meter, self._current, self._observer, self._service
        )
        ending = JobEnder(
            jobs=jobs,
            effects=self._effects,
            clock=self._clock,
            planning_queue=planning_queue,
            actions=actions,
            meter=self._meter,
            observer=self._observer,
            finished_jobs=self.finished_jobs,
        )
        shared = SharedState(
            jobs=jobs,
            effects=self._effects,
            clock=self._clock,
            planning_queue=planning_queue,
            actions=actions,
            pools=self.known,
            status=self._status,
            ending=ending,
            meter=self._meter,
            observer=self._observer,
            current=self._current,
            policy=self._policy,
            boards=self._boards,
            board_pools=self._board_pools,
        )
        lifecycle = Lifecycle(shared)
        deadlines = Deadlines(jobs)
        dropped_files = DroppedFiles(jobs, self._effects, self._clock)
        intake = RequestIntake(
            shared,
            lifecycle,
            deadlines=deadlines,
            dropped_files=dropped_files,
            cancellations=PendingCancellations(saved_cancellations, self._effects),
            finished_jobs=self.finished_jobs,
            quota=self._quota,
        )
        return Term(
            began_at=self._clock.seconds(),
            jobs=jobs,
            intake=intake,
            planning_queue=planning_queue,
            lifecycle=lifecycle,
            actions=actions,
            ending=ending,
            deadlines=deadlines,
            dropped_files=dropped_files,
            outages=Outages(shared, self.faults, dropped_files),
            unfinished=UnfinishedJobs(jobs, planning_queue, self._clock),
            heard_workers=SilentProcesses(self._policy.worker_seconds),
        )

    @property
    def actions(self) -> Actions:
        """The work that jobs wait for, and the pools that do it."""
        return self._term.actions

    @property
    def unfinished(self) -> UnfinishedJobs:
        """Counts and lists of the jobs that have not ended."""
        return self._term.unfinished

    @property
    def silent_workers(self) -> tuple[str, ...]:
        """The workers whose heartbeats have stopped, as of the last `tick`."""
        return self._term.silent_workers

    def __len__(self) -> int:
        return len(self._term.jobs)

    def drain_effects(self) -> list[Effect]:
        """Return and clear the I/O requests (effects) that the scheduler must now perform, in
        order.
        """
        self._term.lifecycle.plan_waiting_jobs()
        self.actions.send_queued_tasks(self._clock.seconds())
        effects = self._effects.copy()
        self._effects.clear()
        return effects

    def on_activated(self, saved_cancellations: Sequence[bytes] = ()) -> None:
        """Start as the active scheduler, perhaps again: see `MessageSource.start`.

        Another scheduler may have been active in between, and may have finished jobs that are still
        known here. So all jobs are dropped, as in a new process. Clients get no message:
        unfinished requests are delivered again, and workers report their tasks.
        `saved_cancellations` are the bodies of earlier `SaveCancellation` effects.
        """
        self._drop_jobs(saved_cancellations)
        self._emit(ReadPools(self._pools))
        self.actions.on_scheduler_activated(self._pools, self._clock.seconds())

    def on_deactivated(self) -> None:
        """Drop all jobs and pending effects, since another scheduler may have these jobs now."""
        self.known = self.known.copy_without_descriptions()  # pools may change meanwhile
        self.known.on_cut_off(self._clock.seconds())
        self._drop_jobs()
        self._effects.clear()
        self.faults.requests.clear()

    def _drop_jobs(self, saved_cancellations: Sequence[bytes] = ()) -> None:
        self.finished_jobs.forget_unfinished()
        self._observer.on_all_jobs_dropped()
        self._term = self._begin_term(saved_cancellations)

    def on_stored_pools_read(self, descriptions: Sequence[PoolDescription]) -> None:
        """Process the stored descriptions of pools, which may have no workers now."""
        self.known.has_read_store = True
        for description in descriptions:
            self.known.load_stored_description(description)
            self._board_pools.load_stored_description(description)

    # Requests

    def on_compile_request(self, delivery: Delivery) -> None:
        """Process a compile request. A repeated delivery changes nothing."""
        self._term.intake.on_compile_request(delivery)

    def refuse_shared_reply(self, delivery: Delivery) -> None:
        """Refuse a query whose reply queue other tenants could read."""
        self._term.intake.refuse_shared_reply(delivery)

    def reconsider_request(self, token: AckToken, record: JobEnded | None) -> None:
        """Decide on a request that was put aside until its job's stored `record` was read."""
        self._term.intake.reconsider_request(token, record)

    def on_files_stored(self, key: JobKey) -> None:
        """Queue a job for planning, as its files are stored now."""
        with self._current.mark_in_progress(key):
            job = self._term.jobs.get(key)
            if job is not None and job.phase is Phase.STORING_FILES:
                self._term.lifecycle.enqueue(job)

    def on_files_dropped(self, key: JobKey) -> None:
        """Note that the store fails a job's files, and that there is no room to keep them."""
        self._term.dropped_files.add(key)

    def on_room_for_files(self) -> None:
        """Ask for the dropped files again, since the store has taken some that it had failed."""
        self._term.dropped_files.request_all()

    # Answers of the store

    def awaits(self, read: PlanningRead) -> bool:
        """Return whether a job still waits for the answer to `read`.

        If not, the answer must be dropped: a later plan or try of the job would take it as its own.
        """
        job = self._term.jobs.get(read.key)
        return job is not None and job.plan is not None and job.plan.store_read is read

    def on_order_facts_read(self, key: JobKey, facts: OrderFacts) -> None:
        """Continue planning a job with the cached facts about its model that the store returned."""
        with self._current.mark_in_progress(key):
            if (job := self._end_store_read(key, Phase.CHECKING_ORDER)) is None:
                return
            job.has_new_model = facts.model_is_new
            record = facts.record
            if record is None or (has_same_order(job, record) and retries_failure(job, record)):
                self._term.lifecycle.on_order_facts_read(job, facts)
            else:
                self._end_with_stored_record(job, record)

    def on_job_record_read(self, key: JobKey, record: JobEnded) -> None:
        """Process the record of a job that had ended before its request was delivered again."""
        with self._current.mark_in_progress(key):
            job = self._end_store_read(key, Phase.BUILDING, Phase.FINISHING)
            if job is not None and retries_failure(job, record):  # a retry has joined meanwhile
                self._term.lifecycle.on_stored_outcomes_read(job, {}, ())
            elif job is not None:
                self._end_with_stored_record(job, record)

    def _end_with_stored_record(self, job: FarmJob, record: JobEnded) -> None:
        if has_same_order(job, record):
            self._term.ending.repeat_stored_end(job, record)
        else:
            self._term.intake.refuse_reused_id(job)

    def on_stored_outcomes_read(
        self, key: JobKey, outcomes: Mapping[str, Outcome], races: Sequence[RaceRecord] = ()
    ) -> None:
        """Process the stored build results of a job's candidates, and the history of
        similar jobs.
        """
        with self._current.mark_in_progress(key):
            job = self._end_store_read(key, Phase.BUILDING, Phase.FINISHING)
            if job is not None:
                self._term.lifecycle.on_stored_outcomes_read(job, outcomes, races)

    def on_times_read(self, key: JobKey, stored: Mapping[str, BoardTime]) -> None:
        """Process the stored measurements of the modules that a job would time on a board."""
        with self._current.mark_in_progress(key):
            job = self._end_store_read(key, Phase.TIMING_ON_BOARD)
            if job is not None:
                self._term.lifecycle.on_times_read(job, stored)

    def on_job_record_saved(self, key: JobKey, record: JobEnded) -> bool:
        """Note that a job's final `record` is stored, and return whether to publish it."""
        with self._current.mark_in_progress(key):
            self._term.planning_queue.on_record_write_finished(key)
            job = self._term.jobs.get(key)
            is_same_order = job is None or has_same_order(job, record)
            if job is not None and not is_same_order:
                self._term.intake.refuse_reused_id(job)
            elif job is not None and job.end is not None and job.end.time == record.time:
                job.is_end_stored = True
                self._term.intake.on_record_saved(job)
            elif job is not None and job.end is not None:  # it had ended before
                self.finished_jobs.add_unpublished(key, record, self._clock.utc())
        return is_same_order

    def on_record_refused(self, key: JobKey, record: JobEnded, reason: str) -> JobEnded:
        """Return the failure to publish, as the store will not replace an earlier try's record."""
        return self._term.ending.fail_without_record(key, record, reason)

    def set_job_aside(self, key: JobKey) -> None:
        """Let other jobs take the place of one whose request the store keeps failing."""
        if (job := self._term.jobs.get(key)) is not None:
            self._term.planning_queue.mark_stuck(job)

    def on_module_lost(self, key: JobKey, reason: str) -> None:
        """Have a job's module made again, since it could not be copied to the tenant."""
        self._term.planning_queue.on_record_write_finished(key)
        job = self._term.jobs.get(key)
        if job is None or job.end is None:
            return
        job.is_end_stored = False
        reasons = (Code.UNUSABLE_OBJECT(why=reason),)
        with self._current.mark_in_progress(key):
            if not job.is_admitted:  # it only repeats a record, which is gone now
                failed = {"state": JobState.FAILED, "reasons": reasons, "result": None}
                end = job.end.model_copy(update={"data": job.end.data.model_copy(update=failed)})
                self._term.ending.save_and_publish_end(job, end)
            elif job.cancel_requested:
                self._term.ending.end_with_state(job, JobState.CANCELLED, (Code.CANCELLED(),))
            elif not self._term.lifecycle.repair(job):
                self._term.ending.end_with_state(job, JobState.FAILED, reasons)
            elif job.times.deadline is not None:  # it is ignored while a job ends
                self._term.deadlines.add(job.times.deadline, key)

    def on_finished(self, key: JobKey, state: JobState, received: float | None = None) -> None:
        """Forget a job whose final record is stored and published. `state` is the record's.

        Nothing happens if the job under `key` is a later attempt than the one that arrived at
        `received`.
        """
        job = self._term.jobs.get(key)
        if job is not None and received not in (None, job.times.received_at):
            return
        with self._current.mark_in_progress(key):
            self._term.intake.release(key, state)

    # Workers

    def on_heartbeat(self, received: WorkerStanding) -> None:
        """Process a worker's heartbeat, full or short."""
        if (heartbeat := self.descriptions.complete(received, self._clock.seconds())) is None:
            return
        workers = self.actions.pool(heartbeat.pool).workers
        now = self._clock.seconds()
        self._term.heard_workers.on_heartbeat(heartbeat.worker, now, is_leaving=heartbeat.leaving)
        if heartbeat.has_store is not None:
            self.descriptions.relay_store_report(heartbeat.pool, heartbeat.has_store, now)
        # Update what is known of the pool, unless this worker's version may be on its way out.
        if heartbeat.board is not None:
            description_to_store = self._board_pools.on_heartbeat(heartbeat, now)
        elif self.actions.is_long(heartbeat.action) and workers.count() > 1:
            # It may drain for minutes: new tasks need the version of the others.
            description_to_store = None
        elif self._may_predate_upgrade(heartbeat, now):
            description_to_store = None
        elif heartbeat.worker in workers.list_ailing():
            description_to_store = None  # it may never do a task that is planned for its version
        else:
            if self.known.contradicts_store(heartbeat):
                self._term.lifecycle.discard_candidates(heartbeat.pool)
            description_to_store = self.known.on_heartbeat(heartbeat, now, self._clock.utc())
        if description_to_store is not None:
            self._emit(StorePool(description_to_store))
        # A worker's first heartbeat shows that the workers of its pool can start.
        if not heartbeat.leaving and workers.last_heartbeat_time(heartbeat.worker) is None:
            self.faults.on_worker_started(heartbeat.pool)
        self.faults.on_heartbeat(heartbeat, now)
        self.actions.on_heartbeat(heartbeat, now)

    def _may_predate_upgrade(self, heartbeat: WorkerStanding, now: float) -> bool:
        """Return whether a heartbeat of another version may be that of a worker that is gone.

        Heartbeats wait in their queue while no scheduler is active. They must confirm nothing.
        """
        is_early = now < self._term.began_at + _BACKLOG_SETTLE_TIMES * self._policy.settle_seconds
        has_our_task = heartbeat.action == WAKE_ACTION or heartbeat.action in self.actions
        return is_early and heartbeat.service != self._service and not has_our_task

    def on_task_progress(self, progress: TaskStanding) -> None:
        """Process a task's progress, and publish it for all jobs that wait for the task."""
        action = self.actions.on_task_progress(progress, self._clock.seconds())
        for key in self._current.iterate_marking_current(list(action.waiters) if action else ()):
            latest = plan_of(self._term.jobs[key]).progress
            if latest.get(progress.action) == progress:  # repeated, in case it was lost
                continue
            # Inserting it anew keeps the most recent report last.
            latest.pop(progress.action, None)
            latest[progress.action] = progress
            self._status.publish_change(self._term.jobs[key])
            self._term.lifecycle.on_task_begun(self._term.jobs[key])

    def on_task_ended(self, end: TaskEnd, traceparent: str | None = None) -> None:
        """Process the end of a task for all jobs that wait for it. `traceparent` is the worker's
        trace.
        """
        awaited_action = self.actions.get(end.action)
        work = awaited_action.item.work if awaited_action else None
        end = self.faults.retry_if_signer_untrusted(check_outcome_matches_task(end, work))
        action = self.actions.on_task_end(end, self._clock.seconds())
        # A wake-up call has no work and no job: it only makes an autoscaler start a worker.
        if end.action == WAKE_ACTION:
            return
        self._meter.task_ended(
            end, awaited_action.item.label if awaited_action else infer_label(end)
        )
        if action is None:
            return
        # The jobs that waited for the task share its time equally, as their usage.
        seconds_per_job = min(max(0.0, end.seconds), self._policy.build_seconds) / max(
            1, len(action.waiters)
        )
        for key in self._current.iterate_marking_current(list(action.waiters)):
            job = self._term.jobs[key]
            plan = plan_of(job)
            job.times.build_seconds += seconds_per_job
            if (note := self.faults.keyring_note(end)) is not None and note not in plan.notes:
                plan.notes += (note,)
            self._observer.on_task_end(job, action.item, end, traceparent)
            # A quarantined task has killed its workers. Their last log lines may show why.
            if end.status is TaskStatus.QUARANTINED:
                last_words = last_log_lines(action.died.values())
                plan.failures.last_words = last_words or plan.failures.last_words
            self._term.lifecycle.on_task_end(job, action.item, end)

    # Clients and the clock

    def cancel(self, name: JobName, token: AckToken, sent: datetime | None = None) -> None:
        """Cancel a job, as asked at `sent`. See `RequestIntake.cancel`."""
        self._term.intake.cancel(name, token, sent)

    def tick(self, away: Unreachable = ALL_REACHABLE) -> None:
        """Check deadlines, retries and silent workers. Called about every second."""
        self.away = away
        now = self._clock.seconds()
        if away.broker is not None:
            self.known.on_cut_off(now)
        self.faults.tick(now, self.actions)
        self._term.silent_workers = self._term.heard_workers.list_silent(now)
        self._term.outages.tick(self.away)
        self._term.dropped_files.tick()
        # Fail the jobs that have missed their deadline.
        for deadline, key in self._term.deadlines.pop_expired(now):
            job = self._term.jobs.get(key)
            if job is not None and job.times.deadline == deadline and job.phase is not Phase.ENDING:
                reason = missed_deadline_message(job, self.actions, self.known)
                with self._current.mark_in_progress(key):
                    self._term.ending.end_with_state(job, JobState.FAILED, (reason,))
        # Some tasks are ended by the scheduler: those that kill workers, or that none begins.
        for end in self.actions.tick(now, cut_off=self.away.broker is not None):
            self.on_task_ended(end)
        for pool in self.actions.pools.values():
            if not pool.workers.count():
                self.known.on_pool_empty(pool.name)
        self._count_waiting_time(now)
        self._term.planning_queue.workers = sum(
            pool.workers.count() for pool in self.actions.pools.values()
        )
        self._term.lifecycle.tick()
        self.actions.kill_unwanted(now, self._all_planned)
        queries, self._term.early_queries = self._term.early_queries, []
        for name, reply in queries:
            self.answer_status_query(name, reply)

    def _count_waiting_time(self, now: float) -> None:
        """Add the time since the last tick to each job that needs a worker, and has none."""
        for job in self._term.planning_queue.planned_jobs():
            awaited_actions = self.actions.wanted_by(job)
            idle = bool(awaited_actions) and not any(map(self.actions.is_running, awaited_actions))
            if idle or job.phase is Phase.WAITING_FOR_POOL:
                job.times.waited_seconds += now - max(self._last_tick, job.times.stage_began_at)
        self._last_tick = now

    def _all_planned(self) -> bool:
        """Return whether all jobs that can be planned now have asked for their builds."""
        expects_redeliveries = self._clock.seconds() < self._term.began_at + _REDELIVERY_SECONDS
        if (
            expects_redeliveries
            or self._term.planning_queue.has_pending_store_reads()
            or self.actions.has_work(PREPARE_POOL)
        ):
            return False
        return not any(job.phase in _BEFORE_BUILDS for job in self._term.jobs.values())

    def answer_status_query(self, name: JobName, reply: Reply | None) -> None:
        """Answer a status query, if it says where to.

        For a job that is not in memory, the client must read the store.
        """
        if reply is None:
            return
        key = name.tenant, name.job_id
        job = self._term.jobs.get(key)
        reasons = self._term.intake.find_busy_reasons(key)
        is_taking_over = self._clock.seconds() < self._term.began_at + _TAKEOVER_SECONDS
        if job is None and not reasons and self._policy.patient and is_taking_over:
            self._term.early_queries.append((name, reply))  # its request may be on its way back
        elif job is None or job.is_end_stored:
            self._status.answer_unknown_job(name, reply, reasons)
        else:
            self._status.answer_query(
                name, reply, job, self._term.planning_queue.queue, self.actions, self.known
            )

    def acknowledge(self, token: AckToken) -> None:
        """Acknowledge a message."""
        self._emit(Ack(token))

    def reject(self, token: AckToken, reasons: tuple[str, ...]) -> None:
        """Move a message to the dead letters."""
        self._emit(DeadLetter(token, "; ".join(reasons)))

    def tenant_weight(self, tenant: str) -> float:
        """Return a tenant's share. Any thread may call this."""
        return self._policy.weight(tenant)

    def job_log_fields(self, key: JobKey) -> dict[str, str]:
        """Return the log fields of a job: tenant, id and trace."""
        job = self._term.jobs.get(key)
        log_fields = {"tenant": key[0], "job_id": key[1]}
        if job is not None and job.request.traceparent is not None:
            # A W3C traceparent is "version-trace id-span id-flags".
            _, log_fields["trace_id"], log_fields["span_id"], _ = job.request.traceparent.split("-")
        return log_fields

    # Answers and information

    def send_answer(self, reply: Reply, body: bytes) -> None:
        """Send `body` to the queue `reply`."""
        self._emit(SendAnswer(reply, body))

    def fail_job(self, key: JobKey, reason: str) -> None:
        """End a job as failed because an internal error of the scheduler stops it."""
        job = self._term.jobs.get(key)
        if job is not None and job.phase is not Phase.ENDING:
            with self._current.mark_in_progress(key):
                self._term.ending.end_with_state(job, JobState.FAILED, (reason,))

    def make_failure_record(self, key: JobKey, reason: str) -> JobEnded | None:
        """Return the record of a job that failed by a fault of the scheduler. None if the job is
        unknown.
        """
        job = self._term.jobs.get(key)
        if job is None or not job.is_admitted:
            return None
        return end_event(job, JobState.FAILED, (reason,), None, self._clock.utc())

    @property
    def jobs_at_fault(self) -> tuple[JobKey, ...]:
        """The jobs that were being processed when a method raised an exception, if any."""
        return self._current.keys

    def take_tokens(self, key: JobKey) -> tuple[AckToken, ...]:
        """Return the tokens of a job's messages, which the caller then acknowledges or rejects.

        The core forgets them, as RabbitMQ closes the channel if a message is acknowledged twice.
        """
        job = self._term.jobs.get(key)
        if job is None:
            return ()
        tokens = job.request.tokens
        job.request.tokens = ()
        return tokens

    def reply_queues_of(self, key: JobKey, received: float | None = None) -> tuple[Reply, ...]:
        """Return the reply queues that get a job's result, or none if the job is not known."""
        job = self._term.jobs.get(key)
        return (
            job.request.replies
            if job is not None and received in (None, job.times.received_at)
            else ()
        )

    def current_pool_loads(self) -> dict[str, PoolLoad]:
        """Return the load of each pool."""
        for name in self._pools:
            self.actions.pool(name)
        return self.actions.current_pool_loads(self._clock.seconds())

    def _end_store_read(self, key: JobKey, *phases: Phase) -> FarmJob | None:
        """Record that the store has answered, and return the job if it waited in one of `phases`.

        It may have ended while the store was answering.
        """
        job = self._term.jobs.get(key)
        if job is None or job.phase not in phases or not plan_of(job).reads_store:
            return None
        plan_of(job).store_read = None
        self._term.planning_queue.on_store_read_finished(key)
        return job

    def _emit(self, effect: Effect) -> None:
        self._effects.append(effect)
