"""Reads recordings with their labels and groups from a NumPy file, without needing a model."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import USUAL_LABELS
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples import naming
from tinymlaas.data.samples.folders.index_files import IndexRow
from tinymlaas.data.samples.folders.log_reading import Log
from tinymlaas.data.samples.formats.array_tables import RATES
from tinymlaas.data.samples.formats.file_formats import Arrays, open_arrays, read_number
from tinymlaas.data.samples.labels.answers import read_class_labels, read_groups
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.samples.tables.column_roles import MIN_ROW_WINDOW
from tinymlaas.data.samples.training_sets.recording_reader import (
    ReadOptions,
    Recording,
    cut_recordings,
    make_indexer,
)
from tinymlaas.data.user_files.excerpts import ExcerptReader, UserFile
from tinymlaas.models.arrays import Array

_TEST = "test"  # the array that marks the takes for testing
# Stands in for a model's only input, so that the usual rules find the array of readings.
_ANY_INPUT = TensorSpec(name=naming.ANONYMOUS, shape=(1,), dtype=DType.FLOAT32)


@dataclass(frozen=True)
class ArrayRecordings:
    """The `recordings` of a NumPy file, their `rate` if it is known, and `notes` for the user.

    `resolution` is what the file's integers were multiplied by, and `index` has its rows.
    """

    recordings: list[Recording]
    rate: float | None
    notes: list[str]
    resolution: float | None
    index: list[IndexRow]


def read_array_recordings(
    file: UserFile, split: str, rows: Sequence[IndexRow], options: ReadOptions, max_values: int
) -> ArrayRecordings:
    """Read the windows or the continuous recording in a NumPy file, with labels, groups and rate.

    `split` is that of its path, and `rows` are its own in the user's index, if there is one.
    A file with more than `max_values` values is refused.

    Raises:
        UsageError: it cannot be read, or holds something else.
    """
    name = file.name
    arrays = open_arrays(ExcerptReader(file.whole()), file.name)
    names = [
        array_name
        for array_name in arrays.names
        if array_name not in (*RATES, naming.RESOLUTION, _TEST)
    ]
    names = [x for x in names if x != options.regression or naming.is_label(x)]
    roles = naming.assign_roles(names, [_ANY_INPUT], lambda x: len(arrays.head(x).shape) > 1, name)
    x, axes = _read_rows(arrays, roles.inputs[0], options.axes, max_values, name)
    resolution = None if x.dtype.kind == "f" else read_number(arrays, (naming.RESOLUTION,))
    if resolution:
        x = x * np.float32(resolution)
    labels, reason = _read_truth(arrays, roles, options, name)
    if labels is not None and len(labels) != len(x):
        raise UsageError(
            f"{name}: has {len(x):,} rows, but {len(labels):,} labels. Give one label for each row"
        )
    groups = read_groups(arrays, roles.groups, len(x), len(x)) if roles.groups else None
    # Treat the array as a log, so that the index cuts it as it cuts any table.
    log = Log(
        name_array_file(split, file),
        x,
        labels,
        None if groups is None else np.array(groups.names)[groups.numbers],
        has_row_labels=labels is not None,
        has_row_groups=groups is not None,
    )
    rate = _read_rate(arrays, options.rate, name)
    pieces = make_indexer(log, axes, options, rate, split).list_pieces(rows)
    unused_arrays = [
        array_name
        for array_name in roles.rest
        if array_name not in (naming.CLASS_NAMES, naming.FILES)
    ]
    unused_arrays += [naming.GROUPS] if roles.groups and groups is None else []
    # The array "test" gives the splits, unless the path or the index has done so.
    test_flags = arrays.get(_TEST) if _TEST in arrays.names else None
    has_splits = bool(split) or any(row.split is not None for row in rows)
    if test_flags is not None and not has_splits:
        # The array has a value for each take of the file as it is, whatever the index leaves out.
        unindexed_pieces = make_indexer(log, axes, options).list_pieces(()) if rows else pieces
        # Going backwards leaves each take with the start of its first piece.
        take_starts = sorted({x.row.take: x.first for x in reversed(unindexed_pieces)}.values())
        if test_flags.dtype == bool and test_flags.shape == (len(take_starts),):
            takes = np.searchsorted(take_starts, [piece.first for piece in pieces], "right") - 1
            splits = np.where(test_flags[takes], "test", "train").tolist()
            pieces = [
                piece._replace(row=piece.row._replace(split=piece_split))
                for piece, piece_split in zip(pieces, splits, strict=True)
            ]
        else:
            unused_arrays.append(_TEST)
    recordings = list(cut_recordings(log, pieces, axes, options))
    notes = [*arrays.remarks, *([f"no labels were read: {reason}"] if reason else [])]
    notes += [f"left out the arrays {join_names(unused_arrays)}"] if unused_arrays else []
    return ArrayRecordings(recordings, rate, notes, resolution, [piece.row for piece in pieces])


def name_array_file(split: str, file: UserFile) -> str:
    """Return what the index calls the arrays of a split."""
    return f"{split}/{file.name}" if split else file.name


def _read_truth(
    arrays: Arrays, roles: naming.ArrayRoles, options: ReadOptions, name: str
) -> tuple[Array | None, str]:
    """Return each row's class name or regression target, or None and the reason for having none."""
    if options.regression is None:
        any_model = ModelTensors([_ANY_INPUT], any_labels=True)
        labels, reason = read_class_labels(arrays, roles, any_model, name)
        reason += "; to predict values, give train --regression" if reason else ""
        return None if labels is None else np.array(labels.words)[labels.classes], reason
    array = roles.labels if options.regression == USUAL_LABELS else options.regression
    values = arrays.get(array) if array and array in arrays.names else None
    if values is not None and values.shape[:1] != (values.size,):
        raise UsageError(f"{name}: '{array}' has the shape {values.shape}: give one value a row")
    return None if values is None else values.ravel(), ""


