"""Defines the evaluation of a module: its accuracy and errors, compared with the original model."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.models.head_description import StatedHeads
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.text import fold_name

EVERY_OUTPUT = "*"
"""Stands for all outputs where a user states meanings by the outputs' names."""


class Meaning(StrEnum):
    """What an output of a model is.

    probabilities: one for each class, which add up to 1. logits: one number for each class, of
    which the largest wins; a single one means class 1 above 0.
    class: the number of a class. score: one or more independent scores; a
    single one means class 1 from 0.5 up. values: quantities, each of which may have its own unit.
    boxes: a detector's coordinates and scores in one tensor. reconstruction: an autoencoder's copy
    of the first input, whose error is an anomaly score.

    Three more can only be stated, and an evaluation reports them as its output's `task`.
    multi-label: independent scores or logits. heatmap: a map whose peaks are objects. embedding: a
    vector whose direction counts.
    """

    PROBABILITIES = "probabilities"
    LOGITS = "logits"
    CLASS = "class"
    SCORE = "score"
    VALUES = "values"
    BOXES = "boxes"
    RECONSTRUCTION = "reconstruction"
    MULTI_LABEL = "multi-label"
    HEATMAP = "heatmap"
    EMBEDDING = "embedding"

    @property
    def of_numbers(self) -> Meaning:
        """What the numbers are, whatever their task. Devices know only this."""
        if self in (Meaning.MULTI_LABEL, Meaning.HEATMAP):
            return Meaning.SCORE
        return Meaning.VALUES if self is Meaning.EMBEDDING else self


class TaskName(StrEnum):
    """What an output is for. Forecasts are regressions; peaks are objects in a heat map or grid."""

    BINARY = "binary"
    MULTI_CLASS = "multi-class"
    MULTI_LABEL = "multi-label"
    REGRESSION = "regression"
    SEGMENTATION = "segmentation"
    DETECTION = "detection"
    PEAKS = "peaks"
    EMBEDDING = "embedding"
    ANOMALY = "anomaly"


class OutputMeaning(Model):
    """What a model output represents, such as logits; inferred unless the user `stated` it.

    Its `task` decides the metrics; old records lack it. It is `unclear` if nothing but the
    values suggests it. `axis` is that of the classes or channels of a map, where the samples are
    axis 0 and axes of length 1 are left out. `layout_doubt` says why a detector's metrics may read
    its outputs wrongly. With `split_by_labels`, the samples have shown where one linear output
    splits two classes, which the model leaves open.
    """

    output: str
    meaning: Meaning
    stated: bool = False
    task: TaskName | None = omittable(None)
    unclear: bool = omittable(False)
    axis: int | None = omittable(None)
    layout_doubt: str = omittable("")
    split_by_labels: bool = omittable(False)


class MetricName(StrEnum):
    """What a metric measures. All but mae, false-accepts and delay are shares: 0.01 is 1%.

    accuracy: the samples whose class is their label. disagreement: the samples that the original
    and the module put into different classes. recall: of the samples of one class, those that get
    it. precision: of the samples that get one class, those that have it. error: the RMS difference
    from the original, divided by the range of the original's values. auc: the area under the ROC
    curve. false-alarms: the normal samples whose anomaly score is above the threshold.

    These are means over classes or values, which are their parts. f1: the harmonic mean of recall
    and precision. iou: the intersection over the union of masks. map: COCO's mean average precision
    of boxes, at IoUs from 0.5 to 0.95. r2: the explained share of the true values' variance.
    mae: the mean absolute error, in the values' own unit. cosine: of the angle between the
    original's embedding and the module's.

    Only `tinymlaas detect` measures these three. misses: the events without a hit. false-accepts:
    the wrong hits per hour; its samples are the seconds of background, and its interval is an upper
    bound. delay: the median of the seconds from an event's start to its hit.
    """

    ACCURACY = "accuracy"
    DISAGREEMENT = "disagreement"
    RECALL = "recall"
    PRECISION = "precision"
    ERROR = "error"
    AUC = "auc"
    FALSE_ALARMS = "false-alarms"
    MISSES = "misses"
    FALSE_ACCEPTS = "false-accepts"
    DELAY = "delay"
    F1 = "f1"
    IOU = "iou"
    MAP = "map"
    R2 = "r2"
    MAE = "mae"
    COSINE = "cosine"

    @property
    def title_text(self) -> str:
        """The metric's name in a sentence."""
        return _TITLES.get(self.value, self.value)

    @property
    def of_task(self) -> bool:
        """Whether an evaluation lists the metric under `task_metrics`."""
        return self in _TASK_METRICS

    @property
    def of_events(self) -> bool:
        """Whether the metric is measured on an event detector's hits, and not on samples."""
        return self in (MetricName.MISSES, MetricName.FALSE_ACCEPTS, MetricName.DELAY)

    @property
    def higher_is_better(self) -> bool:
        """Whether higher values of the metric are better, so that a limit is a minimum."""
        return (self.of_task and self is not MetricName.MAE) or self in (
            MetricName.ACCURACY,
            MetricName.RECALL,
            MetricName.PRECISION,
            MetricName.AUC,
        )


_TITLES = {
    **{"auc": "AUC", "false-alarms": "rate of false alarms", "misses": "share of misses"},
    **{"false-accepts": "rate of false accepts", "delay": "median delay", "f1": "F1 score"},
    **{"iou": "IoU", "map": "mAP", "r2": "R²", "mae": "MAE", "cosine": "cosine similarity"},
}
_TASK_METRICS = frozenset(map(MetricName, ("f1", "iou", "map", "r2", "mae", "cosine")))
SAMPLE_METRICS = tuple(
    name for name in MetricName if not name.of_events and name is not MetricName.MAE
)
"""The metrics that a job can limit."""


