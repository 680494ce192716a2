"""Cuts the logs of a packed folder (see `folders`) into a model's samples: windows, hops or rows.

A log is a file with a row for each reading of a sensor. A packed folder holds the bytes of all its
files in one array. Each log is read as it would be alone, and no window reaches from one into the
next.

A take is one continuous recording within a log, such as one repetition of a gesture. A hop is the
new readings that a streaming model takes in one call. A label is foreign if it is none of the
model's classes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from itertools import islice, pairwise
from pathlib import Path

import numpy as np

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import Window
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.samples.readers import naming
from tinymlaas.samples.readers.folders.data_sets import BadFiles, FileNotes
from tinymlaas.samples.readers.folders.file_labels import are_class_folders, to_labels
from tinymlaas.samples.readers.folders.log_reading import Log, LogFile, peek_table, read_log_file
from tinymlaas.samples.readers.formats.clips import CutSettings
from tinymlaas.samples.readers.formats.edge_impulse import Period
from tinymlaas.samples.readers.formats.file_formats import (
    Arrays,
    InMemoryArrays,
)
from tinymlaas.samples.readers.groups import (
    Groups,
    are_logger_buffers,
    choose_file_groups,
    find_stretches,
    find_window_starts,
    list_padded_windows,
    number_groups,
    number_recordings,
    to_names,
)
from tinymlaas.samples.readers.labels.foreign_labels import find_foreign_labels, list_known_classes
from tinymlaas.samples.readers.model_tensors import ModelTensors
from tinymlaas.samples.readers.naming import ANONYMOUS, LABELS, LOGS
from tinymlaas.samples.readers.tables.column_roles import (
    assign_column_roles,
    count_reading_columns,
    take_role_columns,
)
from tinymlaas.samples.readers.tables.headings import find_window_axes
from tinymlaas.samples.readers.tables.parsed_table import ColumnSelection, UnfitLog

SIZES = "log_sizes"
NAMES = "log_names"
"""The arrays with the bytes and the name of each file in `LOGS`."""
# The arrays that `pack_periods` writes. A period is a labelled part of a log.
_PERIODS = "log_periods"
_PERIOD_LABELS = "log_period_labels"
MAX_FILES = 1 << 20
_MAX_VALUES = 1 << 26  # of all logs together, after resampling and padding
_MAX_NAME_BYTES = 1 << 28


class LogFiles(InMemoryArrays):
    """The samples cut from a folder of logs; `starts` has the index of each log's first sample.

    With `by_rows`, the labels come from the logs' rows, and not from their folders or names.
    """

    starts: Array
    by_rows = False
    group_names: tuple[str, ...] = ()


def read_log_files(packed: Arrays, tensors: ModelTensors, cut: CutSettings, name: str) -> LogFiles:
    """Parse a folder's sensor logs, and cut them into samples for a model with one input.

    `packed` holds the files' names and bytes, and `tensors` describes the model. `cut` says
    whether the model is a stream, and which window it slides over its hops.

    Raises:
        UsageError: a log cannot be read or does not suit the model, or all are too short.
    """
    if len(tensors.inputs) != 1:
        raise UsageError(
            f"{name}: has logs for one input, but the model has {len(tensors.inputs)}: "
            f"{naming.savez_hint(tensors.inputs)} makes samples for all"
        )
    spec = tensors.inputs[0]
    notes = FileNotes()
    is_stream = cut.stream or cut.window is not None
    logs = list[Log]()
    sample_counts = list[int]()
    value_count = 0
    window_readings = 0
    # `min_take_share` is the share of a window that a take must fill. Below 1, takes are padded.
    pads_takes = tensors.min_take_share < 1 and not is_stream
    # This parses every log again, so it waits until one has several takes.
    has_buffers = cache(
        lambda: _has_buffers(_iter_logs(packed, tensors, cut, name, FileNotes()), spec)
    )
    for log in islice(
        _iter_logs(packed, tensors, cut, name, notes), cut.limit if is_stream else None
    ):
        sample_counts.append(0)
        if log is None:
            continue
        # A row that is shorter than the model's input is one reading of a window.
        if pads_takes and log.rows.shape[1] < spec.size:
            samples, last_rows = _cut_takes(log, spec, notes, tensors.min_take_share, has_buffers)
        else:
            samples, last_rows = _cut_log(log, spec, cut.window, notes)
        logs.append(log.select(samples, last_rows))
        sample_counts[-1] = len(samples)
        value_count = value_count + samples.size
        window_readings = spec.size // log.rows.shape[1]
        if value_count > _MAX_VALUES:
            raise UsageError(f"{name}: its logs have more than {_MAX_VALUES:,} values: give fewer")
    if not value_count:
        missing_text = (
            f"the {window_readings:,} readings of a window" if logs else "a row of numbers"
        )
        raise UnfitLog(f"{name}: none of its logs has {missing_text}")
    arrays, unlabelled_reason = _join_labels([log.labels for log in logs])
    by_rows = any(log.has_row_labels for log in logs)
    remarks = [*packed.remarks, *notes.summarise()]
    # If a stream's log has one label, only the output for its last hop is scored; tell the user.
    remarks += [about_file(name, Code.JUDGED_AT_END())] if is_stream and not by_rows else []
    groups = _join_groups(logs, name)
    # `ANONYMOUS` names the array that feeds a model's only input.
    arrays |= {ANONYMOUS: np.concatenate([log.rows for log in logs])}
    arrays |= {naming.GROUPS: groups.numbers} if len(groups.names) > 1 else {}
    log_files = LogFiles(arrays, tuple(remarks), unlabelled_reason)
    log_files.starts = np.cumsum([0, *sample_counts[:-1]])
    log_files.by_rows = by_rows
    log_files.group_names = groups.names if len(groups.names) > 1 else ()
    return log_files


def _iter_logs(
    packed: Arrays, tensors: ModelTensors, cut: CutSettings, name: str, notes: FileNotes
) -> Iterator[Log | None]:
    """Parse each of the `packed` logs for the model `tensors`; yield None for one that is left out.

    A log is left out, with a note, if it is empty, damaged or not of the model's classes. The
    first usable log sets the number of values in a time step.
    """
    files = list(_iter_files(packed, name))
    spec = tensors.inputs[0]
    labels, groups = (packed.get(array_name) for array_name in (LABELS, naming.GROUPS))
    periods = _read_periods(packed, len(files), name)
    # Which columns to read. A label column is only guessed if the paths gave no labels.
    selection = replace(
        tensors.log_signal(cut),
        guesses_labels=labels is None,
        has_class_folders=labels is not None
        and are_class_folders((Path(path) for path, _ in files), labels),
        finds_takes=not (cut.stream or cut.window),
    )
    bad_files = BadFiles([None] * len(files) if labels is None else labels)
    known_classes = (
        () if tensors.any_labels else list_known_classes(tensors.classes, tensors.outputs)
    )
    foreign = find_foreign_labels(labels, known_classes)
    is_first = True
    for index, (path, content) in enumerate(files):
        label, group = (
            None if per_file is None else per_file[index] for per_file in (labels, groups)
        )
        file = LogFile(path, content.tobytes(), label, group, periods[index])
        is_foreign = foreign is not None and foreign.mask[index]
        file_selection = _infer_reading_width(file, tensors, selection) if is_first else selection
        try:
            # `gaps` says whether the model accepts missing values.
            log = read_log_file(file, file_selection, spec.size, notes, gaps=tensors.gaps)
        except UsageError as error:
            if not is_foreign:
                notes.add(path, bad_files.leave_out(error, label))
            log = None
        # A foreign label of the file does not matter if its rows have labels of their own, or if
        # the caller wants such samples kept.
        if is_foreign and (log is None or not (log.has_row_labels or tensors.keeps_foreign)):
            notes.add(path, f"was left out: the model has no class {str(label)[:40]!r}")
            log = None
        if log is not None:
            selection = file_selection
            is_first = False
        yield log


def pack_periods(periods: Sequence[Sequence[Period]]) -> dict[str, Array]:
    """Pack the labelled periods of all logs into two arrays: their ends and their labels.

    An end of 2.5 means halfway through the log with index 2.
    """
    ends = np.array(
        [
            number + period.end
            for number, log_periods in enumerate(periods)
            for period in log_periods
        ]
    )
    labels = to_labels([period.label for log_periods in periods for period in log_periods])
    return {_PERIODS: ends, _PERIOD_LABELS: labels} if periods else {}


def _read_periods(packed: Arrays, count: int, name: str) -> list[tuple[Array, Array] | None]:
    """Unpack the labelled time spans of each of `count` logs; None for a log without any.

    Each log gets the spans' ends, as fractions of its length, and their labels. Raises UsageError
    if the arrays are not as `pack_periods` writes them.
    """
    if _PERIODS not in packed.names or _PERIOD_LABELS not in packed.names:
        return [None] * count
    heads = packed.head(_PERIODS), packed.head(_PERIOD_LABELS)
    alike = heads[0].dtype.kind == "f" and heads[0].shape == heads[1].shape
    if not alike or len(heads[0].shape) != 1 or max(x.bytes for x in heads) > _MAX_NAME_BYTES:
        raise UsageError(f"{name}: '{_PERIODS}' must have an end for each of '{_PERIOD_LABELS}'")
    ends = np.asarray(packed.get(_PERIODS))
    labels = np.asarray(packed.get(_PERIOD_LABELS))
    edges = enumerate(pairwise(np.searchsorted(ends, np.arange(count + 1), "right")))
    # The periods of log `number` are those from `a` to `b`, with ends in (number, number + 1].
    return [(ends[a:b] - number, labels[a:b]) if b > a else None for number, (a, b) in edges]


def _iter_files(packed: Arrays, name: str) -> Iterator[tuple[str, Array]]:
    """Yield the name and the bytes of each packed log; raise UsageError for malformed arrays."""
    format_error = UsageError(
        f"{name}: '{LOGS}' must be the bytes of files, with '{SIZES}' and '{NAMES}' for each"
    )
    if not {SIZES, NAMES} <= set(packed.names):
        raise format_error
    arrays = (LOGS, SIZES, NAMES, LABELS, naming.GROUPS)
    heads = [packed.head(array_name) for array_name in arrays if array_name in packed.names]
    # The first three are flat arrays of bytes, integers and strings. All but the first have one
    # entry for each file.
    kinds = [(head.dtype.kind, len(head.shape)) for head in heads[:3]]
    if kinds != [("u", 1), ("i", 1), ("U", 1)] or len({head.shape for head in heads[1:]}) > 1:
        raise format_error
    if heads[1].shape[0] > MAX_FILES or max(head.bytes for head in heads) > _MAX_NAME_BYTES:
        raise format_error
    content, sizes, names = (
        np.asarray(packed.get(array_name)) for array_name in (LOGS, SIZES, NAMES)
    )
    if not sizes.size or sizes.min() < 0 or sizes.sum() != content.nbytes:
        raise format_error
    for file, (start, end) in zip(names, pairwise([0, *sizes.cumsum()]), strict=True):
        yield f"{name}/{file}", content[start:end]


def _infer_reading_width(
    file: LogFile, tensors: ModelTensors, signal: ColumnSelection
) -> ColumnSelection:
    """Infer how many values a log has for each time step, and return `signal` with that `width`.

    `signal` says which columns to read. It is unchanged if it has a width already, or if each row
    is a whole input of the model whose headings do not name the axes.
    """
    spec = tensors.inputs[0]
    if signal.width or (table := peek_table(file.data, signal, gaps=tensors.gaps)) is None:
        return signal
    with suppress(UnfitLog):  # reading it says why
        # First see whether each row is a whole input, apart from its label, group and time.
        rows = take_role_columns(table, spec.size, signal, file.name)
        input_columns = assign_column_roles(rows, spec.size, signal, file.name).data
        if len(input_columns) == spec.size:
            axes = len(
                find_window_axes([rows.columns[column] for column in input_columns if rows.columns])
            )
            names_axes = tensors.is_raw_window and 1 < axes == spec.shape[-1]
            return replace(signal, width=axes) if names_axes else signal
    # Otherwise a row is one time step. Count the sensor's columns in two ways: as the table is, and
    # without numeric columns that may be labels or groups. Clearing `lacking`, the complaints about
    # named columns that are absent, keeps the table from being refused for them.
    without_roles = take_role_columns(replace(table, lacking=()), None, signal, file.name)
    column_counts = [count_reading_columns(variant, signal) for variant in (table, without_roles)]
    axis_lengths = sorted((length for length in spec.shape if length > 1), reverse=True)
    if len(axis_lengths) < 2:
        # The input is a flat window, so any count that divides it fits. Prefer the second count.
        return replace(
            signal, width=next((x for x in column_counts[::-1] if x and not spec.size % x), None)
        )
    # Any axis of the input may be time, and each choice implies a width. Take the first count that
    # is such a width, or else assume that the longest axis is time.
    widths = [spec.size // length for length in axis_lengths]
    return replace(
        signal, width=next((count for count in column_counts if count in widths), widths[0])
    )


def _has_buffers(logs: Iterator[Log | None], spec: TensorSpec) -> bool:
    """Return whether the takes of all `logs` have one length, which is too short for the window.

    They are then probably a logger's buffers. One log cannot show that, as it may be a short class.
    """
    sizes = [
        [log.rows[first:end].size for first, end in find_stretches(log.takes, len(log.rows))]
        for log in logs
        if log is not None and log.takes is not None
    ]
    return are_logger_buffers(sizes, spec.size)


def _cut_takes(
    log: Log, spec: TensorSpec, notes: FileNotes, min_share: float, has_buffers: Callable[[], bool]
) -> tuple[Array, Array]:
    """Cut a log into windows as `_cut_log` does, but fill a short take with its last reading."""
    length = spec.size // log.rows.shape[1]
    if log.takes is not None and has_buffers():
        notes.add(log.name, "was read as one signal: its parts are equal and shorter than a window")
        log = replace(log, takes=None)
    takes = list(find_stretches(number_recordings(log.groups, log.takes), len(log.rows)))
    if (rows := list_padded_windows(takes, length, min_share)) is None:
        return _cut_log(log, spec, None, notes)
    notes.add(log.name, f"has a take under {length:,} readings, so its last one was repeated")
    return log.rows[rows], rows[:, -1]


def _cut_log(
    log: Log, spec: TensorSpec, window: Window | None, notes: FileNotes
) -> tuple[Array, Array]:
    """Cut a log into the model's inputs; return them, and the index of each one's last row.

    The inputs are single rows or windows that do not overlap. With a streaming model's `window`
    they are hops, and the log is padded at the start with its first reading.
    """
    count, width = log.rows.shape
    if width == spec.size and window is None:
        return log.rows, np.arange(count)
    if window is None:
        length = spec.size // width
        starts = find_window_starts(log.groups, log.takes, count, length)
        if not len(starts):
            notes.add(log.name, f"was left out: a window takes {length:,} readings")
        elif count > length:
            notes.add(log.name, f"was cut into windows of {length:,} readings")
        return log.rows[starts[:, None] + np.arange(length)], starts + length - 1
    # Pad the start to a whole number of hops, and to at least one window. The padding repeats the
    # first reading, as if the sensor had been at rest.
    steps = max(-(-count // window.hop), window.hops) * window.hop
    if count < window.length:
        notes.add(log.name, "is shorter than the window, so its first reading was repeated")
    rows = np.maximum(np.arange(count - steps, count), 0)
    # Split the readings into hops, and move time to the axis at which the model has it.
    other_sizes = [size for axis, size in enumerate(spec.shape) if axis != window.axis]
    hops = np.moveaxis(log.rows[rows].reshape(-1, window.hop, *other_sizes), 1, 1 + window.axis)
    return hops, rows[window.hop - 1 :: window.hop]


def _join_labels(labels: Sequence[Array | None]) -> tuple[dict[str, Array], str]:
    """Concatenate all logs' labels into ``{"labels": array}``; {} if any log has none.

    The second result is the explanation to show if the labels are missing or prove unusable.
    """
    label_arrays = [log_labels for log_labels in labels if log_labels is not None]
    if len(label_arrays) < len(labels):
        return {}, "only some of its logs have a column of labels" if label_arrays else ""
    if all(log_labels.dtype.kind != "U" for log_labels in label_arrays):
        return {LABELS: np.concatenate(label_arrays)}, ""
    return {LABELS: np.concatenate([*map(to_names, label_arrays)])}, naming.FOLDERS_NAME_CLASSES


def _join_groups(logs: Sequence[Log], name: str) -> Groups:
    """Return which person or machine each sample of the concatenated `logs` is from.

    A log that does not state this gets its file or folder as its group.
    """
    files = [log.name.removeprefix(f"{name}/") for log in logs]
    file_classes = [
        () if x.labels is None else to_names(np.unique(x.labels)).tolist() for x in logs
    ]
    group_numbers = dict[str, int]()
    parts = []
    for log, group in zip(logs, choose_file_groups(files, file_classes), strict=True):
        by_file = Groups(np.zeros(len(log.rows), np.int64), (f"{name}/{group}",))
        log_groups = by_file if log.groups is None else number_groups(log.groups)
        numbers = [
            group_numbers.setdefault(group_name, len(group_numbers))
            for group_name in log_groups.names
        ]
        parts.append(np.array(numbers, np.int64)[log_groups.numbers])
    return Groups(np.concatenate(parts), tuple(group_numbers))
