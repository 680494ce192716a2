"""Evaluates a module's outputs with the metrics of each output's task.

The "original" is the model that the module is compared with. A "part" is a class or a channel that
has a metric of its own. "Marks" are independent yes-or-no answers, as in a multi-label task.
"Labels" give one class for each sample, and "truth" any richer answer, such as boxes or masks. A
meaning is "stated" if the user gave it, and inferred otherwise.

- A single logit without labels is judged by the error of its probability, since its size far from
  0 changes no decision.
- Inferred scores that stay below 0.1 are judged as values if they are spread over their range, and
  as a detector that never fires if most are near the lowest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import chain

import numpy as np

from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.models.box_words import StatedLayout
from tinymlaas.contract.models.evaluation import (
    Evaluation,
    Meaning,
    Metric,
    MetricLimit,
    MetricName,
    OutputMeaning,
    TaskName,
)
from tinymlaas.contract.models.graph_facts import GraphFacts
from tinymlaas.data.evaluate import anomalies, detections, overlaps, regression
from tinymlaas.data.evaluate.box_clues import LayoutClues
from tinymlaas.data.evaluate.box_layouts import LayoutGuess, guess_box_layout
from tinymlaas.data.evaluate.classes import (
    TrueAndPredictedClasses,
    class_metrics,
    is_marked,
    predicted_classes,
)
from tinymlaas.data.evaluate.jackknife import Replicates
from tinymlaas.data.evaluate.meanings import (
    Array,
    Context,
    class_axis,
    infer_meanings,
    squeeze_inner,
)
from tinymlaas.data.evaluate.objects import read_maps
from tinymlaas.data.evaluate.truth import TruthKind
from tinymlaas.data.evaluate.values import error_metrics, list_error_metrics

_MAX_PARTS = 32
"""An evaluation travels in messages, so of more parts than this only the worst are kept."""
_WORST_PARTS = 8  # that are kept by each measure of badness
_THRESHOLD = 0.5  # between the two classes of one score
_MIN_PEAK = 0.3  # of a heat map, whose peaks are lower than a grid's probabilities
_MAX_MASK_CLASSES = 256  # in a mask of class numbers, 255 and above are no class


def evaluate(
    original: Sequence[Array] | None,
    module: Sequence[Array],
    context: Context,
    limits: Sequence[MetricLimit] = (),
    meanings: Sequence[OutputMeaning] | None = None,
) -> Evaluation:
    """Return the evaluation of a module on one or more samples.

    Args:
        original: The original model's outputs, each with the samples along its first axis. Without
            them, only what labels show is measured.
        module: The module's outputs in the same form, dequantised.
        context: Labels, names and whatever else is known.
        limits: The parts that these name are never omitted.
        meanings: The outputs' meanings, if they are known from other samples.

    Raises:
        UsageError: see `infer_meanings`.
    """
    if not meanings or any(output.task is None for output in meanings):
        meanings = infer_meanings(module if original is None else original, context)
    limits_disagreement = any(limit.name is MetricName.DISAGREEMENT for limit in limits)
    metrics: list[Metric] = []
    meanings = list(meanings)
    for position, meaning in enumerate(meanings):
        actual = squeeze_inner(module[position])
        expected = None if original is None else squeeze_inner(original[position])
        if actual.size and meaning.task is not None:
            actual = actual if expected is None else actual.reshape(expected.shape)
            output_context = replace(
                context, labels=context.labels_of(position), truth=context.truth_of(position)
            )
            case = _Case(
                meaning,
                expected,
                actual,
                output_context,
                position,
                original,
                module,
            )
            output_metrics = [*_MEASURES[meaning.task](case)]
            if meaning.task is TaskName.DETECTION:
                meanings[position] = meaning.model_copy(update={"layout_doubt": case.layout_doubt})
            if (
                limits_disagreement
                and expected is not None
                and output_metrics
                and output_metrics[0].name is MetricName.ACCURACY
            ):
                # Add the disagreement that the user has limited. It gets no loss, since with labels
                # the loss is that of the accuracy.
                unlabelled = replace(case, context=replace(output_context, labels=None))
                output_metrics.insert(
                    1, next(_class_metrics(unlabelled)).model_copy(update={"loss": None})
                )
            metrics += output_metrics
    reported_metrics = _keep_worst_metrics(metrics, {limit.part for limit in limits if limit.part})
    return Evaluation(
        samples=len(module[0]),
        labelled=context.labels is not None or context.truth is not None,
        outputs=tuple(meanings),
        metrics=(),
        omitted=len(metrics) - len(reported_metrics),
    ).with_metrics(reported_metrics)


def stack_outputs(samples: Sequence[Sequence[Array]]) -> list[Array]:
    """Return one array for each output, given a list of outputs for each sample."""
    return [np.stack(output) for output in zip(*samples, strict=True)]


@dataclass(frozen=True)
class _Case:
    """One output of the original (`want`) and of the module (`got`), with its own truth."""

    output: OutputMeaning
    want: Array | None
    got: Array
    context: Context
    position: int  # of this output
    original_outputs: Sequence[Array] | None  # all, since a detector's may belong together
    module_outputs: Sequence[Array]

    @property
    def known(self) -> Array:
        """The values that show best what the output is."""
        return self.got if self.want is None else self.want

    @property
    def is_trained_detector(self) -> bool:
        """Whether it is an anomaly score as `train` makes them, which raises its alarm at 0.5."""
        has_names = tuple(self.context.classes) == ("normal", anomalies.ANOMALY)
        return has_names and self.output.stated and self.output.meaning is Meaning.SCORE

    @property
    def folds(self) -> Array:
        """Each sample's fold of the jackknife."""
        return self.context.dependence.assign_folds(len(self.got))

    @cached_property
    def box_guess(self) -> LayoutGuess:
        """The layout of boxes that the module has recorded, or else the likeliest one."""
        layout = _find_recorded_layout(self)
        if layout is not None and layout.grid is None:
            return LayoutGuess(layout)
        clues = LayoutClues(
            class_names=tuple(self.context.classes),
            graph=self.context.graph_facts or GraphFacts(),
            stated=StatedLayout.parse(self.context.box_words),
        )
        return guess_box_layout(self.original_outputs or self.module_outputs, self.position, clues)

    @property
    def layout_doubt(self) -> str:
        """The first doubt about the layout in which the boxes are measured, in a sentence."""
        if self.box_guess.layout is None or not self.box_guess.doubts:
            return ""
        doubt = self.box_guess.doubts[0]
        return f"it does not show {doubt.reason}" if doubt.words or doubt.option else doubt.reason

    def both(self, change: Callable[[Array], Array]) -> tuple[Array | None, Array]:
        """Return the original's values and the module's after the same `change`."""
        return None if self.want is None else change(self.want), change(self.got)

    def truth(self, *kinds: TruthKind) -> Array | None:
        """Return the samples' truth if it is of one of these `kinds`."""
        truth = self.context.truth
        return truth.values if truth and truth.kind in kinds else None

    def metrics(
        self, figures: Replicates | None, names: Sequence[str] | None = None
    ) -> Iterator[Metric]:
        """Yield the metrics of `figures`, whose parts have `names` or else those of the classes."""
        if figures is not None:
            names = self.context.classes if names is None else names
            yield from figures.metrics(
                self.output.output, len(self.got), self.context.overlap, names
            )

    def errors(self, meaning: Meaning | None = None) -> Iterator[Metric]:
        """Yield the numeric errors against the original, as if the output had this `meaning`."""
        if self.want is not None:
            output = self.output.model_copy(update={"meaning": meaning or self.output.meaning})
            yield from error_metrics(output, self.want, self.got, self.context.dependence)


