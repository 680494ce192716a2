"""Reads the file formats of samples, each as arrays by name.

The argument `signal` says which columns to read. Its `width` is the number of values in one reading
of a log, or None if the rows are whole samples. `size` is the number of values in one sample.
`ANONYMOUS` names the array that feeds a model's only input.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import NamedTuple, Protocol, runtime_checkable

import numpy as np

from tinymlaas.contract.errors import UsageError, one_line
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.data.samples import file_types, naming
from tinymlaas.data.samples.formats import edge_impulse
from tinymlaas.data.samples.formats.clips import RATE, CutRecording, Recordings
from tinymlaas.data.samples.formats.sound import is_sound, read_sound
from tinymlaas.data.samples.groups import (
    are_logger_buffers,
    find_stretches,
    find_window_starts,
    list_padded_windows,
    list_rows_by_group,
    number_recordings,
)
from tinymlaas.data.samples.naming import ANONYMOUS, LABELS, OF_OUTPUT, PICTURES, savez_hint
from tinymlaas.data.samples.tables import logs
from tinymlaas.data.samples.tables.column_roles import ColumnRoles, assign_column_roles
from tinymlaas.data.samples.tables.number_roles import (
    TARGETS,
    split_target_columns,
    take_role_columns,
)
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, Table, UnfitLog
from tinymlaas.data.samples.tables.parsing import read_table
from tinymlaas.data.samples.tables.row_tags import drop_window_tags
from tinymlaas.data.samples.tables.table_text import NoNumbers, NotATable, NotText
from tinymlaas.data.samples.tables.takes import divide_by_columns, divide_by_jumps
from tinymlaas.data.user_files.excerpts import ExcerptReader
from tinymlaas.data.user_files.npz import (
    ArrayHeader,
    BadNpy,
    Npz,
    read_npy_header,
    read_rows,
    read_rows_at,
)
from tinymlaas.data.user_files.zip_files import ZipLimits
from tinymlaas.models.arrays import Array, take_rows
from tinymlaas.models.column_names import to_key

MAX_SAMPLES_BYTES = 16 << 30
MAX_OUT_BYTES = 256 << 20  # of samples that leave the sandbox to be run
_LIMITS = ZipLimits(unpacked_bytes=2 * MAX_SAMPLES_BYTES)
READ_WHOLE = 32 << 20
"""Up to this size it costs less to read all of an array or a file than to ask for its parts."""
# The bytes that are searched for samples in a file that can only be read from its beginning.
_MAX_SCANNED = 256 << 20
_MAX_NOTES = 8
_MAX_NOTE_BYTES = 1 << 16
_MAX_FACT_BYTES = 1 << 18
_ABOUT_FOLDER = (naming.NOTES, naming.OMISSIONS, naming.CHANNELS)
_ANY = ColumnSelection()


class EmptyTable(UsageError):
    """A text file has no row of numbers."""


class Arrays(Protocol):
    """The named arrays in a user's samples file, each of which is read on demand."""

    remarks: tuple[str, ...]
    unlabelled: str  # why possible labels were left out

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the arrays in the samples file."""

    def head(self, name: str) -> ArrayHeader:
        """Return shape and type of an array.

        Raises:
            UsageError: it is damaged, or holds pickled objects.
        """

    def get(self, name: str, rows: int | None = None) -> Array | None:
        """Return an array, or its first `rows`; None if there is none.

        Raises:
            UsageError: it is damaged, or holds pickled objects.
        """


@runtime_checkable
class RandomAccess(Protocol):
    """A samples file with random access: any rows are as cheap to read as the first ones."""

    def rows_at(self, name: str, rows: Array) -> Array:
        """Return the rows with these indices from the samples file's array `name`."""


class Original(NamedTuple):
    """A log's `readings` before it was resampled, and which is `nearest` to each new one."""

    readings: Array
    nearest: Array


