"""Sorts a data set's classes into events and background, and splits its recordings."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.evaluate.event_classes import is_background_name
from tinymlaas.evaluate.text import name_list
from tinymlaas.models.arrays import Array
from tinymlaas.samples.readers.recording_reader import Recording
from tinymlaas.samples.readers.whole_data_set import UNLABELLED, DataSet
from tinymlaas.training.data_checks import Parts, split_recordings
from tinymlaas.training.request import Request

BACKGROUND = 0
"""The number of the one output that stands for all that is no event."""
BACKGROUND_NAME = "background"
_MIN_GROUPS = 4  # with fewer, continuous logs are divided
_LOG_PARTS = 8


def labels_of(recording: Recording) -> Array:
    """Return the class of each reading."""
    if recording.labels is None:
        return np.broadcast_to(np.int32(UNLABELLED), len(recording.readings))
    return recording.labels


def find_runs(recording: Recording) -> list[tuple[int, int, int]]:
    """Return the start, the end and the class of each stretch of one class."""
    labels = labels_of(recording)
    is_uniform = recording.is_window or not labels.strides[0]
    changes = [] if is_uniform else (np.flatnonzero(np.diff(labels)) + 1).tolist()
    edges = pairwise([0, *changes, len(labels)])
    return [(start, end, int(labels[end - 1])) for start, end in edges]


def is_continuous(recording: Recording) -> bool:
    """Return whether `recording` is a log in which the label changes, and not a single take."""
    return len(find_runs(recording)) > 1


def list_classes(data: DataSet) -> set[int]:
    """Return the numbers of the classes that occur in `data`."""
    return {label for each in data.recordings for _, _, label in find_runs(each)}


def cut_recording(recording: Recording, start: int, end: int) -> Recording:
    """Return the readings from `start` to `end`, with their labels."""
    labels = labels_of(recording)[start:end]
    return replace(recording, readings=recording.readings[start:end], labels=labels)


def split_for_stream(request: Request) -> Parts:
    """Return the recordings for training and for the test, with `BACKGROUND` as their first class.

    Raises:
        UsageError: no detector of events can be learnt from them.
    """
    data = request.data
    if request.normal is not None or not data.classes:
        raise UsageError(
            "--stream learns labelled events, and takes the other classes as --background. "
            "For anomalies, train without --stream, and compile that model with it"
        )
    if data.rate is None:
        raise UsageError("--stream needs to know the readings a second: give --rate HZ")
    data, notes = _merge_background(request)
    shape = (data.recordings[0].readings.shape[1], len(data.classes))
    if (kept := request.design) and (kept.axes, kept.outputs) != shape:
        raise UsageError(
            f"the module has {kept.axes} axes and {kept.outputs - 1} classes of events, but these "
            f"recordings have {shape[0]} and {shape[1] - 1}: train a new module"
        )
    parts = hold_out(request, data)
    return replace(parts, notes=(*notes, *parts.notes))


def _merge_background(request: Request) -> tuple[DataSet, list[str]]:
    """Give all background classes and all unlabelled readings one class; return notes too."""
    data = request.data
    unknown = [name for name in request.background if name not in data.classes]
    if unknown and request.design is None:  # a kept module's background may be gone
        raise UsageError(
            f"--background: there is no class {name_list(unknown)}; "
            f"the recordings have {name_list(data.classes)}"
        )
    background = [x for x in data.classes if x in request.background or is_background_name(x)]
    if not background and set(data.classes) in ({"0", "1"}, {"False", "True"}):
        background = [min(data.classes)]
    events = [name for name in data.classes if name not in background]
    if not events:
        raise UsageError(
            f"all classes are background ({name_list(background)}): add recordings of the events"
        )
    classes = (BACKGROUND_NAME, *events)
    numbers = [classes.index(name) if name in events else BACKGROUND for name in data.classes]
    numbers.append(BACKGROUND)  # at the index UNLABELLED
    recordings = [_renumber(each, numbers) for each in data.recordings]
    sources = [name_list(background)] if background else []
    if UNLABELLED in list_classes(data):
        sources.append("the readings without a label")
    note = Code.BACKGROUND_CLASSES(events=name_list(events), background=" and ".join(sources))
    return replace(data, recordings=recordings, classes=classes), [note] if sources else []


def _renumber(recording: Recording, numbers: Sequence[int]) -> Recording:
    labels = labels_of(recording)
    new = np.array(numbers, np.int32)[labels if is_continuous(recording) else labels[-1]]
    return replace(recording, labels=np.broadcast_to(new, len(labels)))


def hold_out(request: Request, data: DataSet) -> Parts:
    """Split `data` into training and test recordings, for an event detector.

    A continuous log stays in one piece if all of it falls on the same side.

    Raises:
        UsageError: the recordings are too few, or one side would lack events.
    """
    takes = [each for each in data.recordings if not is_continuous(each)]
    logs = [each for each in data.recordings if is_continuous(each)]
    notes = []
    has_split = len({each.split for each in data.recordings}) > 1
    if logs and len({each.group for each in logs}) < _MIN_GROUPS and not has_split:
        logs = [part for each in logs for part in _divide_log(each)]
        notes.append(Code.CLASS_FROM_ONE_GROUP(classes=name_list(data.classes[1:])))
    # The split returns stretches of one class. Their file's name leads back to their log.
    logs = [replace(each, file=f"{each.file}, part {at + 1}") for at, each in enumerate(logs)]
    present = sorted(list_classes(data))
    places = np.searchsorted(present, range(len(data.classes))).tolist()
    names = tuple(data.classes[at] for at in present)
    given = replace(data, recordings=[_renumber(x, places) for x in takes + logs], classes=names)
    parts = split_recordings(replace(request, data=given, design=None))
    if len(list_classes(parts.training)) < len(present):
        raise UsageError("a class has no recordings to train on: add some, or leave the class out")

    def restore(side: DataSet, other: DataSet) -> DataSet:
        files = {x.file for x in side.recordings} - {x.file for x in other.recordings}
        whole = {each.file: each for each in logs if each.file in files}
        rest = [_renumber(each, present) for each in side.recordings if each.file not in whole]
        return replace(side, recordings=[*whole.values(), *rest], classes=data.classes)

    training = restore(parts.training, parts.test)
    test = restore(parts.test, parts.training)
    if list_classes(test) <= {BACKGROUND}:
        raise UsageError("no event is left to test the detector with: record more events")
    return replace(
        parts, training=training, test=test, is_detector=False, notes=(*notes, *parts.notes)
    )


def _divide_log(log: Recording) -> Iterator[Recording]:
    """Yield parts of a continuous log, each a group of its own, without cutting an event."""
    runs = find_runs(log)
    cuts = [(start + end) // 2 for start, end, label in runs[1:-1] if label == BACKGROUND]
    cuts = cuts or [start for start, _, _ in runs[1:]]
    step = -(-len(cuts) // _LOG_PARTS)
    for start, end in pairwise([0, *cuts[step - 1 :: step], len(log.readings)]):
        yield replace(cut_recording(log, start, end), group=f"{log.group}/{start}")
