"""Holds the state of one job, which stays small until the job is planned."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from tinymlaas.contract.job.client_messages import JobEnded, JobState
from tinymlaas.contract.job.delivery import AckToken, Reply
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.scheduler.effects import JobKey
from tinymlaas.scheduler.rules.plan import Phase, Plan

_MAX_CACHED_ORDERS = 128  # each has up to `Policy.order_bytes`, and its class names
_MAX_REPLIES = 8  # queues that get one job's result; a client that reconnects has a new one
# A queued job reaches its pools within this time, unless other work holds it up.
_MAX_PLANNING_SECONDS = 30.0


@dataclass(slots=True, eq=False)
class FarmJob:
    """The scheduler's state for one compile job.

    Attributes:
        order: The order as JSON, with references to its files. It lacks the reply queue, so the
            same order from two senders compares equal.
        mark: The first bytes of the order's digest.
        tokens: What acknowledges the job's messages at the broker.
        received: When its request arrived, in seconds on the scheduler's clock.
        replies: The clients' queues that get its result.
        deadline: When the job expires, in seconds on the scheduler's clock.
        until: When the build budget ends, on the same clock. None until the first build begins.
        since: When the current stage began.
        plan: The state shared by the job's phases. None while the job is queued.
        end: The final record that is being stored.
        saved: Whether `end` has been stored.
        sendings: The ids of the submissions of the job's request.
        redelivered: Whether the broker had delivered the first submission before.
        is_backlog: Whether its request was sent before this scheduler became active.
        queued_at: When it first joined the queue for planning.
        held_up: The unavailable service that the job waits for, if any.
    """

    tenant: str
    job_id: str
    order: bytes
    mark: bytes
    priority: int
    tokens: tuple[AckToken, ...]
    received: float
    deadline: float | None
    replies: tuple[Reply, ...]
    traceparent: str | None
    tracestate: str | None
    phase: Phase = Phase.STORING_FILES
    state: JobState = JobState.QUEUED  # for clients; only the stored record says how it has ended
    replans: int = 0  # how often it was planned again because no worker of its version took it
    repairs: int = 0  # how often it was planned again because a stored object could not be used
    has_packed_file: bool = False  # a worker has found that one of its files must be unpacked
    has_new_model: bool = False  # see `OrderFacts.model_is_new`
    cancel_requested: bool = False
    until: float | None = None
    since: float = 0.0
    plan: Plan | None = None
    end: JobEnded | None = None
    saved: bool = False
    sendings: tuple[str, ...] = ()
    redelivered: bool = False
    is_backlog: bool = False
    queued_at: float | None = None
    promised: bool = False  # see `CompileRequested`
    held_up: str | None = None
    sent: float | None = None  # the time of its latest request, by the client's clock
    correlation_id: str | None = None  # of its first request
    build_seconds: float = 0.0  # its share of the time of workers
    waited_seconds: float = 0.0  # for its turn, and for workers while none worked for it
    key: JobKey = field(init=False)  # tenant and job id; all queues and tables share this tuple

    def __post_init__(self) -> None:
        self.key = self.tenant, self.job_id

    def may_catch_up(self, now: float) -> bool:
        """Return whether this job lets its tenant make up a share that it missed in a takeover."""
        if not self.is_backlog or self.queued_at is None:
            return False
        return now < self.queued_at + _MAX_PLANNING_SECONDS

    def was_sent_after(self, time: float | None) -> bool:
        """Return whether its latest request is known to be later than a client's `time`."""
        return time is not None and self.sent is not None and self.sent > time

    def merge_redelivery(self, other: FarmJob) -> None:
        """Add the reply queues, submission ids and ack token of a repeated request to this job.

        Ack tokens of closed connections are dropped.
        """
        (token,) = other.tokens
        self.sent = max(filter(None, (self.sent, other.sent)), default=None)
        self.replies = tuple(dict.fromkeys(self.replies + other.replies))[-_MAX_REPLIES:]
        self.sendings = tuple(dict.fromkeys(self.sendings + other.sendings))[-_MAX_REPLIES:]
        # A token's `source` is its queue, and its `epoch` tells one connection from the next.
        same_connection_tokens = (
            t for t in self.tokens if (t.source, t.epoch) == (token.source, token.epoch)
        )
        other_tokens = (t for t in self.tokens if t.source != token.source)
        self.tokens = (*other_tokens, *same_connection_tokens, token)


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
