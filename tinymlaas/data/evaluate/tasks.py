"""Has one record for each kind of task: its metric, and what loss in it is damage.

It needs no NumPy, so that the scheduler can read it. `meanings` recognises a task, and `evaluation`
measures it. A loss is how much worse the compiled module is than the original model, as a fraction:
0.02 is two percentage points. A part is one class or one predicted value.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple

from tinymlaas.contract.models.evaluation import Metric, MetricName, TaskName


class Damage(NamedTuple):
    """The losses in a metric that count as damage: of its `mean`, and of one `part` of it."""

    mean: float
    part: float = float("inf")


class DeviceCheck(Enum):
    """What counts when a device compares a new module with the former one on the same inputs.

    CLASSES: which class wins. VALUES: each number, in units of its spread. SCORES and
    ANOMALY_SCORE: the same, but retraining may move them by a part of their level, and small
    scores mean nothing. RANGE: only their size, since the numbers do not correspond one by one.
    """

    CLASSES = auto()
    VALUES = auto()
    SCORES = auto()
    ANOMALY_SCORE = auto()
    RANGE = auto()


class Task(NamedTuple):
    """A kind of task.

    Attributes:
        described: What its output is, for users; ``{}`` stands for what its numbers are.
        metric: The figure that its field reports, and whose loss ``--max-loss`` limits.
        with_truth: Damage in that metric, measured against the truth.
        without_truth: Damage if the original's answers stand in for the truth. It is larger,
            since a changed answer is as often better as worse.
        on_device: How a rollout compares it with the former module's output.
    """

    described: str
    metric: MetricName
    with_truth: Damage
    without_truth: Damage | None = None
    on_device: DeviceCheck = DeviceCheck.SCORES


TASKS: Mapping[TaskName, Task] = {
    TaskName.BINARY: Task("{}", MetricName.ACCURACY, Damage(0.02), on_device=DeviceCheck.CLASSES),
    TaskName.MULTI_CLASS: Task(
        "{}", MetricName.ACCURACY, Damage(0.02), on_device=DeviceCheck.CLASSES
    ),
    TaskName.MULTI_LABEL: Task(
        "a score for each label", MetricName.F1, Damage(0.03, 0.15), Damage(0.10, 0.20)
    ),
    TaskName.REGRESSION: Task(
        "{}", MetricName.R2, Damage(0.02, 0.05), on_device=DeviceCheck.VALUES
    ),
    TaskName.SEGMENTATION: Task(
        "{} at each position", MetricName.IOU, Damage(0.03, 0.10), Damage(0.15, 0.25)
    ),
    TaskName.DETECTION: Task(
        "{}", MetricName.MAP, Damage(0.03, 0.10), Damage(0.12, 0.25), DeviceCheck.RANGE
    ),
    TaskName.PEAKS: Task(
        "a map whose peaks are objects", MetricName.F1, Damage(0.03, 0.15), Damage(0.10, 0.20)
    ),
    TaskName.EMBEDDING: Task(
        "an embedding", MetricName.COSINE, Damage(0.02), Damage(0.02), DeviceCheck.VALUES
    ),
    TaskName.ANOMALY: Task("{}", MetricName.AUC, Damage(0.05), on_device=DeviceCheck.ANOMALY_SCORE),
}
_BY_METRIC = {task.metric: task for task in TASKS.values()}
CLASS_DAMAGE = 0.20
"""The loss in the recall or the precision of one class that counts as damage."""
# Metrics that several tasks have beside their own.
_OTHER_DAMAGE = {
    MetricName.DISAGREEMENT: 0.10,
    MetricName.RECALL: CLASS_DAMAGE,
    MetricName.PRECISION: CLASS_DAMAGE,
    MetricName.FALSE_ALARMS: 0.10,
}


def damage_threshold(metric: Metric, *, with_truth: bool = False) -> float:
    """Return the loss above which `metric` shows damage; infinite if its loss never does."""
    if (task := _BY_METRIC.get(metric.name)) is None:
        return _OTHER_DAMAGE.get(metric.name, float("inf"))
    damage = task.with_truth
    # The original has a figure of its own only if the samples have a truth.
    if not (with_truth or metric.original):
        damage = task.without_truth or damage
    return damage.mean if metric.part is None else damage.part
