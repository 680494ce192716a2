"""Recognises what a model output holds and which task it serves.

What the user states comes first, then the truth of the samples, the model's last operators, the
names of classes, and exact properties such as a sum of 1. Anything else is marked as unclear.

Where the task is unclear, the output's error is checked. Which value is the largest is checked too
if the values compete as logits do, and do not rise and fall together as a forecast's do.

The "truth" is the samples' right answers where these are more than a class, such as boxes or masks.
A "map" is an output with values for each position of an image or a sequence. A `subset` is an
output's values for evenly spaced samples. Thresholds on the values are heuristics.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning, OutputMeaning, TaskName
from tinymlaas.contract.models.graph_facts import GraphFacts
from tinymlaas.contract.models.heads import SPLITS, Head
from tinymlaas.data.evaluate.dependence import Dependence
from tinymlaas.data.evaluate.splits import confirms_split, fits_as_logit
from tinymlaas.data.evaluate.truth import Truth, TruthKind, take_truth

Array = npt.NDArray[Any]
_SUM_TOLERANCE = 0.05  # int8 probabilities add up only roughly
# A reconstruction's mean squared error is below this share of the input's variance.
_MAX_UNEXPLAINED = 0.5
# The standard deviations of a classifier's logits differ by at most this factor.
_MAX_SPREAD_RATIO = 4.0
_COORDINATES = 4  # of a box
# The median lead of the largest logit over the next, in standard deviations.
_MIN_LEAD = 0.1
_MIN_LEAD_IN_MAP = 1.0
# Neighbouring logits correlate less than this; the steps of a forecast correlate more.
_MAX_NEIGHBOUR_CORRELATION = 0.8
_MAX_MAP_CLASSES = 256  # a map with more channels is not taken for logits
_MAX_LABELS = 32  # a longer row of values may be steps of time, and not classes
_MIN_SIDE = 8  # of an output that is taken for an image with one channel
_MIN_EMBEDDING = 4  # values in an output that is taken for an embedding
_SAMPLES_LOOKED_AT = 2000
_BLOCK = 1 << 14  # the elements in one slice of `batches`
_TASK_OF_MEANING = {
    Meaning.VALUES: TaskName.REGRESSION,
    Meaning.BOXES: TaskName.DETECTION,
    Meaning.RECONSTRUCTION: TaskName.ANOMALY,
    Meaning.EMBEDDING: TaskName.EMBEDDING,
}


@dataclass(frozen=True)
class Context:
    """The metadata for evaluating a model's outputs: names, labels and the user's settings.

    Attributes:
        outputs: The names of the outputs.
        stated: The meanings that the user gave, by the name of an output or for `EVERY_OUTPUT`.
        labels: The class of each sample. For a reconstruction, 0 is normal and others are not.
        labelled_output: The position of the output that `labels` are for.
        classes: The names of the classes.
        signal: The first input of each sample, in real numbers. Without it, no output is taken
            for a reconstruction.
        overlap: In how many samples each reading is, if they are sliding windows.
        truth: The right answers for `labelled_output`, if they are more than one class each.
        head: What the model ends in, if that is known.
        groups: A number for each sample's person, machine or recording.
        header_threshold: The anomaly threshold in the module's header.
        original_threshold: The original's anomaly threshold, if other samples have set it.
        box_layout: The layout that a detector's module has recorded, or that of described heads.
        graph_facts: What the file of a detector without such a layout says.
        box_words: The ``--box-layout`` that such a detector was compiled with.
    """

    outputs: Sequence[str]
    stated: Mapping[str, Meaning] = field(default_factory=dict)
    labels: Array | None = None
    labelled_output: int = 0
    classes: Sequence[str] = ()
    signal: Array | None = None
    overlap: float = 1.0
    truth: Truth | None = None
    head: Head | None = None
    groups: Array | None = None
    header_threshold: float | None = None
    original_threshold: float | None = None
    box_layout: BoxLayout | None = None
    graph_facts: GraphFacts | None = None
    box_words: str | None = None

    @cached_property
    def dependence(self) -> Dependence:
        """What may make the errors of these samples go together."""
        return Dependence.of(self.groups, self.overlap, self.labels)

    def select_samples(self, rows: Array) -> Context:
        """Return the context of the samples `rows` alone."""
        arrays = self.labels, self.signal, self.groups
        labels, signal, groups = (None if x is None else x[rows] for x in arrays)
        truth = take_truth(self.truth, rows)
        return replace(self, labels=labels, signal=signal, groups=groups, truth=truth)

    def truth_of(self, position: int) -> Truth | None:
        """Return the samples' truth if it belongs to the model output at `position`, or None."""
        if (
            self.box_layout
            and self.box_layout.heads
            and self.truth
            and self.truth.kind is TruthKind.BOXES
        ):
            return self.truth if position == self.box_layout.main_output else None
        return self.truth if position == self.labelled_output else None

    def labels_of(self, position: int) -> Array | None:
        """Return the samples' labels if they belong to the model output at `position`, or None."""
        return self.labels if position == self.labelled_output else None


