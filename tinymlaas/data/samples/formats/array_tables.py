"""Reads a ``.npy`` or ``.npz`` file of a folder, which holds one take, as the table of a log."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.formats.file_formats import MAX_OUT_BYTES, open_arrays, read_number
from tinymlaas.data.samples.groups import to_names
from tinymlaas.data.samples.tables.clocks import TimeColumn
from tinymlaas.data.samples.tables.column_roles import MIN_ROW_WINDOW
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, Table
from tinymlaas.data.samples.tables.text_roles import find_text_roles, list_denied_columns
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models.arrays import Array

RATES = ("rate", "sample_rate", "sampling_rate", "fs", "sr")
"""The names of an array that holds the sample rate."""


def is_array_file(data: bytes) -> bool:
    """Return whether `data` is a ``.npy`` or ``.npz`` file."""
    return file_types.NPY.matches(data) or file_types.identify(data) is file_types.NPZ


def read_array_table(data: bytes, name: str, width: int | None, signal: ColumnSelection) -> Table:
    """Return the arrays of a file as columns, whose headings are the arrays' names.

    `width` is the expected length of a row, if it is known. The arrays of the label and the group
    are found as a table's columns are, and may have one value for the whole take.

    Raises:
        UsageError: it is damaged or too large, or holds no readings or several takes.
    """
    file = open_arrays(ExcerptReader(Excerpt.whole(data)), name)
    if sum(file.head(key).bytes for key in file.names) > MAX_OUT_BYTES:
        raise UsageError(f"{name}: has more than {MAX_OUT_BYTES >> 20} MiB: cut it into parts")
    arrays = {key: np.asarray(file.get(key)) for key in file.names}
    # Beside an x of one value a step, y is an axis.
    has_axis_y = "x" in arrays and "y" in arrays and arrays["x"].shape == arrays["y"].shape
    keys = [key for key in arrays if not (has_axis_y and key == "y")] if len(arrays) > 1 else []
    flat = [index for index, key in enumerate(keys) if arrays[key].squeeze().ndim < 2]
    roles = find_text_roles(keys, keys, flat, replace(signal, guesses_labels=False))
    label, group = ("" if index is None else keys[index] for index in (roles.label, roles.group))
    denied_keys = [keys[index] for index in list_denied_columns(keys, signal) if index in flat]
    numeric = {
        key: array
        for key, array in arrays.items()
        if array.dtype.kind in "iuf" and array.size > 1 and key not in (label, group, *denied_keys)
    }
    if not numeric:
        raise UsageError(f"{name}: is not a table or array of numbers: move it out of the folder")
    largest = max(numeric.values(), key=np.size)
    if file_types.NPZ.matches(data) and largest.squeeze().ndim > 2 and largest.shape[-1] != width:
        raise UsageError(
            f"{name}: has an array of shape {largest.shape}, but a file in a folder holds one "
            "recording as (steps, axes). Give this file's own path instead of the folder"
        )
    # Chosen columns show that a row is a reading. Otherwise it may be a window of several.
    may_be_windows = width is not None and not signal.columns and not largest.shape[-1] % width
    rows = _to_rows(largest, width, may_be_windows=may_be_windows)
    steps = len(rows)
    # Further arrays with a value for each step, such as a second sensor's, are further columns.
    blocks = {
        key: rows if array is largest else _to_rows(array, array.size // steps)
        for key, array in numeric.items()
        if array is largest or steps in (array.shape[0], array.shape[-1])
    }
    headings = [
        f"{key}[{column}]" if block.shape[1] > 1 else key
        for key, block in blocks.items()
        for column in range(block.shape[1])
    ]
    words, groups = (_to_cells(arrays.get(key), steps) for key in (label, group))
    rate = read_number(file, RATES)
    used = (*blocks, *RATES, words is not None and label, groups is not None and group)
    unused = [key[:40] for key in arrays if key not in used]
    return Table(
        tuple(headings) if len(blocks) > 1 else (),
        np.hstack([*blocks.values()]),
        np.arange(steps) + 1,
        (f"{name}: left out the arrays {join_names(unused)}",) if unused else (),
        words=words,
        file_positions=tuple(range(len(headings))),
        clock=TimeColumn("rate", np.arange(steps) / rate) if rate else None,
        groups=groups,
        are_labels_settled=words is not None,
        lacks_labels=roles.lacks_labels,
        lacking=roles.lacking,
        label_column="" if words is None else label,
        group_column="" if groups is None else group,
    )


def _to_cells(array: Array | None, steps: int) -> Array | None:
    """Return the label or group of each step; None unless `array` has one, or one for each."""
    if array is None or array.size not in (1, steps):
        return None
    return np.broadcast_to(array.ravel() if array.dtype.kind in "iuf" else to_names(array), steps)


def _to_rows(array: Array, width: int | None, *, may_be_windows: bool = False) -> Array:
    """Reshape an array to one row per time step or window; one with time last is transposed."""
    if array.size == width:
        return array.reshape(1, -1)
    array = array[0] if array.ndim > 2 and len(array) == 1 else array
    rows = array.reshape(len(array), -1)
    # Time is last if the first axis has the expected width, or else is short beside a long second.
    is_wide = len(rows) == width or (
        len(rows) < MIN_ROW_WINDOW <= rows.shape[1] and not may_be_windows
    )
    return rows.T if array.ndim == 2 and is_wide and rows.shape[1] != width else rows
