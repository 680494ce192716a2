"""The scheduler's state machine: messages and answers come in, effects go out. It does no I/O.

It admits requests as jobs, and `phases.lifecycle` takes each job from there to its end.

A request is acknowledged only when its job's end is stored and published. So if this scheduler
stops, the next one receives all unfinished requests, finds what is finished in the store, and does
the rest.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Mapping, Sequence
from datetime import datetime

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import FarmBusy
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
from tinymlaas.contract.wire import MalformedMessage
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
    ReadBeforeRefusing,
    ReadPools,
    Refuse,
    ReplyBusy,
    SendAnswer,
    StoreFiles,
    StorePool,
)
from tinymlaas.scheduler.jobs.admission import Admission, NotAdmitted, Policy, Quota
from tinymlaas.scheduler.jobs.backlog import TakeoverBacklog
from tinymlaas.scheduler.jobs.cancellations import PendingCancellations
from tinymlaas.scheduler.jobs.deadlines import Deadlines
from tinymlaas.scheduler.jobs.fair_queue import PlanningQueue
from tinymlaas.scheduler.jobs.job import CurrentJobs, FarmJob, plan_of
from tinymlaas.scheduler.jobs.plan import Phase
from tinymlaas.scheduler.jobs.requests import (
    has_same_order,
    make_refusal,
    read_request,
    retries_failure,
)
from tinymlaas.scheduler.phases.base import SharedState
from tinymlaas.scheduler.phases.job_end import (
    FinishedJobs,
    JobFinisher,
    busy_event,
    check_outcome_matches_task,
    end_event,
    refused_event,
)
from tinymlaas.scheduler.phases.job_status import (
    StatusMessages,
    UnfinishedJobs,
    missed_deadline_message,
)
from tinymlaas.scheduler.phases.lifecycle import Lifecycle
from tinymlaas.scheduler.phases.outages import Outages
from tinymlaas.scheduler.ports import Boards, Clock, OrderFacts, Unreachable
from tinymlaas.system.silent_processes import SilentProcesses

_BUSY_REJECTIONS = 10_000
_REDELIVERY_SECONDS = 1.0  # enough for most unacknowledged messages to be delivered again
_BACKLOG_SETTLE_TIMES = 3  # times `settle_seconds`, in which the heartbeats that waited are read
_TOO_LATE = (
    "its deadline passed before the scheduler received it: send it again with a later deadline"
)
_ID_REUSED = "job id {} was used by a different request: choose another id"
# The phases that neither `PlanningQueue` nor `Actions` counts.
_BEFORE_BUILDS = (Phase.STORING_FILES, Phase.WAITING_FOR_POOL)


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
        self._cancellations = PendingCancellations()
        self.known = KnownPools(pools, service, policy)
        self.descriptions = Descriptions(self._effects)
        self._board_pools = BoardPools(policy.boards, policy.worker_seconds)
        self._status = StatusMessages(self._effects, clock)
        self._events: Counter[str] = Counter()
        self.ended: Counter[JobState] = Counter()
        self._current = CurrentJobs()
        self._active_since = 0.0
        self._last_tick = clock.seconds()
        self.finished_jobs = FinishedJobs()
        self.faults = Faults(keys or NoKeyring(), policy.worker_seconds)
        self.away = Unreachable()  # set before each `tick`
        self._reset_state()

    def _reset_state(self) -> None:
        """Start with no job and no task."""
        self._jobs: dict[JobKey, FarmJob] = {}
        self._awaiting_record: dict[AckToken, tuple[Delivery, FarmJob, tuple[bytes, ...]]] = {}
        # With the reasons, and the request's sending.
        self._rejected_as_busy: OrderedDict[JobKey, tuple[tuple[str, ...], str]] = OrderedDict()
        self._heard_workers = SilentProcesses(self._policy.worker_seconds)
        self.silent_workers: tuple[str, ...] = ()
        self._admission = Admission(self._policy, self._quota)
        self._backlog = TakeoverBacklog(self._clock)
        self._deadlines = Deadlines(self._jobs)
        self._turns = PlanningQueue(self._policy)
        self.unfinished = UnfinishedJobs(self._jobs, self._turns, self._clock)
        self.actions = Actions(
            self._policy, self._effects, self._meter, self._current, self._observer
        )
        self._ending = JobFinisher(
            self._jobs,
            self._effects,
            self._clock,
            self._turns,
            self.actions,
            self._meter,
            self._observer,
            self.ended,
            self.finished_jobs,
        )
        shared = SharedState(
            jobs=self._jobs,
            effects=self._effects,
            clock=self._clock,
            turns=self._turns,
            actions=self.actions,
            pools=self.known,
            status=self._status,
            ending=self._ending,
            meter=self._meter,
            observer=self._observer,
            current=self._current,
            policy=self._policy,
            boards=self._boards,
            board_pools=self._board_pools,
            event_counts=self._events,
        )
        self._lifecycle = Lifecycle(shared)
        self._outages = Outages(shared, self.faults)

    def __len__(self) -> int:
        return len(self._jobs)

    def drain_effects(self) -> list[Effect]:
        """Return and clear the I/O requests (effects) that the scheduler must now perform, in
        order.
        """
        self._lifecycle.plan_waiting_jobs()
        self.actions.send_queued_tasks(self._clock.seconds())
        effects, self._effects[:] = [*self._effects], []
        return effects

    def on_activated(self) -> None:
        """Start as the active scheduler, perhaps again: see `Source.start`.

        Another scheduler may have been active in between, and may have finished jobs that are still
        known here. So all jobs are dropped, as in a new process. Clients get no message:
        unfinished requests are delivered again, and workers report their tasks.
        """
        self._drop_jobs()
        self._active_since = self._clock.seconds()
        self._emit(ReadPools(self._pools))
        self.actions.on_scheduler_activated(self._pools, self._clock.seconds())

    def on_deactivated(self) -> None:
        """Drop all jobs and pending effects, since another scheduler may have these jobs now."""
        self.known = self.known.copy_without_descriptions()  # pools may change meanwhile
        self._drop_jobs()
        self._effects.clear()
        self.faults.requests.clear()

    def _drop_jobs(self) -> None:
        self.finished_jobs.forget_unfinished()
        self._observer.on_all_jobs_dropped()
        self._reset_state()

    def on_stored_pools_read(self, descriptions: Sequence[PoolDescription]) -> None:
        """Process the stored descriptions of pools, which may have no workers now."""
        self.known.has_read_store = True
        for each in descriptions:
            self.known.load_stored_description(each)
            self._board_pools.load_stored_description(each)

    # Requests

    def on_compile_request(self, delivery: Delivery) -> None:
        """Process a compile request. A repeated delivery changes nothing."""
        try:
            job, files = read_request(delivery, self._clock)
        except MalformedMessage as error:
            self._refuse_request(delivery, error.reasons)
            return
        job.is_backlog = self._backlog.includes(job)
        with self._current.mark_in_progress(job.key):
            self._add_or_merge_job(delivery, job, files)

    def reconsider_request(self, token: AckToken, record: JobEnded | None) -> None:
        """Decide on a request that came while the farm was full, or after a cancellation, given its
        job's stored `record`.
        """
        if token not in self._awaiting_record:  # the broker delivers it again
            return
        delivery, job, files = self._awaiting_record.pop(token)
        with self._current.mark_in_progress(job.key):
            if record is not None:
                self._cancellations.drop_if_late(job, record, self._active_since)
            if record is None or job.key in self._jobs or retries_failure(job, record):
                self._add_or_merge_job(delivery, job, files, looked=True)
            elif has_same_order(job, record):
                self._accept(job)
                self._ending.save_and_publish_end(job, record)
                job.order = b""  # it was not counted, so it must not be released
            else:
                self._refuse_request(delivery, (_ID_REUSED.format(job.job_id),))

    def _add_or_merge_job(
        self, delivery: Delivery, job: FarmJob, files: tuple[bytes, ...], *, looked: bool = False
    ) -> None:
        known = self._jobs.get(job.key)
        if known is not None and known.mark != job.mark:
            self._refuse_request(
                delivery,
                (
                    f"job id {job.job_id} is in use by a different request, still open: choose "
                    "another id",
                ),
            )
        elif known is None:
            self._admit(delivery, job, files, looked=looked)
        elif known.saved and known.end is not None and retries_failure(job, known.end):
            self.on_finished(known.key, known.end.data.state)  # its client has heard of the failure
            self._admit(delivery, job, files, looked=looked)
        else:
            known.merge_redelivery(job)

    def _refuse_request(self, delivery: Delivery, reasons: tuple[str, ...]) -> None:
        self._events["refused"] += 1
        self._meter.count_invalid_request()
        found = make_refusal(delivery, reasons)
        if found is None:
            self._emit(DeadLetter(delivery.token, "; ".join(reasons)))
        else:
            self._emit(Refuse(delivery.token, *found))

    def _refuse_reused_id(self, job: FarmJob, reason: str) -> None:
        """Refuse a job whose id already belongs to a finished job with another order."""
        self._turns.withdraw(job)
        self._ending.drop_plan(job)
        self._jobs.pop(job.key, None)
        self._observer.on_request_refused(job, reason)
        if job.order:
            self._admission.release(job.tenant, job.order)
        self._events["refused"] += 1
        self._meter.count_invalid_request()
        for number, token in enumerate(reversed(job.tokens)):
            if job.replies:  # the same request may have come from several senders
                reply = job.replies[-1 - number % len(job.replies)]
                self._emit(Refuse(token, reply, refused_event(job, (reason,))))
            else:
                self._emit(DeadLetter(token, reason))

    def _reject_as_busy(self, delivery: Delivery, job: FarmJob, busy: FarmBusy) -> None:
        """Tell the client that the farm is busy. Nothing is stored, so the job id stays free."""
        self._events["busy"] += 1
        self._meter.count_busy_refusal(job.tenant)
        self._rejected_as_busy[job.key] = busy.reasons, job.sendings[0]
        if len(self._rejected_as_busy) > _BUSY_REJECTIONS:
            self._rejected_as_busy.popitem(last=False)
        reply = job.replies[0] if job.replies else None
        self._emit(ReplyBusy(delivery.token, reply, busy_event(job, busy), delivery.correlation_id))

    def _accept(self, job: FarmJob) -> None:
        self._rejected_as_busy.pop(job.key, None)
        self._jobs[job.key] = job
        self._events["accepted"] += 1
        self._meter.count_accepted_job(job.tenant)

    def _read_record(self, delivery: Delivery, job: FarmJob, files: tuple[bytes, ...]) -> None:
        """Put a request aside until `reconsider_request` is called with its job's record."""
        self._awaiting_record[delivery.token] = delivery, job, files
        self._emit(ReadBeforeRefusing(delivery.token, job.key, 2 * len(delivery.body)))

    def _admit(
        self, delivery: Delivery, job: FarmJob, files: tuple[bytes, ...], *, looked: bool
    ) -> None:
        self._cancellations.drop_if_after_refusal(job)
        if not looked and job.key in self._cancellations:
            self._read_record(delivery, job, files)
            return
        refused: tuple[JobState, tuple[str, ...]] | None = None
        again = job.redelivered or self.finished_jobs.has_ended_permanently(job.key)
        try:
            self._admission.admit(job.tenant, job.order, again=again)
        except FarmBusy as busy:
            # "Try later" would tell all listeners that a job which is done has failed.
            if not looked and job.key not in self._rejected_as_busy:
                self._read_record(delivery, job, files)
                return
            if not job.promised:
                self._reject_as_busy(delivery, job, busy)
                return
            refused = JobState.FAILED, busy.reasons
        except NotAdmitted as error:
            refused = JobState.REJECTED, error.reasons
        self._accept(job)
        if refused:
            self._ending.end_with_state(job, *refused)
            job.order = b""  # it was not counted, so it must not be released
            return
        if self._cancellations.pop(job.key):
            self._ending.end_with_state(job, JobState.CANCELLED, ("cancelled before it started",))
            return
        if job.deadline is not None and job.deadline <= job.received:
            self._ending.end_with_state(job, JobState.FAILED, (_TOO_LATE,))
            return
        if job.deadline is not None:
            self._deadlines.add(job.deadline, job.key)
        if files:
            self._emit(StoreFiles(job.key, files, job.priority))
        else:
            self._lifecycle.enqueue(job)

    def on_files_stored(self, key: JobKey) -> None:
        """Queue a job for planning, as its files are stored now."""
        with self._current.mark_in_progress(key):
            job = self._jobs.get(key)
            if job is not None and job.phase is Phase.STORING_FILES:
                self._lifecycle.enqueue(job)

    # Answers of the store

    def on_order_facts_read(self, key: JobKey, facts: OrderFacts) -> None:
        """Continue planning a job with the cached facts about its model that the store returned."""
        with self._current.mark_in_progress(key):
            if (job := self._end_store_read(key, Phase.CHECKING_ORDER)) is None:
                return
            job.has_new_model = facts.model_is_new
            record = facts.record
            if record is None or (has_same_order(job, record) and retries_failure(job, record)):
                self._lifecycle.on_order_facts_read(job, facts)
            else:
                self._end_with_stored_record(job, record)

    def on_job_record_read(self, key: JobKey, record: JobEnded) -> None:
        """Process the record of a job that had ended before its request was delivered again."""
        with self._current.mark_in_progress(key):
            job = self._end_store_read(key, Phase.BUILDING, Phase.FINISHING)
            if job is not None:
                self._end_with_stored_record(job, record)

    def _end_with_stored_record(self, job: FarmJob, record: JobEnded) -> None:
        if has_same_order(job, record):
            self._ending.save_and_publish_end(job, record)
        else:
            self._refuse_reused_id(job, _ID_REUSED.format(job.job_id))

    def on_stored_outcomes_read(
        self, key: JobKey, outcomes: Mapping[str, Outcome], races: Sequence[RaceRecord] = ()
    ) -> None:
        """Process the stored build results of a job's candidates, and the history of
        similar jobs.
        """
        with self._current.mark_in_progress(key):
            job = self._end_store_read(key, Phase.BUILDING, Phase.FINISHING)
            if job is not None:
                self._lifecycle.on_stored_outcomes_read(job, outcomes, races)

    def on_times_read(self, key: JobKey, action: str, stored: Mapping[str, BoardTime]) -> None:
        """Process the stored measurements of the modules that `action` would time on a board."""
        with self._current.mark_in_progress(key):
            job = self._end_store_read(key, Phase.TIMING_ON_BOARD)
            if job is not None:
                self._lifecycle.on_times_read(job, action, stored)

    def on_job_record_saved(self, key: JobKey, record: JobEnded) -> bool:
        """Note that a job's final `record` is stored, and return whether to publish it."""
        with self._current.mark_in_progress(key):
            self._turns.on_record_write_finished(key)
            job = self._jobs.get(key)
            own = job is None or has_same_order(job, record)
            if job is not None and not own:
                self._refuse_reused_id(job, _ID_REUSED.format(job.job_id))
            elif job is not None and job.end is not None and job.end.time == record.time:
                job.saved = True
            elif job is not None and job.end is not None:  # it had ended before
                self.finished_jobs.add_unpublished(key, record, self._clock.utc())
        return own

    def on_module_lost(self, key: JobKey, why: str) -> None:
        """Have a job's module made again, since it could not be copied to the tenant."""
        self._turns.on_record_write_finished(key)
        job = self._jobs.get(key)
        if job is None or job.end is None:
            return
        reasons = (Code.UNUSABLE_OBJECT(why=why),)
        with self._current.mark_in_progress(key):
            if not job.order:  # it was not admitted: it only repeats a record, which is gone now
                failed = {"state": JobState.FAILED, "reasons": reasons, "result": None}
                end = job.end.model_copy(update={"data": job.end.data.model_copy(update=failed)})
                self._ending.save_and_publish_end(job, end)
            elif job.cancel_requested:
                self._ending.end_with_state(job, JobState.CANCELLED, (Code.CANCELLED(),))
            elif not self._lifecycle.repair(job):
                self._ending.end_with_state(job, JobState.FAILED, reasons)
            elif job.deadline is not None:  # it is ignored while a job ends
                self._deadlines.add(job.deadline, key)

    def on_finished(self, key: JobKey, state: JobState, received: float | None = None) -> None:
        """Forget a job whose final record is stored and published. `state` is the record's.

        Nothing happens if the job under `key` is a later attempt than the one that arrived at
        `received`.
        """
        job = self._jobs.get(key)
        if job is not None and received not in (None, job.received):
            return
        with self._current.mark_in_progress(key):
            self._ending.forget_finished_job(key, state, self._admission)

    # Workers

    def on_heartbeat(self, received: WorkerStanding) -> None:
        """Process a worker's heartbeat, full or short."""
        if (heartbeat := self.descriptions.complete(received, self._clock.seconds())) is None:
            return
        workers, now = self.actions.pool(heartbeat.pool).workers, self._clock.seconds()
        self._heard_workers.on_heartbeat(heartbeat.worker, now, is_leaving=heartbeat.leaving)
        if heartbeat.has_store is not None:
            self.descriptions.relay_store_report(heartbeat.pool, heartbeat.has_store, now)
        if heartbeat.board is not None:
            news = self._board_pools.on_heartbeat(heartbeat, now)
        elif self.actions.is_long(heartbeat.action) and workers.count() > 1:
            news = None  # it may drain for minutes: new tasks need the version of the others
        elif self._may_predate_upgrade(heartbeat, now):
            news = None
        else:
            if self.known.contradicts_store(heartbeat):
                self._lifecycle.discard_candidates(heartbeat.pool)
            news = self.known.on_heartbeat(heartbeat, now)
        if news is not None:
            self._emit(StorePool(news))
        if not heartbeat.leaving and workers.last_heartbeat_time(heartbeat.worker) is None:
            self.faults.on_worker_started(heartbeat.pool)
        self.faults.on_heartbeat(heartbeat, now)
        self.actions.on_heartbeat(heartbeat, now)

    def _may_predate_upgrade(self, heartbeat: WorkerStanding, now: float) -> bool:
        """Return whether a heartbeat of another version may be that of a worker that is gone.

        Heartbeats wait in their queue while no scheduler is active. They must confirm nothing.
        """
        is_early = now < self._active_since + _BACKLOG_SETTLE_TIMES * self._policy.settle_seconds
        has_our_task = heartbeat.action == WAKE_ACTION or heartbeat.action in self.actions
        return is_early and heartbeat.service != self._service and not has_our_task

    def on_task_progress(self, progress: TaskStanding) -> None:
        """Process a task's progress, and publish it for all jobs that wait for the task."""
        action = self.actions.on_task_progress(progress, self._clock.seconds())
        for key in self._current.iterate_marking_current(list(action.waiters) if action else ()):
            latest = plan_of(self._jobs[key]).progress
            if latest.get(progress.action) == progress:  # repeated, in case it was lost
                continue
            latest.pop(progress.action, None)
            latest[progress.action] = progress
            self._status.publish_change(self._jobs[key])
            self._lifecycle.on_task_begun(self._jobs[key])

    def on_task_ended(self, end: TaskEnd, traceparent: str | None = None) -> None:
        """Process the end of a task for all jobs that wait for it. `traceparent` is the worker's
        trace.
        """
        end = self.faults.retry_if_signer_untrusted(check_outcome_matches_task(end))
        wanted = self.actions.get(end.action)
        action = self.actions.on_task_end(end, self._clock.seconds())
        if end.action == WAKE_ACTION:
            self.actions.pool(end.pool).wake_calls.on_taken(self._clock.seconds())
            return
        self._meter.task_ended(end, wanted.item.label if wanted else infer_label(end))
        if action is None:
            again = end.status in (TaskStatus.RETRY, TaskStatus.SUSPECT, TaskStatus.STALE)
            self._events["retried" if again else "unwanted"] += 1
            return
        self._events[end.status] += 1
        share = min(max(0.0, end.seconds), self._policy.build_seconds) / max(1, len(action.waiters))
        for key in self._current.iterate_marking_current(list(action.waiters)):
            job = self._jobs[key]
            plan = plan_of(job)
            job.build_seconds += share
            if (note := self.faults.keyring_note(end)) is not None and note not in plan.notes:
                plan.notes += (note,)
            self._observer.on_task_end(job, action.item, end, traceparent)
            if end.status is TaskStatus.QUARANTINED:
                last_words = last_log_lines(action.died.values())
                plan.failures.last_words = last_words or plan.failures.last_words
            self._lifecycle.on_task_end(job, action.item, end)

    # Clients and the clock

    def cancel(self, name: JobName, token: AckToken, sent: datetime | None = None) -> None:
        """Cancel a job, as asked at `sent`. The message is acknowledged when the job has ended."""
        key = (name.tenant, name.job_id)
        job = self._jobs.get(key)
        if job is None:
            _, refused = self._rejected_as_busy.get(key, ((), None))
            self._cancellations.add(
                key, self._clock.seconds(), sent.timestamp() if sent else None, refused
            )
            self._emit(Ack(token))
            return
        job.tokens = (*job.tokens, token)
        job.cancel_requested = True  # a job that is ending may yet turn out to need a repair
        if job.phase is not Phase.ENDING:
            with self._current.mark_in_progress(key):
                self._ending.end_with_state(job, JobState.CANCELLED, (Code.CANCELLED(),))

    def tick(self) -> None:
        """Check deadlines, retries and silent workers. Called about every second."""
        now = self._clock.seconds()
        self.faults.tick(now, self.actions)
        self.silent_workers = self._heard_workers.list_silent(now)
        self._outages.tick(self.away)
        for deadline, key in self._deadlines.pop_expired(now):
            job = self._jobs.get(key)
            if job is not None and job.deadline == deadline and job.phase is not Phase.ENDING:
                reason = missed_deadline_message(job, self.actions, self.known)
                with self._current.mark_in_progress(key):
                    self._ending.end_with_state(job, JobState.FAILED, (reason,))
        for end in self.actions.tick(now, cut_off=self.away.broker is not None):
            self.on_task_ended(end)
        for pool in self.actions.pools.values():
            if not pool.workers.count():
                self.known.on_pool_empty(pool.name)
        self._count_waiting_time(now)
        self._turns.workers = sum(pool.workers.count() for pool in self.actions.pools.values())
        self._lifecycle.tick()
        self.actions.kill_unwanted(now, self._all_planned)

    def _count_waiting_time(self, now: float) -> None:
        """Add the time since the last tick to each job that needs a worker, and has none."""
        for job in self._turns.planned_jobs():
            wanted = self.actions.wanted_by(job)
            idle = bool(wanted) and not any(map(self.actions.is_running, wanted))
            if idle or job.phase is Phase.WAITING_FOR_POOL:
                job.waited_seconds += now - max(self._last_tick, job.since)
        self._last_tick = now

    def _all_planned(self) -> bool:
        """Return whether all jobs that can be planned now have asked for their builds."""
        coming = self._clock.seconds() < self._active_since + _REDELIVERY_SECONDS
        if coming or self._turns.has_pending_store_reads() or self.actions.has_work(PREPARE_POOL):
            return False
        return not any(job.phase in _BEFORE_BUILDS for job in self._jobs.values())

    def answer_status_query(self, name: JobName, reply: Reply | None) -> None:
        """Answer a status query, if it says where to.

        For a job that is not in memory, the client must read the store.
        """
        if reply is None:
            return
        key = name.tenant, name.job_id
        job = self._jobs.get(key)
        if job is None or job.saved:
            reasons, _ = self._rejected_as_busy.get(key, ((), None))
            self._status.answer_unknown_job(name, reply, reasons)
        else:
            self._status.answer_query(name, reply, job, self._turns.queue, self.actions, self.known)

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
        job = self._jobs.get(key)
        found = {"tenant": key[0], "job_id": key[1]}
        if job is not None and job.traceparent is not None:
            _, found["trace_id"], found["span_id"], _ = job.traceparent.split("-")
        return found

    # Answers and information

    def send_answer(self, reply: Reply, body: bytes) -> None:
        """Send `body` to the queue `reply`."""
        self._emit(SendAnswer(reply, body))

    def fail_job(self, key: JobKey, reason: str) -> None:
        """End a job as failed because an internal error of the scheduler stops it."""
        job = self._jobs.get(key)
        if job is not None and job.phase is not Phase.ENDING:
            with self._current.mark_in_progress(key):
                self._ending.end_with_state(job, JobState.FAILED, (reason,))

    def make_failure_record(self, key: JobKey, reason: str) -> JobEnded | None:
        """Return the record of a job that failed by a fault of the scheduler. None if the job is
        unknown.
        """
        job = self._jobs.get(key)
        if job is None or not job.order:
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
        job = self._jobs.get(key)
        if job is None:
            return ()
        tokens, job.tokens = job.tokens, ()
        return tokens

    def reply_queues_of(self, key: JobKey, received: float | None = None) -> tuple[Reply, ...]:
        """Return the reply queues that get a job's result, or none if the job is not known."""
        job = self._jobs.get(key)
        return job.replies if job is not None and received in (None, job.received) else ()

    @property
    def event_counts(self) -> Counter[str]:
        """Counts of events: requests, candidates found in the store, and task ends by status."""
        return self._events.copy()

    def current_pool_loads(self) -> dict[str, PoolLoad]:
        """Return the load of each pool."""
        for name in self._pools:
            self.actions.pool(name)
        return self.actions.current_pool_loads(self._clock.seconds())

    def _end_store_read(self, key: JobKey, *phases: Phase) -> FarmJob | None:
        """Record that the store has answered, and return the job if it waited in one of `phases`.

        It may have ended while the store was answering.
        """
        job = self._jobs.get(key)
        if job is None or job.phase not in phases or not plan_of(job).reads_store:
            return None
        plan_of(job).reads_store = False
        self._turns.on_store_read_finished(key)
        return job

    def _emit(self, effect: Effect) -> None:
        self._effects.append(effect)