def infer_meanings(outputs: Sequence[Array], context: Context) -> tuple[OutputMeaning, ...]:
    """Return the meaning of each output; each array has the samples along its first axis.

    Raises:
        UsageError: a stated meaning is for an output that does not exist, or that cannot have it.
    """
    if unknown := sorted(context.stated.keys() - {*context.outputs, EVERY_OUTPUT}):
        names = ", ".join(repr(name[:60]) for name in context.outputs[:8])
        raise UsageError(
            f"--meaning: the model has no output {unknown[0]!r}; it has {names}. Give one of these"
        )
    meanings = []
    reconstructs = any(_has_same_size_as_input(array, context) for array in outputs)
    for position, (name, raw) in enumerate(zip(context.outputs, outputs, strict=True)):
        stated_meaning = context.stated.get(name)
        values = squeeze_inner(raw)
        if (layout := context.box_layout) is not None and layout.heads is not None:
            # All heads together give the boxes, whose metrics stand with the first of them.
            is_main = position == layout.main_output
            stated_meaning = Meaning.BOXES if is_main else stated_meaning or Meaning.VALUES
        if stated_meaning is None:
            stated_meaning = context.stated.get(EVERY_OUTPUT)
            is_other_output = reconstructs and not _has_same_size_as_input(values, context)
            if (
                stated_meaning is Meaning.RECONSTRUCTION and is_other_output
            ):  # such as the autoencoder's code
                stated_meaning = None
        if stated_meaning is not None and (
            problem := _why_impossible(stated_meaning, values, context)
        ):
            raise UsageError(
                f"--meaning: output {name!r} cannot be {stated_meaning}: {problem}. Give another "
                "meaning, or leave the option out"
            )
        output = _Output(values, raw.ndim - 1, position, context)
        meaning, unclear = (stated_meaning, False) if stated_meaning else _infer_meaning(output)
        task, axis = _find_task(meaning, output, unclear=unclear)
        if meaning in (Meaning.MULTI_LABEL, Meaning.HEATMAP) and not _are_scores(values):
            meaning = Meaning.LOGITS
        facts = {
            "stated": stated_meaning is not None,
            "task": task,
            "unclear": unclear,
            "axis": axis,
            "split_by_labels": stated_meaning is None and _is_split_by_labels(output, meaning),
        }
        # `of_numbers` reduces a meaning that names a task to what its numbers are.
        meanings.append(OutputMeaning(output=name, meaning=meaning.of_numbers, **facts))
    return tuple(meanings)


class _Output(NamedTuple):
    """One output's `squeeze_inner` values, and the `rank` that the model gives it."""

    values: Array
    rank: int
    position: int
    context: Context

    @property
    def labels(self) -> Array | None:
        return self.context.labels_of(self.position)

    @property
    def truth(self) -> TruthKind | None:
        truth = self.context.truth_of(self.position)
        return truth.kind if truth else None


def squeeze_inner(values: Array) -> Array:
    """Return `values` without axes of length 1, except for the first, which counts the samples."""
    return values.reshape(len(values), *(size for size in values.shape[1:] if size != 1))


