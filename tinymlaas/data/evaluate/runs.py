"""Finds the runs of successive samples that are not independent, because they are one recording.

Such samples are either windows that overlap, or readings of a signal that changes slowly.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.data.evaluate.classes import predicted_classes
from tinymlaas.data.evaluate.meanings import Array, Context, squeeze_inner

UNKNOWN = -1
"""The class of a sample that has neither a label nor a prediction by the user's model."""
_OF_CLASSES = (Meaning.PROBABILITIES, Meaning.LOGITS, Meaning.CLASS, Meaning.SCORE)
_MIN_SAMPLES = 32  # samples; fewer show no pattern
# A run of similar samples is cut at 1/16 of all samples, so that the set can still be split.
_MIN_RUNS = 16
_COLUMNS = 256  # elements of each input that are compared
# Two samples are similar below this share of the usual squared distance within their class. That is
# a correlation of a little above a half.
_SIMILAR_DISTANCE_SHARE = 0.4
_MIN_PAIRS = 8  # random pairs of samples that are needed to estimate a usual distance
_PROBED_PAIRS = 16  # pairs of neighbours that are searched for a shift; a third must agree on it
_MAX_TRIED_SHIFTS = 32
_MIN_DISTINCT_SHARED_VALUES = 4
_SAMPLES_LOOKED_AT = 1000  # for the overlap of windows


@dataclass(frozen=True)
class SampleRuns:
    """Groups correlated successive samples into runs, which a split must not divide.

    `numbers` has each sample's run, in ascending order. `joined` says of each run whether it
    continues the previous one, so that the samples at their boundary are alike.
    """

    numbers: Array
    joined: Array

    @staticmethod
    def from_sliding_windows(count: int, overlap: int) -> SampleRuns:
        """Group `count` sliding windows of one recording into runs of `overlap` windows each."""
        numbers = np.arange(count) // overlap
        return SampleRuns(numbers, np.arange(numbers[-1] + 1) > 0)


def with_estimated_overlap(context: Context, samples: Sequence[Sequence[Array]]) -> Context:
    """Return `context` with the `overlap` of the `samples`, if they are sliding windows."""
    # `samples` is empty if they were read from a folder, which does not keep them in memory after
    # the model has run.
    if context.overlap > 1 or len(samples) < _MIN_SAMPLES:
        return context
    first = np.stack([sample[0] for sample in samples[:_SAMPLES_LOOKED_AT]])
    return replace(context, overlap=count_overlapping_windows(first))


def count_overlapping_windows(x: Array) -> int:
    """Return in how many of the samples `x` each reading is; 1 unless they are sliding windows."""
    return 1 if len(x) < _MIN_SAMPLES else _detect_overlapping_windows(x[:_SAMPLES_LOOKED_AT])[1]


def predicted_class_indices(values: Array, meaning: Meaning) -> Array:
    """Return an index for each sample's predicted class; all 0 if the output is no classifier's."""
    answers = predicted_classes(squeeze_inner(values), meaning) if meaning in _OF_CLASSES else None
    if answers is None or answers.shape[1] != 1:
        return np.zeros(len(values), int)
    return np.unique(answers.ravel(), return_inverse=True)[1]


def find_correlated_runs(inputs: Sequence[Array], classes: Array) -> SampleRuns | None:
    """Group successive correlated samples into runs; None if the samples look independent.

    Neighbours in a file that is sorted by its `classes` are alike too, but no more than any two of
    their class are. So samples are similar only if they are much nearer than that.
    """
    count = len(classes)
    if count < _MIN_SAMPLES:
        return None
    is_next_shifted, windows_per_reading = _detect_overlapping_windows(inputs[0])
    rows = _standardise_samples(inputs)
    thresholds = _similarity_thresholds(rows, classes)
    if windows_per_reading == 1 and not thresholds.any():
        return None
    numbers = np.zeros(count, np.int64)
    joined = [False]
    run_start = 0
    max_run_length = count // _MIN_RUNS
    overlaps_run_start = True  # whether all samples of the run so far overlap its first one

    def similar(anchor: int, other: int) -> bool:
        return bool(_squared_distance(rows[anchor], rows[other]) < thresholds[anchor])

    # A run goes on while its samples overlap its first one, or are similar to that one.
    for index in range(1, count):
        overlaps_run_start = (
            overlaps_run_start
            and is_next_shifted[index - 1]
            and index - run_start < windows_per_reading
        )
        if not overlaps_run_start and not (
            index - run_start < max_run_length and similar(run_start, index)
        ):
            joined.append(is_next_shifted[index - 1] or similar(index - 1, index))
            run_start = index
            overlaps_run_start = True
        numbers[index] = len(joined) - 1
    return SampleRuns(numbers, np.array(joined))


