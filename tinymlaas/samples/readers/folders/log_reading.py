"""Reads one log of a folder, with the label and the group of each row. All commands use this.

A log is a table or an array of a sensor's readings. A group is the person or machine that was
recorded. The argument `signal` says which columns to read, and `gaps` allows missing values.
`signal.width` is the number of values in one reading. With `signal.takes_row_windows`, a long row
may be a whole window of readings. `MAGIC` is the beginning of an ``.npy`` file.
"""

from __future__ import annotations

import io
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.models.arrays import Array
from tinymlaas.samples.readers import naming
from tinymlaas.samples.readers.folders.data_sets import FileNotes
from tinymlaas.samples.readers.formats.file_formats import (
    Arrays,
    EmptyTable,
    InMemoryArrays,
    LogSource,
    Original,
    is_table,
    open_arrays,
    read_any_table,
    split_table,
)
from tinymlaas.samples.readers.tables.column_roles import MIN_ROW_WINDOW
from tinymlaas.samples.readers.tables.parsed_table import ColumnSelection, Table, UnfitLog
from tinymlaas.samples.readers.tables.table_text import NotATable
from tinymlaas.samples.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.samples.user_files.npz import MAGIC, BadNpy, read_npy_header, read_rows


@dataclass(frozen=True)
class LogFile:
    """A sensor log, with the label and group that its path or an export's list gives.

    `periods` labels parts of it: ([0.25, 1.0], ["sit", "walk"]) means that its first quarter is
    "sit". `table` is set if it has been parsed already; `data` may then be empty.
    """

    name: str
    data: bytes
    label: np.generic | None = None
    group: np.generic | None = None
    periods: tuple[Array, Array] | None = None
    table: Table | None = None


@dataclass(frozen=True)
class Log:
    """The rows of a sensor's log, with what is known about each.

    Attributes:
        name: The file's name, for messages.
        rows: Its readings or samples, as [rows, values].
        labels: Each row's class.
        groups: Each row's person or machine.
        has_row_labels: Whether the labels come from a column, and not from its path.
        takes: The number of each row's continuous recording, such as one repetition of a gesture.
        span: The earliest and the latest time stamp, in the log's own unit.
        original: Its readings as they were, if it was resampled.
        has_row_groups: Whether the groups come from a column, and not from its path.
        source: Where the rows are in the file; None unless it is a table.
    """

    name: str
    rows: Array
    labels: Array | None
    groups: Array | None
    has_row_labels: bool
    takes: Array | None = None
    span: tuple[float, float] | None = None
    original: Original | None = None
    has_row_groups: bool = False
    source: LogSource | None = None

    def select(self, samples: Array, rows: Array) -> Log:
        """Return a copy that holds `samples`; sample i gets the label and group of `rows[i]`."""
        labels, groups = (
            None if per_row is None else per_row[rows] for per_row in (self.labels, self.groups)
        )
        source = self.source and LogSource(self.source.lines[rows], self.source.final_line)
        return Log(
            self.name,
            samples,
            labels,
            groups,
            self.has_row_labels,
            span=self.span,
            has_row_groups=self.has_row_groups,
            source=source,
        )


def peek_table(data: bytes, signal: ColumnSelection, *, gaps: bool) -> Table | None:
    """Parse a log's bytes into a table, before its input columns are chosen; None if that fails."""
    try:
        if not data.startswith(MAGIC):
            return read_any_table(
                ExcerptReader(Excerpt.whole(data)), gaps=gaps, log=True, signal=signal
            )
        file = io.BytesIO(data)
        values = _to_rows(read_rows(file, read_npy_header(file, len(data))), None)
    except (NotATable, BadNpy):
        return None
    return (
        None
        if values is None
        else Table((), values, np.arange(len(values)), places=tuple(range(values.shape[1])))
    )


