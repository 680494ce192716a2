"""Defines the I/O that the core asks for. `runtime.service` performs it and reports back."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from tinymlaas.contract.job.client_messages import JobChanged, JobEnded
from tinymlaas.contract.job.delivery import AckToken, Reply
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import PoolDescription
from tinymlaas.contract.module.board_times import TimingConditions
from tinymlaas.contract.results.history import RaceRecord

JobKey = tuple[str, str]  # tenant and job id
Outdated = Callable[[JobEnded], bool]
"""Tells whether a stored record is of an earlier try of the job. Any thread may call it."""


@dataclass(frozen=True, slots=True)
class Ack:
    """Acknowledge a broker message that has been fully processed."""

    token: AckToken


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """Move a message to the dead letters: it cannot be processed and names no reply queue."""

    token: AckToken
    reason: str


@dataclass(frozen=True, slots=True)
class Requeue:
    """Return a message to the broker, which delivers it again with a new token."""

    token: AckToken


@dataclass(frozen=True, slots=True)
class SaveCancellation:
    """Save a cancellation for the schedulers that become active later, then acknowledge it.

    They get `body` in `Core.on_activated`. Without a `token`, it repeats or voids an earlier one.
    """

    token: AckToken | None
    body: bytes


@dataclass(frozen=True, slots=True)
class Refuse:
    """Send a refusal to the queue `reply`, then acknowledge the message. If the refusal cannot be
    sent, the message goes to the dead letters.
    """

    token: AckToken
    reply: Reply
    event: JobEnded


@dataclass(frozen=True, slots=True)
class ReplyBusy:
    """Tell a client that the farm is busy, then acknowledge its request.

    The answer is published as an event, and also sent to the queue `reply`.
    """

    token: AckToken
    reply: Reply | None
    event: JobEnded
    correlation_id: str | None = None


@dataclass(frozen=True, slots=True)
class ReadJobRecord:
    """Read a job's record, before a request is refused or a doubtful cancellation is applied.

    The tenant's usage is read too, unless it is known. Then `Core.reconsider_request` is called.
    Until then the request takes `size` bytes of memory.
    """

    token: AckToken
    key: JobKey
    size: int


@dataclass(frozen=True, slots=True)
class StoreFiles:
    """Store the files of a request, then call `Core.on_files_stored` or `on_files_dropped`."""

    key: JobKey
    files: tuple[bytes, ...]
    priority: int = 0


@dataclass(frozen=True, slots=True)
class ReadOrderFacts:
    """Read the store's cached facts of an order's model, then call `Core.on_order_facts_read`.

    For a `repair` no stored result is used, and the order's files are copied for the workers again.
    """

    key: JobKey
    order: CompileOrder
    repair: bool = False


@dataclass(frozen=True, slots=True)
class ReadOutcomes:
    """Read the stored outcomes of `actions`, which maps each action to its pool, then call
    `Core.on_stored_outcomes_read`.

    Past races on the kind of core `core` are read too, unless it is None. If the job already has a
    record, and work would be needed, `Core.on_job_record_read` is called instead. With `judged`,
    stored candidates still have to be run on labelled samples, which is such work.
    """

    key: JobKey
    actions: Mapping[str, str]
    core: str | None = None
    judged: bool = False
    outdated: Outdated = lambda _: False


@dataclass(frozen=True, slots=True)
class ReadBoardTimes:
    """Read the times that `pool` has stored for `modules`, then call `Core.on_times_read`.

    The pool's boards may differ in their `conditions`, such as the clock. The answer has the times
    of just one of these, the one under which the most modules were measured.
    """

    key: JobKey
    pool: str
    modules: tuple[str, ...]
    conditions: tuple[TimingConditions, ...]


@dataclass(frozen=True, slots=True)
class SendTask:
    """Send a task to a pool, and repeat that until the broker has it."""

    pool: str
    body: bytes


@dataclass(frozen=True, slots=True)
class WakePool:
    """Send a wake-up call to a pool if its queue is empty. It is best effort."""

    pool: str
    body: bytes


@dataclass(frozen=True, slots=True)
class KillTask:
    """Tell the workers of a pool to abort a task."""

    pool: str
    body: bytes


@dataclass(frozen=True, slots=True)
class PurgePool:
    """Drop the tasks that wait in a pool's queue. It is best effort."""

    pool: str


@dataclass(frozen=True, slots=True)
class PollWorkers:
    """Ask every worker of a pool for a heartbeat."""

    pool: str
    body: bytes


@dataclass(frozen=True, slots=True)
class StorePool:
    """Save a worker pool's description in the store. A failed write is retried."""

    description: PoolDescription


@dataclass(frozen=True, slots=True)
class StoreRaceRecord:
    """Save how a job's candidates ranked on a kind of CPU core. A failed write is not retried."""

    key: JobKey
    core: str
    record: RaceRecord


@dataclass(frozen=True, slots=True)
class ReadPools:
    """Read the stored descriptions of `pools`, then call `Core.on_stored_pools_read`."""

    pools: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class PublishStatus:
    """Publish a job's status, or send it to the queue `reply`. Delivery is best effort."""

    event: JobChanged
    reply: Reply | None = None


@dataclass(frozen=True, slots=True)
class SendAnswer:
    """Send the answer to a client's query to the queue `reply`. Delivery is best effort."""

    reply: Reply
    body: bytes


@dataclass(frozen=True, slots=True)
class SaveFinalRecord:
    """Store the record of a finished job, publish the record that is stored, then call
    `Core.on_finished`.

    `log` is a log that the record refers to and that is not in the store yet. `received` tells
    this try of the job from a later one. The published event carries `correlation_id`.
    """

    key: JobKey
    event: JobEnded
    replies: tuple[Reply, ...]
    log: bytes | None = None
    outdated: Outdated = lambda _: False
    received: float | None = None
    correlation_id: str | None = None


PlanningRead = ReadOrderFacts | ReadOutcomes | ReadBoardTimes
Effect = (
    Ack
    | DeadLetter
    | Requeue
    | SaveCancellation
    | Refuse
    | ReplyBusy
    | ReadJobRecord
    | StoreFiles
    | PlanningRead
    | SendTask
    | WakePool
    | KillTask
    | PurgePool
    | PollWorkers
    | StorePool
    | StoreRaceRecord
    | ReadPools
    | PublishStatus
    | SendAnswer
    | SaveFinalRecord
)
