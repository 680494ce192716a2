"""Sorts a data set's classes into events and background, and splits its recordings.

A take is a recording with one label, and a log is one whose label changes. A run is a stretch of
one class. A group is the person, machine or file that a recording is from.

A recording `is_window` if the user has already cut it to one window of the model, and its `split`
is the set, such as the test, that the user has put it in. A request has a `design` if it trains an
existing module again, whose architecture is then fixed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import respell
from tinymlaas.data.evaluate.event_classes import is_background_name
from tinymlaas.data.evaluate.text import name_list
from tinymlaas.data.samples import MIN_READINGS, UNLABELLED, DataSet, Recording
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression.splitting import hash_samples
from tinymlaas.prepare.training.data_checks import (
    add_test_to_training,
    split_into_folds,
    split_recordings,
)
from tinymlaas.prepare.training.request import TrainingRequest
from tinymlaas.prepare.training.streams.activity import find_repetitions

BACKGROUND = 0
"""The index of the output for everything that is not an event."""
BACKGROUND_NAME = "background"
_LOG_PARTS = 8  # about how many parts a log is cut into, so that some can be held out
_EXCERPTS = 32  # about how many parts `draw_excerpts` takes of long recordings
_MIN_EXCERPT_WINDOWS = 4
# Usually a quarter of the data is held out as the test. With fewer events or groups than these,
# that is too small a test and too much to lose for training, so cross-validation is used.
_MANY_EVENTS = 60
_MANY_GROUPS = 5


@dataclass(frozen=True)
class StreamSplit:
    """The recordings that a detector is trained and tested on. Their first class is `BACKGROUND`.

    Attributes:
        training: What the delivered model learns from.
        folds: Pairs of a training set and its test. A large data set has one pair.
        notes: Remarks for the user.
        has_background: Whether the user has recorded anything but events.
        by_time: Whether successive recordings are held out together, as no groups are named.
    """

    training: DataSet
    folds: Sequence[tuple[DataSet, DataSet]]
    notes: tuple[str, ...]
    has_background: bool = True
    by_time: bool = False


def labels_of(recording: Recording) -> Array:
    """Return the class of each reading."""
    if recording.labels is None:
        return np.broadcast_to(np.int32(UNLABELLED), len(recording.readings))
    return recording.labels


def find_runs(recording: Recording) -> list[tuple[int, int, int]]:
    """Return the start, the end and the class of each stretch of one class."""
    labels = labels_of(recording)
    # A stride of 0 means that one label was broadcast to all readings.
    is_uniform = recording.is_window or not labels.strides[0]
    changes = [] if is_uniform else (np.flatnonzero(np.diff(labels)) + 1).tolist()
    edges = pairwise([0, *changes, len(labels)])
    return [(start, end, int(labels[end - 1])) for start, end in edges]


def is_continuous(recording: Recording) -> bool:
    """Return whether the label changes within `recording`."""
    return len(find_runs(recording)) > 1


def list_classes(recordings: Iterable[Recording]) -> set[int]:
    """Return the numbers of the classes that occur in `recordings`."""
    return {label for recording in recordings for _, _, label in find_runs(recording)}


def cut_recording(recording: Recording, start: int, end: int) -> Recording:
    """Return the readings from `start` to `end`, with their labels."""
    labels = labels_of(recording)[start:end]
    return replace(recording, readings=recording.readings[start:end], labels=labels)


def split_for_stream(request: TrainingRequest) -> StreamSplit:
    """Label the request's recordings as events or background; split them for training and test.

    Raises:
        UsageError: no detector of events can be learnt from them.
    """
    data = request.data
    if request.normal is not None or not data.classes:
        raise UsageError(
            "--stream needs labelled events, and does not go with --normal. For anomalies, train "
            "without --stream, and then compile the trained model with --stream"
        )
    if data.rate is None:
        raise UsageError("--stream needs the sample rate of the recordings: give --rate HZ")
    data, notes = _merge_background(request)
    shape = (data.recordings[0].readings.shape[1], len(data.classes))
    if (design := request.design) and (design.axes, design.outputs) != shape:
        raise UsageError(
            f"the module of --for has {design.axes} axes and {design.outputs - 1} classes of "
            f"events, but these recordings have {shape[0]} and {shape[1] - 1}: train a new module "
            "without --for"
        )
    has_background = BACKGROUND in list_classes(data.recordings)
    split = hold_out(request, _label_repetitions(data, notes), may_fold=True)
    return replace(split, notes=(*notes, *split.notes), has_background=has_background)


def _label_repetitions(data: DataSet, notes: list[str]) -> DataSet:
    """Relabel each recording that repeats its event, so that the pauses count as background."""
    recordings = list(data.recordings)
    counts = []
    for index, take in enumerate(recordings):
        label = labels_of(take)[-1]
        if label == BACKGROUND or take.is_window or is_continuous(take):
            continue
        if spans := find_repetitions(take.readings, data.rate or 1):
            labels = np.full(len(take.readings), BACKGROUND, np.int32)
            for start, end in spans:
                labels[start:end] = label
            recordings[index] = replace(take, labels=labels)
            counts.append(len(spans))
    if counts:
        notes.append(Code.REPETITIONS_FOUND(recordings=len(counts), events=sum(counts)))
    return replace(data, recordings=recordings)


def _merge_background(request: TrainingRequest) -> tuple[DataSet, list[str]]:
    """Give all background classes and all unlabelled readings one class; return notes too.

    Raises:
        UsageError: ``--background`` names an unknown class, or no class of events is left.
    """
    data = request.data
    background_names = [respell(name, data.classes) for name in request.background]
    unknown = [name for name in background_names if name not in data.classes]
    # When a module is trained again, the new data may lack its earlier background classes.
    if unknown and request.design is None:
        raise UsageError(
            f"--background: there is no class {name_list(unknown)}; "
            f"the recordings have {name_list(data.classes)}. Give one of these"
        )
    background = [x for x in data.classes if x in background_names or is_background_name(x)]
    # Takes with the labels 0 and 1 may as well be two gestures.
    is_flag = set(data.classes) == {"0", "1"} and any(map(is_continuous, data.recordings))
    if not background and (is_flag or set(data.classes) == {"False", "True"}):
        background = [min(data.classes)]  # "0" or "False"
    events = [name for name in data.classes if name not in background]
    if not events:
        raise UsageError(
            f"all classes are background ({name_list(background)}): add recordings of the events"
        )
    classes = (BACKGROUND_NAME, *events)
    numbers = [classes.index(name) if name in events else BACKGROUND for name in data.classes]
    numbers.append(BACKGROUND)  # UNLABELLED is -1, so as an index it selects this last entry
    recordings = [_renumber(recording, numbers) for recording in data.recordings]
    sources = [name_list(background)] if background else []
    if UNLABELLED in list_classes(data.recordings):
        sources.append("the readings without a label")
    note = Code.BACKGROUND_CLASSES(events=name_list(events), background=" and ".join(sources))
    return replace(data, recordings=recordings, classes=classes), [note] if sources else []


def _renumber(recording: Recording, numbers: Sequence[int]) -> Recording:
    """Return `recording` with each label `n` replaced by `numbers[n]`."""
    labels = labels_of(recording)
    new = np.array(numbers, np.int32)[labels if is_continuous(recording) else labels[-1]]
    return replace(recording, labels=np.broadcast_to(new, len(labels)))


def hold_out(request: TrainingRequest, data: DataSet, *, may_fold: bool = False) -> StreamSplit:
    """Split `data` into training and test recordings for a detector of events.

    A recording with several labels is put together again if all its parts land in the same set.

    With `may_fold`, a small data set is divided into folds, unless the user has given a test.

    The work is done by `split_recordings`, which cuts logs into runs, and needs class numbers
    without gaps. So the recordings are first converted for it, and `restore` converts each
    resulting set back.

    Raises:
        UsageError: the recordings are too few, or one side would lack events.
    """
    takes = [recording for recording in data.recordings if not is_continuous(recording)]
    logs = [recording for recording in data.recordings if is_continuous(recording)]
    notes = []
    has_groups = request.data.has_named_groups
    # If only one source has a class of events, its logs are divided so that parts can be held out.
    has_split = len({recording.split for recording in data.recordings}) > 1
    if not has_split and (single_source_classes := _find_classes_of_one_group(data, logs)):
        undivided = [log for log in logs if single_source_classes.isdisjoint(list_classes([log]))]
        divided = [log for log in logs if not single_source_classes.isdisjoint(list_classes([log]))]
        logs = undivided + [part for log in divided for part in _divide_log(log)]
        names = name_list([data.classes[label] for label in sorted(single_source_classes)])
        notes.append(Code.CLASS_FROM_ONE_GROUP(classes=names))
    # The split returns runs, which keep their log's file name. Make these names unique, so that
    # `restore` can tell which log a run is from.
    logs = [replace(log, file=f"{log.file}, part {index + 1}") for index, log in enumerate(logs)]
    # Number the classes that occur from 0. `split_numbers` maps a class of `data` to its new
    # number, and `original_numbers` maps it back.
    original_numbers = sorted(list_classes(data.recordings))
    split_numbers = np.searchsorted(original_numbers, range(len(data.classes))).tolist()
    classes = tuple(data.classes[label] for label in original_numbers)
    renumbered = replace(
        data, recordings=[_renumber(x, split_numbers) for x in takes + logs], classes=classes
    )
    main_split = split_recordings(
        replace(request, data=renumbered, design=None, may_leak=request.may_leak or not may_fold),
        has_groups=has_groups,
    )
    if len(list_classes(main_split.training.recordings)) < len(original_numbers):
        raise UsageError(
            f"a class has nothing to train on. Each class needs events of at least {MIN_READINGS} "
            "successive readings outside the test split; in a log, label all rows of an event"
        )

    def restore(side: DataSet, other: Sequence[Recording]) -> DataSet:
        """Return one `side` of a split with the original class numbers, and its logs whole again.

        A log stays in runs if the `other` side has a run of it, or a copy of one of its events.
        """
        files = {x.file for x in side.recordings} - {x.file for x in other}
        other_events = (
            _hash_events(_renumber(recording, original_numbers) for recording in other)
            if logs
            else set()
        )
        whole_logs = {
            x.file: x
            for x in logs
            if x.file in files and other_events.isdisjoint(_hash_events([x]))
        }
        rest = [
            _renumber(recording, original_numbers)
            for recording in side.recordings
            if recording.file not in whole_logs
        ]
        return replace(side, recordings=[*whole_logs.values(), *rest], classes=data.classes)

    # `pooled` has all recordings unless the user gave a test. Few events are tested in folds.
    events = [
        recording
        for recording in main_split.pooled
        if original_numbers[recording.class_number] != BACKGROUND
    ]
    is_small = len(events) < _MANY_EVENTS or len({x.group for x in events}) < _MANY_GROUPS
    folds = [main_split]
    # This split holds nothing out: it trains on the test recordings too.
    unheld_split = add_test_to_training(main_split)
    if may_fold and main_split.pooled and is_small:
        unheld_split, folds = split_into_folds(main_split, request.seed)
    restored_folds = [
        (restore(x.training, x.test.recordings), restore(x.test, x.training.recordings))
        for x in folds
    ]
    if all(list_classes(test.recordings) <= {BACKGROUND} for _, test in restored_folds):
        raise UsageError("no event is left to test the detector with: record more events")
    # With `may_fold` the delivered model learns from all recordings, unless the user gave a test.
    # Otherwise it learns from the training set of the only fold.
    training = (
        restored_folds[0][0]
        if request.has_test or not may_fold
        else restore(unheld_split.training, ())
    )
    return StreamSplit(
        training, restored_folds, (*notes, *main_split.notes), by_time=main_split.by_time
    )


def _find_classes_of_one_group(data: DataSet, logs: Sequence[Recording]) -> set[int]:
    """Return the event classes in `logs` that `data` has from only one person, machine or file."""
    pairs = {
        (label, recording.group)
        for recording in data.recordings
        for label in list_classes([recording])
    }
    counts = Counter(label for label, _ in pairs)
    return {label for label in list_classes(logs) - {BACKGROUND} if counts[label] == 1}


def _hash_events(recordings: Iterable[Recording]) -> set[str]:
    """Return a hash of each event's readings, by which copies of an event are recognised."""
    return {
        hash_samples([recording.readings[None, start:end]])[0]
        for recording in recordings
        for start, end, label in find_runs(recording)
        if label != BACKGROUND
    }


