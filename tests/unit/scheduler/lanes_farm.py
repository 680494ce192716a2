"""A simulated farm with long and short tasks in the pool `prepare`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from tests.support.scheduler.compressing_farm import Farm, lossy, what
from tests.support.scheduler.world import Worker, request
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, PoolTask, TaskStatus

LONG = 600.0


def is_long(task: PoolTask | None) -> bool:
    return task is not None and what(task) == "compress"


@dataclass
class Lanes(Farm):
    """Compressing takes `LONG`, and all else a second. Workers report their tasks' times."""

    inspected: bool = False

    def __post_init__(self) -> None:
        self.seconds_of = lambda task: LONG if is_long(task) else 1.0
        super().__post_init__()
        self.beats(6000, every=2)

    def end(self, worker: Worker, status: TaskStatus, **facts: Any) -> None:
        if status is TaskStatus.DONE:
            facts["seconds"] = self.seconds_of(worker.task)
        super().end(worker, status, **facts)

    def compress(self, count: int) -> None:
        """Send jobs of the tenant `a` that need a compression each, and let them get that far."""
        for number in range(count):
            self.submit(lossy(f"long-{number}", 5000, model=f"large {number}"))
        self.run(until=self.now + 10 * count)

    def time_new_model(self, name: str = "small") -> float:
        """Return how long a new model of the tenant `b` takes."""
        began = self.now
        self.submit(request("b", name, model=name))
        while ("b", name) not in self.records:
            self.run(until=self._agenda[0][0])
        assert self.records["b", name].data.state is JobState.DONE
        return self.now - began

    def compressing(self) -> list[Worker]:
        return [worker for worker in self.workers if is_long(worker.task)]

    def add_worker(self, **facts: Any) -> Worker:
        worker = Worker(PREPARE_POOL, f"added-{next(self._order)}", **facts)
        self.workers.append(worker)
        self._hello(worker)
        self.dispatch()
        return worker


def lanes(workers: int, **more: Any) -> Lanes:
    return Lanes(pools={"cc": 1, PREPARE_POOL: workers}, **more)