def _read_rows(
    arrays: Arrays, array: str, axes: int | None, max_values: int, name: str
) -> tuple[Array, int]:
    """Read `array` as one row per window or time step; return it and the number of sensor axes.

    Raises:
        UsageError: it has the wrong type or shape, NaN, infinity, or more than `max_values` values.
    """
    head = arrays.head(array)
    shape = (*head.shape[:1], *(size for size in head.shape[1:] if size != 1))
    if head.dtype.kind not in "iuf" or not 0 < len(shape) <= 3 or not head.bytes:
        raise UsageError(
            f"{name}: '{array}' is {head.dtype} of shape {head.shape}: give numbers as (windows, "
            "steps, axes), or a recording as (steps, axes)"
        )
    if head.bytes > max_values * head.dtype.itemsize:
        raise UsageError(f"{name}: has more than {max_values:,} values: give fewer")
    x = np.asarray(arrays.get(array)).reshape(shape)
    if not np.isfinite(x).all():
        raise UsageError(f"{name}: holds NaN or infinity: fill in its missing values")
    if x.ndim == 3:
        # The sensor's axes are the dimension of length `axes`, or else the shorter of the two.
        is_time_last = x.shape[2] != axes and (x.shape[1] == axes or x.shape[1] < x.shape[2])
        x = x.swapaxes(1, 2) if is_time_last else x
        return x.reshape(len(x), -1), x.shape[2]
    x = x.reshape(len(x), -1)
    is_window = x.shape[1] >= MIN_ROW_WINDOW or len(head.shape) > 2
    axes = axes or (1 if is_window else x.shape[1])
    if x.shape[1] % axes:
        raise UsageError(
            f"{name}: a row has {x.shape[1]:,} values, which cannot be divided into readings of "
            f"{axes} axes. Correct --axes"
        )
    return x, axes


def _read_rate(arrays: Arrays, requested_rate: float | None, name: str) -> float | None:
    file_rate = read_number(arrays, RATES)
    if file_rate and requested_rate and file_rate != requested_rate:
        raise UsageError(
            f"{name}: is at {file_rate:g} Hz, and arrays are not resampled: drop --rate"
        )
    return file_rate or requested_rate
