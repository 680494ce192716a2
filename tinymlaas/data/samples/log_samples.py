"""Cuts a single log, or the logs of a packed folder, into a model's windows, hops or rows.

`RecordingReader` reads them, as it does for a training. No window reaches from one take into the
next.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

import numpy as np

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import Window
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.text import fold_name
from tinymlaas.data.samples import file_types, naming
from tinymlaas.data.samples.folders.data_sets import FileNotes
from tinymlaas.data.samples.folders.log_reading import Log, peek_table
from tinymlaas.data.samples.folders.omissions import is_noise
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.formats.file_formats import Arrays, InMemoryArrays, open_arrays
from tinymlaas.data.samples.groups import (
    Groups,
    are_logger_buffers,
    choose_file_groups,
    find_respellings,
    find_stretches,
    find_window_starts,
    list_padded_windows,
    number_groups,
    number_recordings,
    to_names,
)
from tinymlaas.data.samples.labels.foreign_labels import find_foreign_labels, list_known_classes
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.samples.naming import ANONYMOUS, LABELS
from tinymlaas.data.samples.tables.column_roles import assign_column_roles, count_reading_columns
from tinymlaas.data.samples.tables.headings import find_window_axes
from tinymlaas.data.samples.tables.number_roles import take_role_columns
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, Table, UnfitLog
from tinymlaas.data.samples.tables.row_tags import drop_window_tags
from tinymlaas.data.samples.tables.table_text import MAX_TEXT_BYTES
from tinymlaas.data.samples.training_sets.data_set_files import DataFile, FileList
from tinymlaas.data.samples.training_sets.indexed_takes import select_pieces
from tinymlaas.data.samples.training_sets.packed_logs import unpack_logs
from tinymlaas.data.samples.training_sets.path_doubts import is_sensor_doubt
from tinymlaas.data.samples.training_sets.recording_reader import (
    ModelInput,
    ReadOptions,
    RecordingReader,
)
from tinymlaas.data.user_files.excerpts import ExcerptReader
from tinymlaas.models.arrays import Array, take_rows

_MAX_VALUES = 1 << 26  # of all logs together, after resampling and padding
_SURVEYED_BYTES = 1 << 15  # of a log that is too large to be read whole


@dataclass(frozen=True)
class LogPart:
    """A log, or a part of one before which a stream is reset.

    Attributes:
        file: The log's path inside its folder.
        first: The number of the part's first reading in the log.
        is_clip: Whether it has one label as a whole, and not one for each row.
        take_starts: The numbers of its samples at which a further take begins.
    """

    file: str
    first: int = 0
    is_clip: bool = False
    take_starts: tuple[int, ...] = ()


class LogFiles(InMemoryArrays):
    """The samples cut from a folder of logs; `starts` has the first sample of each of its `parts`.

    With `by_rows`, the labels come from the logs' rows, and not from their folders or names.
    `left_out` has the logs that gave no sample, and the classes that have only such logs.
    """

    starts: Array
    parts: tuple[LogPart, ...]
    left_out: LeftOut
    by_rows = False
    group_names: tuple[str, ...] = ()


def read_log_files(packed: Arrays, tensors: ModelTensors, cut: CutSettings, name: str) -> LogFiles:
    """Parse a folder's sensor logs, and cut them into samples for a model with one input.

    `packed` holds the files' names and bytes, and `tensors` describes the model. `cut` says
    whether the model is a stream, and which window it slides over its hops.

    Raises:
        UsageError: a log cannot be read or does not suit the model, or all are too short.
    """
    try:
        return _cut_logs(packed, tensors, cut, name)
    except UnfitLog as error:
        # The model may take the sensors of several files together.
        raise UnfitLog(*error.reasons, *filter(is_sensor_doubt, packed.remarks)) from None


def _cut_logs(packed: Arrays, tensors: ModelTensors, cut: CutSettings, name: str) -> LogFiles:
    if len(tensors.inputs) != 1:
        raise UsageError(
            f"{name}: has logs for one input, but the model has {len(tensors.inputs)} inputs. "
            "Give a file with an array for each input, as written by "
            f"{naming.savez_hint(tensors.inputs)}"
        )
    spec = tensors.inputs[0]
    files = unpack_logs(packed, name)
    is_stream = cut.stream or cut.window is not None
    files = replace(files, files=files.files[: cut.limit if is_stream else None])
    reader = _make_reader(files, tensors, cut)
    notes = reader.file_notes
    logs = list[Log]()
    parts = {file.name: list[tuple[LogPart, int]]() for file in files.files}
    value_count = 0
    window_readings = 0
    # This parses every log again, so it waits until one has several takes.
    has_buffers = cache(
        lambda: _has_buffers(_iter_logs(_make_reader(files, tensors, cut), tensors, cut), spec)
    )
    for file, log in _iter_logs(reader, tensors, cut):
        window_readings = spec.size // log.rows.shape[1]
        part = LogPart(file.path.as_posix())
        if is_stream:
            cuts = _cut_stream(log, part, _list_stream_parts(file, log, cut), spec, cut, notes)
        elif tensors.min_take_share < 1 and window_readings > 1:
            cuts = [(part, *_cut_takes(log, spec, notes, tensors.min_take_share, has_buffers))]
        else:
            cuts = [(part, *_cut_log(log, spec, notes))]
        for part, samples, last_rows in cuts:
            logs.append(log.select(samples, last_rows))
            parts[file.name].append((part, len(samples)))
            value_count += samples.size
        if value_count > _MAX_VALUES:
            raise UsageError(f"{name}: its logs have more than {_MAX_VALUES:,} values: give fewer")
    if not value_count:
        missing_text = (
            f"the {window_readings:,} readings of a window" if logs else "a row of numbers"
        )
        raise UnfitLog(f"{name}: none of its logs has {missing_text}. Give longer logs of numbers")
    arrays, unlabelled_reason = _join_labels([log.labels for log in logs])
    if LABELS in arrays and any(file.rows for file in files.files) and not tensors.any_labels:
        arrays[LABELS] = _read_numbers(arrays[LABELS], tensors.classes)
    by_rows = cut.for_events or any(log.has_row_labels for log in logs)
    remarks = [*packed.remarks, *reader.notes]
    # If a stream's log has one label, only the output for its last hop is scored; tell the user.
    remarks += [about_file(name, Code.JUDGED_AT_END())] if is_stream and not by_rows else []
    groups = _join_groups(logs, name)
    # `ANONYMOUS` names the array that feeds a model's only input.
    arrays |= {ANONYMOUS: np.concatenate([log.rows for log in logs])}
    arrays |= {naming.GROUPS: groups.numbers} if len(groups.names) > 1 else {}
    log_files = LogFiles(arrays, tuple(remarks), unlabelled_reason)
    # A log that was left out is listed without samples.
    counted_parts = (
        x for f in files.files for x in parts[f.name] or [(LogPart(f.path.as_posix()), 0)]
    )
    log_files.parts, sample_counts = zip(*counted_parts, strict=True)
    log_files.starts = np.cumsum([0, *sample_counts[:-1]])
    log_files.by_rows = by_rows
    used = [file for file in files.files if any(count for _, count in parts[file.name])]
    log_files.left_out = LeftOut().add(
        files=len(files.files) - len(used),
        classes=_list_lost_classes(files.files, used),
    )
    log_files.group_names = groups.names if len(groups.names) > 1 else ()
    return log_files


def _list_lost_classes(files: Sequence[DataFile], used: Sequence[DataFile]) -> list[str]:
    """Return the classes of the `files` of which no file is `used`."""
    used_classes = {fold_name(file.likely_class) for file in used}
    return [
        file.likely_class
        for file in files
        if file.label is not None
        and fold_name(file.likely_class) not in used_classes
        and not is_noise(file.likely_class)
    ]


def open_for_model(
    file: ExcerptReader,
    name: str,
    tensors: ModelTensors,
    rows: int | None,
    *,
    readings: bool = True,
) -> Arrays:
    """Return the arrays in a file of samples; see `open_arrays` and `read_single_log`.

    Without `readings`, a table is not taken for a log.
    """
    size = tensors.inputs[0].size if len(tensors.inputs) == 1 else None
    signal = tensors.table_signal(readings=readings)
    log = size and read_single_log(file, name, ModelInput(signal, size, tensors.gaps), rows)
    return log or open_arrays(file, name, rows, size, gaps=tensors.gaps, signal=signal)


def read_single_log(
    file: ExcerptReader, name: str, model: ModelInput, rows: int | None = None
) -> Arrays | None:
    """Read a file as a data set of one log; None if it is no text, or the `model` takes no log.

    The readings are cut into windows if the model's size is that of several. Of a file that is too
    large to be read whole, enough for `rows` samples is read.

    Raises:
        UsageError: it cannot be read, or does not suit the model.
    """
    width = model.signal.width
    is_binary = file_types.identify(file.read(file_types.SIGNATURE_BYTES))
    file.seek(0)
    if not width or is_binary:
        return None
    is_whole = file.size <= MAX_TEXT_BYTES
    content = np.frombuffer(file.read(file.size if is_whole else _SURVEYED_BYTES), np.uint8)
    file.seek(0)
    log = DataFile(Path(name), name, content=content)
    model = model._replace(signal=replace(model.signal, finds_takes=model.size > width))
    reader = RecordingReader(FileList(Path(), [log], is_audio=False), ReadOptions(model=model))
    if is_whole:
        return reader.parse(log, model.size, gaps=model.gaps)
    return open_arrays(file, name, rows, model.size, gaps=model.gaps, signal=reader.signal)


def _make_reader(files: FileList, tensors: ModelTensors, cut: CutSettings) -> RecordingReader:
    """Return the reader of a folder's logs for a model."""
    is_stream = cut.stream or cut.window is not None
    # A stream plays a log as it is, unless its takes are labelled one by one.
    has_labels = any(file.rows or file.label is not None for file in files.files)
    signal = replace(
        tensors.log_signal(cut),
        guesses_labels=all(file.label is None for file in files.files),
        finds_takes=not is_stream or has_labels or cut.for_events,
        takes_row_windows=cut.for_events,
    )
    # A log of the usual size shows what a row is: odd ones are mostly very short or very long.
    by_size = sorted(files.files, key=lambda file: 0 if file.content is None else len(file.content))
    for file in () if signal.width else (*by_size[len(by_size) // 2 :], *by_size):
        if table := peek_table(file.read_bytes(), signal, gaps=tensors.gaps):
            signal = _infer_reading_width(table, file.name, tensors, signal)
            break
    known_classes = (
        () if tensors.any_labels else list_known_classes(tensors.classes, tensors.outputs)
    )
    whole_files = [file for file in files.files if file.label is not None and not file.is_cut]
    foreign = find_foreign_labels(np.array([file.label for file in whole_files]), known_classes)
    foreign = foreign if foreign and foreign.are_few else None
    model = ModelInput(
        signal, tensors.inputs[0].size, tensors.gaps, foreign.names if foreign else ()
    )
    return RecordingReader(files, ReadOptions(model=model))


def _iter_logs(
    reader: RecordingReader, tensors: ModelTensors, cut: CutSettings
) -> Iterator[tuple[DataFile, Log]]:
    """Yield each log with the readings, takes and labels that its rows in the index give."""
    for file, whole_log in reader.iter_logs():
        log = whole_log
        # A foreign label of the file does not matter if its rows have labels of their own, or in a
        # test, where `load` decides on all labels together.
        if reader.is_foreign(file) and not (log.has_row_labels or tensors.is_test):
            reader.leave_out_foreign(file)
            continue
        if file.rows:
            has_gaps = cut.for_events and file.is_cut and not reader.is_exact
            log = select_pieces(
                log, reader.list_pieces(file, log, tells_gaps=not has_gaps), has_gaps=has_gaps
            )
        if cut.for_events and log.rows.shape[1] != (axes := tensors.log_signal(cut).width or 1):
            reader.file_notes.add(
                file.name,
                f"read each row as a window of {log.rows.shape[1] // axes:,} readings; if a row is "
                "one axis, swap rows and columns",
            )
            log = _unroll_windows(log, axes)
        if cut.for_events and log.labels is None:
            log = replace(log, labels=np.broadcast_to("", len(log.rows)))
        if len(log.rows):
            yield file, log


def _unroll_windows(log: Log, axes: int) -> Log:
    """Return a log whose rows are windows as one of readings, with a take for each window."""
    readings = log.rows.reshape(-1, axes)
    is_present = ~np.isnan(readings[:, 0])  # a short window may be padded with NaN
    windows = np.arange(len(log.rows)).repeat(log.rows.shape[1] // axes)[is_present]
    return replace(log.select(readings[is_present], windows), takes=windows)


def _list_stream_parts(file: DataFile, log: Log, cut: CutSettings) -> list[tuple[int, int]]:
    """Return the first and the end of each run of readings that a stream takes without a reset."""
    count = len(log.rows)
    if log.positions is not None and log.has_gaps:
        return find_stretches(log.positions - np.arange(count), count)
    takes = find_stretches(number_recordings(log.groups, log.takes), count)
    is_by_take = log.labels is not None and not log.has_row_labels and log.labels[0] != ""
    fills_window = max(end - first for first, end in takes) >= (
        cut.window.length if cut.window else 1
    )
    return takes if file.is_cut or (is_by_take and fills_window) else [(0, count)]


def _cut_stream(
    log: Log,
    whole_log: LogPart,
    stretches: Sequence[tuple[int, int]],
    spec: TensorSpec,
    cut: CutSettings,
    notes: FileNotes,
) -> list[tuple[LogPart, Array, Array]]:
    """Cut each of the `stretches` of a log into hops; return them with each hop's last row."""
    window = cut.window or Window(inputs=(0,), axis=0, length=1, hop=1)
    takes = number_recordings(log.groups, log.takes)
    cuts = []
    for first, end in stretches:
        # Missing readings repeat the nearest one, as if the sensor had been at rest. A detector's
        # times count from the first reading, and any other stream is judged at the last.
        if cut.for_events:
            rows = np.arange(max((end - first) // window.hop, 1) * window.hop) + first
        else:
            rows = np.arange(
                end - max(-(-(end - first) // window.hop), window.hops) * window.hop, end
            )
        if end - first < window.length and not cut.for_events:
            notes.add(log.name, "is shorter than the window, so its first reading was repeated")
        rows = rows.clip(first, end - 1)
        hops = log.rows[rows]
        if cut.window:  # move time to the axis at which the model has it
            other_sizes = [size for axis, size in enumerate(spec.shape) if axis != window.axis]
            hops = np.moveaxis(hops.reshape(-1, window.hop, *other_sizes), 1, 1 + window.axis)
        last_rows = rows[window.hop - 1 :: window.hop]
        later_takes = find_stretches(take_rows(takes, last_rows), len(last_rows))[1:]
        part = replace(
            whole_log,
            first=first if log.positions is None else int(log.positions[first]),
            is_clip=not log.has_row_labels,
            take_starts=tuple(start for start, _ in later_takes),
        )
        cuts.append((part, hops, last_rows))
    return cuts


def _infer_reading_width(
    table: Table, name: str, tensors: ModelTensors, signal: ColumnSelection
) -> ColumnSelection:
    """Infer how many values a log has for each time step, and return `signal` with that `width`.

    `signal` says which columns to read. It is unchanged if each row is a whole input of the model
    whose headings do not name the axes.
    """
    spec = tensors.inputs[0]
    with suppress(UnfitLog):  # reading it says why
        # First see whether each row is a whole input, apart from its label, group and time.
        rows = take_role_columns(table, spec.size, signal, name)
        rows = drop_window_tags(rows, spec.size, signal)
        input_columns = assign_column_roles(rows, spec.size, signal, name).data
        if len(input_columns) == spec.size:
            axes = len(
                find_window_axes([rows.columns[column] for column in input_columns if rows.columns])
            )
            names_axes = tensors.is_raw_window and 1 < axes == spec.shape[-1]
            return replace(signal, width=axes) if names_axes else signal
    if tensors.is_raw_window:
        return replace(signal, width=spec.shape[-1])
    # Otherwise a row is one time step. Count the sensor's columns in two ways: as the table is, and
    # without numeric columns that may be labels or groups. Clearing `lacking`, the complaints about
    # named columns that are absent, keeps the table from being refused for them.
    without_roles = take_role_columns(replace(table, lacking=()), None, signal, name)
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


def _has_buffers(logs: Iterator[tuple[DataFile, Log]], spec: TensorSpec) -> bool:
    """Return whether the takes of all `logs` have one length, which is too short for the window.

    They are then probably a logger's buffers. One log cannot show that, as it may be a short class.
    """
    sizes = [
        [log.rows[first:end].size for first, end in find_stretches(log.takes, len(log.rows))]
        for file, log in logs
        if log.takes is not None and not file.is_cut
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
        return _cut_log(log, spec, notes)
    notes.add(log.name, f"has a take under {length:,} readings, so its last one was repeated")
    return log.rows[rows], rows[:, -1]


def _cut_log(log: Log, spec: TensorSpec, notes: FileNotes) -> tuple[Array, Array]:
    """Cut a log into rows or windows without overlap; return them, and each one's last row."""
    count, width = log.rows.shape
    if width == spec.size:
        return log.rows, np.arange(count)
    length = spec.size // width
    # Takes are joined if none fills a window, but not across readings that the index leaves out.
    if log.positions is None:
        starts = find_window_starts(log.groups, log.takes, count, length)
    else:
        runs = number_recordings(log.groups, log.positions - np.arange(count))
        starts = find_window_starts(runs, log.takes, count, length)
    if not len(starts):
        notes.add(log.name, f"was left out: a window takes {length:,} readings")
    elif count > length:
        notes.add(log.name, f"was cut into windows of {length:,} readings")
    return log.rows[starts[:, None] + np.arange(length)], starts + length - 1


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


def _read_numbers(cells: Array, classes: Sequence[str]) -> Array:
    """Return the labels of an index as numbers, if they are such and not the classes' names."""
    with suppress(ValueError):
        if cells.dtype.kind == "U" and not np.isin(cells, classes).all():
            return np.char.replace(cells, ",", ".").astype(np.float64)
    return cells


def _join_groups(logs: Sequence[Log], name: str) -> Groups:
    """Return which person or machine each sample of the concatenated `logs` is from.

    A log that does not state this gets its file or folder as its group.
    """
    files = [log.name.removeprefix(f"{name}/") for log in logs]
    file_classes = [
        () if x.labels is None else to_names(np.unique(x.labels)).tolist() for x in logs
    ]
    by_log = [
        Groups(np.zeros(len(log.rows), np.int64), (f"{name}/{group}",))
        if log.groups is None
        else number_groups(log.groups)
        for log, group in zip(logs, choose_file_groups(files, file_classes), strict=True)
    ]
    spellings = find_respellings(group for log_groups in by_log for group in log_groups.names)
    group_numbers = dict[str, int]()
    parts = []
    for log_groups in by_log:
        names = (spellings.get(group, group) for group in log_groups.names)
        numbers = [group_numbers.setdefault(group, len(group_numbers)) for group in names]
        parts.append(np.array(numbers, np.int64)[log_groups.numbers])
    return Groups(np.concatenate(parts), tuple(group_numbers))