def _divide_log(log: Recording) -> Iterator[Recording]:
    """Cut a long recording between its events, into parts that can be held out separately."""
    runs = find_runs(log)
    # Cut in the middle of the pauses or, if there are none, where the class changes.
    cuts = [(start + end) // 2 for start, end, label in runs[1:-1] if label == BACKGROUND]
    cuts = cuts or [start for start, _, _ in runs[1:]]
    step = -(-len(cuts) // _LOG_PARTS)
    for start, end in pairwise([0, *cuts[step - 1 :: step], len(log.readings)]):
        yield replace(cut_recording(log, start, end), group=f"{log.group}/{start}")


def draw_excerpts(data: DataSet, max_readings: int, window: int, seed: int) -> DataSet:
    """Return random parts of `data` with about `max_readings` in all; `data` itself if it fits.

    Every class keeps at least one part. `window` is the model's, in readings.
    """
    if sum(len(recording.readings) for recording in data.recordings) <= max_readings:
        return data
    length = max(max_readings // _EXCERPTS, _MIN_EXCERPT_WINDOWS * window)
    parts = [part for recording in data.recordings for part in _cut_excerpts(recording, length)]
    parts = [parts[position] for position in np.random.default_rng(seed).permutation(len(parts))]
    one_of_class = {
        label: position
        for position, excerpt in enumerate(parts)
        for label in list_classes([excerpt])
    }
    required = set(one_of_class.values())
    readings_left = max_readings - sum(len(parts[position].readings) for position in required)
    excerpts = []
    for index, part in enumerate(parts):
        if index not in required:
            readings_left -= len(part.readings)
        if index in required or readings_left >= 0:
            excerpts.append(part)
    return replace(data, recordings=excerpts)


def _cut_excerpts(recording: Recording, length: int) -> list[Recording]:
    """Cut a recording about every `length` readings, but not within a shorter event."""
    total = len(recording.readings)
    cuts = np.arange(length, total - length // 2, length)
    for start, end, label in find_runs(recording):
        if label != BACKGROUND and end - start < length:
            cuts[(start < cuts) & (cuts < end)] = start
    edges = pairwise([0, *cuts.tolist(), total])
    return [cut_recording(recording, start, end) for start, end in edges]