def _measure_classes(case: _Case) -> Iterator[Metric]:
    """Measure a classifier: its class metrics, a binary one's AUC, and perhaps numeric errors."""
    output = case.output
    labels = case.context.labels
    yield from _class_metrics(case)
    is_binary = output.task is TaskName.BINARY
    if is_binary and labels is not None and (labels == 0).any() and labels.any():
        dependence = case.context.dependence
        yield anomalies.auc_metric(output.output, case.want, case.got, labels != 0, dependence)
    if is_binary and labels is not None and (labels == 0).any() and case.is_trained_detector:
        context = replace(case.context, header_threshold=_THRESHOLD)
        yield next(anomalies.alarm_metrics(output.output, None, case.got, context))
    # Unless the user or labels say that only the class counts, the numbers are kept too.
    if labels is not None or output.stated:
        return
    if is_binary and output.meaning is Meaning.LOGITS:
        # Far from 0 a logit's size changes no decision, so it is judged as if it had its sigmoid.
        expected, actual = case.both(_sigmoid)
        yield from replace(case, want=expected, got=actual).errors(Meaning.SCORE)
    elif is_binary or output.meaning is Meaning.LOGITS:
        yield from case.errors()


def _sigmoid(logits: Array) -> Array:
    return np.asarray((1 + np.tanh(logits / 2)) / 2)


