"""Notices a task that runs twice, and stops one of its copies.

If a busy worker's connection closes, RabbitMQ gives the same task to another worker. A task that
was taken for lost, and sent again under a new id, may turn up too.
"""

from __future__ import annotations

from collections import OrderedDict

from tinymlaas.contract.job.pool_messages import TaskEnd, make_copy_id
from tinymlaas.scheduler.dispatch.messages import kill_message
from tinymlaas.scheduler.dispatch.pools import LiveWorker, Pool
from tinymlaas.scheduler.dispatch.task_state import Action, TaskState
from tinymlaas.scheduler.dispatch.telemetry import Meter
from tinymlaas.scheduler.effects import Effect, KillTask

_MAX_ENDED_TASKS = 10_000


class TaskCopies:
    """Knows which workers have ended which tasks. Messages are appended to `effects`."""

    def __init__(self, effects: list[Effect], meter: Meter) -> None:
        """Start with no task."""
        self._effects = effects
        self._meter = meter
        # The names of the workers that have ended each task, by task id, the oldest first.
        self._ended_by: OrderedDict[str, set[str]] = OrderedDict()

    def on_task_end(self, end: TaskEnd) -> None:
        """Remember that a worker has ended its copy of a task."""
        self._ended_by.setdefault(end.task_id, set()).add(end.worker)
        if len(self._ended_by) > _MAX_ENDED_TASKS:
            self._ended_by.popitem(last=False)

    def has_ended(self, task_id: str) -> bool:
        """Return whether any copy of a task has ended."""
        return task_id in self._ended_by

    def is_late_report(self, task_id: str | None, worker: str) -> bool:
        """Return whether `worker` has ended the task that it reports. Ends have their own queue."""
        return worker in self._ended_by.get(task_id or "", ())

    def count_second_copy(self, pool: Pool, worker: LiveWorker) -> None:
        """Count the task of `worker` as a second copy, once."""
        if not worker.is_doubling:
            worker.is_doubling = True
            self._meter.count_doubled_task(pool.name)

    def stop_later_copies(self, pool: Pool, action: Action, heard: str, now: float) -> None:
        """Stop the other copies of `action`, if the worker just `heard` was the first to begin it.

        Only its own heartbeat shows that the first worker has not died.
        """
        workers = pool.workers.find_by_action(action.item.digest)
        if len(workers) < 2:
            return
        # `begun` lists the workers in the order in which they have begun the action.
        unblocked_workers = (
            name for name in action.begun if name in workers and not workers[name].waits_for
        )
        if next(unblocked_workers, None) != heard:
            return
        first_task_id = workers[heard].task
        if action.state is TaskState.SENT and action.task_id != first_task_id:
            action.adopt(first_task_id, now)
        for name, worker in workers.items():
            if name != heard:
                self.count_second_copy(pool, worker)
                action.begun.pop(name, None)
                # Cancelling the shared id would stop both copies. A copy id names just one worker.
                task_id = (
                    make_copy_id(first_task_id, name)
                    if worker.task == first_task_id
                    else worker.task
                )
                self._effects.append(KillTask(pool.name, kill_message(task_id, action.item.digest)))