def read_log_file(
    file: LogFile, signal: ColumnSelection, size: int | None, notes: FileNotes, *, gaps: bool
) -> Log | None:
    """Parse a log, with each row's label and group; return None if it has no numbers.

    A row is one time step with the columns of `signal`, or a sample of `size` values. Columns of
    labels and groups override what the file's path says. `gaps` allows missing values.

    Raises:
        UsageError: it cannot be read, or does not have the `signal`.
    """
    name = file.name
    reader = ExcerptReader(Excerpt.whole(file.data))
    try:
        if file.table is None:
            arrays = open_arrays(reader, name, None, signal.width or size, gaps=gaps, signal=signal)
        else:
            arrays = split_table(file.table, signal.width or size, signal, name, is_complete=True)
    except EmptyTable as error:
        notes.add(name, f"{error.reasons[0]}, so the file was left out")
        return None
    rows = _read_rows(arrays, file, signal, size)
    is_padded = signal.takes_row_windows and _has_gaps_at_ends_only(rows, signal.width or 1)
    if not gaps and not is_padded and not np.isfinite(rows).all():
        raise UsageError(f"{name}: holds NaN or infinity: fill in its missing values")
    for remark in arrays.remarks:
        notes.add(name, remark)
    labels = next(
        (arrays.get(array_name) for array_name in arrays.names if naming.is_label(array_name)), None
    )
    if labels is not None and labels.dtype.kind == "U" and (labels == "").all():
        labels = None
    if labels is None and file.periods is not None:
        # Each row gets the label of the period in which its middle lies.
        middles = (np.arange(len(rows)) + 0.5) / len(rows)
        labels = file.periods[1][np.searchsorted(file.periods[0][:-1], middles)]
    return Log(
        name,
        rows,
        _fill(labels, file.label, len(rows)),
        _fill(arrays.get(naming.GROUPS), file.group, len(rows)),
        has_row_labels=labels is not None,
        takes=arrays.takes if isinstance(arrays, InMemoryArrays) else None,
        original=arrays.original if isinstance(arrays, InMemoryArrays) else None,
        span=arrays.span if isinstance(arrays, InMemoryArrays) else None,
        has_row_groups=naming.GROUPS in arrays.names,
        source=arrays.source if isinstance(arrays, InMemoryArrays) else None,
    )


def _has_gaps_at_ends_only(rows: Array, axes: int) -> bool:
    """Return whether NaN occurs only as padding at the ends of rows, as in the UCR archive."""
    if rows.shape[1] == axes or np.isinf(rows).any():
        return False
    gaps = np.isnan(rows)
    is_regular = not gaps[:, 0].any() and not (gaps.sum(axis=1) % axes).any()
    return is_regular and bool((gaps[:, 1:] >= gaps[:, :-1]).all())


def _fill(of_rows: Array | None, of_file: np.generic | None, count: int) -> Array | None:
    """Return the rows' own labels or groups, or else the file's for each of `count` rows."""
    return np.broadcast_to(of_file, count) if of_rows is None and of_file is not None else of_rows


def _read_rows(arrays: Arrays, file: LogFile, signal: ColumnSelection, size: int | None) -> Array:
    """Return a log's rows, after checking that each is one reading, one sample or one window."""
    readable = is_table(arrays) or file.data.startswith(MAGIC)
    array = arrays.get(naming.ANONYMOUS) if readable else None
    rows = array if array is None or is_table(arrays) else _to_rows(array, signal.width or size)
    if rows is None:
        raise UsageError(
            f"{file.name}: is not a table or array of numbers: move it out of the folder"
        )
    width = rows.shape[1]
    is_window = signal.takes_row_windows and width >= MIN_ROW_WINDOW
    if width not in (signal.width, size) and not (is_window and not width % (signal.width or 1)):
        taker = "a reading has" if size is None else "the model takes"
        raise UnfitLog(
            f"{file.name}: has {width:,} columns, but {taker} {signal.width or size:,}: choose "
            "them with --columns, and name those of labels with --label-column"
        )
    return rows


def _to_rows(array: Array, width: int | None) -> Array | None:
    """Reshape an array to one row per time step or window; None if it is empty or not numeric.

    `width` is the expected length of a row, if known. An array with time last is transposed.
    """
    if array.dtype.kind not in "iuf" or not array.ndim or not array.size:
        return None
    if array.size == width:
        return array.reshape(1, -1)
    rows = array.reshape(len(array), -1)
    # Time is last if the first axis has the expected width, or else is short beside a long second.
    is_wide = len(rows) < MIN_ROW_WINDOW <= rows.shape[1] if width is None else len(rows) == width
    return rows.T if array.ndim == 2 and is_wide and rows.shape[1] != width else rows