def batches(values: Array) -> Iterator[slice]:
    """Yield slices of samples that are small enough for a float64 copy to fit the CPU cache."""
    step = max(_BLOCK // max(values[:1].size, 1), 1)
    return (slice(first, first + step) for first in range(0, len(values), step))


def class_axis(values: Array) -> int | None:
    """Return the axis along which `squeeze_inner` values are probabilities, if there is one."""
    if values.ndim > 1 and in_unit_range(values):
        for axis in (values.ndim - 1, 1):
            # Each of many int8 probabilities may have been rounded down to zero.
            tolerance = max(_SUM_TOLERANCE, min(values.shape[axis] / 512, 0.25))
            if np.abs(values.sum(axis=axis, dtype=np.float64) - 1).max() <= tolerance:
                return axis
    return None


def score_channels(values: Array) -> tuple[int, Array] | None:
    """Find the scores in an object detector's output that also holds box coordinates.

    Return the channel axis and a mask of the score channels, or None for any other output.
    """
    for axis in sorted(range(1, values.ndim), key=lambda dim: values.shape[dim]):
        other_axes = tuple(dim for dim in range(values.ndim) if dim != axis)
        scores = (values.min(axis=other_axes) >= 0) & (values.max(axis=other_axes) <= 1)
        if values.ndim > 2 and scores.any() and not scores[:_COORDINATES].any():
            return axis, scores
    if values.ndim == 3:
        for axis in sorted((2, 1), key=lambda dim: values.shape[dim]):
            if _are_normalised_boxes(np.moveaxis(values, axis, -1)):
                return axis, np.arange(values.shape[axis]) >= _COORDINATES
    return None


def _are_normalised_boxes(rows: Array) -> bool:
    """Return whether rows begin with a box inside the frame, followed by a score that is rare."""
    if rows.shape[-1] <= _COORDINATES or not in_unit_range(rows[..., _COORDINATES:]):
        return False
    # A heuristic for coordinates that are shares of the frame: the boxes lie roughly inside it,
    # their positions are spread around its middle, and most scores are low.
    positions = rows[..., :2].reshape(-1, 2)
    sizes = rows[..., 2:_COORDINATES]
    inside = (
        positions.min() > -0.5 and positions.max() < 1.5 and sizes.min() >= 0 and sizes.max() < 2
    )
    cover_frame = (
        np.abs(np.median(positions, axis=0) - 0.5) < 0.25
    ).all() and positions.std() > 0.15
    # Each candidate keeps near its own cell, which the scores of a sequence do not.
    anchored = rows[..., :2].mean(axis=0).std(axis=0).min() > rows[..., :2].std(axis=0).mean()
    return bool(inside and cover_frame and anchored and np.median(rows[..., _COORDINATES]) < 0.25)


def in_unit_range(values: Array) -> bool:
    """Return whether all values lie between 0 and 1."""
    return bool(values.min(initial=0) >= 0 and values.max(initial=0) <= 1 + 1e-6)


def _why_impossible(meaning: Meaning, values: Array, context: Context) -> str | None:
    """Return why an output with these `values` cannot have a stated `meaning`, or None."""
    need_several_values = (
        Meaning.PROBABILITIES,
        Meaning.MULTI_LABEL,
        Meaning.HEATMAP,
        Meaning.EMBEDDING,
    )
    if meaning in need_several_values and values.ndim == 1:
        return "it is a single number; say score, logits, class or values"
    if meaning is Meaning.HEATMAP and values.ndim > 4:
        return "it has more axes than classes, height and width"
    if meaning is Meaning.RECONSTRUCTION and not _has_same_size_as_input(values, context):
        return "it does not have as many elements as the first input"
    return None


def _has_same_size_as_input(values: Array, context: Context) -> bool:
    return context.signal is not None and context.signal.size == values.size


def _are_scores(values: Array) -> bool:
    """Return whether values lie between 0 and 1, but for the rounding of a quantised output."""
    return bool(values.min(initial=0) > -0.01 and values.max(initial=0) < 1.01)


def _subsample(values: Array) -> Array:
    """Return evenly spaced samples as float64, with 0 for each number that is not finite."""
    step = -(-len(values) // _SAMPLES_LOOKED_AT)
    return np.asarray(np.nan_to_num(values[::step].astype(np.float64), posinf=0.0, neginf=0.0))


def _infer_meaning(output: _Output) -> tuple[Meaning, bool]:
    """Return an output's meaning, and whether it is unclear."""
    values = output.values
    if (output.truth is TruthKind.VALUES and not _is_own_target(output.context)) or not values.size:
        return Meaning.VALUES, False
    if values.dtype.kind != "f":
        return Meaning.CLASS, False
    if values.ndim == 1:
        meaning = _infer_scalar_meaning(values, output.labels, output.context)
        return meaning, meaning is Meaning.VALUES
    subset = _subsample(values)
    if evident_meaning := _meaning_by_truth(output, subset) or _meaning_by_form(output, subset):
        return evident_meaning, False
    fits_class_names = len(output.context.classes) in subset.shape[1:]
    if in_unit_range(subset):  # a sigmoid also bounds pixels and normalised values
        return Meaning.SCORE, not (fits_class_names and output.context.head is Head.SIGMOID)
    is_logits = fits_class_names or _look_like_logits(output, subset)
    return Meaning.LOGITS if is_logits else Meaning.VALUES, not fits_class_names


def _is_own_target(context: Context) -> bool:
    """Return whether the true values are the samples themselves, as in training an autoencoder."""
    truth = context.truth
    signal = context.signal
    if truth is None or signal is None or signal.size != truth.values.size:
        return False
    return bool(np.allclose(truth.values.ravel(), signal.ravel()))


def _meaning_by_truth(output: _Output, subset: Array) -> Meaning | None:
    """Return the meaning that the kind of the samples' truth implies, if it implies one."""
    if output.truth is TruthKind.MARKS:
        return Meaning.MULTI_LABEL
    if output.truth is TruthKind.BOXES:
        return Meaning.BOXES if subset.ndim == 2 or output.rank < 4 else Meaning.HEATMAP
    if output.truth is TruthKind.MASKS:
        return Meaning.LOGITS if class_axis(subset) is None else Meaning.PROBABILITIES
    return None


def _meaning_by_form(output: _Output, subset: Array) -> Meaning | None:
    """Return the meaning that labels, class names or an exact property of the values show."""
    values = output.values
    labels = output.labels
    context = output.context
    if class_axis(subset) is not None:
        return Meaning.PROBABILITIES
    if labels is None or not _argmax_matches_labels(values, labels):
        if _is_reconstruction(subset, labels, context):
            return Meaning.RECONSTRUCTION
        if _has_unit_length(subset):
            return Meaning.EMBEDDING
    # One label for each sample says nothing about an image, or any other output with positions.
    labelled = labels is not None and labels.size * values.shape[-1] == values.size
    fits_class_names = (
        subset.shape[1:] == (len(context.classes),) and context.head is not Head.SIGMOID
    )
    # The last condition recognises a log-softmax.
    if labelled or fits_class_names or (subset.max() <= 0 and class_axis(np.exp(subset))):
        return Meaning.LOGITS
    return None if score_channels(subset) is None else Meaning.BOXES


def _is_reconstruction(subset: Array, labels: Array | None, context: Context) -> bool:
    """Return whether an output is an autoencoder's copy of the input, which is `signal`."""
    if context.signal is None or context.signal[0].size != subset[0].size:
        return False
    signal = _subsample(context.signal).reshape(subset.shape)
    if np.mean((subset - signal) ** 2) < _MAX_UNEXPLAINED * signal.var():
        return True
    # Labels of only 0 and 1 are no classes of an output that is hardly ever largest at these.
    if labels is None or labels.max() > 1 or subset.ndim != 2:
        return False
    return bool(np.mean(subset.argmax(axis=1) > 1) > 0.5)


def _has_unit_length(values: Array) -> bool:
    """Return whether each sample is a signed vector of length 1, as a normalised embedding is."""
    if values.ndim != 2 or values.shape[1] < _MIN_EMBEDDING or values.min() >= 0:
        return False
    return bool(np.abs(np.linalg.norm(values, axis=1) - 1).max() < _SUM_TOLERANCE / 2)


def _argmax_matches_labels(values: Array, labels: Array) -> bool:
    """Return whether an output acts as a classifier: its argmax usually equals the label.

    Labels of only 0 and 1 prove nothing, since they may mean normal and anomalous. Neither does
    label 0 alone, which most of an autoencoder's samples have.
    """
    if values.ndim != 2 or labels.shape != (len(values),) or labels.max() < 2:
        return False
    return bool((values.argmax(axis=1) == labels)[labels != 0].mean() > 0.5)


def _infer_scalar_meaning(values: Array, labels: Array | None, context: Context) -> Meaning:
    """Return the meaning of an output that has one real number for each sample."""
    are_integers = bool((values == np.rint(values)).all())
    if labels is not None and are_integers and not np.isin(labels, (0, 1)).all():
        return Meaning.CLASS
    has_two_names = len(context.classes) == 2
    is_signed = values.min() < 0 < values.max() and not _are_scores(values)
    if has_two_names and context.head not in (None, Head.SIGNED):  # as the header's helpers decide
        is_logit = context.head is Head.LOGIT
    elif labels is not None and (is_signed or _has_open_split(context)):
        is_logit = fits_as_logit(values, labels)
    else:
        is_logit = _has_open_split(context) or (is_signed and has_two_names)
    if is_logit:
        return Meaning.LOGITS
    return Meaning.SCORE if labels is not None or in_unit_range(values) else Meaning.VALUES


def _has_open_split(context: Context) -> bool:
    """Return whether the model leaves open where one number splits its two classes."""
    return len(context.classes) == 2 and context.head is Head.SIGNED


def _is_split_by_labels(output: _Output, meaning: Meaning) -> bool:
    """Return whether the labels settle a split that the model leaves open, as `meaning` says."""
    if output.labels is None or output.values.ndim != 1 or not _has_open_split(output.context):
        return False
    return meaning in SPLITS and confirms_split(output.values, output.labels, meaning)


def _look_like_logits(output: _Output, subset: Array) -> bool:
    """Return whether it would be careless not to check which of these values is the largest.

    Logits are on one scale and compete, and the best has a lead. Values with their own units are
    not on one scale, and the steps of a forecast rise and fall together.
    """
    is_map = subset.ndim > 2
    axis = _channel_axis(output, competing=True) if is_map else 1
    if axis is None or (is_map and (subset.shape[axis] > _MAX_MAP_CLASSES or subset.min() >= 0)):
        return False
    rows = np.moveaxis(subset, axis, -1).reshape(-1, subset.shape[axis])
    spreads = rows.std(axis=0)
    winners = np.unique(rows.argmax(axis=1))
    # Over half of the classes must win somewhere; with few rows, one for every 16 rows.
    competing = len(winners) > 1 and 2 * len(winners) > min(rows.shape[1], len(rows) / 8)
    if not competing or spreads.max() > _MAX_SPREAD_RATIO * spreads.min() or not spreads.all():
        return False
    standard = (rows - rows.mean(axis=0)) / spreads
    neighbour_correlation = np.median((standard[:, 1:] * standard[:, :-1]).mean(axis=0))
    min_lead = (_MIN_LEAD_IN_MAP if is_map else _MIN_LEAD) * spreads.mean()
    return bool(
        neighbour_correlation < _MAX_NEIGHBOUR_CORRELATION
        and _median_lead(subset, axis) >= min_lead
    )


def _median_lead(values: Array, axis: int) -> float:
    """Return the median distance between the two largest values along `axis`."""
    ordered = np.partition(values, -2, axis=axis)
    return float(np.median(ordered.take(-1, axis) - ordered.take(-2, axis)))


def _channel_axis(output: _Output, *, competing: bool) -> int | None:
    """Return the axis of a map's classes, which is its first or last; None if it has only one.

    `competing` says that one class wins at each position, as with logits or probabilities.
    """
    values = output.values
    class_count = len(output.context.classes)
    shape = values.shape
    last = values.ndim - 1
    if values.ndim == 2:  # one value for each step of time, or one for each class
        return None if output.rank > 2 and shape[1] > _MAX_LABELS and shape[1] != class_count else 1
    truth = output.context.truth_of(output.position)
    masks = truth.values.shape[1:] if truth and truth.kind is TruthKind.MASKS else None
    # Prefer the axis that the true masks lack, and then one with an entry for each class name.
    axes = [axis for axis in (last, 1) if masks == shape[1:axis] + shape[axis + 1 :]]
    axes = axes or [axis for axis in (last, 1) if shape[axis] == class_count]
    # An image with one channel, whose axis `squeeze_inner` has removed.
    if not axes and values.ndim == 3 and output.rank > 3 and min(shape[1:]) >= _MIN_SIDE:
        return None
    axes = axes or [last, 1]
    # Two neighbouring axes of equal length are taken for the sides of a square image.
    if len(axes) > 1 and values.ndim == 4 and (shape[1] == shape[2]) != (shape[2] == shape[3]):
        return last if shape[1] == shape[2] else 1
    if competing and len(axes) > 1:  # neighbouring positions are alike, and classes are not
        subset = _subsample(values)
        return max(axes, key=lambda axis: _median_lead(subset, axis))
    return min(axes, key=lambda axis: shape[axis])


def _find_task(meaning: Meaning, output: _Output, *, unclear: bool) -> tuple[TaskName, int | None]:
    """Return the task of an output that has this `meaning`, and the axis of a map's channels."""
    values = output.values
    if (task := _TASK_OF_MEANING.get(meaning)) is not None:
        return task, None
    if values.ndim == 1:
        if meaning is Meaning.SCORE and _is_anomaly_score(values, output.labels):
            return TaskName.ANOMALY, None
        return TaskName.MULTI_CLASS if meaning is Meaning.CLASS else TaskName.BINARY, None
    if meaning is Meaning.CLASS:  # a few numbers in a row are the best classes, as from TopK
        is_map = values.ndim > 2 or output.truth is TruthKind.MASKS
        return TaskName.SEGMENTATION if is_map else TaskName.MULTI_CLASS, None
    if meaning is Meaning.SCORE and unclear and output.context.head is not Head.SIGMOID:
        return TaskName.REGRESSION, None
    return _find_task_of_scores(meaning, output)


def _find_task_of_scores(meaning: Meaning, output: _Output) -> tuple[TaskName, int | None]:
    """Return the task of several scores for each sample, and the axis of a map's channels."""
    values = output.values
    competing = meaning in (Meaning.PROBABILITIES, Meaning.LOGITS)
    competing = competing and output.truth is not TruthKind.MARKS
    probability_axis = (
        class_axis(_subsample(values)) if competing or meaning is Meaning.HEATMAP else None
    )
    axis = probability_axis or _channel_axis(output, competing=competing)
    if meaning is Meaning.HEATMAP or output.truth is TruthKind.BOXES:
        return TaskName.PEAKS, axis if values.ndim > 2 else None
    if values.ndim == 2 and (axis or output.labels is not None):
        return TaskName.MULTI_CLASS if competing else TaskName.MULTI_LABEL, None
    # Channels that do not compete are masks of their own, and are judged like labels.
    return TaskName.SEGMENTATION if competing or axis is None else TaskName.MULTI_LABEL, axis


def _is_anomaly_score(scores: Array, labels: Array | None) -> bool:
    """Return whether an output is an anomaly score: higher for anomalies, but no probability."""
    if labels is None or labels.shape != scores.shape:
        return False
    normal = labels == 0
    if normal.all() or not normal.any():
        return False
    low, high = scores.min(), scores.max()
    # The probability of a class would lie on both sides of 0.5, and not above 1.
    is_no_probability = high < 0.5 or low >= 0.5 or (low >= 0 and not in_unit_range(scores))
    return bool(is_no_probability and scores[~normal].mean() > scores[normal].mean())
