"""A simulated farm whose workers have two versions."""

from __future__ import annotations

from typing import Any

from tests.support.scheduler.world import Worker, World
from tinymlaas.contract.job.pool_messages import TaskStatus

NEW = "service-2"


class Updating(World):
    """Workers refuse tasks of another version, and send a heartbeat before and after each task.

    Idle workers get tasks in turn (rabbitmq.com/tutorials/tutorial-two-python, "Round-robin
    dispatching").
    """

    refusals = 0
    deaf = ""  # a worker that sends heartbeats but takes no task

    def dispatch(self) -> None:
        for worker in [*self.workers]:
            queue = self.queues.get(worker.pool)
            if worker.task is None and queue and worker.name != self.deaf:
                self.workers.remove(worker)
                self.workers.append(worker)
                worker.task, worker.deliveries = queue.popleft()[0], 1
                self._hello(worker)
                self._start(worker)

    def _start(self, worker: Worker) -> None:
        assert worker.task is not None
        if worker.task.service == worker.service:
            super()._start(worker)
            return
        self.refusals += 1
        life = worker.life
        self.at(self.now + 0.02, lambda: worker.life == life and self.end(worker, TaskStatus.STALE))

    def end(self, worker: Worker, status: TaskStatus, **facts: Any) -> None:
        super().end(worker, status, **facts)
        self._hello(worker)
