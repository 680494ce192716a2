"""Proposes window lengths, cuts recordings into windows, and caches the windows' features.

A *take* is one recording of one class, such as a single gesture. *Rest* is an idle sensor's signal.
`parts` is a split into training and test. Its recordings `are_clips` if nearly all are whole takes,
and not cut from longer ones. For an anomaly detector, class 0 is normal and class 1 is anomalous.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, TypeVar, cast

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.evaluate.event_classes import is_background_name
from tinymlaas.data.samples import DataSet, Recording, Windows
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training.data_checks import TrainTestSplit
from tinymlaas.prepare.training.folds import Fold, make_folds
from tinymlaas.prepare.training.front_ends import compute_inputs
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.whole_takes import are_events, surround_with_rest

MAX_WINDOWS = 20_000
_MAX_VALUES = 1 << 25
# The window lengths to try. They are seconds for sound and for sensors up to `_MAX_SLOW_RATE` Hz,
# and readings for faster sensors or an unknown rate.
_SECONDS = (1, 2, 4)
_SOUND_SECONDS = (0.25, 1, 2)
_MAX_SLOW_RATE = 500
_FAST_READINGS = (256, 1024, 4096)
_UNTIMED_READINGS = (32, 128, 512)
_MIN_WINDOW = 8
# The longest recording, in readings, that is tried as one window beside the usual lengths.
_MAX_WHOLE = 4096
# A recording of up to this many times a window's length is a clip, which gives only one window.
_MAX_CLIP_FACTOR = 1.5
_LONG_TAKE_QUANTILE = 0.9  # the quantile of a class's lengths that a window holds whole
_LONG_STRETCH_QUANTILE = 0.75
# Takes up to this many times as long as those of the shortest class count as equally long.
_SIMILAR_LENGTH_FACTOR = 1.1
FOLDS = 4
_SMALL_FOLDS = 8
# A pool with fewer windows gets `_SMALL_FOLDS` folds.
_SMALL_POOL_WINDOWS = 300
_T = TypeVar("_T")


def choose_padding(parts: TrainTestSplit, window: int | None) -> TrainTestSplit:
    """Return `parts` with the rule for takes of unequal length; `window` is the user's, if any.

    Takes stay whole if a class of events is longer than the shortest class, or if a class cannot
    fill the user's window. A note warns if a steady signal is padded, since a device never sees
    where that was cut. Otherwise `hides_lengths` stays set; see `cut_training_windows`.
    """
    data = parts.training
    lengths = _measure_lengths(data.recordings, _LONG_TAKE_QUANTILE)
    max_similar_length = _SIMILAR_LENGTH_FACTOR * min(lengths.values())
    if max(lengths.values()) <= max_similar_length:
        return parts
    max_clip = (
        np.inf if data.recordings[0].is_window else _MAX_CLIP_FACTOR * _list_usual_lengths(data)[-1]
    )
    # The classes whose takes are short events, such as gestures, and not a steady signal.
    event_classes = [
        number
        for number, length in lengths.items()
        if parts.are_clips
        and length <= max_clip
        and not is_background_name(data.classes[number])
        and are_events([x.readings for x in data.recordings if x.class_number == number])
    ]
    longest = max((lengths[label] for label in event_classes), default=0)
    if min(longest, window or longest) > max_similar_length:
        parts = replace(parts, event_length=longest)
    elif not window or not _describe_unfilled_window(data, window, events=()):
        return parts
    notes = _describe_unfilled_window(data, window or longest, event_classes)
    return replace(parts, hides_lengths=False, notes=(*parts.notes, *notes))


def _list_usual_lengths(data: DataSet) -> list[int]:
    """Return three window lengths in readings for this kind of sensor, the shortest first."""
    if data.rate and (data.is_audio or data.rate <= _MAX_SLOW_RATE):
        seconds = _SOUND_SECONDS if data.is_audio else _SECONDS
        shortest = max(data.rate * seconds[0], 2 * _MIN_WINDOW)
        return [round(shortest * duration / seconds[0]) for duration in seconds]
    return list(_FAST_READINGS if data.rate else _UNTIMED_READINGS)


def propose_lengths(parts: TrainTestSplit) -> list[int]:
    """Return the window lengths to try, in readings, from the rate and the recordings' lengths."""
    if parts.event_length:
        return [parts.event_length]
    data = parts.training
    are_clips = parts.are_clips
    # A detector can only be tested with takes of anomalies that fill its window.
    anomalies = [x for x in parts.test.recordings if parts.is_detector and x.class_number]
    usual_take = min(_measure_lengths(data.recordings, 0.5).values())
    anomalies = [anomaly for anomaly in anomalies if 2 * len(anomaly.readings) >= usual_take]
    # The length of a long take of the shortest class.
    take_length = min(
        _measure_lengths([*data.recordings, *anomalies], _LONG_TAKE_QUANTILE).values()
    )
    if all(recording.is_window for recording in data.recordings):
        return [take_length]
    usual_lengths = _list_usual_lengths(data)
    # Padding would show where a stretch ends, which a device cannot know of a continuous signal.
    if are_clips and take_length <= _MAX_CLIP_FACTOR * usual_lengths[-1]:
        # Without a rate, nothing shows whether a recording is one gesture or a minute's walk.
        return [
            *(length for length in usual_lengths if not data.rate and 2 * length <= take_length),
            take_length,
        ]
    # For continuous signals, try the usual lengths that every class can fill.
    max_length = min(_measure_lengths(data.recordings, _LONG_STRETCH_QUANTILE).values())
    lengths = [length for length in usual_lengths if length <= max_length] or [
        max(max_length, _MIN_WINDOW)
    ]
    return lengths + (
        [take_length]
        if are_clips and take_length <= min(_MAX_WHOLE, _MAX_CLIP_FACTOR * max_length)
        else []
    )


