"""Turns what a user gives `train` into a data set: a path, arrays, a DataFrame or a list.

A data set's resolution is the real value of one count of its sensor.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from itertools import filterfalse
from os import PathLike
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.training import Training
from tinymlaas.contract.text import respell
from tinymlaas.data.samples.folders.log_reading import Log
from tinymlaas.data.samples.formats import python_objects as objects
from tinymlaas.data.samples.numbers import is_whole
from tinymlaas.data.samples.tables.number_notation import is_number
from tinymlaas.data.samples.training_sets import whole_data_set as whole
from tinymlaas.data.samples.training_sets.copies import ignore_split, remove_copies
from tinymlaas.data.samples.training_sets.log_survey import MIN_SENSOR_RATE
from tinymlaas.data.samples.training_sets.lost_classes import settle_lost_classes
from tinymlaas.data.samples.training_sets.recording_order import sort_by_time
from tinymlaas.data.samples.training_sets.recording_reader import (
    MAX_MAGNITUDE,
    MAX_TABLE_FILES,
    PCM_STEP,
    ReadOptions,
    Recording,
    cut_recordings,
    make_indexer,
)
from tinymlaas.data.samples.training_sets.whole_data_set import DataSet
from tinymlaas.models.arrays import Array

# More classes than this, all named by numbers, suggest a regression.
_MANY_NUMBERED_CLASSES = 20
_ROWS_LOOKED_AT = 2000
_MIN_CORRELATION = 0.3  # of a signal's successive readings
_STRONG_CORRELATION = 0.65  # a tone has at least 0.71, at one of the first three lags
_MIN_TURNING_SHARE = 0.1  # of the rows in which a signal rises, and of those in which it falls
_MIN_FILES_OF_LOGS = 5  # for each class; a training on fewer asks for more recordings
_MIN_SOUND_RATE = 8000


def read_recordings(source: Any, groups: Any, options: ReadOptions) -> DataSet:
    """Read a data set from `source`: a path, readings ``x``, or a pair ``(x, y)`` with labels.

    `groups` is only for data in memory. It has the person or machine that each entry of ``x`` is
    from. Files are put into the order in which they were recorded.

    Raises:
        UsageError: it cannot be read, is ambiguous, or is too large.
    """
    if not isinstance(source, str | PathLike):
        if options.index is not None:
            raise UsageError(
                "an index is for files, but the data was passed from memory: give the path of "
                "the recordings, or leave the index out"
            )
        data_set = _read_objects(source, groups, options)
        if objects.split_pair(source)[1] is not None and not (
            data_set.classes or data_set.has_values
        ):
            raise UsageError(
                "y must have a class for each row: a whole number or a name; to predict "
                "values, give `regression=True`"
            )
    elif groups is None:
        data_set = whole.read_data_set(Path(source), options)
        data_set = replace(data_set, recordings=sort_by_time(data_set.recordings))
    else:
        raise UsageError("`groups` is for arrays: files take --group-column or --file-pattern")
    for recording in data_set.recordings:
        if (
            not len(recording.readings)
            or not float(np.abs(recording.readings).max()) < MAX_MAGNITUDE
        ):
            raise UsageError(
                f"{recording.file}: has no readings, NaN, or values beyond ±{MAX_MAGNITUDE:g}: "
                "fill in missing values, or leave the recording out"
            )
    data_set = replace(
        data_set, is_table=options.table, notes=(*_list_hints(data_set, options), *data_set.notes)
    )
    if options.table:
        return replace(data_set, rate=None)
    return data_set if data_set.resolution else _find_resolution(data_set)


def read_for_training(
    source: Any,
    groups: Any,
    options: ReadOptions,
    training: Training,
    classes: Sequence[str] | None = None,
) -> DataSet:
    """Read a data set as `read_recordings` does, as a table or regression if `training` says so.

    Copies are removed, and so is the user's split if `training` does not use it.
    `classes` are the names of numbered labels; see `name_classes`.

    Raises:
        UsageError: it cannot be read, no recording fills the window that the user has given, or a
            class has nothing to train on.
    """
    options = replace(
        options,
        table=training.table,
        regression=training.regression,
        are_roles_shown=True,
        ignores_split=training.ignore_split or training.untested,
    )
    given_data = _read_for_window(source, groups, options, training)
    if training.design:  # the first training has settled that they are a signal
        notes = filterfalse(Code.LOOKS_LIKE_TABLE.matches, given_data.notes)
        given_data = replace(given_data, notes=tuple(notes))
    data = remove_copies(ignore_split(given_data) if options.ignores_split else given_data)
    if data.test_overlap != "kept":  # or splitting it will refuse that, which comes first
        may_leave_out = options.leaves_out_classes
        data = settle_lost_classes(data, given_data, training, may_leave_out=may_leave_out)
    return data if classes is None else name_classes(data, classes)


def _read_for_window(source: Any, groups: Any, options: ReadOptions, training: Training) -> DataSet:
    """Read a data set; if no take fills the window, read its logs again without dividing them."""
    data_set = read_recordings(source, groups, options)
    # `design` is set when a model is trained again. The data must then give that model's axes.
    axes = (training.design or {}).get("axes")
    lacks_headings = data_set.columns and not data_set.axes and not options.columns
    if lacks_headings and isinstance(axes, int) and data_set.recordings[0].readings.shape[1] < axes:
        options = replace(options, axes=axes)  # an earlier version has left out fewer columns
        data_set = read_recordings(source, groups, options)
    window = training.window or (training.design or {}).get("window")
    if training.stream or not isinstance(window, int):  # a stream's window may span several takes
        return data_set
    if window > _measure_longest(data_set):  # some loggers print an empty line after each buffer
        joined = read_recordings(source, groups, replace(options, finds_takes=False))
        note = f"takes were not kept apart, since none fills the window of {window:,} readings"
        data_set = (
            replace(joined, notes=(note, *joined.notes))
            if len(joined.recordings) < len(data_set.recordings)
            else data_set
        )
    if training.window and window > (longest := _measure_longest(data_set)):
        raise UsageError(f"--window is longer than every recording: give at most {longest:,}")
    return data_set


def _measure_longest(data: DataSet) -> int:
    return max(len(recording.readings) for recording in data.recordings)


def _list_hints(data: DataSet, options: ReadOptions) -> list[str]:
    """Return notes on data that seems meant for --table or --regression."""
    has_sensor_rate = options.rate is not None or (data.rate or 0) >= MIN_SENSOR_RATE
    # A table has a file for each split, or for each class in each split.
    file_count = len({recording.file for recording in data.recordings})
    class_count = len({(x.split, x.class_number) for x in data.recordings})
    has_table_files = file_count <= max(MAX_TABLE_FILES, class_count)
    has_few_files = has_table_files or file_count < _MIN_FILES_OF_LOGS * class_count
    hints = list[str]()
    if not has_sensor_rate and has_few_files and _has_unrelated_rows(data):
        hints.append(Code.LOOKS_LIKE_TABLE() if has_table_files else Code.MAY_BE_TABLE())
    are_numbers = all(is_number(name) for name in data.classes)
    are_whole = all(name.removeprefix("-").isdecimal() for name in data.classes)
    if are_numbers and (len(data.classes) > _MANY_NUMBERED_CLASSES or not are_whole):
        hints.append(Code.LOOKS_LIKE_VALUES(count=len(data.classes)))
    return hints


def _has_unrelated_rows(data: DataSet) -> bool:
    """Return whether a table's rows look like independent samples, and not like a signal.

    A resting sensor gives only noise, so one class with related readings makes it a signal.
    """
    longest = max(data.recordings, key=lambda recording: len(recording.readings))
    if longest.is_window or min(longest.readings.shape) < 2:
        return False
    # Each class's mean is removed, so that a table which is sorted by class looks like no signal.
    deviations_by_class = defaultdict[int, list[Array]](list)
    for recording in data.recordings:
        labels = np.zeros(len(recording.readings)) if recording.labels is None else recording.labels
        order = np.argsort(labels, kind="stable")
        for indices in np.split(order, np.flatnonzero(np.diff(labels[order])) + 1):
            rows = recording.readings[indices[:_ROWS_LOOKED_AT]].astype(np.float64)
            deviations_by_class[int(labels[indices[0]])].append(rows - rows.mean(axis=0))
    return not any(_is_signal(np.concatenate(parts)) for parts in deviations_by_class.values())


def _is_signal(deviations: Array) -> bool:
    """Return whether most of the columns that vary are autocorrelated, or one is strongly.

    A tone at a quarter of the rate shows at a lag of two rows, and one at a sixth at three.
    """
    varying = deviations[:, deviations.any(axis=0)]
    if not varying.size:
        return False
    products = [np.abs((varying[lag:] * varying[:-lag]).sum(axis=0)) for lag in (1, 2, 3)]
    correlations = np.max(products, axis=0) / (varying**2).sum(axis=0)
    # Among n unrelated rows, a correlation has a standard deviation of 1 / sqrt(n).
    chance = len(varying) ** -0.5
    if np.median(correlations) >= max(_MIN_CORRELATION, 3 * chance):
        return True
    # A column by which a table is sorted is autocorrelated too, but does not go up and down.
    steps = np.diff(varying, axis=0)
    turns = np.minimum((steps > 0).sum(axis=0), (steps < 0).sum(axis=0))
    is_swinging = turns >= _MIN_TURNING_SHARE * len(varying)
    return bool((correlations[is_swinging] >= max(_STRONG_CORRELATION, 5 * chance)).any())


def _find_resolution(data: DataSet) -> DataSet:
    """Set a data set's `resolution` to 1 if all readings are whole numbers.

    Mono 16-bit integers at an audio rate are taken as sound instead, and scaled to [-1, 1].
    """
    parts = [recording.readings for recording in data.recordings]
    if (data.rate or 0) >= _MIN_SOUND_RATE and all(
        x.dtype.kind == "i" and x.shape[1] == 1 and max(-int(x.min()), x.max()) <= 1 / PCM_STEP
        for x in parts
    ):
        scaled = [replace(x, readings=x.readings * np.float32(PCM_STEP)) for x in data.recordings]
        data = replace(data, recordings=scaled, is_audio=True)
    if data.is_audio:
        return replace(data, resolution=PCM_STEP)
    return replace(data, resolution=1.0) if all(is_whole(x) for x in parts) else data


def _read_objects(source: Any, groups: Any, options: ReadOptions) -> DataSet:
    """Read data in memory: a list of recordings directly, and all else by packing it as a file."""
    x, y = objects.split_pair(source)
    if not (count := objects.count_samples(x)):
        raise UsageError("give the path of recordings, or (x, y) with windows or recordings in x")
    if groups is not None:
        groups = objects.to_array(groups, "groups")
        if groups.shape[:1] != (count,) or groups.size != count:
            raise UsageError(
                f"x has {count:,} rows, and `groups` has the shape {groups.shape}. Give one group "
                "for each row"
            )
        groups = groups.ravel()
    if is_list_of_recordings(x):
        return _read_list(x, y, groups, options)
    if isinstance(x, list | tuple):
        x = objects.to_array(x, "x")
    samples = (x, y) if groups is None else objects.add_groups((x, y), groups)
    file = objects.pack_samples(samples, "x", suffix=True)
    if file.name.endswith(".npz"):
        return whole.read_arrays([("", replace(file, name="x"))], options, [])
    with TemporaryDirectory() as folder:  # a table is surveyed as its file would be
        (path := Path(folder, file.name)).write_bytes(file.data or b"")
        return whole.read_data_set(path, options)


def is_list_of_recordings(x: Any) -> bool:
    """Return whether `x` is a list of DataFrames or of arrays that cannot simply be stacked."""
    holds_objects = getattr(x, "dtype", None) == np.dtype(object) and x.ndim == 1
    if not (isinstance(x, list | tuple) or holds_objects):
        return False
    if any(map(objects.has_headings, x)):
        return True
    shapes = {objects.to_array(recording, "x").shape for recording in x}
    return () not in shapes and (holds_objects or len(shapes) > 1)


def to_steps(recording: Any, axes: int, name: str) -> Array:
    """Return a recording with the shape (steps, `axes`), transposing it if necessary.

    Raises:
        UsageError: it has no such shape.
    """
    x = _to_numbers(recording, name)
    shape = x.shape
    x = x.squeeze() if x.ndim > 2 else x
    x = x.reshape(-1, 1) if x.ndim < 2 else x
    if x.ndim != 2 or axes not in x.shape or x.dtype.kind not in "biuf" or not x.size:
        raise UsageError(f"{name} is {x.dtype} of shape {shape}: give numbers as (steps, {axes})")
    return x if x.shape[1] == axes else x.T


def _to_numbers(recording: Any, name: str) -> Array:
    """Return a recording as an array; a DataFrame without its columns of times and labels."""
    if objects.has_headings(recording):
        recording = recording[[x for x in recording.columns if objects.is_reading(str(x))]]
    return objects.to_array(recording, name)


def _read_list(x: Any, y: Any, groups: Array | None, options: ReadOptions) -> DataSet:
    """Read recordings of different lengths; `y` has a label for each, or for each of its steps."""
    arrays = [_to_numbers(recording, "x") for recording in x]
    truth = [None] * len(arrays) if y is None else [y] if np.isscalar(y) else list(y)
    if len(truth) != len(arrays):
        raise UsageError(
            f"x has {len(arrays):,} recordings, and y {len(truth):,} labels. Give one label for "
            "each recording"
        )
    if sum(recording.size for recording in arrays) > whole.MAX_VALUES:
        raise UsageError(f"x has more than {whole.MAX_VALUES:,} values: give fewer")
    longest = max(arrays, key=np.size)
    axes = options.axes or (min(longest.shape) if longest.ndim > 1 else 1)
    recordings = list[Recording]()
    for index, (array, recording_truth) in enumerate(zip(arrays, truth, strict=True)):
        readings = to_steps(array, axes, name := f"x[{index}]")
        labels = None if recording_truth is None else objects.to_array(recording_truth, "y").ravel()
        if labels is not None and len(labels) not in (1, len(readings)):
            raise UsageError(
                f"{name} has {len(readings):,} steps, and y[{index}] {len(labels):,}. Give one "
                "label for each step"
            )
        labels = None if labels is None else np.broadcast_to(labels, len(readings))
        group = np.broadcast_to(name if groups is None else groups[index], len(readings))
        log = Log(name, readings, labels, group, has_row_labels=True)
        pieces = make_indexer(log, axes, options).list_pieces(())
        recordings += cut_recordings(log, pieces, axes, options)
    data_set = whole.number_classes_and_groups(recordings)
    return replace(data_set, rate=options.rate, has_stated_groups=groups is not None)


def name_classes(data: DataSet, names: Sequence[str]) -> DataSet:
    """Return `data` with its classes 0, 1, 2 and so on renamed to `names`, unless it has those.

    Raises:
        UsageError: its labels are no such numbers.
    """
    spellings = tuple(respell(name, names) for name in data.classes)
    if {*spellings} <= {*names} and data.classes:
        return replace(data, classes=spellings)
    if not data.classes or not all(x.isdecimal() and int(x) < len(names) for x in data.classes):
        raise UsageError(
            f"--labels names {len(names):,} classes by their numbers from 0, but the recordings' "
            f"classes are not such numbers: they have {', '.join(data.classes[:6]) or 'none'}. "
            "Give a name for each number, or leave --labels out"
        )
    return replace(data, classes=tuple(names[int(number)] for number in data.classes))
