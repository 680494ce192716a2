"""Measures a classifier: accuracy or disagreement, and recall and precision for each class.

The *original* is the user's model, and the *module* is what was compiled from it. Disagreement is
the share of answers in which the two differ; it is reported if the samples have no labels.

A `Dependence` describes how the samples are correlated. Confidence intervals use its count of
*independent* samples, which is smaller than the real count and may be a fraction.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.models.evaluation import Interval, Meaning, Metric, MetricName
from tinymlaas.data.evaluate import intervals
from tinymlaas.data.evaluate.dependence import Dependence, student_t
from tinymlaas.data.evaluate.meanings import Array

NO_CLASS = np.iinfo(np.int64).min
"""The class of an output that is not a number."""
_MAX_CLASSES = 1 << 13  # beyond this, integers are hardly classes


def is_marked(values: Array, meaning: Meaning) -> Array:
    """Return which independent scores say yes: logits above 0, and others from 0.5 up."""
    return values > 0 if meaning is Meaning.LOGITS else values >= 0.5


def predicted_classes(values: Array, meaning: Meaning, axis: int = -1) -> Array:
    """Return the classes that an output gives, with the shape (samples, positions).

    Most outputs have one position; a segmentation has one for each pixel. `axis` is that of the
    classes, if the output has a score for each.
    """
    if values.dtype.kind != "f":
        classes = values.astype(np.int64)
    elif meaning is Meaning.CLASS or values.ndim == 1:
        finite = np.abs(values) < 2.0**62  # false for NaN; the rest fits int64
        numbers = np.where(finite, values, 0)
        rounded = np.rint(numbers) if meaning is Meaning.CLASS else is_marked(numbers, meaning)
        classes = np.where(finite, rounded.astype(np.int64), NO_CLASS)
    else:
        classes = np.where(np.isnan(values).any(axis=axis), NO_CLASS, values.argmax(axis=axis))
    return classes.reshape(len(values), -1)


@dataclass(frozen=True)
class TrueAndPredictedClasses:
    """The true and the predicted class of every sample, as arrays of (samples, positions).

    Without labels, `truth` is the original's answer and `original` is None. `count` is the number
    of classes that the output has, or 0 if that is not known.
    """

    truth: Array
    original: Array | None
    module: Array
    labelled: bool
    count: int = 0


def class_metrics(
    output: str, answers: TrueAndPredictedClasses, names: Sequence[str], dependence: Dependence
) -> Iterator[Metric]:
    """Yield a classifier's accuracy or disagreement, then per-class recall and precision."""
    # Without labels, the original's answers show whether the samples are sorted or come in runs.
    if not answers.labelled and answers.truth.shape[1] == 1:
        dependence = Dependence.of(dependence.groups, dependence.overlap, answers.truth[:, 0])
    yield _overall_accuracy(output, answers, dependence)
    class_numbers = np.union1d(answers.truth, np.arange(answers.count))
    if len(class_numbers) > _MAX_CLASSES:
        return
    class_names = [
        names[class_number] if 0 <= class_number < len(names) else str(class_number)
        for class_number in class_numbers.tolist()
    ]
    tally = _PerClassCounts(answers.truth, class_numbers, dependence)
    original_classes = answers.original if answers.labelled else answers.truth
    right = answers.module == answers.truth
    recalls = tally.recalls(right)
    precisions = tally.precisions(answers.module)
    no_intervals: list[Interval | None] = [None] * len(class_numbers)
    original_recalls = list(no_intervals)
    original_precisions = list(no_intervals)
    recall_losses = list(no_intervals)
    if original_classes is not None:
        was_right = original_classes == answers.truth
        recall_losses = [*tally.recall_drops(was_right, right)]
        if answers.labelled:
            original_recalls = [*tally.recalls(was_right)]
            original_precisions = [*tally.precisions(original_classes)]
    predicted_counts = tally.count_samples_per_class(answers.module)
    for index, (class_name, class_number) in enumerate(
        zip(class_names, class_numbers.tolist(), strict=True)
    ):
        # A metric carries its class's number only if the class has a name besides.
        number = None if class_name == str(class_number) else class_number
        yield Metric(
            name=MetricName.RECALL,
            output=output,
            part=class_name,
            number=number,
            samples=int(tally.samples[index]),
            original=original_recalls[index],
            module=recalls[index],
            loss=recall_losses[index],
        )
        if not predicted_counts[index]:  # a class that is never given has no precision
            continue
        # Without labels the original is the truth, so its precision is 1.
        original_precision = original_precisions[index] or Interval(value=1.0, low=1.0, high=1.0)
        yield Metric(
            name=MetricName.PRECISION,
            output=output,
            part=class_name,
            number=number,
            samples=int(predicted_counts[index]),
            original=original_precisions[index],
            module=precisions[index],
            loss=None
            if original_classes is None
            else intervals.newcombe_difference(original_precision, precisions[index]),
        )


def estimate_accuracy_loss(original: Array, module: Array, dependence: Dependence) -> Interval:
    """Estimate the loss of accuracy without labels, from probabilities of (samples, classes).

    A changed answer costs as much as the original finds it less likely than its own: nothing at a
    tie, and a whole sample where the original is sure.
    """
    gaps = original.max(axis=1) - original[np.arange(len(original)), module.argmax(axis=1)]
    mean_gap = float(gaps.mean())
    count = max(dependence.count_independent(gaps), 2.0)
    half_width = student_t(count) * float(gaps.std()) / count**0.5
    return intervals.clamped_interval(mean_gap, mean_gap - half_width, mean_gap + half_width)