def _measure_lengths(recordings: Sequence[Recording], quantile: float) -> dict[int, int]:
    """Return, by class number, the `quantile` of its recordings' lengths in readings."""
    sizes = np.array([len(recording.readings) for recording in recordings])
    classes = np.array([recording.class_number for recording in recordings])
    return {
        label: int(np.quantile(sizes[classes == label], quantile, method="higher"))
        for label in np.unique(classes).tolist()
    }


def describe_unequal_takes(data: DataSet, length: int) -> list[str]:
    """Return a note if one class's recordings are much shorter than those of another.

    `cut_training_windows` then shortens the other classes' windows to match.
    """
    lengths = _measure_lengths(data.recordings, _LONG_TAKE_QUANTILE)
    number, shortest = min(lengths.items(), key=lambda class_and_length: class_and_length[1])
    if length < shortest or max(lengths.values()) <= _SIMILAR_LENGTH_FACTOR * shortest:
        return []
    return [Code.UNEQUAL_TAKES(name=data.classes[number], count=shortest)]


def _describe_unfilled_window(data: DataSet, length: int, events: Sequence[int]) -> list[str]:
    """Return a note if a class besides `events` is far too short for the window, unlike another."""
    lengths = _measure_lengths(data.recordings, 1)
    filled = min(length, max(lengths.values()))
    short = sorted(
        (x, label)
        for label, x in lengths.items()
        if label not in events and _MAX_CLIP_FACTOR * x < filled
    )
    return [
        Code.WINDOW_NOT_FILLED(length=length, name=data.classes[label], count=count)
        for count, label in short[:1]
    ]