def _class_metrics(case: _Case) -> Iterator[Metric]:
    """Yield accuracy or disagreement first, and then each class's recall and precision."""
    output = case.output
    reference = case.known
    labels = case.context.labels
    axis = output.axis or reference.ndim - 1
    original_classes, module_classes = case.both(
        lambda values: predicted_classes(values, output.meaning, axis)
    )
    # A single score separates two classes. An output of class numbers does not tell their count.
    width = 2 if reference.ndim == 1 else reference.shape[axis]
    count = 0 if output.meaning is Meaning.CLASS else width
    # The arguments are the true classes, the original's, the module's, whether the true ones are
    # labels, and the number of classes.
    if labels is not None and labels.size == module_classes.size:
        answers = TrueAndPredictedClasses(
            labels.reshape(module_classes.shape), original_classes, module_classes, True, count
        )
    elif original_classes is not None:
        answers = TrueAndPredictedClasses(original_classes, None, module_classes, False, count)
    else:
        return
    names = case.context.classes if count in (0, len(case.context.classes)) else ()
    yield from class_metrics(output.output, answers, names, case.context.dependence)


def _measure_marks(case: _Case) -> Iterator[Metric]:
    """Measure independent scores: the labels of a sample, or a mask in each channel."""
    output = case.output
    is_mask = output.task is TaskName.SEGMENTATION

    def by_label(values: Array) -> Array:
        """Return `values` in the shape (samples, labels, positions)."""
        if is_mask:
            return values.reshape(len(values), 1, -1)
        moved = np.moveaxis(values, output.axis or 1, 1)
        return moved.reshape(*moved.shape[:2], -1)

    truth = case.truth(TruthKind.MARKS)
    labels = case.context.labels
    if truth is None and labels is not None and case.got.ndim == 2:
        truth = labels.reshape(-1, 1) == np.arange(case.got.shape[1])
    truth = None if truth is None else by_label(truth.reshape(case.got.shape) != 0)
    original_marks, module_marks = case.both(
        lambda values: by_label(is_marked(values, output.meaning))
    )
    name = MetricName.IOU if is_mask else MetricName.F1
    metrics = [
        *case.metrics(overlaps.mark_figures(name, truth, original_marks, module_marks, case.folds))
    ]
    yield from metrics
    if truth is None or not metrics:  # the user's threshold may lie anywhere
        yield from case.errors()