def _squared_distance(row: Array, other: Array) -> Array:
    return np.asarray(((row - other) ** 2).sum(axis=-1))


def _standardise_samples(inputs: Sequence[Array]) -> Array:
    """Return a row for each sample, in which all elements vary equally, whatever their units."""
    flat = (x.reshape(len(x), -1) for x in inputs)
    rows = np.hstack([x[:, :: max(-(-x.shape[1] // _COLUMNS), 1)] for x in flat], dtype=np.float32)
    rows = np.nan_to_num(rows, copy=False, posinf=0.0, neginf=0.0)
    spread = rows.std(axis=0, dtype=np.float64)
    return np.asarray(rows / np.where(spread > 0, spread, 1).astype(np.float32))


def _similarity_thresholds(rows: Array, classes: Array) -> Array:
    """Return for each sample the squared distance within which another one is similar to it.

    It is zero for all, unless neighbours are similar clearly more often than chance has it.
    """
    # Pair each sample with a random other one of its class, to see how near such samples usually
    # are.
    labelled_samples = np.random.default_rng(0).permutation(np.flatnonzero(classes != UNKNOWN))
    labelled_samples = labelled_samples[np.argsort(classes[labelled_samples], kind="stable")]
    is_same_class = classes[labelled_samples[1:]] == classes[labelled_samples[:-1]]
    partners = labelled_samples[1:][is_same_class]
    other_partners = labelled_samples[:-1][is_same_class]
    if len(partners) < _MIN_PAIRS:
        return np.zeros(len(rows))
    pair_distances = _squared_distance(rows[partners], rows[other_partners])
    # The usual distance should be one between different recordings. If a class has only two
    # recordings, half of its pairs lie within one, so the upper quartile is used, not the median.
    usual_distances = np.full(classes.max() + 1, np.quantile(pair_distances, 0.75))
    class_numbers, starts = np.unique(classes[partners], return_index=True)
    for class_number, distances in zip(
        class_numbers, np.split(pair_distances, starts[1:]), strict=True
    ):
        if len(distances) >= _MIN_PAIRS:
            usual_distances[class_number] = np.quantile(distances, 0.75)
    # A sample of unknown class takes that of the latest known one.
    latest_labelled = np.maximum.accumulate(
        np.where(classes != UNKNOWN, np.arange(len(rows)), labelled_samples.min())
    )
    thresholds = _SIMILAR_DISTANCE_SHARE * usual_distances[classes[latest_labelled]]
    chance_rate = float(np.mean(pair_distances < thresholds[partners]))
    neighbour_rate = float(np.mean(_squared_distance(rows[1:], rows[:-1]) < thresholds[:-1]))
    three_sigma = 3 * (chance_rate * (1 - chance_rate) / len(partners)) ** 0.5
    # This is a heuristic. Of the pairs that chance leaves dissimilar, over a third must be similar
    # among neighbours, beyond three standard errors of the rate by chance.
    return (
        thresholds
        if neighbour_rate - chance_rate > (1 - chance_rate) / 3 + three_sigma
        else np.zeros(len(rows))
    )


def _detect_overlapping_windows(x: Array) -> tuple[list[bool], int]:
    """Return whether each sample's successor is the next window, and how many windows overlap."""
    # Find the most common shift in a few pairs of neighbours, and then test all pairs for it.
    probes = np.linspace(0, len(x) - 2, _PROBED_PAIRS).astype(int)
    shifts = Counter(
        shift for index in probes if (shift := _find_window_shift(x[index], x[index + 1]))
    )
    for (axis, hop), count in shifts.most_common(1):
        if count >= _PROBED_PAIRS // 3:
            steps = np.moveaxis(x, axis + 1, 1)
            pairs = zip(steps[:-1, hop:], steps[1:, :-hop], strict=True)
            return [np.array_equal(*pair) for pair in pairs], -(-steps.shape[1] // hop)
    return [False] * (len(x) - 1), 1


def _find_window_shift(window: Array, following: Array) -> tuple[int, int] | None:
    """Return the axis and hop by which the sliding window `following` is shifted from `window`."""
    for axis, length in enumerate(window.shape):
        old, new = (
            np.moveaxis(sample, axis, 0).reshape(length, -1) for sample in (window, following)
        )
        # A hop is worth trying if the next window's first step occurs that far into this one.
        for hop in (
            np.flatnonzero((old[1:] == new[0]).all(axis=1))[:_MAX_TRIED_SHIFTS] + 1
        ).tolist():
            shared = old[hop:]
            # Silence, padding and the blank borders of images are equal by chance.
            if (
                np.array_equal(shared, new[:-hop])
                and len(np.unique(shared)) >= _MIN_DISTINCT_SHARED_VALUES
            ):
                return axis, hop
    return None