def paired_metric(
    name: MetricName, output: str, before: Array | None, after: Array, dependence: Dependence
) -> Metric:
    """Return a rate such as accuracy, for the compiled module and for the original model.

    `before` (the original) and `after` (the module) are boolean results on the same samples, so the
    loss between them gets a paired confidence interval.
    """

    def rate(results: Array) -> Interval:
        count = dependence.count_independent(_mean_per_sample(results))
        return intervals.wilson(float(results.mean()) * count, count)

    original = None
    module = rate(after)
    loss = None
    if before is not None:
        count = dependence.count_independent(_mean_per_sample(before) - _mean_per_sample(after))
        # The effective numbers of samples that are true only before, and only after.
        fell, rose = (np.array([x.mean() * count]) for x in (before & ~after, after & ~before))
        worse, better = (fell, rose) if name.higher_is_better else (rose, fell)
        (loss,) = intervals.paired_drop_intervals(worse, better, np.array([count]))
        original = rate(before)
    return Metric(
        name=name, output=output, samples=len(after), original=original, module=module, loss=loss
    )


def _mean_per_sample(results: Array) -> Array:
    return np.asarray(results.reshape(len(results), -1).mean(axis=1))


def _overall_accuracy(
    output: str, answers: TrueAndPredictedClasses, dependence: Dependence
) -> Metric:
    """Return the accuracy, or without labels the disagreement, which is then the loss too."""
    right = answers.module == answers.truth
    if answers.labelled:
        before = None if answers.original is None else answers.original == answers.truth
        return paired_metric(MetricName.ACCURACY, output, before, right, dependence)
    metric = paired_metric(MetricName.DISAGREEMENT, output, None, ~right, dependence)
    return metric.model_copy(update={"loss": metric.module})


class _PerClassCounts:
    """Per-class counts for recall and precision. All pixels of a sample count as one sample.

    `kinds` are the sorted class numbers. Each result has one entry for each of them.
    """

    def __init__(self, truth: Array, kinds: Array, dependence: Dependence) -> None:
        self._truth = truth
        self._class_numbers = kinds
        self._dependence = dependence
        self.samples = self.count_samples_per_class(truth)
        # The positions that truly have each class; at least 1, since it is a divisor.
        self._sizes = np.maximum(self._count(truth), 1)

    def count_samples_per_class(self, classes: Array) -> Array:
        """Return for each class the number of samples in which it occurs."""
        ordered = np.sort(classes, axis=1)
        is_first_of_class = np.ones(ordered.shape, bool)
        is_first_of_class[:, 1:] = ordered[:, 1:] != ordered[:, :-1]
        return self._count(ordered[is_first_of_class])

    def recalls(self, right: Array) -> list[Interval]:
        """Return each class's recall, given a mask of the predictions that are `right`."""
        independent = self._count_independent(self._truth, right)
        hits = self._count(self._truth[right]) / self._sizes * independent
        return list(map(intervals.wilson, hits.tolist(), independent.tolist()))

    def precisions(self, classes: Array) -> list[Interval]:
        """Return each class's precision."""
        independent = self._count_independent(classes, classes == self._truth)
        shares = self._count(classes[classes == self._truth]) / np.maximum(self._count(classes), 1)
        return list(map(intervals.wilson, (shares * independent).tolist(), independent.tolist()))

    def recall_drops(self, was_right: Array, right: Array) -> list[Interval]:
        """Return each class's drop in recall from the original model to the compiled module."""
        independent = self._count_independent(self._truth, was_right.astype(np.int8) - right)
        lost = self._count(self._truth[was_right & ~right]) / self._sizes * independent
        won = self._count(self._truth[right & ~was_right]) / self._sizes * independent
        return intervals.paired_drop_intervals(lost, won, independent)

    def _count_independent(self, classes: Array, results: Array) -> Array:
        """Return for each class how many independent samples the `results` of its samples equal."""
        samples = self.count_samples_per_class(classes)
        if classes.shape[1] > 1:  # a segmentation has all classes in most samples
            return samples / self._dependence.design_effect(_mean_per_sample(results))
        # Sorting by class puts the samples of each class side by side, in their original order.
        order = np.argsort(classes[:, 0], kind="stable")
        counts = samples.astype(np.float64)
        class_starts = np.searchsorted(classes[order, 0], self._class_numbers)
        for index in np.flatnonzero(samples > 1).tolist():
            rows = order[class_starts[index] : class_starts[index] + samples[index]]
            class_dependence = self._dependence.select(rows, len(classes))
            counts[index] = class_dependence.count_independent(results[rows, 0])
        return counts

    def _count(self, classes: Array) -> Array:
        """Return how often each class occurs in `classes`; numbers of no class are ignored."""
        flat = classes.ravel()
        class_indices = np.minimum(
            np.searchsorted(self._class_numbers, flat), len(self._class_numbers) - 1
        )
        return np.bincount(
            class_indices[self._class_numbers[class_indices] == flat],
            minlength=len(self._class_numbers),
        )
