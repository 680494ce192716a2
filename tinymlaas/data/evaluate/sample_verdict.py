"""Judges a new module against the former one by their outputs on the user's samples.

Labels say which is better, and which of their differences devices should therefore expect.
Without labels, the two can only be found to differ.

The former module takes the role of the evaluation's *original*. A metric with an `original` value
scores both modules against labels, and one without compares them with each other. A `loss` is how
much worse the new module is, with a confidence interval from `low` to `high`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.contract.fleets.field import LIMITS, ExpectedChange, Moments, Signal
from tinymlaas.contract.models.evaluation import (
    Evaluation,
    Meaning,
    Metric,
    MetricName,
    OutputMeaning,
    TaskName,
)
from tinymlaas.contract.module.retraining_comparison import FormerComparison
from tinymlaas.data.evaluate.anomalies import anomaly_scores
from tinymlaas.data.evaluate.classes import predicted_classes
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.limits import main_metrics
from tinymlaas.data.evaluate.meanings import Array, Context, infer_meanings, squeeze_inner
from tinymlaas.data.evaluate.tasks import TASKS, DeviceCheck, damage_threshold
from tinymlaas.data.evaluate.text import describe_metric, format_change, format_value

# Without labels, a retrained model may differ by this multiple of a metric's `damage_threshold`.
_RETRAINING_FACTOR = 2.5
_MAX_SCORE_NOISE = 2.0  # in units of the former scores' spread
# Devices count classes modulo 16, and sum element n of an output in row n modulo 4.
_BINS = 16
_ROWS = 4
_MIN_OF_A_CLASS = 8  # samples that show whether a module finds a class
# A former model that knew more of the data has led by up to this share, though it was no better.
_MAX_HEAD_START = 0.2


@dataclass(frozen=True)
class SampleVerdict:
    """The result of running the new and the former module on the user's samples.

    `figures`, `worse` and `differs` are texts for the user; the last two are empty if they do not
    apply. `expected` is the change that devices should see, or None without labels.
    `least_loss` is the low end of the lost accuracy, or of the share of events no longer found.
    """

    figures: str
    worse: str = ""
    differs: str = ""
    expected: ExpectedChange | None = None
    least_loss: float = 0.0

    def to_comparison(
        self, basis: str, *, accepts_worse: bool, has_head_start: bool = False
    ) -> FormerComparison:
        """Return what the user is told of this verdict; `basis` says what it was reached on.

        `has_head_start` says that the former model knew more of the data, which excuses some loss.
        """
        return FormerComparison(
            basis=basis,
            figures="; ".join(filter(None, dict.fromkeys((self.figures, self.worse)))),
            is_worse=bool(self.worse),
            is_accepted=accepts_worse and bool(self.worse),
            may_favour_former=has_head_start and self.least_loss <= _MAX_HEAD_START,
        )


def judge_samples(
    before: Sequence[Array],
    after: Sequence[Array],
    context: Context,
    new_indices: Sequence[int] | None = None,
    *,
    accepts_worse: bool = False,
) -> SampleVerdict:
    """Decide whether the new module's outputs (`after`) are worse than or differ from `before`.

    Each array has the samples along its first axis. With labels, the verdict also predicts the
    change that devices will see, which includes new mistakes only with `accepts_worse`. If the
    classes differ, `new_indices` has the new index of each former class.
    """
    former = list(before)
    new = list(after)
    if new_indices is not None:
        width = max(after[0][0].size, max(new_indices) + 1)
        former[0] = move_classes(before[0], new_indices, width)
        new[0] = move_classes(after[0], range(after[0][0].size), width)
    evaluation = evaluate(former, new, context, meanings=infer_meanings(former, context))
    main = _list_main_metrics(evaluation)
    expected = None
    # Devices compare only the first output, so only its labels predict what they will see.
    if main and context.labelled_output == 0:
        expected = ExpectedChange()
        output = evaluation.outputs[0]
        loss = main[0].loss
        if output.task in (TaskName.BINARY, TaskName.MULTI_CLASS) and context.labels is not None:
            former_answers, renumbered_answers, new_answers = (
                _classes_of(outputs[0], output) for outputs in (before, former, new)
            )
            if not accepts_worse:  # a new mistake is not expected, so keep each right answer
                new_answers = np.where(
                    renumbered_answers == context.labels.ravel(), renumbered_answers, new_answers
                )
            expected = _expect_classes(former_answers, new_answers, context.labels.ravel())
        is_alike = (
            output.task is TaskName.REGRESSION and loss and loss.value < damage_threshold(main[0])
        )
        is_intended = _is_better(main) or is_alike or accepts_worse
        if is_intended and before[0].shape == after[0].shape:
            values = _measure_values(before[0], after[0], output, context.signal)
            expected = expected.model_copy(update={"values": values})
    return replace(judge_evaluation(evaluation), expected=expected)


def judge_evaluation(evaluation: Evaluation) -> SampleVerdict:
    """Decide whether an evaluation's module is worse than its original, or differs from it."""
    metrics = evaluation.all_metrics
    main = _list_main_metrics(evaluation)
    worse = [metric for metric in metrics if metric.original and _is_worse(metric, metrics)]
    differs = [
        metric
        for metric in metrics
        if not (metric.original or (_is_better(main) and metric.output == main[0].output))
        and _differs(metric, evaluation)
    ]
    accuracy_losses = [
        metric.loss.low for metric in main if metric.loss and metric.name is MetricName.ACCURACY
    ]
    headline_metrics = main or differs or main_metrics(evaluation) or metrics
    return SampleVerdict(
        _describe(headline_metrics[0], evaluation)
        if headline_metrics
        else "there is nothing to measure",
        _describe(worse[0], evaluation) if worse else "",
        _describe(differs[0], evaluation) if differs else "",
        least_loss=max(accuracy_losses, default=0.0),
    )


