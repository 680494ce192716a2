"""Holds the state of one job, which stays small until the job is planned."""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from tinymlaas.contract.job.client_messages import JobEnded, JobState
from tinymlaas.contract.job.delivery import AckToken, Reply
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.scheduler.effects import JobKey
from tinymlaas.scheduler.rules.plan import Phase, Plan

_MAX_CACHED_ORDERS = 128  # each has up to `Policy.order_bytes`, and its class names
_MAX_REPLIES = 8  # queues that get one job's result; a client that reconnects has a new one
# A queued job reaches its pools within this time, unless other work holds it up.
_MAX_PLANNING_SECONDS = 30.0


@dataclass(slots=True, eq=False)
class JobRequest:
    """The messages that ask for one job: a request may be sent, or delivered, more than once.

    Attributes:
        tokens: What acknowledges the messages at the broker.
        replies: The clients' queues that get the result.
        submission_ids: One id for each time that a client has sent the request.
        sent_at: The time of the latest request, by the client's clock.
        correlation_id: That of the first request.
        redelivered: Whether the broker had delivered the first request before.
        promised: See `CompileRequested`.
        is_backlog: Whether the request was sent before this scheduler became active.
    """

    tokens: tuple[AckToken, ...]
    replies: tuple[Reply, ...]
    submission_ids: tuple[str, ...]
    sent_at: float | None
    correlation_id: str | None
    traceparent: str | None
    tracestate: str | None
    redelivered: bool
    promised: bool
    is_backlog: bool = False

    def was_sent_after(self, time: float | None) -> bool:
        """Return whether the latest request is known to be later than a client's `time`."""
        return time is not None and self.sent_at is not None and self.sent_at > time

    def merge(self, repeated: JobRequest) -> None:
        """Add the reply queues, submission ids and ack token of a `repeated` request.

        Ack tokens of closed connections are dropped.
        """
        (token,) = repeated.tokens
        self.sent_at = max(filter(None, (self.sent_at, repeated.sent_at)), default=None)
        self.replies = tuple(dict.fromkeys(self.replies + repeated.replies))[-_MAX_REPLIES:]
        submission_ids = dict.fromkeys(self.submission_ids + repeated.submission_ids)
        self.submission_ids = tuple(submission_ids)[-_MAX_REPLIES:]
        # A token's `source` is its queue, and its `epoch` tells one connection from the next.
        same_connection_tokens = (
            t for t in self.tokens if (t.source, t.epoch) == (token.source, token.epoch)
        )
        other_tokens = (t for t in self.tokens if t.source != token.source)
        self.tokens = (*other_tokens, *same_connection_tokens, token)


@dataclass(slots=True, eq=False)
class JobTimes:
    """A job's moments and durations, in seconds on the scheduler's clock."""

    received_at: float
    deadline: float | None
    queued_at: float | None = None  # when the job first joined the planning queue
    stage_began_at: float = 0.0
    budget_ends_at: float | None = None  # set by ``--budget`` when the first build begins
    build_seconds: float = 0.0  # the job's share of the time of workers
    waited_seconds: float = 0.0  # for its turn, and for workers while none worked for it


@dataclass(slots=True, eq=False)
class FarmJob:
    """The scheduler's state for one compile job.

    Attributes:
        order: The order as JSON, with references to its files. It lacks the reply queue, so the
            same order from two senders compares equal.
        order_mark: The `order_digest`, or None if that follows from `order`, which saves memory.
        key: The tenant and the job id; all queues and tables share this tuple.
        is_admitted: Whether the job counts towards its tenant's limits. A job that does not has
            been refused, or only repeats its stored end.
        state: What clients see; only the stored record says how the job has ended.
        plan: The state shared by the job's phases. None while the job is queued.
        unavailable_service: The service that the job waits for, if any.
        end: The final record, from the moment at which the scheduler begins to store it.
    """

    tenant: str
    job_id: str
    order: bytes
    order_mark: bytes | None
    priority: int
    request: JobRequest
    times: JobTimes
    key: JobKey = field(init=False)

    is_admitted: bool = False
    phase: Phase = Phase.STORING_FILES
    state: JobState = JobState.QUEUED
    plan: Plan | None = None
    unavailable_service: str | None = None
    cancel_requested: bool = False
    end: JobEnded | None = None
    is_end_stored: bool = False

    # What the job keeps when its plan is dropped and it is queued again.
    was_planned: bool = False
    version_mismatches: int = 0  # plans that no worker of their version took
    repairs: int = 0  # plans that met a lost or damaged stored object
    has_packed_file: bool = False  # a worker has found that one of the files must be unpacked
    splits: dict[str, Meaning] | None = None  # see `rules.open_splits`
    has_new_model: bool = False  # see `OrderFacts.model_is_new`

    def __post_init__(self) -> None:
        self.key = self.tenant, self.job_id

    @property
    def order_digest(self) -> bytes:
        """The first 16 bytes of the order's digest, as `CompileOrder.mark` gives them."""
        return self.order_mark or hashlib.sha256(self.order).digest()[:16]

    def may_catch_up(self, now: float) -> bool:
        """Return whether this job lets its tenant make up a share that it missed in a takeover."""
        if not self.request.is_backlog or self.times.queued_at is None:
            return False
        return now < self.times.queued_at + _MAX_PLANNING_SECONDS


@functools.lru_cache(maxsize=_MAX_CACHED_ORDERS)
def read_order(order: bytes) -> CompileOrder:
    """Parse an order. The result is cached, as many jobs in a row may have the same order."""
    return CompileOrder.model_validate_json(order)


def plan_of(job: FarmJob) -> Plan:
    """Return the plan of a job whose phase implies that it has one."""
    assert job.plan is not None  # noqa: S101 - for the type checker
    return job.plan


class CurrentJobs:
    """The jobs that are being processed at this moment.

    If an exception is raised, they stay listed. The scheduler can then put their requests aside:
    otherwise the next scheduler would receive them and fail in the same way.
    """

    def __init__(self) -> None:
        """Start with no job."""
        self.keys: tuple[JobKey, ...] = ()

    @contextmanager
    def mark_in_progress(self, *keys: JobKey) -> Iterator[None]:
        """Mark the jobs `keys` as being processed, so that an exception can be blamed on them."""
        before = self.keys
        self.keys = keys
        yield
        self.keys = before  # not after an exception

    def iterate_marking_current(self, keys: Iterable[JobKey]) -> Iterator[JobKey]:
        """Yield the job `keys`, marking each as being processed until the next one is requested."""
        for key in keys:
            with self.mark_in_progress(key):
                yield key