def cut_training_windows(
    data: DataSet, length: int, *, hides_lengths: bool = True, copies: int = 1
) -> Windows:
    """Cut training windows so that the amount of padding does not reveal their class.

    A device never sees padding, so the model must not learn from it. Windows are shortened until
    all classes have the same distribution of lengths.

    Without `hides_lengths`, each take stays whole, and is used `copies` times. Every second one
    starts with the window, as after a trigger, and the others lie anywhere in simulated rest.
    """
    # An aborted take would shorten some windows of every other class.
    min_readings = min(length, *_measure_lengths(data.recordings, 0.5).values()) // 2
    usable = [recording for recording in data.recordings if len(recording.readings) >= min_readings]
    usable = [recording for recording in usable for _ in range(copies)]
    cut, sizes = _cut_windows(replace(data, recordings=usable), length, pad=not hides_lengths)
    if not hides_lengths:
        return _add_rest(_pad_windows(cut, sizes, data), sizes, data, every=2)
    # Rank each window by length within its class, with ties in random order. It is then cut to the
    # shortest length that any class has at that quantile.
    order = np.random.default_rng(0).permutation(len(sizes))
    order = order[np.argsort(sizes[order], kind="stable")]
    by_class = [order[cut.labels[order] == label] for label in np.unique(cut.labels)]
    quantiles = np.zeros(len(sizes))
    for rows in by_class:
        quantiles[rows] = (np.arange(len(rows)) + 0.5) / len(rows)
    matched = [sizes[rows][(quantiles * len(rows)).astype(int)] for rows in by_class]
    return _pad_windows(cut, np.min(matched, axis=0), data)


def cut_test_windows(parts: TrainTestSplit, length: int) -> Windows:
    """Cut the test windows, with no more unpadded readings than the training windows have."""
    test = parts.test
    if parts.is_detector:
        min_readings = _find_shortest_testable(parts, length)
        usable = [
            x for x in test.recordings if not x.class_number or len(x.readings) >= min_readings
        ]
        test = replace(test, recordings=usable)
    cut, sizes = _cut_windows(test, length, pad=not parts.hides_lengths)
    if not parts.hides_lengths:
        return _add_rest(cut, sizes, test, every=1)
    longest = min(_measure_lengths(parts.training.recordings, 1).values())
    return _pad_windows(cut, np.minimum(sizes, longest), test)


def _find_shortest_testable(parts: TrainTestSplit, length: int) -> int:
    """Return the minimum length, in readings, of an anomalous recording that can be tested.

    A shorter one needs more padding than the normal recordings, which would itself seem anomalous.
    """
    return min(length, *_measure_lengths(parts.training.recordings, 0.1).values())


def describe_untested_anomalies(parts: TrainTestSplit, length: int) -> list[str]:
    """Return a note if some anomalies are too short to be tested with windows of `length`."""
    sizes = [len(x.readings) for x in parts.test.recordings if parts.is_detector and x.class_number]
    least = _find_shortest_testable(parts, length)
    count = sum(size < least for size in sizes)
    return [Code.ANOMALIES_NOT_TESTED(count=count, total=len(sizes), least=least)] if count else []


def _pad_windows(cut: Windows, sizes: Array, data: DataSet) -> Windows:
    """Pad each window after its first `sizes[i]` readings, with silence or its last reading."""
    for index in np.flatnonzero(sizes < cut.x.shape[1]):
        cut.x[index, sizes[index] :] = 0 if data.is_audio else cut.x[index, sizes[index] - 1]
    return cut


def _add_rest(cut: Windows, sizes: Array, data: DataSet, *, every: int) -> Windows:
    """Move the `sizes[i]` readings of one in `every` short takes of a class into simulated rest."""
    random = np.random.default_rng(every)  # so that the test does not repeat the training's noise
    length = cut.x.shape[1]
    for label in np.unique(cut.labels):
        for index in np.flatnonzero((sizes < length) & (cut.labels == label))[::every]:
            take = cut.x[index, : sizes[index]]
            cut.x[index] = surround_with_rest(take, length, random, is_audio=data.is_audio)
    return cut