class LogSource(NamedTuple):
    """Where the readings of a log are in its file.

    Attributes:
        lines: The line of each reading, from 1; after resampling, the nearest.
        final_line: The last line that has a reading.
        stamps: The time stamp of each reading, if there are any.
        unit: Their unit, if it is stated.
        clock: How the stamps differ from an even playback, if the reader was asked for that.
    """

    lines: Array
    final_line: int
    stamps: Array | None = None
    unit: str | None = None
    clock: logs.LogClock | None = None


class InMemoryArrays:
    """Sample arrays that are already in memory, such as the columns of a parsed CSV file."""

    def __init__(
        self,
        arrays: dict[str, Array],
        remarks: tuple[str, ...] = (),
        unlabelled: str = "",
        columns: tuple[str, ...] = (),
        labelled_lines: tuple[Array, Array] | None = None,
        takes: Array | None = None,
        span: tuple[float, float] | None = None,
        original: Original | None = None,
        source: LogSource | None = None,
        group_column: str = "",
    ) -> None:
        """Wrap `arrays`; `columns` are the headings of the samples' values."""
        self.labelled_lines = labelled_lines  # the label and the line of each row of a table
        self.takes = takes  # of each row of a log
        self.span = span  # a log's earliest and latest time stamp
        self.original = original
        self.source = source
        self.group_column = group_column
        self._arrays = arrays
        self.columns = columns
        self.remarks = remarks
        self.unlabelled = unlabelled

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the arrays."""
        return tuple(self._arrays)

    def head(self, name: str) -> ArrayHeader:
        """Return the shape and type of an array."""
        array = self._arrays[name]
        return ArrayHeader(array.shape, array.dtype, fortran=False)

    def get(self, name: str, rows: int | None = None) -> Array | None:
        """Return an array, or its first `rows`; None if there is none."""
        array = self._arrays.get(name)
        return array if array is None or rows is None or not array.ndim else array[:rows]


class _NpyArray:
    """The array of an ``.npy`` file."""

    names = (ANONYMOUS,)
    remarks: tuple[str, ...] = ()
    unlabelled = ""

    def __init__(self, file: ExcerptReader, name: str) -> None:
        self._file = file
        self._name = name
        with self._errors_with_file_name():
            self._head = read_npy_header(file, file.size)
        self._start = file.tell()

    def head(self, name: str) -> ArrayHeader:
        return self._head

    def get(self, name: str, rows: int | None = None) -> Array | None:
        if name != ANONYMOUS:
            return None
        self._file.seek(self._start)
        with self._errors_with_file_name():
            return read_rows(self._file, self._head, rows)

    def data_offset(self, name: str, file: ExcerptReader) -> int:
        return self._start

    @contextmanager
    def _errors_with_file_name(self) -> Iterator[None]:
        """Add the file's name to errors in its array."""
        try:
            yield
        except BadNpy as error:
            raise UsageError(
                f"{self._name}: cannot be read as .npy: the array {error}; {savez_hint()} writes a "
                "file that can be read"
            ) from None


class _NpzArrays(Npz):
    """An ``.npz`` file of samples. A packed folder brings its own `remarks`."""

    unlabelled = ""

    def __init__(self, file: ExcerptReader, name: str) -> None:
        super().__init__(file, name, _LIMITS)
        noted = naming.NOTES in super().names and self.head(naming.NOTES).bytes <= _MAX_NOTE_BYTES
        notes = np.asarray(self.get(naming.NOTES)).ravel()[:_MAX_NOTES] if noted else ()
        self.remarks = tuple(f"{name}: {one_line(str(note))}" for note in notes)
        try:
            self.left_out = LeftOut.model_validate_json(self._read_fact(naming.OMISSIONS) or "{}")
            self.channels = int(self._read_fact(naming.CHANNELS) or 1)
        except ValueError:
            raise UsageError(
                f"{name}: the packed folder is damaged: it is not as tinymlaas wrote it. Give the "
                "original folder instead"
            ) from None

    def _read_fact(self, array: str) -> str:
        is_present = array in super().names and self.head(array).bytes <= _MAX_FACT_BYTES
        return str(self.get(array)) if is_present else ""

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(name for name in super().names if name not in _ABOUT_FOLDER)


