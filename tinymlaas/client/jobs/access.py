"""Reads and queries the state of one tenant's jobs; the methods of `Client` are built on it.

A job's `key` is the pair (tenant, job id). Its end is its final event, and its record is that event
in the store. A refusal is an end for a request that never became a job; it has `retryafter` if the
farm was only busy. A failed job can be sent again under its id, so an end may belong to an earlier
attempt. Its `sendings` tell: they are the ids of the submissions that it answers.
"""

from __future__ import annotations

import contextlib
import re
import threading
import time
import uuid
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

from pydantic import ValidationError

from tinymlaas.broker.errors import BrokerError, BrokerUnavailable
from tinymlaas.client.delivery.written_modules import OutputGuard
from tinymlaas.client.jobs.events import EventKey, Inbox, ReceivedEvent, is_refusal, refusal_error
from tinymlaas.client.jobs.timeouts import run_within
from tinymlaas.client.orders.model_files import Source
from tinymlaas.contract.client_errors import FarmBusy, JobLost, NoScheduler, Refused, UnknownJob
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.errors import StoreError, UsageError
from tinymlaas.contract.job.client_messages import (
    CompileRequested,
    JobChanged,
    JobDetails,
    JobEnded,
    JobName,
    JobStanding,
    StatusAsked,
)
from tinymlaas.contract.job.faults import StoreFault
from tinymlaas.contract.job.job_status import JobStatus, finished_job_status, unfinished_job_status
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.patterns import JOB_ID
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.wire import parse_stored
from tinymlaas.module.signing.trust import Trust
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectNotFound, ObjectStore, StoreUnavailable

SOURCE = "tinymlaas/client"
_MAX_REMEMBERED_SUBMISSIONS = 10_000
_MAX_ASKS = 3
# While waiting for an answer, check this often whether the connection was reopened.
_RECONNECTION_SECONDS = 0.5
# An active scheduler answers within this time.
_ANSWER_SECONDS = 1.0
# The store or the broker gets only this long when the other one may have the answer too.
_QUICK_LOOKUP_SECONDS = 2.0
# A question may overtake the request it is about, which is in another queue.
_RETRY_PAUSES = (0.05, 0.2, 0.5)
# More pauses, in seconds, for a job that this client has sent: a busy farm reads requests late.
_BACKLOG_PAUSES = (1.0,) * 9


class SchedulerChannel(Protocol):
    """A client's channel to the scheduler. Its methods raise BrokerError if that fails."""

    @property
    def reply(self) -> str:
        """The name of the queue to which the scheduler sends this client's replies."""

    @property
    def epoch(self) -> int:
        """A number that changes each time the connection that receives events is reopened."""

    def send(self, event: Event, tenant: str | None) -> None:
        """Send a request to the scheduler as `tenant`, or as the operator if it is None."""

    def open_job_inbox(self, key: EventKey, *, events: bool) -> AbstractContextManager[Inbox]:
        """Open an inbox for the replies about a job and, with `events`, for its events."""

    def end_of(self, key: EventKey) -> JobEnded | None:
        """Return the event that ended or refused a job, if it was received recently."""

    def forget_refusal(self, key: EventKey) -> None:
        """Forget that the job with this id was refused or has failed, before it is resubmitted."""

    def count_unread_requests(self) -> int | None:
        """Return how many requests no scheduler has taken yet, None if that is not known."""

    def queue_depths(self, pools: Iterable[str]) -> tuple[int | None, dict[str, int]]:
        """Return the number of unread requests, and of dead letters in each queue."""

    def use_dead_letter(
        self, is_wanted: Callable[[bytes], bool], use: Callable[[bytes, str], None]
    ) -> bool:
        """Pass the first dead letter for which `is_wanted` holds to `use`, then delete it."""

    def close(self, *, wait: bool) -> None:
        """Close all connections to the scheduler; with `wait`, block until that is done."""


class Farm(Protocol):
    """The interface that hides whether a client uses a remote farm or the in-process one."""

    tenant: str
    patience: float
    url: str
    """The URL of the store that holds the modules."""
    remarks: list[str]
    """Lines that the user should read."""

    @property
    def connection(self) -> SchedulerChannel:
        """The client's channel to the farm's scheduler."""

    @property
    def store(self) -> ObjectStore:
        """The object store that holds the tenant's devices and rollouts."""

    def wake_device_server(self) -> None:
        """Tell the tenant's device server that the store has something new for it."""

    def read(self, key: keys.Key) -> bytes:
        """Read a job's record, or a file of its module, from the farm's store.

        Raises:
            ObjectNotFound: there is none.
            StoreError: the store cannot be read.
        """

    def has(self, key: keys.Key) -> bool:
        """Return whether the farm's store has a file of a module. Raises StoreError."""

    def make_order(self, model: Source, options: Options) -> CompileOrder:
        """Build a compile order, and make its model and sample files available to the farm."""

    def trust(self) -> Trust:
        """Return the keys that are trusted to sign modules if the user names none."""

    def output_guard(self, module: Path, order: CompileOrder) -> OutputGuard | None:
        """Return a guard that keeps the file `module` from replacing another model's module.

        The result is None if the origin of modules is not tracked.
        """


