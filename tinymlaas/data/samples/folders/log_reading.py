"""Reads one log of a folder, with the label and the group of each row. All commands use this.

The argument `signal` says which columns to read, and `gaps` allows missing values.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples import naming
from tinymlaas.data.samples.folders.data_sets import FileNotes, describe_left_out_file
from tinymlaas.data.samples.folders.file_labels import to_labels
from tinymlaas.data.samples.folders.sensor_files import (
    SensorFile,
    is_bundle,
    read_bundle,
    split_bundle,
)
from tinymlaas.data.samples.formats.array_tables import is_array_file, read_array_table
from tinymlaas.data.samples.formats.edge_impulse import Period
from tinymlaas.data.samples.formats.file_formats import (
    MAX_OUT_BYTES,
    Arrays,
    EmptyTable,
    InMemoryArrays,
    LogSource,
    Original,
    open_arrays,
    read_any_table,
    split_table,
)
from tinymlaas.data.samples.tables.column_roles import MIN_ROW_WINDOW
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, Table, UnfitLog
from tinymlaas.data.samples.tables.sensor_join import join_by_time, sort_by_time
from tinymlaas.data.samples.tables.table_text import NotATable
from tinymlaas.data.samples.tables.takes import DIVIDED
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models.arrays import Array
from tinymlaas.system.inputs import read_input


@dataclass(frozen=True)
class LogFile:
    """A sensor log, with the label and group that its path or an export's list gives.

    `periods` label parts of it. `table` is set if it has been parsed already; `data` may then be
    empty. With `has_given_takes`, the index overrules how the log itself is divided.
    """

    name: str
    data: bytes
    label: np.generic | None = None
    group: np.generic | None = None
    periods: Sequence[Period] = ()
    table: Table | None = None
    has_given_takes: bool = False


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
        group_column: The heading or number of that column, in a table.
        source: Where the rows are in the file; None unless it is a table.
        positions: The number of each row in the whole log, if the index has selected them.
        has_gaps: Whether that selection keeps the readings between the labels of a list.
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
    group_column: str = ""
    source: LogSource | None = None
    positions: Array | None = None
    has_gaps: bool = False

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


def read_log_bytes(path: Path, sensor_files: Sequence[SensorFile] = ()) -> bytes:
    """Return the content of a log; for an empty file an empty line, so that it is only left out.

    A recording with `sensor_files` gives their bundle.

    Raises:
        UsageError: it cannot be read, or is too large.
    """
    if sensor_files:
        return read_bundle(sensor_files)
    return read_input(path, "log", MAX_OUT_BYTES) or b"\n"


def peek_table(data: bytes, signal: ColumnSelection, *, gaps: bool) -> Table | None:
    """Parse a log's bytes into a table, before its input columns are chosen; None if that fails."""
    try:
        if is_bundle(data):
            return _join_bundle(data, "", signal, gaps=gaps)
        return _parse_table(data, "", signal, gaps=gaps)
    except (NotATable, UsageError):
        return None


def _parse_table(data: bytes, name: str, signal: ColumnSelection, *, gaps: bool) -> Table:
    if is_array_file(data):
        return read_array_table(data, name, signal.width, signal)
    return read_any_table(ExcerptReader(Excerpt.whole(data)), gaps=gaps, log=True, signal=signal)


def _join_bundle(data: bytes, name: str, signal: ColumnSelection, *, gaps: bool) -> Table:
    """Return the files of a recording's sensors as one table.

    Raises:
        UsageError: one is missing or cannot be read, or their time stamps do not allow it.
    """
    # The inputs in `signal` are those of the joined table. Its rate tells packets from bursts,
    # and the unit of the stamps.
    own_signal = ColumnSelection(
        rate=signal.rate,
        label=signal.label,
        group=signal.group,
        guesses_labels=signal.guesses_labels,
        label_is_value=signal.label_is_value,
        finds_takes=signal.finds_takes,
        has_class_folders=signal.has_class_folders,
        is_one_sensor=True,
    )
    logs = []
    for file in split_bundle(data, name):
        if not file.name:
            raise UsageError(
                f"{name}: its recording has no file of the sensor {file.sensor}. Add that file, "
                "or leave the recording out"
            )
        try:
            table = _parse_table(file.data or b"\n", file.name, own_signal, gaps=gaps)
        except NotATable as error:
            raise UsageError(f"{file.name}: {error}") from None
        logs.append(sort_by_time(table, file.sensor, file.name, signal.rate))
    return join_by_time(logs)


def parse_log(file: LogFile, signal: ColumnSelection, size: int | None, *, gaps: bool) -> Arrays:
    """Return the columns of a log by their roles, in order and at the rate of the `signal`.

    If `size` values are several readings, these are cut into windows.

    Raises:
        UsageError: it cannot be read; `EmptyTable` if it has no numbers.
    """
    table = file.table
    if is_array_file(file.data):  # an array is one take
        table = read_array_table(file.data, file.name, size, signal)
        signal = replace(signal, finds_takes=False)
    elif is_bundle(file.data):
        table = _join_bundle(file.data, file.name, signal, gaps=gaps)
    if table is not None:
        return split_table(table, size, signal, file.name, is_complete=True)
    reader = ExcerptReader(Excerpt.whole(file.data))
    return open_arrays(reader, file.name, None, size, gaps=gaps, signal=signal)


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
    try:
        arrays = parse_log(file, signal, signal.width or size, gaps=gaps)
    except EmptyTable as error:
        notes.add(name, describe_left_out_file(error))
        return None
    if not isinstance(arrays, InMemoryArrays) or (rows := arrays.get(naming.ANONYMOUS)) is None:
        raise UsageError(f"{name}: is not a table or array of numbers: move it out of the folder")
    _check_width(rows.shape[1], name, signal, size)
    is_padded = signal.takes_row_windows and _has_gaps_at_ends_only(rows, signal.width or 1)
    if not gaps and not is_padded and not np.isfinite(rows).all():
        raise UsageError(f"{name}: holds NaN or infinity: fill in its missing values")
    for remark in arrays.remarks:
        if not (file.has_given_takes and DIVIDED in remark):
            notes.add(name, remark)
    labels = next(
        (arrays.get(array_name) for array_name in arrays.names if naming.is_label(array_name)), None
    )
    if labels is not None and labels.dtype.kind == "U" and (labels == "").all():
        labels = None
    if labels is None and file.periods:
        # Each row gets the label of the period in which its middle lies.
        middles = (np.arange(len(rows)) + 0.5) / len(rows)
        numbers = np.searchsorted([period.end for period in file.periods[:-1]], middles)
        labels = to_labels([period.label for period in file.periods])[numbers]
    return Log(
        name,
        rows,
        _fill(labels, file.label, len(rows)),
        _fill(arrays.get(naming.GROUPS), file.group, len(rows)),
        has_row_labels=labels is not None,
        takes=arrays.takes,
        original=arrays.original,
        span=arrays.span,
        has_row_groups=naming.GROUPS in arrays.names,
        group_column=arrays.group_column,
        source=arrays.source,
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


def _check_width(width: int, name: str, signal: ColumnSelection, size: int | None) -> None:
    """Raise UnfitLog unless a row of `width` values is one reading, one sample or one window."""
    is_window = signal.takes_row_windows and width >= MIN_ROW_WINDOW
    if width not in (signal.width, size) and not (is_window and not width % (signal.width or 1)):
        taker = "a reading has" if size is None else "the model takes"
        raise UnfitLog(
            f"{name}: has {width:,} columns, but {taker} {signal.width or size:,}: choose "
            "them with --columns, and name those of labels with --label-column"
        )