def _open_npz(file: ExcerptReader, name: str, size: int | None) -> Arrays:
    archive = _NpzArrays(file, name)
    if RATE not in archive.names:
        return archive
    return Recordings(archive, name, archive.remarks, archive.channels, archive.left_out)


def _open_npy(file: ExcerptReader, name: str, size: int | None) -> Arrays:
    return _NpyArray(file, name)


def _open_sound(file: ExcerptReader, name: str, size: int | None) -> Arrays:
    return CutRecording(read_sound(file, file.size, name), size)


def _open_picture(file: ExcerptReader, name: str, size: int | None) -> Arrays:
    return InMemoryArrays({PICTURES: np.frombuffer(file.read(), np.uint8)})


_OPENERS: dict[file_types.FileType, Callable[[ExcerptReader, str, int | None], Arrays]] = {
    file_types.NPZ: _open_npz,
    file_types.NPY: _open_npy,
    file_types.SOUND: _open_sound,
    file_types.PICTURE: _open_picture,
}


def open_arrays(
    file: ExcerptReader,
    name: str,
    rows: int | None = None,
    size: int | None = None,
    *,
    gaps: bool = False,
    signal: ColumnSelection = _ANY,
) -> Arrays:
    """Return the arrays in `file`; its content decides the format.

    Only the first `rows` of text are read. `size` is the number of values in a sample, if known: it
    tells a column of labels from one of numbers. With `gaps`, empty cells are read as NaN. The
    `signal` says which columns of a table are wanted, and whether its rows are readings.

    Raises:
        UsageError: the format is not supported; says how to convert it.
    """
    start = file_types.read_start(file)
    if (kind := file_types.identify(start)) is not None:
        if kind not in _OPENERS:
            raise _unreadable_error(name, f"it is {kind.name}; {kind.advice.format(name)}")
        return _OPENERS[kind](file, name, size)
    try:
        table, is_complete = _read_table(file, rows, size, gaps, signal)
        return split_table(table, size, signal, name, is_complete=is_complete)
    except NotATable as error:
        suffix = name.casefold().rpartition(".")[2]
        binary = isinstance(error, NotText) or suffix in ("npz", "npy", "zip")
        if not start or (binary and suffix not in ("csv", "tsv")):
            reason = "File is not a zip file" if start else "it is empty"
            raise _unreadable_error(name, f"{reason}; {savez_hint()} makes one") from None
        problem = EmptyTable if isinstance(error, NoNumbers) else UsageError
        raise problem(f"{name}: {one_line(str(error))[:300]}") from None


def is_cut_by_reader(file: ExcerptReader, name: str) -> bool:
    """Return whether `file` is a sound file or a packed folder of recordings, which `load` cuts."""
    start = file_types.read_start(file)
    packed = open_arrays(file, name) if file_types.NPZ.matches(start) else None
    file.seek(0)
    if packed is None:
        return is_sound(start)
    return isinstance(packed, Recordings) or naming.LOGS in packed.names