def _measure_masks(case: _Case) -> Iterator[Metric]:
    """Measure a segmentation by the IoU of each class; without true masks, by its classes too."""
    output = case.output
    truth = case.truth(TruthKind.MASKS)
    # Without an axis of classes, each position has one score, which says yes or no.
    if output.axis is None and output.meaning is not Meaning.CLASS:
        yield from _measure_marks(case)
        return
    axis = output.axis or -1
    original_masks, module_masks = case.both(
        lambda values: predicted_classes(values, output.meaning, axis)
    )
    truth = (
        truth.reshape(module_masks.shape)
        if truth is not None and truth.size == module_masks.size
        else None
    )
    class_count = case.known.shape[axis]
    if output.meaning is Meaning.CLASS:
        class_maps = [
            module_masks if original_masks is None else original_masks,
            *([] if truth is None else [truth]),
        ]
        highest = max(
            int(class_map[class_map < _MAX_MASK_CLASSES - 1].max(initial=0))
            for class_map in class_maps
        )
        class_count = max(highest + 1, len(case.context.classes))
    metrics = [
        *case.metrics(
            overlaps.mask_figures(truth, original_masks, module_masks, class_count, case.folds)
        )
    ]
    yield from metrics
    if truth is None or not metrics:
        yield from _measure_classes(case)


def _measure_boxes(case: _Case) -> Iterator[Metric]:
    """Measure an object detector: its mAP if boxes and scores are found, and its numeric error."""
    truth = case.context.truth if case.truth(TruthKind.BOXES) is not None else None
    original = case.original_outputs
    reference = case.module_outputs if original is None else original
    class_count = len(case.context.classes)
    layout = case.box_guess.layout
    if layout is not None and truth is not None and layout is not case.context.box_layout:
        layout = detections.with_order_of_truth(layout, reference, truth)
    if layout is not None:
        figures = detections.box_figures(
            truth, original, case.module_outputs, layout, class_count, case.folds
        )
        precisions = list(case.metrics(figures))
        yield from precisions
        if precisions and layout.class_numbers is not None and original is not None:
            lists = detections.align_lists(original, case.module_outputs, layout)
            yield from list_error_metrics(case.output.output, *lists, case.context.dependence)
            return
    yield from case.errors()


def _find_recorded_layout(case: _Case) -> BoxLayout | None:
    """Return the layout of boxes that the module has recorded, if it is for this output."""
    layout = case.context.box_layout
    return layout if layout is not None and layout.main_output == case.position else None


def _measure_peaks(case: _Case) -> Iterator[Metric]:
    """Measure a map whose local maxima are objects by its F1, or else by its numeric error."""
    output = case.output
    truth = case.context.truth
    names = case.context.classes
    truth = truth if case.truth(TruthKind.BOXES) is not None else None
    layout = _find_recorded_layout(case)
    layout = layout if layout is not None and layout.grid is not None else None
    has_background = output.axis is not None and class_axis(case.known) == output.axis  # as in FOMO
    if layout is not None:
        has_background = layout.has_background

    def as_maps(values: Array) -> Array:
        """Return scores in the shape (samples, classes, rows, columns), without the background."""
        if layout is not None:
            return read_maps(values, layout)
        maps = values[:, None] if output.axis is None else np.moveaxis(values, output.axis, 1)
        maps = maps.reshape(*maps.shape[:2], -1, maps.shape[-1])[:, int(has_background) :]
        return _sigmoid(maps) if output.meaning is Meaning.LOGITS else maps

    original_maps, module_maps = case.both(as_maps)
    figures = detections.peak_figures(
        truth, original_maps, module_maps, _THRESHOLD if has_background else _MIN_PEAK, case.folds
    )
    # The last names are taken, since the first may be the background's.
    metrics = [*case.metrics(figures, names[-module_maps.shape[1] :])]
    yield from metrics or case.errors()


def _measure_values(case: _Case) -> Iterator[Metric]:
    """Measure a regression: R² and MAE if there are true values, and the numeric error."""
    truth = case.truth(TruthKind.VALUES, TruthKind.MARKS)
    if truth is None and case.got.ndim == 1:  # whole numbers were read as classes
        truth = case.context.labels
    if truth is not None and truth.size == case.got.size:
        for figures in regression.regression_figures(truth, case.want, case.got, case.folds):
            yield from case.metrics(figures, ())
    yield from case.errors()


