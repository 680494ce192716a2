"""Takes requests in: each becomes a job, joins the job that it repeats, or is refused.

A job's *record* is its stored end. A job whose end is `repeatable`, such as a failure, may be sent
again under the same id; each such run is a *try*. A cancellation is *doubtful* while only the
record can tell which try it means. It is *held* while it is unacknowledged, and *saved* once the
broker keeps a copy for later schedulers.
"""

from __future__ import annotations

from collections import OrderedDict
from datetime import datetime
from typing import NamedTuple

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import FarmBusy
from tinymlaas.contract.job.client_messages import JobEnded, JobName, JobState
from tinymlaas.contract.job.delivery import AckToken, Delivery
from tinymlaas.contract.wire import MalformedMessage
from tinymlaas.scheduler.effects import (
    Ack,
    DeadLetter,
    Effect,
    JobKey,
    ReadJobRecord,
    Refuse,
    ReplyBusy,
    StoreFiles,
)
from tinymlaas.scheduler.jobs.admission import Admission, NotAdmitted, Quota
from tinymlaas.scheduler.jobs.backlog import TakeoverBacklog
from tinymlaas.scheduler.jobs.cancellations import PendingCancellations
from tinymlaas.scheduler.jobs.deadlines import Deadlines
from tinymlaas.scheduler.jobs.dropped_files import DroppedFiles
from tinymlaas.scheduler.jobs.job import FarmJob
from tinymlaas.scheduler.jobs.requests import (
    describe_shared_reply,
    has_same_order,
    make_refusal,
    read_request,
    retries_failure,
)
from tinymlaas.scheduler.phases.base import SharedState
from tinymlaas.scheduler.phases.job_end import (
    FinishedJobs,
    busy_event,
    refused_event,
)
from tinymlaas.scheduler.phases.lifecycle import Lifecycle
from tinymlaas.scheduler.rules.plan import Phase

_MAX_BUSY_REJECTIONS = 10_000  # that are remembered
_MAX_HELD_CANCELLATIONS = 100  # half of what the broker delivers from the control queue at a time
_TOO_LATE = (
    "its deadline passed before the scheduler received it: send it again with a later deadline"
)
_ID_REUSED = "job id {} was used by a different request: choose another id"

_Request = tuple[Delivery, FarmJob, tuple[bytes, ...]]  # with the files inside its message


class _Cancellation(NamedTuple):
    key: JobKey
    sent: float | None  # by the client's clock
    token: AckToken | None  # None once the message is saved, and so needs no acknowledgement