def available_rows(arrays: Arrays, name: str, file: ExcerptReader, count: int) -> int:
    """Return how many of an array's `count` samples are available for subsampling.

    Compressed arrays and sound files are read from their beginning, so only up to a limit.
    """
    if (
        isinstance(arrays, InMemoryArrays | RandomAccess)
        or _row_offset(arrays, name, file) is not None
    ):
        return count
    stored = file.size if isinstance(arrays, CutRecording) else 1  # larger at a higher rate
    return min(count, count * _MAX_SCANNED // max(arrays.head(name).bytes, stored))


def rows_at(arrays: Arrays, name: str, file: ExcerptReader, rows: Array) -> Array:
    """Read the rows with these sorted indices from a samples file, skipping others if large.

    Raises:
        UsageError: see `Arrays.get`.
    """
    if isinstance(arrays, RandomAccess):
        return arrays.rows_at(name, rows)
    head = arrays.head(name)
    if head.bytes <= READ_WHOLE:
        return np.asarray(np.asarray(arrays.get(name))[rows])
    if (start := _row_offset(arrays, name, file)) is None:
        return np.asarray(np.asarray(arrays.get(name, int(rows[-1]) + 1))[rows])
    return read_rows_at(file, start, head, rows)


def _row_offset(arrays: Arrays, name: str, file: ExcerptReader) -> int | None:
    """Return the file offset of an array's first row; None if rows cannot be read singly."""
    if not isinstance(arrays, _NpyArray | _NpzArrays) or arrays.head(name).fortran:
        return None
    return arrays.data_offset(name, file)


def is_table(arrays: Arrays) -> bool:
    """Return whether the samples came from a text table, such as a CSV file."""
    return isinstance(arrays, InMemoryArrays)


def column_names(arrays: Arrays) -> tuple[str, ...]:
    """Return the headings of a CSV table's data columns; empty for other kinds of file."""
    return arrays.columns if isinstance(arrays, InMemoryArrays) else ()


def get_clock(arrays: Arrays) -> logs.LogClock | None:
    """Return `LogSource.clock` if the `arrays` are a log's."""
    return arrays.source.clock if isinstance(arrays, InMemoryArrays) and arrays.source else None


def get_left_out(arrays: Arrays) -> LeftOut:
    """Return what was left out when a folder was packed as these `arrays`."""
    return arrays.left_out if isinstance(arrays, _NpzArrays | Recordings) else LeftOut()


def line_of_label(arrays: Arrays, label: str | int | None) -> int | None:
    """Return the first line of a table that has this `label`; None for other files."""
    if label is None or not isinstance(arrays, InMemoryArrays) or arrays.labelled_lines is None:
        return None
    labels, lines = arrays.labelled_lines
    label_lines = lines[labels == (str(label) if labels.dtype.kind == "U" else float(label))]
    return int(label_lines[0]) if label_lines.size else None


def _unreadable_error(name: str, reason: str) -> UsageError:
    kind = "npy" if name.casefold().endswith(".npy") else "npz"
    return UsageError(
        f"{name}: cannot be read as .{kind}: {reason}. Check the file, or save it again"
    )


def read_any_table(
    file: ExcerptReader,
    rows: int | None = None,
    *,
    gaps: bool,
    log: bool,
    signal: ColumnSelection = _ANY,
) -> Table:
    """Return a whole sample of Edge Impulse as a table; for other files see `read_table`."""
    start = file.read(edge_impulse.START_BYTES)
    file.seek(0)
    if edge_impulse.is_sample(start):
        return edge_impulse.read_sample(file)
    return read_table(file, rows, gaps=gaps, log=log, signal=signal)


def _read_table(
    file: ExcerptReader, rows: int | None, size: int | None, gaps: bool, signal: ColumnSelection
) -> tuple[Table, bool]:
    """Read the first `rows` of a table; return it, and whether it has all rows of the file.

    More rows are read if one sample of `size` values spans several.
    """
    # Before there is a model, a file must not be refused that may turn out to be a log.
    log = signal.width is not None or size is None
    read = partial(read_any_table, file, gaps=gaps, log=log, signal=signal)
    table = read(rows)
    row_count, width = table.values.shape
    # With fewer rows than were asked for, the file has ended.
    if rows is None or size is None or row_count < rows:
        return table, rows is None or row_count < rows
    file.seek(0)
    if signal.width and size > signal.width:
        return read(rows * max(size // width, 1)), False
    if width >= size or rows * width > size:
        return table, False
    # Its lines are parts of a single sample. One row more, to notice if the table is longer.
    return read(size // width + 1), False


def split_table(
    table: Table, size: int | None, signal: ColumnSelection, name: str, *, is_complete: bool
) -> Arrays:
    """Split a CSV table into the model's input values and the column of labels.

    A log is also put in order, resampled, and cut into windows of `size` values. `is_complete`
    says whether the table has all rows of its file.
    """
    # Decide which columns are data, labels or groups, and where a log's takes begin.
    table = take_role_columns(_add_unused_columns(table, signal), size, signal, name)
    table, targets = (table, None) if signal.width else split_target_columns(table, size)
    table = drop_window_tags(table, size, signal)
    roles = assign_column_roles(table, size, signal, name)
    if signal.finds_takes and len(roles.data) == signal.width:
        table = divide_by_columns(table, roles, signal.rate)
        table = divide_by_jumps(table, roles)
    # Select the input values. `rows` has the table's row for each sample.
    original = None
    remarks = [*table.remarks, *logs.describe_column_use(table, roles, signal)]
    rows: Array | slice = slice(None)
    if len(roles.data) == signal.width:
        values, rows, timing_remarks = _read_each_group(
            table, roles, signal.rate, name, is_complete=is_complete
        )
        remarks += timing_remarks
        if len(values) != len(table.values):
            original = Original(table.values[:, roles.data], rows)
        if size is not None and size > signal.width:
            values, rows, cut_remark = _cut_windows(
                table, values, rows, size // signal.width, name, min_share=signal.min_take_share
            )
            remarks.append(cut_remark)
    elif roles.data == list(range(table.values.shape[1])):
        values = table.values
    else:
        values = table.values[:, roles.data]
    names = tuple(table.columns[column] for column in roles.data) if table.columns else ()
    # One array feeds the model, unless it takes each named column as an input of its own (`apart`).
    inputs = {ANONYMOUS: values}
    if (
        signal.apart
        and values.shape[1:] == (len(signal.named),)
        and (signal.columns or _are_named(names, signal))
    ):
        inputs = {
            input_name: values[:, column : column + 1]
            for column, input_name in enumerate(signal.named)
        }
    inputs |= {} if table.groups is None else {naming.GROUPS: table.groups[rows]}
    takes = take_rows(table.takes, rows)
    span = logs.find_time_span(table, roles)
    source = LogSource(table.lines[rows], int(table.lines.max(initial=0)))
    if (stamps := logs.find_stamps(table, roles)) is not None:
        source = source._replace(stamps=stamps.values[rows], unit=stamps.unit)
    if signal.compares_clock and signal.rate and len(roles.data) == signal.width:
        source = source._replace(clock=logs.compare_clock(table, roles, signal.rate))
    # Add the truth: labels as text (`words`) or target columns, or else a numeric label column.
    if roles.label is None or table.are_labels_settled:
        words = {} if table.words is None else {LABELS: table.words[rows]}
        lines = None if table.words is None else (table.words, table.lines)
        arrays = {**inputs, **words} | ({} if targets is None else {TARGETS: targets})
        return InMemoryArrays(
            arrays,
            tuple(remarks),
            table.unlabelled,
            names,
            lines,
            takes,
            span,
            original,
            source,
            table.group_column,
        )
    label = table.columns[roles.label]
    may_be_values = label.casefold() in ("y", "target", TARGETS)
    if not may_be_values and not label.startswith(OF_OUTPUT):
        label = LABELS
    arrays = {**inputs, label: table.values[rows, roles.label]}
    lines = (table.values[:, roles.label].copy(), table.lines)
    return InMemoryArrays(
        arrays, tuple(remarks), "", names, lines, takes, span, original, source, table.group_column
    )


def _read_each_group(
    table: Table, roles: ColumnRoles, rate: float | None, name: str, *, is_complete: bool
) -> tuple[Array, Array, list[str]]:
    """Apply `logs.order_and_resample` to each group and take, as its clock may start anew."""
    if (recordings := number_recordings(table.groups, table.takes)) is None:
        return logs.order_and_resample(table, roles, rate, name, is_complete=is_complete)
    values = []
    rows = []
    remarks = dict[str, None]()
    parts = list_rows_by_group(recordings)
    if table.groups is None:  # the newest take may be the first
        parts.sort(key=lambda part_rows: recordings[part_rows[0]])
    for part_rows in parts:
        part = table.keep_rows(part_rows)
        readings, nearest, part_remarks = logs.order_and_resample(
            part, roles, rate, name, is_complete=is_complete
        )
        values.append(readings)
        rows.append(part_rows[nearest])
        remarks |= dict.fromkeys(part_remarks)
    return np.concatenate(values), np.concatenate(rows), [*remarks][:_MAX_NOTES]


def _add_unused_columns(table: Table, signal: ColumnSelection) -> Table:
    """Return `table` with zeros for the columns that it lacks, if the model does not use them."""
    keys = set(map(to_key, table.columns))
    if signal.text_columns is None or signal.columns or keys.isdisjoint(map(to_key, signal.named)):
        return table
    unused = (
        signal.text_columns.get_heading(x) for x in signal.text_columns.columns if not x.categories
    )
    missing_headings = tuple(heading for heading in unused if to_key(heading) not in keys)
    return replace(
        table,
        columns=table.columns + missing_headings,
        values=np.pad(table.values, ((0, 0), (0, len(missing_headings)))),
        file_positions=table.file_positions + (-1,) * len(missing_headings),
    )


def _are_named(columns: tuple[str, ...], signal: ColumnSelection) -> bool:
    """Return whether `columns` are those that the model names; their order alone does not tell."""
    return [*map(to_key, columns)] == [*map(to_key, signal.named)]


def _cut_windows(
    table: Table, values: Array, rows: Array, length: int, name: str, *, min_share: float
) -> tuple[Array, Array, str]:
    """Cut [readings, width] into [windows, length, width], dropping an incomplete last window.

    `rows` has the table's row of each reading. Returns the windows, the row that ends each, and a
    remark for the user.

    Raises:
        UnfitLog: the readings do not fill `min_share` of one window.
    """
    groups = None if table.groups is None else table.groups[rows]
    takes = take_rows(table.takes, rows)
    starts = find_window_starts(groups, takes, len(values), length)
    stretches = find_stretches(number_recordings(groups, takes), len(values))
    has_buffers = len(starts) and are_logger_buffers(
        [[end - first for first, end in stretches]], length
    )
    windows = None if has_buffers else list_padded_windows(stretches, length, min_share)
    if windows is not None:
        remark = f"{name}: has a take under {length:,} readings, so its last one was repeated"
        return values[windows], rows[windows[:, -1]], remark
    leftover = len(values) - len(starts) * length
    if not len(starts):
        readings_text = (
            f"{leftover:,} readings" if leftover < length else "fewer readings in each group"
        )
        raise UnfitLog(
            f"{name}: has {readings_text}, and a window takes {length:,}. Give a longer recording"
        )
    remark = f"{name}: {len(values):,} readings were cut into windows of {length:,}"
    if leftover:
        remark += (
            f"; the last {leftover:,}{'' if groups is None else ' of the groups'} do not fill one"
        )
    return values[starts[:, None] + np.arange(length)], rows[starts + length - 1], remark


def read_number(arrays: Arrays, names: tuple[str, ...]) -> float | None:
    """Return the first of the arrays `names` that is one positive number."""
    for name in (candidate for candidate in names if candidate in arrays.names):
        head = arrays.head(name)
        if head.bytes == head.dtype.itemsize and head.dtype.kind in "iuf":
            number = float(np.asarray(arrays.get(name)).flat[0])
            return number if 0 < number < np.inf else None
    return None