class Interval(Model):
    """A measured `value` with its 95% confidence interval."""

    value: float
    low: float
    high: float


class Metric(Model):
    """One quality metric, such as accuracy, of a model `output` or of a `part` such as a class.

    `samples` is the number of samples that it rests on; for a recall, those of the class. `loss` is
    how much worse the `module` is than the `original`, and is None if there is no original.
    `original` is None where the original is itself the yardstick: for an error, for a disagreement,
    and for recall and precision without labels. `number` is that of a class that has a name.

    Only an error has the next three fields. `range` is the original's maximum minus its minimum,
    in the value's own unit. `largest` is the largest difference, divided by that range. `noise` is
    the RMS difference divided by the original's standard deviation; a constant has at least 1.

    Only false alarms have a `threshold`: the anomaly score above which an alarm is raised. Without
    a `loss`, it is the one in the module's header, if that has one.
    """

    # Which metric it is.
    name: MetricName
    # The name of the output that is measured.
    output: str
    # The class or value that is measured; None for the whole output.
    part: str | None = None
    # The number of a class that has a name.
    number: int | None = None
    # The samples that the figures rest on.
    samples: int
    # The original model's figure; None if it is itself the yardstick.
    original: Interval | None = None
    # The module's figure.
    module: Interval
    # How much worse the module is; None if there is no original.
    loss: Interval | None = None
    # For an error: the original's maximum minus its minimum, in the value's unit.
    range: float | None = None
    # For an error: the largest difference, divided by `range`.
    largest: float | None = None
    # For an error: the RMS difference, divided by the original's standard deviation.
    noise: Interval | None = None
    # For false alarms: the anomaly score above which an alarm is raised.
    threshold: float | None = None

    def answers_to(self, part: str) -> bool:
        """Return whether `part` is the number or name (in any case) of this metric's class."""
        names = (name for name in (self.part, self.number) if name is not None)
        return fold_name(part) in (fold_name(str(name)) for name in names)


class Evaluation(Model):
    """A module's quality metrics on `samples` samples, and the assumed meaning of each output.

    If they are not `labelled`, the original's answers stand in for labels. Of an output with many
    classes or values only the worst have their metrics here; `omitted` counts the other metrics.

    `task_metrics` are those of a particular task, such as detection, kept apart from `metrics`.

    `with_state` says that the quantiser has played the samples in order, each model with its own
    state fed back. `left_out` is what the user gave, and the metrics do not cover.
    """

    samples: int
    labelled: bool
    outputs: tuple[OutputMeaning, ...]
    metrics: tuple[Metric, ...]
    omitted: int = 0
    task_metrics: tuple[Metric, ...] = omittable(())
    with_state: bool = omittable(False)
    left_out: LeftOut | None = omittable(None)

    @property
    def all_metrics(self) -> tuple[Metric, ...]:
        """The metrics of both lists, those of the tasks first."""
        return (*self.task_metrics, *self.metrics)

    def with_metrics(self, metrics: Sequence[Metric]) -> Evaluation:
        """Return a copy that has these `metrics`, each in the list that it belongs to."""
        lists = {
            "metrics": tuple(metric for metric in metrics if not metric.name.of_task),
            "task_metrics": tuple(metric for metric in metrics if metric.name.of_task),
        }
        return self.model_copy(update=lists)


class MetricLimit(Model):
    """A user's limit on a quality metric of a module: a minimum or a maximum, as it implies.

    `part` is the name or number of a class or a value. Without it, the limit holds for all parts.
    """

    name: MetricName
    part: Annotated[str, Field(min_length=1, max_length=256)] | None = None
    bound: Annotated[float, Field(ge=0, le=1, allow_inf_nan=False)]

    @property
    def subject(self) -> str:
        """The metric and its part as ``--limit`` takes them, such as ``recall:fault``."""
        return self.name.value if self.part is None else f"{self.name}:{self.part}"


Meanings = Annotated[
    dict[Annotated[str, Field(min_length=1, max_length=200)], Meaning], Field(max_length=100)
]
"""The meanings that a user has stated, by the name of an output or for `EVERY_OUTPUT`."""
MetricLimits = Annotated[tuple[MetricLimit, ...], Field(max_length=100)]


class Criteria(Model):
    """The user's settings for evaluating a model, named after the options that set them.

    With `accept_loss`, a model that has lost quality in quantisation is neither repaired nor
    rejected.
    """

    meanings: Meanings = {}
    limits: MetricLimits = ()
    accept_loss: bool = False
    heads: StatedHeads | None = omittable(None)

    def stated(self) -> Criteria | None:
        """Return these evaluation criteria, or None if all have their default values."""
        return self if self.meanings or self.limits or self.accept_loss or self.heads else None

    def need_labels(self, *, compared: bool) -> bool:
        """Return whether any of the user's metric limits needs labelled samples.

        If the module is `compared` with an original model, that model's answers replace the labels,
        except for accuracy, AUC and R².
        """
        by_labels = (MetricName.ACCURACY, MetricName.AUC, MetricName.R2)
        by_original = (MetricName.DISAGREEMENT, MetricName.ERROR, MetricName.COSINE)
        return any(
            limit.name in by_labels or not (compared or limit.name in by_original)
            for limit in self.limits
        )

    def facts(self) -> dict[str, str]:
        """Return the entries that these criteria add to a result's cache key; none for defaults."""
        return {"criteria": self.model_dump_json()} if self.stated() else {}
