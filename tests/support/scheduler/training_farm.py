"""A simulated farm whose workers train models."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from tests.support.scheduler.world import Worker, World
from tinymlaas.contract.job.pool_messages import PoolTask, TaskStatus
from tinymlaas.contract.job.training import TrainedModel, TrainingOutcome
from tinymlaas.contract.module.training_report import TrainingReport

COUNTS = dict.fromkeys(("training_windows", "training_groups", "test_windows", "test_groups"), 9)
TRAINED = TrainedModel(
    model="a" * 64,
    filename="trained.tflite",
    samples="b" * 64,
    meaning="probabilities",
    report=TrainingReport(candidates=(), learnt=True, classes=("up", "down"), **COUNTS),
    notes=("a note of the search",),
)


def trains(task: PoolTask | None) -> bool:
    return task is not None and getattr(task.work, "training", None) is not None


@dataclass
class TrainingFarm(World):
    """Its workers end a training with `answer`, after ten minutes."""

    answer: dict[str, Any] | None = None
    inspected: bool = False

    def __post_init__(self) -> None:
        self.seconds_of = lambda task: 600.0 if trains(task) else 1.0
        super().__post_init__()
        self.beats(3000, every=2)

    def _done(self, worker: Worker) -> None:
        if not trains(worker.task):
            return super()._done(worker)
        answer = self.answer or {"training": TrainingOutcome(trained=TRAINED)}
        return self.end(worker, TaskStatus.DONE, **answer)