class RequestIntake:
    """Decides on clients' compile requests and cancellations during one term."""

    def __init__(
        self,
        shared: SharedState,
        lifecycle: Lifecycle,
        *,
        deadlines: Deadlines,
        dropped_files: DroppedFiles,
        cancellations: PendingCancellations,
        finished_jobs: FinishedJobs,
        quota: Quota | None,
    ) -> None:
        """Start with no request. Admitted jobs go to `lifecycle`."""
        self._shared = shared
        self._lifecycle = lifecycle
        self._deadlines = deadlines
        self._dropped_files = dropped_files
        self._cancellations = cancellations
        self._finished_jobs = finished_jobs
        self._admission = Admission(shared.policy, quota)
        self._backlog = TakeoverBacklog(shared.clock)
        # Requests that wait until their job's record is read.
        self._awaiting_record: dict[AckToken, _Request] = {}
        # Requests that wait while another with their id ends: a failing try, or a different order.
        self._deferred_requests: dict[JobKey, list[_Request]] = {}
        self._doubtful_cancellations: dict[AckToken, _Cancellation] = {}
        # Of those, the token under which a job's saved ones wait together.
        self._saved_doubtful_tokens: dict[JobKey, AckToken] = {}
        self._held_cancellations: dict[AckToken, JobKey] = {}  # some may be acknowledged by now
        # The latest jobs that were told to try later, each with the reasons and its submission id.
        self._rejected_as_busy: OrderedDict[JobKey, tuple[tuple[str, ...], str]] = OrderedDict()

    def on_compile_request(self, delivery: Delivery) -> None:
        """Process a compile request. A repeated delivery changes nothing."""
        try:
            job, files = read_request(delivery, self._shared.clock)
        except MalformedMessage as error:
            self._refuse_request(delivery, error.reasons)
            return
        job.request.is_backlog = self._backlog.includes(job)
        with self._shared.current.mark_in_progress(job.key):
            self._add_or_merge_job(delivery, job, files)

    def refuse_shared_reply(self, delivery: Delivery) -> None:
        """Tell the sender of a query that other tenants could read its reply queue."""
        self._refuse_request(delivery, (describe_shared_reply(delivery),))

    def reconsider_request(self, token: AckToken, record: JobEnded | None) -> None:
        """Decide on a request that was put aside, given its job's stored `record`.

        It came while the farm was full, after a cancellation, or while a different request with its
        id was open. Likewise decide on a cancellation that may be meant for another try.
        """
        if token in self._doubtful_cancellations:
            order = self._doubtful_cancellations.pop(token)
            if order.token is None:
                del self._saved_doubtful_tokens[order.key]
            self._apply_cancellation(order, record)
            return
        if token not in self._awaiting_record:  # the broker delivers it again
            return
        delivery, job, files = self._awaiting_record.pop(token)
        with self._shared.current.mark_in_progress(job.key):
            # The record tells which of two different requests owns their id.
            rival = self._shared.jobs.get(job.key)
            if rival and record and _owns_id(job, rival, record):
                if rival.phase is Phase.ENDING:  # it is refused when its end cannot be stored
                    self._defer_request(delivery, job, files)
                    return
                self.refuse_reused_id(rival)
            # An earlier try that is delivered again says nothing about the next one's cancellation.
            if record is not None and retries_failure(job, record):
                self._cancellations.drop_if_late(job, record)
            if record is None or job.key in self._shared.jobs or retries_failure(job, record):
                self._add_or_merge_job(delivery, job, files, has_read_record=True)
            elif has_same_order(job, record):
                self._accept(job)
                self._shared.ending.repeat_stored_end(job, record)
            else:
                self._refuse_request(delivery, (_ID_REUSED.format(job.job_id),))

    def _add_or_merge_job(
        self,
        delivery: Delivery,
        job: FarmJob,
        files: tuple[bytes, ...],
        *,
        has_read_record: bool = False,
    ) -> None:
        """Admit `job` if its id is new. Otherwise refuse it, start or defer a retry, or merge it.

        `has_read_record` says that the store was already asked for the job's record.
        """
        existing_job = self._shared.jobs.get(job.key)
        has_rival = existing_job is not None and existing_job.order_digest != job.order_digest
        if has_rival and not has_read_record:
            self._read_record(delivery, job, files)
        elif has_rival:
            self._refuse_request(
                delivery,
                (
                    f"job id {job.job_id} is in use by a different request, still open: choose "
                    "another id",
                ),
            )
        elif existing_job is None:
            self._admit(delivery, job, files, has_read_record=has_read_record)
        elif (
            existing_job.is_end_stored
            and existing_job.end is not None
            and retries_failure(job, existing_job.end)
        ):
            self.release(
                existing_job.key, existing_job.end.data.state
            )  # its client has heard of the failure
            self._add_or_merge_job(delivery, job, files, has_read_record=has_read_record)
        elif (
            _may_retry(job, existing_job)
            and _is_failing(existing_job)
            and job.key not in self._deferred_requests
        ):
            self._defer_request(delivery, job, files)
        else:
            if _may_retry(job, existing_job):
                self._extend_deadline(existing_job, job.times.deadline)
            is_cancelled = self._cancellations.pop_if_meant_for(job, existing_job)
            existing_job.request.merge(job.request)
            if is_cancelled:
                self._end_as_cancelled(existing_job)
            elif files and job.key in self._dropped_files:
                self._store_files(job, files)

    def _extend_deadline(self, job: FarmJob, deadline: float | None) -> None:
        """Keep a retry that joins `job` from failing by the deadline of the try before it."""
        if job.times.deadline is not None and (deadline is None or deadline > job.times.deadline):
            job.times.deadline = deadline
            if deadline is not None:
                self._deadlines.add(deadline, job.key)

    def _defer_request(self, delivery: Delivery, job: FarmJob, files: tuple[bytes, ...]) -> None:
        self._deferred_requests.setdefault(job.key, []).append((delivery, job, files))

    def _resume_deferred_requests(self, key: JobKey) -> None:
        if key not in self._shared.jobs:
            for delivery, job, files in self._deferred_requests.pop(key, ()):
                self._add_or_merge_job(delivery, job, files)

    def _refuse_request(self, delivery: Delivery, reasons: tuple[str, ...]) -> None:
        self._shared.meter.count_invalid_request()
        refusal = make_refusal(delivery, reasons)
        if refusal is None:
            self._emit(DeadLetter(delivery.token, "; ".join(reasons)))
        else:
            reply, event = refusal
            self._emit(Refuse(delivery.token, reply, event))

    def refuse_reused_id(self, job: FarmJob) -> None:
        """Refuse a job whose id already belongs to a finished job with another order."""
        reason = _ID_REUSED.format(job.job_id)
        self._shared.planning_queue.withdraw(job)
        self._shared.ending.drop_plan(job)
        self._shared.jobs.pop(job.key, None)
        self._shared.observer.on_request_refused(job, reason)
        self._admission.unmark_recorded(*job.key)
        if job.is_admitted:
            self._admission.release(job.tenant, job.order)
        self._shared.meter.count_invalid_request()
        for number, token in enumerate(reversed(job.request.tokens)):
            if job.request.replies:  # the same request may have come from several senders
                # Pair the tokens with the reply queues, the newest of each first.
                reply = job.request.replies[-1 - number % len(job.request.replies)]
                self._emit(Refuse(token, reply, refused_event(job, (reason,))))
            else:
                self._emit(DeadLetter(token, reason))
        self._resume_deferred_requests(job.key)

    def _reject_as_busy(self, delivery: Delivery, job: FarmJob, busy: FarmBusy) -> None:
        """Tell the client that the farm is busy. Nothing is stored, so the job id stays free."""
        self._shared.meter.count_busy_refusal(job.tenant)
        self._rejected_as_busy[job.key] = busy.reasons, job.request.submission_ids[0]
        if len(self._rejected_as_busy) > _MAX_BUSY_REJECTIONS:
            self._rejected_as_busy.popitem(last=False)
        reply = job.request.replies[0] if job.request.replies else None
        self._emit(ReplyBusy(delivery.token, reply, busy_event(job, busy), delivery.correlation_id))

    def _accept(self, job: FarmJob) -> None:
        self._rejected_as_busy.pop(job.key, None)
        self._shared.jobs[job.key] = job
        self._shared.meter.count_accepted_job(job.tenant)

    def _read_record(self, delivery: Delivery, job: FarmJob, files: tuple[bytes, ...]) -> None:
        """Put a request aside until `reconsider_request` is called with its job's record."""
        self._awaiting_record[delivery.token] = delivery, job, files
        self._emit(ReadJobRecord(delivery.token, job.key, 2 * len(delivery.body)))

    def _admit(
        self, delivery: Delivery, job: FarmJob, files: tuple[bytes, ...], *, has_read_record: bool
    ) -> None:
        """Take in a job that is not in memory: refuse it, end it at once, or start it.

        If it may have been cancelled, or the farm is busy, its stored record is read first. The
        request then comes here again, with `has_read_record`.
        """
        self._cancellations.drop_if_after_refusal(job)
        if not has_read_record and job.key in self._cancellations:
            self._read_record(delivery, job, files)
            return
        refused: tuple[JobState, tuple[str, ...]] | None = None
        may_have_been_accepted = (
            job.request.redelivered or self._finished_jobs.has_ended_permanently(job.key)
        )
        try:
            self._admission.admit(job.tenant, job.order, again=may_have_been_accepted)
            job.is_admitted = True
        except FarmBusy as busy:
            # "Try later" would tell all listeners that a job which is done has failed.
            if not has_read_record and job.key not in self._rejected_as_busy:
                self._read_record(delivery, job, files)
                return
            # A `promised` job must end with a stored record, so it fails instead.
            if not job.request.promised:
                self._reject_as_busy(delivery, job, busy)
                return
            refused = JobState.FAILED, busy.reasons
        except NotAdmitted as error:
            refused = JobState.REJECTED, error.reasons
        self._accept(job)
        if refused:
            state, reasons = refused
            self._shared.ending.end_with_state(job, state, reasons)
            return
        if self._cancellations.pop(job.key):
            self._shared.ending.end_with_state(
                job, JobState.CANCELLED, ("cancelled before it started",)
            )
            return
        if job.times.deadline is not None and job.times.deadline <= job.times.received_at:
            self._shared.ending.end_with_state(job, JobState.FAILED, (_TOO_LATE,))
            return
        if job.times.deadline is not None:
            self._deadlines.add(job.times.deadline, job.key)
        if files:
            self._store_files(job, files)
        else:
            self._lifecycle.enqueue(job)

    def _store_files(self, job: FarmJob, files: tuple[bytes, ...]) -> None:
        self._dropped_files.discard(job.key)
        self._emit(StoreFiles(job.key, files, job.priority))

    def cancel(self, name: JobName, token: AckToken, sent: datetime | None = None) -> None:
        """Cancel a job, as asked at `sent`.

        The message is acknowledged when the job has ended, or else when a copy of it is saved for
        the next scheduler. It is copied if its job is not here, or if so many are unacknowledged
        that status queries would soon wait behind them.
        """
        key = (name.tenant, name.job_id)
        job = self._shared.jobs.get(key)
        cancellation = _Cancellation(key, sent.timestamp() if sent else None, token)
        if job is not None and not self._hold_cancellation(token, key):
            self._cancellations.save(token, key, cancellation.sent, None)
            cancellation = cancellation._replace(token=None)
        if (
            job is not None
            and cancellation.sent is not None
            and _may_mean_another_try(job, cancellation.sent)
        ):
            self._defer_cancellation(token, cancellation)
        else:
            self._apply_cancellation(cancellation, None)

    def _defer_cancellation(self, token: AckToken, cancellation: _Cancellation) -> None:
        """Put a cancellation aside until `reconsider_request` is called with its job's record.

        The prefetch does not limit saved ones, so only a job's latest is kept: it stops every try
        that an earlier one would.
        """
        if cancellation.token is None:
            token = self._saved_doubtful_tokens.setdefault(cancellation.key, token)
        waiting_cancellation = self._doubtful_cancellations.get(token)
        if waiting_cancellation is None:
            self._emit(ReadJobRecord(token, cancellation.key, 0))
        if waiting_cancellation is None or (cancellation.sent or 0.0) > (
            waiting_cancellation.sent or 0.0
        ):
            self._doubtful_cancellations[token] = cancellation

    def _hold_cancellation(self, token: AckToken, key: JobKey) -> bool:
        """Count a cancellation as unacknowledged; return False if there are too many already."""
        if len(self._held_cancellations) >= _MAX_HELD_CANCELLATIONS:
            self._held_cancellations = dict(filter(self._is_held, self._held_cancellations.items()))
        if len(self._held_cancellations) >= _MAX_HELD_CANCELLATIONS:
            return False
        self._held_cancellations[token] = key
        return True

    def _is_held(self, cancellation: tuple[AckToken, JobKey]) -> bool:
        token, key = cancellation
        job = self._shared.jobs.get(key)
        return token in self._doubtful_cancellations or (
            job is not None and token in job.request.tokens
        )

    def _apply_cancellation(self, cancellation: _Cancellation, record: JobEnded | None) -> None:
        """Cancel a job, unless its stored `record` shows that another try is meant."""
        job = self._shared.jobs.get(cancellation.key)
        if (
            job is None
            or _has_failed(job)
            or cancellation.key in self._deferred_requests
            or (record and not retries_failure(job, record))
        ):
            self._remember_cancellation(cancellation)
        elif record is not None and job.request.was_sent_after(cancellation.sent):
            if cancellation.token is not None:
                self._emit(Ack(cancellation.token))
        else:
            if cancellation.token is not None:
                job.request.tokens = (*job.request.tokens, cancellation.token)
            self._end_as_cancelled(job)

    def _remember_cancellation(self, cancellation: _Cancellation) -> None:
        """Keep a cancellation for a request that may be on its way, also across a takeover."""
        if self._finished_jobs.has_ended_permanently(cancellation.key):
            if cancellation.token is not None:
                self._emit(Ack(cancellation.token))
            return
        _, refused_sending = self._rejected_as_busy.get(cancellation.key, ((), None))
        if cancellation.token is not None:
            self._cancellations.save(
                cancellation.token, cancellation.key, cancellation.sent, refused_sending
            )
        self._cancellations.add(
            cancellation.key, self._shared.clock.seconds(), cancellation.sent, refused_sending
        )

    def _end_as_cancelled(self, job: FarmJob) -> None:
        job.cancel_requested = True  # a job that is ending may yet turn out to need a repair
        if job.phase is not Phase.ENDING:
            with self._shared.current.mark_in_progress(job.key):
                self._shared.ending.end_with_state(job, JobState.CANCELLED, (Code.CANCELLED(),))

    def find_busy_reasons(self, key: JobKey) -> tuple[str, ...]:
        """Return why a job was told to try later, if it was."""
        reasons, _ = self._rejected_as_busy.get(key, ((), None))
        return reasons

    def on_record_saved(self, job: FarmJob) -> None:
        """Note that a job has become part of its tenant's usage."""
        if job.is_admitted:
            self._admission.mark_recorded(*job.key)

    def release(self, key: JobKey, state: JobState) -> None:
        """Forget a job whose end is stored and published, which makes room for another."""
        self._admission.unmark_recorded(*key)
        if not state.repeatable:
            self._cancellations.on_ended_permanently(key)
        self._shared.ending.forget_finished_job(key, state, self._admission)
        self._resume_deferred_requests(key)

    def _emit(self, effect: Effect) -> None:
        self._shared.effects.append(effect)


def _owns_id(job: FarmJob, rival: FarmJob, record: JobEnded) -> bool:
    """Return whether the `record` under the id of two jobs is that of `job`, and not of `rival`."""
    return has_same_order(job, record) and not has_same_order(rival, record)


def _has_failed(job: FarmJob) -> bool:
    """Return whether the job's failure is stored, so that a retry may be on its way."""
    return job.is_end_stored and job.end is not None and job.end.data.state.repeatable


def _is_failing(job: FarmJob) -> bool:
    """Return whether the job's failure is being stored."""
    return not job.is_end_stored and job.end is not None and job.end.data.state.repeatable


def _may_retry(job: FarmJob, existing_job: FarmJob) -> bool:
    """Return whether `job` may retry `existing_job`, which an earlier scheduler may have failed."""
    return (
        existing_job.request.redelivered
        and job.request.submission_ids[0] not in existing_job.request.submission_ids
    )


def _may_mean_another_try(job: FarmJob, sent: float) -> bool:
    """Return whether only the job's record can tell if a cancellation is meant for this try.

    Its time alone cannot, since it may come from another machine's clock.
    """
    may_have_ended = job.request.redelivered and job.state is not JobState.COMPILING
    return may_have_ended or job.request.was_sent_after(sent)
