"""Holds back tasks that may have crashed their workers, until it is clear whether they did.

A guilty task is *quarantined*: it fails, and is not sent again. `scheduler.dispatch.worker_deaths`
has the rules. An *action* is the piece of work that a task carries. Its `begun` and `died` hold the
last report of each worker that has begun it or has died on it. Its `suspicions` count how often a
worker has returned it untried.
"""

from __future__ import annotations

import math
from collections.abc import Collection

from tinymlaas.contract.job.pool_messages import TaskEnd, TaskStanding, TaskStatus, WorkerStanding
from tinymlaas.scheduler.dispatch.pools import Pool
from tinymlaas.scheduler.dispatch.task_state import Action
from tinymlaas.scheduler.dispatch.worker_deaths import (
    Death,
    RecentDeaths,
    can_blame,
    explain,
    has_begun,
    heartbeat_to_progress,
    is_guilty,
)

# These two are multiples of the time after which a silent worker counts as gone.
_MAX_HOLD_FACTOR = 20.0  # the longest that a task is held
_WATCH = 2.0  # heartbeats must arrive for so long; deaths in its first half are known at its end
_LATE_SECONDS = 1.0  # a message may arrive this late, after later ones from other queues


def is_returned_after_another_worker(action: Action, end: TaskEnd) -> bool:
    """Return whether a worker that lacks a service or a version returns what another one had begun.

    That one may have died. A new task would start the count of deliveries again, so that a task
    which kills every worker that can do it would never become suspect.
    """
    earlier_reports = (report for worker, report in action.begun.items() if worker != end.worker)
    lacks_service = end.status is TaskStatus.RETRY and end.waits_for is not None
    is_returned = lacks_service or end.status is TaskStatus.STALE
    return is_returned and any(map(has_begun, earlier_reports))


class SuspectTasks:
    """The tasks suspected of crashing workers, each held until those could send a heartbeat.

    Quarantine cannot be undone. So a task is quarantined only after heartbeats were received for a
    while, and after it is clear whether other silent workers are dead too.
    """

    def __init__(self, seconds: float) -> None:
        """Start with no suspect tasks. A worker counts as dead after `seconds` of silence."""
        self._seconds = seconds
        self._deaths = RecentDeaths()
        self._held: dict[str, Action] = {}
        self._sent_again: dict[str, Action] = {}  # tasks sent again although workers have died
        self._last_heartbeat = -math.inf  # time of the last heartbeat of any worker
        self._listening_since = 0.0  # since when heartbeats come without a gap

    def on_heartbeat(self, heartbeat: WorkerStanding, now: float) -> None:
        """Record that a worker is alive, so no task has killed it."""
        worker = heartbeat.worker
        if now - self._last_heartbeat > self._seconds:
            self._listening_since = now
        self._last_heartbeat = now
        self._deaths.retract_death(worker)
        for action in self._sent_again.values():
            action.died.pop(worker, None)
        for action in self._held.values():
            if worker not in action.begun or now - action.suspected_at <= _LATE_SECONDS:
                continue
            if heartbeat.action == action.item.digest:
                # It keeps its place, by which `TaskCopies` knows who began first.
                action.begun[worker] = heartbeat_to_progress(heartbeat)
            else:
                del action.begun[worker]

    def on_worker_stopped(self, worker: str) -> None:
        """Record that a worker has stopped properly, so its silence does not mean death."""
        for action in self._held.values():
            action.begun.pop(worker, None)

    def on_worker_died(self, worker: str, action: str | None, now: float) -> None:
        """Record that a worker has fallen silent while it did `action`, or while it was idle."""
        self._deaths.add(Death(worker, action, now))

    def add(self, action: Action, now: float) -> None:
        """Hold back a task that a worker returned unstarted because it was redelivered
        too often.
        """
        action.suspect(now)
        self._held[action.item.digest] = action

    def forget(self, digest: str) -> None:
        """Stop tracking a work item that was suspected of crashing workers."""
        self._held.pop(digest, None)
        self._sent_again.pop(digest, None)

    def ready_for_decision(self, pools: Collection[Pool]) -> list[Action]:
        """Return the tasks suspected of crashing workers that have been held long enough to decide.

        Time counts only while heartbeats arrive: otherwise it may be this scheduler that is cut
        off.
        """
        now = self._last_heartbeat
        no_heartbeat_overdue = not any(pool.workers.has_overdue_heartbeat(now) for pool in pools)
        pools_by_name = {pool.name: pool for pool in pools}
        due_actions = []
        for action in self._held.values():
            seconds_past_hold = now - action.suspected_at - self._hold_seconds(action)
            if seconds_past_hold <= 0.0:
                continue
            harmless = not can_blame(
                self._dead_workers_reports(action, pools_by_name[action.item.pool])
            )
            # If too few have died to blame the task, it is released at once. Otherwise wait until
            # it is known which other workers are dead, but not for ever.
            watched = now - self._listening_since >= _WATCH * self._seconds
            if harmless or (
                watched and (no_heartbeat_overdue or seconds_past_hold > _WATCH * self._seconds)
            ):
                due_actions.append(action)
        return due_actions

    def _hold_seconds(self, action: Action) -> float:
        """Return how long to hold a task. Once a worker has died, each suspicion doubles that."""
        times = 2.0 ** (action.suspicions - 1) if action.died else 1.0
        return self._seconds * min(times, _MAX_HOLD_FACTOR)

    def _dead_workers_reports(self, action: Action, pool: Pool) -> dict[str, TaskStanding]:
        """Return the last report of each worker that died while it did `action`.

        A worker is dead if it was working on the action and has sent no heartbeat since the task
        was returned.
        """
        since = action.suspected_at + _LATE_SECONDS
        return action.died | {
            worker: progress
            for worker, progress in action.begun.items()
            if (pool.workers.last_heartbeat_time(worker) or 0.0) <= since and has_begun(progress)
        }

    def quarantine_if_guilty(self, action: Action, pool: Pool, now: float) -> TaskEnd | None:
        """Quarantine a task that crashes its workers and return that result, or None to
        resend it.
        """
        action.died = self._dead_workers_reports(action, pool)
        for suspect in self._held.values():
            self._deaths.attribute_to_action(suspect.item.digest, {*suspect.begun, *suspect.died})
        other_causes = self._deaths.count_other_causes(action.item.digest, self._held, now)
        action.begun = {}
        self.forget(action.item.digest)
        if not is_guilty(len(action.died), action.suspicions, other_causes):
            if action.died:
                self._sent_again[action.item.digest] = action
            return None
        self._deaths.forget_caused_by(action.item.digest)
        return TaskEnd(
            task_id=action.task_id,
            action=action.item.digest,
            pool=action.item.pool,
            # The end is reported in the name of the last worker that died.
            worker=[*action.died][-1] if action.died else "unknown",
            status=TaskStatus.QUARANTINED,
            reasons=(explain(action.died.values(), action.deliveries, other_causes),),
        )