def _measure_embedding(case: _Case) -> Iterator[Metric]:
    if case.want is not None:
        yield from case.metrics(regression.cosine_figures(case.want, case.got, case.folds))
    # What all embeddings share keeps the cosine high, even if what tells them apart is lost.
    yield from (metric for metric in case.errors() if metric.part is None)


def _measure_anomalies(case: _Case) -> Iterator[Metric]:
    """Measure an anomaly detector, whose output is a reconstruction of its input or a score."""
    name = case.output.output
    labels = case.context.labels
    if case.output.meaning is Meaning.RECONSTRUCTION:
        if (signal := case.context.signal) is not None:
            original_scores, module_scores = case.both(
                lambda values: anomalies.anomaly_scores(values, signal)
            )
            yield from anomalies.alarm_metrics(name, original_scores, module_scores, case.context)
        yield from case.errors()
        return
    # A classifier without a sigmoid has such scores too. If 0.5 separates most, it has an accuracy.
    normal = None if labels is None or not labels.any() or labels.all() else labels == 0
    reference = case.known
    if normal is not None and np.median(reference[normal]) < _THRESHOLD <= np.median(
        reference[~normal]
    ):
        yield next(_class_metrics(case))
    # The context's thresholds belong to another output.
    threshold = _THRESHOLD if case.is_trained_detector and labels is not None else None
    score_context = replace(case.context, header_threshold=threshold, original_threshold=None)
    yield from anomalies.alarm_metrics(name, case.want, case.got, score_context)
    yield from case.errors(Meaning.VALUES)  # the user's threshold is unknown, so all must be kept


_MEASURES: Mapping[TaskName, Callable[[_Case], Iterator[Metric]]] = {
    TaskName.BINARY: _measure_classes,
    TaskName.MULTI_CLASS: _measure_classes,
    TaskName.MULTI_LABEL: _measure_marks,
    TaskName.REGRESSION: _measure_values,
    TaskName.SEGMENTATION: _measure_masks,
    TaskName.DETECTION: _measure_boxes,
    TaskName.PEAKS: _measure_peaks,
    TaskName.EMBEDDING: _measure_embedding,
    TaskName.ANOMALY: _measure_anomalies,
}


def _keep_worst_metrics(metrics: list[Metric], limited_parts: set[str]) -> list[Metric]:
    """Shorten long lists of metrics by class or channel to the worst and the `limited_parts`."""
    groups: dict[tuple[str, MetricName], list[Metric]] = {}
    for metric in metrics:
        if metric.part is not None:
            groups.setdefault((metric.output, metric.name), []).append(metric)
    # The worst by each of these measures are kept, since different limits look at different ones.
    badness: list[Callable[[Metric], float]] = [
        lambda figure: figure.loss.low if figure.loss else 0.0,
        lambda figure: figure.loss.value if figure.loss else 0.0,
        lambda figure: figure.loss.high if figure.loss else 0.0,
        lambda figure: figure.noise.value if figure.noise else -figure.module.high,
        lambda figure: figure.largest or (-figure.module.value if figure.samples else -1.0),
    ]
    dropped: set[int] = set()
    for group in groups.values():
        if len(group) > _MAX_PARTS:
            worst = (sorted(group, key=key, reverse=True)[:_WORST_PARTS] for key in badness)
            # A figure's line names some of the classes that have no sample.
            absent = [figure for figure in group if not figure.samples][:_WORST_PARTS]
            worst_ids = {id(figure) for figure in chain(absent, *worst)}
            dropped |= {
                id(figure) for figure in group if not any(map(figure.answers_to, limited_parts))
            } - worst_ids
    return [figure for figure in metrics if id(figure) not in dropped]