def _list_main_metrics(evaluation: Evaluation) -> list[Metric]:
    """Return the tasks' own metrics that score both modules against labels."""
    main = [metric for metric in main_metrics(evaluation) if metric.original]
    return main or [
        metric
        for metric in evaluation.all_metrics
        if metric.name is MetricName.AUC and metric.original
    ]


def _is_better(main: Sequence[Metric]) -> bool:
    return any(metric.loss and metric.loss.high < 0 for metric in main)


def match_classes(former: Sequence[str], new: Sequence[str]) -> list[int]:
    """Return each former class's index among the `new` names, ignoring case.

    Classes that no longer exist get indices after the last new class.
    """
    numbers = {name.casefold(): index for index, name in reversed(list(enumerate(new)))}
    lost = iter(range(len(new), len(new) + len(former)))
    return [numbers[n] if (n := name.casefold()) in numbers else next(lost) for name in former]


def place_classes(former: Sequence[str], new: Sequence[str]) -> list[int]:
    """Return each former class's index among the `new` ones, like `match_classes`.

    A class whose name has changed keeps its index, unless another has taken that.
    """
    by_name = match_classes(former, new)
    if all(index >= len(new) for index in by_name):
        return list(range(len(former)))
    return [
        index if new_index >= len(new) > index and index not in by_name else new_index
        for index, new_index in enumerate(by_name)
    ]


def move_classes(scores: Array, new_indices: Sequence[int], width: int) -> Array:
    """Rearrange class `scores` into `width` columns, moving column i to column `new_indices[i]`.

    The other columns are filled with a value that is no higher than any score.
    """
    moved = np.full((len(scores), width), 2 * min(scores.min(), 0.0), scores.dtype)
    moved[:, list(new_indices)] = scores.reshape(len(scores), -1)
    return moved


def _classes_of(values: Array, output: OutputMeaning) -> Array:
    return predicted_classes(squeeze_inner(values), output.meaning)[:, 0]


def _describe(metric: Metric, evaluation: Evaluation) -> str:
    if metric.original is None:
        return format_change(metric, evaluation)
    now, was = (
        format_value(metric.name, interval.value) for interval in (metric.module, metric.original)
    )
    return f"{describe_metric(metric, evaluation)} is {now}, and was {was}"


