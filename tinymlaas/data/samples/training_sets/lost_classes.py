"""Stops a training that would lack a class of the user's data, unless the user leaves it out."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.training import Training
from tinymlaas.data.evaluate.event_classes import is_background_name
from tinymlaas.data.samples.folders.omissions import is_noise, refuse_empty_classes
from tinymlaas.data.samples.training_sets.copies import list_classes, with_recordings
from tinymlaas.data.samples.training_sets.recording_reader import Recording
from tinymlaas.data.samples.training_sets.whole_data_set import MIN_READINGS, UNLABELLED, DataSet


def settle_lost_classes(
    data: DataSet, given_data: DataSet, training: Training, *, may_leave_out: bool
) -> DataSet:
    """Return `data` without the classes that cannot be trained, which its `left_out` then names.

    `given_data` is the same before its copies were removed.

    Raises:
        UsageError: there is such a class, and the user has not allowed to leave it out.
    """
    min_readings = 1 if data.is_table or training.stream else MIN_READINGS
    present = set[str]()
    trained = set[str]()
    for recording in data.recordings:
        names = {data.classes[label] for label in _list_lasting_classes(recording, min_readings)}
        present |= names
        trained |= set() if recording.is_for_testing else names
    # A file such as all.csv, which repeats the others, only looked like a class. A folder is one.
    folders = {
        name for recording in given_data.recordings for name in recording.file.split("/")[:-1]
    }
    lost = {
        *data.left_out.classes,
        *data.classes,
        *folders.intersection(given_data.classes),
    } - present
    # An anomaly detector learns one class, and needs the others only in its test.
    if training.normal is None:
        lost |= {*data.left_out.classes, *(present - trained if len(trained) > 1 else ())}
    lost = {name for name in lost if not is_noise(name)}
    if training.stream:
        lost = {x for x in lost if not (x in training.background or is_background_name(x))}
    data = replace(data, left_out=data.left_out.model_copy(update={"classes": ()}))
    if not lost or not trained:  # the split explains why nothing can be trained
        return data
    if not may_leave_out:
        raise _refuse(lost, trained - lost or trained, data.notes)
    lost -= trained
    lost_numbers = {number for number, name in enumerate(data.classes) if name in lost}
    recordings = [x for x in data.recordings if not set() < list_classes(x) <= lost_numbers]
    # Files that are too short have been counted already.
    lost_files = {x.file for x in data.recordings if data.is_usable(x)} - {
        x.file for x in recordings
    }
    left_out = data.left_out.add(files=len(lost_files), classes=lost)
    return replace(with_recordings(data, recordings), left_out=left_out)


def _list_lasting_classes(recording: Recording, min_readings: int) -> set[int]:
    """Return the classes of which a recording has at least `min_readings` in a row."""
    labels = recording.labels
    if labels is None or len(labels) < min_readings:
        return set()
    # A stride of 0 means that one label was broadcast to all readings.
    if recording.is_window or not labels.strides[0]:
        return {int(labels[-1])} - {UNLABELLED}
    edges = np.array([0, *(np.flatnonzero(np.diff(labels)) + 1), len(labels)])
    return set(labels[edges[:-1][np.diff(edges) >= min_readings]].tolist()) - {UNLABELLED}


def _refuse(lost: set[str], usable_classes: set[str], notes: Sequence[str]) -> UsageError:
    """Return the error for the `lost` classes, with the `notes` that may have its cause."""
    # A table's classes are lost only because few of its successive rows have the same one.
    if stop := next(filter(Code.LOOKS_LIKE_TABLE.matches, notes), None):
        return UsageError(stop)
    hints = (Code.LOOKS_LIKE_VALUES, Code.COPIES_LEFT_OUT)
    causes = [
        note
        for note in notes
        if any(code.matches(note) for code in hints) or any(f"{name}/" in note for name in lost)
    ]
    return refuse_empty_classes(lost, usable_classes, *causes[:2])