class _SubmittedRequest(NamedTuple):
    """What this client remembers of a request that it has submitted.

    `order` is the order's fingerprint, `CompileOrder.mark`. `sending` is the id of this submission,
    `CompileRequested.submission_id`. `new` says that the client has generated the job's id.
    """

    order: str
    sending: str
    new: bool


class JobAccess:
    """Looks up one tenant's jobs in the store and at the scheduler. It is thread-safe."""

    def __init__(self, farm: Farm) -> None:
        """Use the connection and store of `farm`, without connecting yet."""
        self.farm = farm
        self.connection = farm.connection
        self.patience = farm.patience
        self.promising = False  # see `Client.on`
        self._latest: CompileRequested | None = None  # kept only while `promising`
        self._guard = threading.Lock()
        self._orders: OrderedDict[EventKey, _SubmittedRequest] = OrderedDict()

    def job_key(self, job_id: str) -> EventKey:
        """Validate a job id, and return the pair (tenant, job id) that identifies the job.

        Raises:
            UsageError: it is no job's id.
        """
        return self.farm.tenant, checked_job_id(job_id)

    def read_record(self, key: EventKey) -> JobEnded | None:
        """Read a finished job's record from the store; return None if there is none.

        Raises:
            JobLost: there is something else in its place.
            StoreError: the store cannot be read.
        """
        try:
            data = self.farm.read(keys.job_result(*key))
        except ObjectNotFound:
            return None
        try:
            return parse_stored(data, JobEnded)
        except ValidationError:
            raise JobLost(
                f"the record of job {key[1]} cannot be read: was it written by a newer version? If "
                "so, upgrade tinymlaas"
            ) from None

    def find_end_event(self, key: EventKey) -> JobEnded | None:
        """Return a job's final event, from those received or from the store, or None."""
        received = self.connection.end_of(key)
        if received is not None and not is_refusal(received):
            return received
        return self.read_record(key)

    def to_status(self, event: JobEnded) -> JobStatus:
        """Return the status of an ended job."""
        return finished_job_status(event.data, self.farm.url, event.user_notes)

    def submit(self, key: EventKey, request: CompileRequested, *, new: bool) -> None:
        """Send a compile request, and remember its order under its job id. Raises BrokerError."""
        self.connection.send(request, key[0])
        self.remember_submission(key, request.data, request.submission_id(), new)
        self._latest = request if self.promising else None

    def remember_submission(
        self, key: EventKey, order: CompileOrder, sending: str = "", new: bool = False
    ) -> None:
        """Remember which order was sent with a job id; `new` says that the id was generated."""
        with self._guard:
            self._orders.pop(key, None)
            self._orders[key] = _SubmittedRequest(order.mark(), sending, new)
            while len(self._orders) > _MAX_REMEMBERED_SUBMISSIONS:
                self._orders.popitem(last=False)

    def has_sent(self, key: EventKey) -> bool:
        """Whether this client has recently sent an order with this id."""
        return key in self._orders

    def end_of_current_attempt(self, key: EventKey) -> JobEnded | None:
        """Return a job's final event, or None if it is still running or is being retried.

        Raises:
            Refused: the job's order is not the one that this client has sent with that id.
            FarmBusy: the request that we have sent was turned away.
            StoreUnavailable: the store does not answer at once.
        """
        end = self._end_unless_resubmitted(key)
        if end is not None:
            self.check_end_matches_order(key, end)
        else:
            self._raise_if_refused_as_busy(key)
        return end

    def _end_unless_resubmitted(self, key: EventKey) -> JobEnded | None:
        """Return how a job ended, unless that is a failure and the job has been sent again."""
        received = self.connection.end_of(key)
        end = (
            received
            if received is not None and not is_refusal(received)
            else self._read_record_fast(key)
        )
        # A `repeatable` state is a failure after which the job may be sent again under its id.
        if end is None or not end.data.state.repeatable:
            return end
        if (sent := self._orders.get(key)) is not None:
            is_other_order = end.data.order is not None and end.data.order.mark() != sent.order
            # A stored record without submission ids may be that of an earlier attempt.
            can_tell_attempt = end is received or end.sendings is not None
            return (
                end if is_other_order or (can_tell_attempt and self.is_latest(key, end)) else None
            )
        # Another client may have sent the job again. Only the scheduler knows; if it does not
        # answer, the record counts.
        with contextlib.suppress(BrokerError, NoScheduler):
            timeout_error = NoScheduler("no scheduler is answering")
            answer = run_within(
                _QUICK_LOOKUP_SECONDS,
                lambda: self._ask_scheduler(key, _ANSWER_SECONDS),
                timeout_error,
            )
            if isinstance(answer, JobEnded):
                return answer
            if answer.state is not None:
                return None
        with contextlib.suppress(StoreError):  # the next try may have ended meanwhile
            return self._read_record_fast(key) or end
        return end

    def _read_record_fast(self, key: EventKey) -> JobEnded | None:
        late = StoreUnavailable("the store does not answer")
        return run_within(_QUICK_LOOKUP_SECONDS, lambda: self.read_record(key), late)

    def is_latest(self, key: EventKey, end: JobEnded) -> bool:
        """Return False if `end` belongs to an earlier attempt than this client's submission."""
        sent = self._orders.get(key)
        return sent is None or end.sendings is None or sent.sending in end.sendings.split()

    def _raise_if_refused_as_busy(self, key: EventKey) -> None:
        heard = self.connection.end_of(key) if self.has_sent(key) else None
        if heard is not None and heard.retryafter is not None:
            raise refusal_error(heard)

    def check_end_matches_order(self, key: EventKey, end: JobEnded) -> None:
        """Raise `Refused` if the finished job is not the order this client sent with that id."""
        self._check_same_order(key, end.data.order, "which has ended")

    def check_accepted(self, key: EventKey) -> None:
        """Check that the scheduler accepts a submitted job; see `Client.check`.

        A client that cannot read job records relies on the scheduler alone.
        """
        sent = self._orders.get(key)
        end = None
        if sent is None or not sent.new:
            with contextlib.suppress(StoreError, JobLost):
                end = self.end_of_current_attempt(key)
        if end is not None:
            return
        order = self._query_order(key)
        latest = self._latest
        self._check_same_order(key, order, "not finished yet")
        if order is None and latest is not None and latest.id == key[1]:
            # The scheduler has not confirmed the job, and the caller would miss a later refusal
            # as busy. So send a promised copy: it is the same job, and is sure to get a record.
            self.connection.send(latest.model_copy(update={"promised": True}), key[0])

    def _check_same_order(self, key: EventKey, order: CompileOrder | None, state: str) -> None:
        sent = self._orders.get(key)
        if sent is not None and order is not None and order.mark() != sent.order:
            raise Refused(
                f"the id is taken: job {key[1]} is a different request, {state}: submit this one "
                "under another id"
            )

    def _query_order(self, key: EventKey) -> CompileOrder | None:
        """Return the order of a job that was just sent, None if the scheduler does not know soon.

        Raises:
            FarmBusy: it was turned away.
        """
        with contextlib.suppress(NoScheduler, BrokerUnavailable):
            for pause in (*_RETRY_PAUSES, *(_BACKLOG_PAUSES if self.has_sent(key) else ()), 0.0):
                answer = self._ask_scheduler(key, _ANSWER_SECONDS, details=True)
                if isinstance(answer, JobEnded):
                    return answer.data.order
                if answer.state is not None:
                    return None if answer.details is None else answer.details.order
                if self.connection.end_of(key) is not None:
                    self._raise_if_refused_as_busy(key)
                    break
                time.sleep(pause)
        return None

    def details(self, key: EventKey, seconds: float) -> JobDetails | JobEnded | None:
        """Return a job's final event, or else the scheduler's details on it; raises as `status`."""
        if (end := self._end_unless_resubmitted(key)) is not None:
            return end
        answer = self._ask_scheduler(key, seconds, details=True)
        if isinstance(answer, JobEnded):
            return answer
        if answer.state is None:  # it is unknown, on its way, or has just ended
            self.status(key, seconds)
            return self.find_end_event(key)
        return answer.details

    def request_status(self, key: EventKey, *, details: bool = False) -> None:
        """Ask the scheduler for a job's status; the answer arrives in the job's inboxes.

        Raises:
            BrokerError: see `SchedulerChannel.send`.
        """
        name = JobName(tenant=key[0], job_id=key[1], reply=self.connection.reply, details=details)
        question = StatusAsked(id=uuid.uuid4().hex, source=SOURCE, data=name)
        self.connection.send(question, key[0])

    def status(self, key: EventKey, seconds: float) -> JobStatus:
        """Return the status of a job: from its record, else from the scheduler.

        Raises:
            UnknownJob: neither knows it.
            Refused: its request, sent by this client, was not taken.
            NoScheduler: none has answered within `seconds`.
        """
        # Each round reads the record, and then asks the scheduler. A job that neither knows may
        # still be on its way, so there are several rounds.
        busy_reasons: tuple[str, ...] = ()
        for pause in (*_RETRY_PAUSES, 0.0):
            end = None
            store_failed = False
            try:
                end = self._end_unless_resubmitted(key)
            except (StoreUnavailable, StoreFault):
                store_failed = True  # the scheduler knows an unfinished job, and why it waits
            if end is not None:
                return self.to_status(end)
            try:
                answer = self._ask_scheduler(key, seconds)
            except (NoScheduler, BrokerUnavailable):
                if store_failed and (end := self.find_end_event(key)) is not None:
                    return self.to_status(end)
                raise
            if isinstance(answer, JobEnded):
                return self.to_status(answer)
            if answer.state is not None:
                return unfinished_job_status(answer, answer.state)
            if store_failed and (end := self.find_end_event(key)) is not None:
                return self.to_status(end)
            self._raise_if_refused_as_busy(key)
            busy_reasons = answer.reasons
            time.sleep(pause)
        if (end := self.find_end_event(key)) is not None:
            return self.to_status(end)
        raise self.unknown_error(key, busy_reasons)

    def _ask_scheduler(
        self, key: EventKey, seconds: float, *, details: bool = False
    ) -> JobStanding | JobEnded:
        """Return the scheduler's answer about a job. Raises NoScheduler after `seconds`.

        The answer's `state` is None if the scheduler does not know the job.
        """
        with self.connection.open_job_inbox(key, events=False) as inbox:
            ask = partial(self.request_status, key, details=details)
            for received in self.await_answers(ask, inbox, seconds):
                if isinstance(received.event, JobEnded):
                    if not received.refusal and self.is_latest(key, received.event):
                        return received.event
                elif received.answer and isinstance(received.event, JobChanged):
                    return received.event.data
        raise self.no_scheduler_error(f"job {key[1]} has not ended")

    def await_answers(
        self, ask: Callable[[], None], inbox: Inbox, seconds: float
    ) -> Iterator[ReceivedEvent]:
        """Call `ask`, and yield what `inbox` receives within `seconds` after that.

        An answer is lost with its connection, so after a reconnection the question is repeated.
        """
        for _ in range(_MAX_ASKS):
            reply = self.connection.reply
            ask()
            deadline = time.monotonic() + seconds
            epoch = self.connection.epoch
            is_answer_lost = reply != self.connection.reply
            while not is_answer_lost:
                seconds_left = deadline - time.monotonic()
                if (received := inbox.get(min(seconds_left, _RECONNECTION_SECONDS))) is not None:
                    yield received
                    continue
                is_answer_lost = epoch != self.connection.epoch
                if not is_answer_lost and seconds_left <= _RECONNECTION_SECONDS:
                    return

    def unknown_error(
        self, key: EventKey, busy: tuple[str, ...] = ()
    ) -> Refused | UnknownJob | FarmBusy:
        """Return the error for a job that is known to neither the store nor the scheduler.

        `busy` holds the scheduler's reasons if it has rejected the request for now.
        """
        if busy and self.has_sent(key):
            return FarmBusy(*busy)
        if busy:
            return UnknownJob(f"job {key[1]} was not accepted", *busy)
        received = self.connection.end_of(key)
        if received is not None and is_refusal(received) and received.retryafter is None:
            return Refused(*received.data.reasons)
        unread = self.connection.count_unread_requests()
        unread_note = (
            f"; {unread:,} unread requests are waiting in RabbitMQ, and it may be one of them"
            if unread
            else ""
        )
        return UnknownJob(
            f"tenant {key[0]} has no job {key[1]}: check the id and the tenant, or its record "
            f"has expired{unread_note}"
        )

    def no_scheduler_error(self, known_fact: str) -> NoScheduler:
        """Return the error for a scheduler that does not answer, mentioning `known_fact`."""
        unread = self.connection.count_unread_requests()
        if unread is None:
            waiting = "requests stay in RabbitMQ until then"
        else:
            waiting = f"{_describe_waiting_requests(unread)} in RabbitMQ for one"
        return NoScheduler(
            "no scheduler is answering: start one ('python -m tinymlaas.scheduler'); "
            f"{known_fact}, {waiting}"
        )


def checked_job_id(job_id: str) -> str:
    """Return `job_id` if it is a valid job id.

    Raises:
        UsageError: it is not.
    """
    if not re.fullmatch(JOB_ID, job_id):
        raise UsageError(
            f"{job_id[:80]!a} is not a job id: use up to 64 of A-Z, a-z, 0-9, _ and -, starting "
            "with a letter or digit"
        )
    return job_id


def _describe_waiting_requests(count: int) -> str:
    if not count:
        return "no request waits"
    return "1 request waits" if count == 1 else f"{count:,} requests wait"