def _cut_windows(data: DataSet, length: int, *, pad: bool) -> tuple[Windows, Array]:
    """Cut windows that overlap by half, or fewer if they would be too many.

    The second result counts the real readings of each.
    Short recordings are padded with `pad` or if they are usual in some class, and else left out.
    """
    max_windows = max(
        min(MAX_WINDOWS, _MAX_VALUES // (length * data.recordings[0].readings.shape[1])), 1
    )
    classes = np.array([recording.class_number for recording in data.recordings])
    # With more recordings than windows, draw equally many of each class, with the seed 0.
    drawn = draw_balanced(classes, max_windows, 0)
    drawn_recordings = [data.recordings[index] for index in drawn]
    sizes = np.array([len(x.readings) for x in drawn_recordings])
    classes = np.array([take.class_number for take in drawn_recordings])
    pad |= any(np.quantile(sizes[classes == label], 0.75) < length for label in np.unique(classes))
    step = max(length // 2, int(sizes.sum()) // max_windows, 1)
    if (
        all(recording.is_window for recording in drawn_recordings)
        or sizes.max() < _MAX_CLIP_FACTOR * length
    ):
        step = int(sizes.max())  # one window from each recording
        pad = pad or drawn_recordings[0].is_window or np.median(sizes) <= length
    cut = replace(data, recordings=drawn_recordings).cut_windows(length, step, pad=pad)
    return replace(cut, recordings=drawn[cut.recordings]), np.minimum(sizes[cut.recordings], length)


def draw_balanced(labels: Array, count: int, seed: int) -> Array:
    """Pick up to `count` random samples, evenly across the classes; return their sorted indices."""
    order = np.random.default_rng(seed).permutation(len(labels))
    order = order[np.argsort(labels[order], kind="stable")]
    rank_in_class = np.arange(len(order)) - np.searchsorted(labels[order], labels[order])
    return np.sort(order[np.argsort(rank_in_class, kind="stable")[:count]])


def balance_weights(labels: Array) -> Array:
    """Return a weight for each sample, 1 on average, so that all classes weigh the same."""
    weights = 1 / np.bincount(labels)[labels]
    return np.asarray(weights / weights.mean())


@dataclass(frozen=True, eq=False)
class WindowPool:
    """The training windows `x` with their `labels` and `groups`, and a cache of their features.

    A group is a person, machine or recording. `values` are a regression's targets.
    For `by_time`, see `make_folds`.
    """

    x: Array
    labels: Array
    groups: Array
    seed: int
    values: Array | None = None
    by_time: bool = False
    _results: dict[Hashable, Any] = field(default_factory=dict, init=False)

    def subsample(self, count: int) -> WindowPool:
        """Return a pool of up to `count` random windows; the commonest classes lose some first."""
        if count >= len(self.x):
            return self
        rows = draw_balanced(self.labels, count, self.seed)
        values = None if self.values is None else self.values[rows]
        return replace(
            self, x=self.x[rows], labels=self.labels[rows], groups=self.groups[rows], values=values
        )

    def compute_once(self, key: Hashable, compute: Callable[[], _T]) -> _T:
        """Return the result of `compute`, which is called only the first time for each `key`."""
        if key not in self._results:
            self._results[key] = compute()
        return cast("_T", self._results[key])

    def inputs(self, design: Design) -> Array:
        """Return what the model of `design` gets of each window: [windows, steps, channels]."""
        keys: Mapping[str, Any] | None = design.features
        return self.compute_once(str(keys), lambda: compute_inputs(keys, self.x))

    @cached_property
    def folds(self) -> list[Fold]:
        """The training rows and the held-out rows of each cross-validation fold.

        The windows of one group (a person, machine or recording) are never separated.

        Raises:
            UsageError: all windows are of one group.
        """
        if len(np.unique(self.groups)) < 2:
            raise UsageError(
                "too little data is left for training after the test split: give more or longer "
                "recordings"
            )
        return self.make_folds(_SMALL_FOLDS if len(self.x) < _SMALL_POOL_WINDOWS else FOLDS)

    def make_folds(self, count: int, repeat: int = 0) -> list[Fold]:
        """Return about `count` folds; each `repeat` divides the groups in another way."""
        # Folds in time order ignore the seed, so a repeat has one fold fewer instead.
        count = max(count - repeat, 2) if self.by_time else count
        return make_folds(self.labels, self.groups, count, self.seed + repeat, by_time=self.by_time)