def _is_worse(metric: Metric, metrics: Sequence[Metric]) -> bool:
    """Return whether a metric has fallen too far, even at the best end of its confidence interval.

    A class may trade recall for precision, or the reverse, as long as its F1 score does not fall.
    """
    if metric.loss is None or metric.loss.low <= damage_threshold(metric):
        return False
    kinds = (MetricName.RECALL, MetricName.PRECISION)
    both = [
        m for m in metrics if (m.output, m.part) == (metric.output, metric.part) and m.name in kinds
    ]
    if len(both) != len(kinds):
        return True
    was = _harmonic_mean(
        *(class_metric.original.value if class_metric.original else 0.0 for class_metric in both)
    )
    return _harmonic_mean(*(class_metric.module.value for class_metric in both)) < was


def _harmonic_mean(first: float, other: float) -> float:
    return 2 * first * other / (first + other) if first + other else 0.0


def _differs(metric: Metric, evaluation: Evaluation) -> bool:
    """Return whether `metric` shows the two modules to differ by more than retraining explains.

    The low end of its confidence interval decides.
    """
    output = next(
        candidate for candidate in evaluation.outputs if candidate.output == metric.output
    )
    if metric.loss and metric.loss.low > _RETRAINING_FACTOR * damage_threshold(metric):
        return True
    if metric.noise is None or output.task is None or output.meaning is Meaning.LOGITS:
        return False
    if TASKS[output.task].on_device is not DeviceCheck.VALUES or output.unclear:
        return metric.noise.low > _MAX_SCORE_NOISE
    return not evaluation.labelled and metric.noise.low > LIMITS[Signal.VALUES]


def _expect_classes(former_answers: Array, new_answers: Array, labels: Array) -> ExpectedChange:
    """Predict which shares of the devices' answers an update will change, overall and by class.

    The arguments have each sample's class: by the former module, by the new one, and in truth.
    """
    # Two confusion matrices (true class, answer): of the former module, and of the new one.
    counts = np.zeros((2, _BINS, _BINS))
    for table, answers in zip(counts, (former_answers, new_answers), strict=True):
        np.add.at(table, (labels % _BINS, answers % _BINS), 1)
    # Dividing by each true class's number of samples puts the recalls on the diagonals.
    samples = counts[0].sum(1)
    former, new = counts / np.maximum(samples, 1)[:, None]
    new_recall = new.diagonal()
    recall_ratios = np.where(new_recall > 0, former.diagonal() / np.maximum(new_recall, 1e-9), 1)
    # A count of false alarms is uncertain, so a class that the new module is shown to find may lose
    # two standard errors more, and one that is too rare to be among the samples.
    removed_answers = (counts[0] - counts[1]).clip(0).sum(0)
    uncertainty = (1 + 2 * np.sqrt(removed_answers)) / np.maximum(len(labels) - samples, 1)
    uncertainty *= samples * new_recall >= _MIN_OF_A_CLASS
    return ExpectedChange(
        changed=float((former_answers != new_answers).mean()),
        known=recall_ratios.clip(0, 1).round(6).tolist(),
        dropped=((former - new).max(0).clip(0) + uncertainty).clip(0, 1).round(6).tolist(),
    )


def _measure_values(
    before: Array, after: Array, output: OutputMeaning, signal: Array | None
) -> tuple[Moments, ...]:
    """Return the means, variances and mean squared difference of two modules' outputs.

    They are computed as a device computes them. For an autoencoder, reconstruction errors are used.
    """
    if output.meaning is Meaning.RECONSTRUCTION and signal is not None:
        before, after = (
            anomaly_scores(outputs, signal) * signal[0].size for outputs in (before, after)
        )
    before, after = (outputs.reshape(len(outputs), -1).astype(float) for outputs in (before, after))
    rows = (
        (before[:, row::_ROWS], after[:, row::_ROWS]) for row in range(min(before.shape[1], _ROWS))
    )
    return tuple(
        Moments(*map(float, (a.mean(), a.var(), b.mean(), b.var(), ((b - a) ** 2).mean())))
        for a, b in rows
    )
