"""The states of one piece of work on its way to a worker, and the transitions between them."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto

from tinymlaas.contract.job.pool_messages import TaskStanding
from tinymlaas.scheduler.dispatch.worker_deaths import DEATHS, can_blame
from tinymlaas.scheduler.effects import JobKey
from tinymlaas.scheduler.jobs.job import FarmJob
from tinymlaas.scheduler.work_items import WorkItem


class TaskState(Enum):
    """Where a piece of work is. A result may come in any state, and then the work is forgotten."""

    QUEUED = auto()  # in one of the scheduler's lanes
    SENT = auto()  # in its pool's queue at the broker, or with a worker
    PAUSED = auto()  # waits before it is tried again
    SUSPECTED = auto()  # held back until it is clear whether it kills workers


@dataclass(slots=True, eq=False)
class Action:
    """One piece of work, such as building a candidate, and the jobs that wait for it.

    Each time that it is sent to its pool, that is a new task. Only its methods change `state`.

    Attributes:
        task_id: The id of the latest task.
        sent_at: When that task was sent.
        seen_at: When it was last known not to be lost.
        retry_at: When the pause ends.
        suspected_at: When the suspicion began.
        idle_since: Since when no worker has been working on it, or None.
        tries: The tasks that count against `Policy.retries`.
        killed: Whether the workers were told to give the task up.
        begun: The last report of each worker that has begun the task.
        died: The last report of each worker that died during this work.
        suspicions: How often a worker has returned it untried, after too many deliveries.
        deliveries: The deliveries of those tasks together.
        patience: How often the task is delivered before a worker returns it untried.
        unseen: How many of its tasks in a row no worker has begun.
        is_overtaken: Whether a worker has taken a message that was queued behind the task.
        misdelivered: The tasks that reached another version since its jobs last made progress.
        waits_for: The service for whose lack it is paused.
        outages: How many tries have ended for the lack of a service.
        held_once: Whether it has waited for the same build for another board.
        failed_on: The worker of each try that was repeated to reach another worker.
        failed_seconds: The time of those tries together.
    """

    item: WorkItem
    waiters: dict[JobKey, FarmJob] = field(default_factory=dict)
    state: TaskState = TaskState.QUEUED
    task_id: str = ""
    sent_at: float = 0.0
    seen_at: float = 0.0
    retry_at: float = 0.0
    suspected_at: float = 0.0
    idle_since: float | None = None
    tries: int = 0
    killed: bool = False
    begun: dict[str, TaskStanding] = field(default_factory=dict)
    died: dict[str, TaskStanding] = field(default_factory=dict)
    suspicions: int = 0
    deliveries: int = 0
    patience: int = DEATHS
    unseen: int = 0
    is_overtaken: bool = False
    misdelivered: int = 0
    waits_for: str | None = None
    outages: int = 0
    held_once: bool = False
    failed_on: tuple[str, ...] = ()
    failed_seconds: float = 0.0

    @property
    def has_task(self) -> bool:
        """Whether a task was sent whose fate is still open."""
        return self.state in (TaskState.SENT, TaskState.SUSPECTED)

    @property
    def is_crash_suspect(self) -> bool:
        """Whether so many workers have died on this work that it is probably the cause."""
        return can_blame(self.died)

    def send(self, task_id: str, now: float) -> None:
        """Go from queued to sent, as a new task."""
        self.adopt(task_id, now)
        self.tries += 1
        self.begun = {}
        self.patience = 1 if self.is_crash_suspect else DEATHS

    def adopt(self, task_id: str, now: float) -> None:
        """Go to sent, because a worker runs this work already, as after a takeover."""
        self.state = TaskState.SENT
        self.task_id = task_id
        self.sent_at = now
        self.seen_at = now
        self.is_overtaken = False

    def pause(self, retry_time: float, waits_for: str | None = None) -> None:
        """Go from sent to paused, after a try that has failed."""
        self.state = TaskState.PAUSED
        self.retry_at = retry_time
        self.waits_for = waits_for
        self.killed = False

    def suspect(self, now: float) -> None:
        """Go from sent to suspected, because the task was delivered too often."""
        if self.state is not TaskState.SUSPECTED:  # a report may be repeated, or be of a copy
            self.suspicions += 1
            self.deliveries += self.patience
        self.state = TaskState.SUSPECTED
        self.suspected_at = now

    def requeue(self) -> None:
        """Go back to queued: the task is lost or was returned, or the wait is over."""
        self.state = TaskState.QUEUED
        self.waits_for = None
        self.killed = False
