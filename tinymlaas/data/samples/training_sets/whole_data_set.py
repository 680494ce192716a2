"""Reads a whole data set without a model, and cuts it into windows with labels and groups."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Literal

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.results.data_set_summary import ColumnUse
from tinymlaas.contract.text import fold_name, path_text, respell
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.data_sets import walk
from tinymlaas.data.samples.folders.index_files import IndexRow
from tinymlaas.data.samples.folders.label_lists import FileFinder
from tinymlaas.data.samples.folders.unread_kinds import describe_unreadable_files
from tinymlaas.data.samples.formats.file_formats import MAX_SAMPLES_BYTES
from tinymlaas.data.samples.groups import choose_file_groups, find_respellings
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.number_notation import is_number
from tinymlaas.data.samples.tables.row_tags import find_window_columns
from tinymlaas.data.samples.training_sets import data_set_files
from tinymlaas.data.samples.training_sets.array_recordings import (
    name_array_file,
    read_array_recordings,
)
from tinymlaas.data.samples.training_sets.data_set_files import FileList
from tinymlaas.data.samples.training_sets.file_listing import list_data_set
from tinymlaas.data.samples.training_sets.path_doubts import describe_outer_folder
from tinymlaas.data.samples.training_sets.recording_reader import MAX_VALUES as MAX_VALUES  # noqa: PLC0414
from tinymlaas.data.samples.training_sets.recording_reader import (
    ReadOptions,
    Recording,
    RecordingReader,
    limit_values,
)
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.data.user_files.zipped_folders import unpack_if_zipped
from tinymlaas.models.arrays import Array

UNLABELLED = -1
"""The label of a step whose cell is empty, or whose file has no label while others have one."""
MIN_READINGS = 4
"""A signal needs this many successive readings of a class to be trained on."""
# Recordings up to this long are taken for single takes.
_MAX_TAKE_SECONDS = 10
_USUAL_RATE = 50  # in hertz; assumed if the data states none
# A shorter log or sound is probably one take.
_MIN_READINGS_OF_TAKES = 200
_MIN_SECONDS_OF_SOUNDS = 5
_AS_FOUND = ReadOptions()


@dataclass(frozen=True)
class Windows:
    """The windows cut from a data set, in the order in which they were recorded.

    Attributes:
        x: The readings, as float32 [windows, steps, axes].
        labels: The class of each window's last step, as an index into the data set's `classes`.
        is_mixed: Marks the windows in which the label changes.
        groups: Each window's index into the data set's `groups`.
        recordings: Each window's index into the data set's `recordings`.
        is_test: Marks the windows of a split that is not for training.
        overlap: The largest number of windows that share a step.
        values: For a regression, the target at each window's last step.
    """

    x: Array
    labels: Array
    groups: Array
    recordings: Array
    is_test: Array
    is_mixed: Array
    overlap: float
    values: Array | None = None


@dataclass(frozen=True)
class DataSet:
    """A whole data set in memory.

    Attributes:
        recordings: In real units; audio is from −1 to 1. Each has a group, and the same `classes`.
        rate: The sample rate in hertz, if it is known.
        axes: The names of a reading's values, if they have any.
        notes: How the data was read, and what was left out.
        resolution: The real value of one step, if the readings were integers and it is known.
        is_table: Whether each recording is one row of a table of samples.
        has_stated_groups: Whether an option, or a heading such as ``machine``, gave the groups.
        groups_are_takes: Whether the groups are known to be no people, machines or sessions.
        test_overlap: What became of training's readings that are in the test split too, if any.
        columns: The role of each column of its tables.
        left_out: The files that gave no recording, and the classes that have only such files.
        index: The table of all takes, also those that are not used.
        sensors: For each recording of several files, the file of each sensor.
    """

    recordings: Sequence[Recording]
    classes: tuple[str, ...]
    groups: tuple[str, ...]
    rate: float | None
    axes: tuple[str, ...] = ()
    is_audio: bool = False
    notes: tuple[str, ...] = ()
    resolution: float | None = None
    is_table: bool = False
    has_stated_groups: bool = False
    groups_are_takes: bool = False
    test_overlap: Literal["removed", "kept"] | None = None
    columns: tuple[ColumnUse, ...] = ()
    left_out: LeftOut = field(default_factory=LeftOut)
    index: Sequence[IndexRow] = field(default=(), compare=False, repr=False)
    sensors: Mapping[str, Mapping[str, str]] = field(
        default_factory=dict, compare=False, repr=False
    )

    @property
    def has_values(self) -> bool:
        """Whether it is for a regression."""
        return self.recordings[0].values is not None

    @property
    def row_window(self) -> Array | None:
        """The columns as [steps, axes], if each row of a table holds a window of several axes."""
        axes = find_window_columns(self.axes) if self.is_table else []
        return np.array(axes).T if axes[1:] and len({*map(len, axes)}) == 1 else None

    @property
    def window(self) -> int | None:
        """The window length, if all recordings are pre-cut windows of one length; else None."""
        lengths = {
            len(recording.readings) if recording.is_window else None
            for recording in self.recordings
        }
        return lengths.pop() if len(lengths) == 1 else None

    @property
    def has_named_groups(self) -> bool:
        """Whether the groups are people, machines or sessions, and not only files or takes.

        An id that differs in each take, or in each file of a single class, names no group, unless
        the groups were stated.
        """
        recordings = self.recordings
        groups = {recording.group for recording in recordings}
        if (
            self.groups_are_takes
            or len(groups) < 2
            or all(recording.group == recording.file for recording in recordings)
        ):
            return False
        if self.has_stated_groups or recordings[0].is_window:
            return True
        if any(
            recording.labels is not None and np.ptp(recording.labels) for recording in recordings
        ):
            return True
        return len(
            {(recording.group, recording.file, recording.class_number) for recording in recordings}
        ) > len(groups)

    def is_usable(self, recording: Recording) -> bool:
        """Return whether a training can learn from a `recording`: by its length and its label."""
        is_long_enough = recording.is_window or len(recording.readings) >= MIN_READINGS
        return is_long_enough and (recording.labels is not None or not self.classes)

    def cut_windows(self, length: int, step: int | None = None, *, pad: bool = False) -> Windows:
        """Cut windows of `length` readings, every `step` readings or else without overlap.

        No window spans two recordings. A recording shorter than `length` is left out, or with `pad`
        is filled up with zeros. In a labelled data set, windows without a label are left out.

        Raises:
            UsageError: there would be no window, or too many.
        """
        step = length if step is None else step
        width = self.recordings[0].readings.shape[1]
        if length < 1 or step < 1:
            raise UsageError(
                "a window and its step have at least one reading each. Give a length and a step "
                "of 1 or more"
            )
        sizes = np.array([len(member.readings) for member in self.recordings])
        counts = np.maximum((sizes - length) // step + 1, int(pad))
        if (total := int(counts.sum())) * length * width > MAX_VALUES:
            raise UsageError(
                f"{total:,} windows of {length:,} readings with {width:,} channels are more than "
                f"{MAX_VALUES:,} values, the limit: take a longer step between windows"
            )
        # `owners` has each window's recording, and `edges` the first window of each recording.
        starts = [
            self._list_starts(x, n, length, step)
            for x, n in zip(self.recordings, counts, strict=True)
        ]
        owners = np.arange(len(starts)).repeat(list(map(len, starts)))
        if not len(owners):
            raise UsageError(
                f"no recording has the {length:,} labelled readings of a window. Record longer "
                "ones, or give a shorter --window"
            )
        x = np.zeros((len(owners), length, width), np.float32)
        labels = np.full(len(x), UNLABELLED)
        is_mixed = np.zeros(len(x), bool)
        values = np.zeros(len(x), np.float32) if self.has_values else None
        edges = np.searchsorted(owners, range(len(starts) + 1))
        for index, (recording, window_starts) in enumerate(
            zip(self.recordings, starts, strict=True)
        ):
            rows = slice(edges[index], edges[index + 1])
            _copy_windows(recording, window_starts, x[rows], labels[rows], is_mixed[rows])
            if values is not None and recording.values is not None:
                values[rows] = recording.values[
                    np.minimum(window_starts + length, sizes[index]) - 1
                ]
        numbers = {name: number for number, name in enumerate(self.groups)}
        groups = np.array([numbers[member.group or ""] for member in self.recordings])
        is_test = np.array([member.is_for_testing for member in self.recordings])
        overlap = max(length / step, 1.0) if counts.max() > 1 else 1.0
        return Windows(
            x, labels, groups[owners], owners, is_test[owners], is_mixed, overlap, values
        )

    def _list_starts(self, recording: Recording, count: int, length: int, step: int) -> Array:
        """Return the starts of `count` windows, without those that end in an unlabelled step."""
        starts = np.arange(count) * step
        ends = np.minimum(starts + length, len(recording.readings))
        if recording.values is not None:
            return np.asarray(starts[~np.isnan(recording.values[ends - 1])])
        if recording.labels is None:
            return starts[:0] if self.classes else starts
        return np.asarray(starts[recording.labels[ends - 1] != UNLABELLED])


def _copy_windows(
    recording: Recording, starts: Array, x: Array, labels: Array, is_mixed: Array
) -> None:
    """Copy the windows of `recording` that begin at `starts` into `x`.

    `labels` receives each window's last label, and `is_mixed` whether the label changes within it.
    """
    length = min(x.shape[1], len(recording.readings))
    views = np.lib.stride_tricks.sliding_window_view(recording.readings, length, axis=0)
    x[:, :length] = views[starts].swapaxes(1, 2)
    if recording.labels is not None:
        labels[:] = recording.labels[starts + length - 1]
        changes = np.flatnonzero(np.diff(recording.labels))
        is_mixed[:] = changes.searchsorted(starts) < changes.searchsorted(starts + length - 1)


def read_data_set(path: Path, options: ReadOptions = _AS_FOUND) -> DataSet:
    """Read all splits of a folder or ZIP file of recordings, or one table, sound or NumPy file.

    Raises:
        UsageError: it cannot be read, is ambiguous, holds pictures, or is too large.
    """
    with unpack_if_zipped(path) as unpacked:
        notes = list[str]()
        if options.file_pattern is not None and unpacked.is_file():
            notes.append("--file-pattern was not used: it is for the files of a folder")
        if not unpacked.is_dir() and unpacked.suffix.lower() in file_types.ARRAY_SUFFIXES:
            file = UserFile.at(unpacked, "data set", MAX_SAMPLES_BYTES)
            return read_arrays([("", file)], options, notes)
        # Find the files with their splits and labels, and read them.
        files = list_data_set(unpacked, options.folder_choice, notes)
        if not isinstance(files, FileList):
            return read_arrays([(split, folder.pack()) for split, folder in files], options, notes)
        reader, recordings = _read_files(files, options, path)
        # Only the labels show whether folders are people, as they are if each has several classes.
        may_yield = options.index is None and reader.yields_to_paths(reader.group_column)
        if may_yield and (grouped_files := _group_by_folders(files, recordings)):
            recordings.clear()
            reader, recordings = _read_files(grouped_files, options, path)
        if not recordings and len(files.files) < sum(1 for _ in walk(unpacked)) / 2:
            raise UsageError(f"{path} {describe_unreadable_files(unpacked)}")
    if not recordings:
        raise UsageError(
            f"{path}: has no row of numbers: write each reading as a line such as 0.1,0.2,9.8",
            *reader.notes[-1:],
        )
    data_set = number_classes_and_groups(recordings)
    # Decide whether the groups are real people or machines, or only number the takes.
    are_takes = _are_takes(data_set, reader.group_column, reader.rate)
    if reader.has_stated_groups and not (reader.group_column or options.file_pattern):
        # A script may number its files user_1, user_2 and so on.
        are_takes = len(data_set.groups) == len(recordings) and _are_short(recordings, reader.rate)
    data_set = replace(
        data_set,
        has_stated_groups=reader.has_stated_groups,
        groups_are_takes=are_takes,
        columns=reader.columns,
        left_out=_count_left_out(files, data_set, has_row_labels=reader.has_row_labels),
        index=reader.index,
        sensors={
            file.name: {x.sensor: x.name for x in file.sensor_files}
            for file in files.files
            if file.sensor_files
        },
    )
    if options.file_pattern is None and options.index is None:
        notes += describe_outer_folder(files, data_set.classes)
    if options.index is None and not options.table and _may_hide_takes(data_set, reader):
        notes.append(
            "each class was read as one unbroken recording. If a file has several takes, give each "
            "a row in the table that `inspect --index FILE` writes"
        )
    notes = [*notes, *reader.notes, *data_set.notes]
    return replace(
        data_set, rate=reader.rate, axes=reader.axes, is_audio=reader.is_audio, notes=(*notes,)
    )


def _read_files(
    files: FileList, options: ReadOptions, path: Path
) -> tuple[RecordingReader, list[Recording]]:
    reader = RecordingReader(files, options)
    takes = limit_values(reader.iter_recordings(), lambda take: take.readings.size, path)
    return reader, list(map(_to_float32, takes))


def _count_left_out(files: FileList, data: DataSet, *, has_row_labels: bool) -> LeftOut:
    """Add the `files` of which `data` has nothing usable to those that were not read at all."""
    used_names = {recording.file for recording in data.recordings if data.is_usable(recording)}
    unused = [file for file in files.files if file.name not in used_names]
    left_out = LeftOut(files=files.left_out.files + len(unused))
    if has_row_labels or not data.classes:  # its folders are no classes
        return left_out
    used_classes = {
        (file.split, fold_name(file.likely_class))
        for file in files.files
        if file.name in used_names
    }
    lost_classes = [
        file.likely_class
        for file in unused
        if (file.label is not None or any(row.label for row in file.rows))
        and (file.split, fold_name(file.likely_class)) not in used_classes
    ]
    names = (*files.left_out.classes, *map(path_text, filter(None, lost_classes)))
    return left_out.add(classes=(respell(name, data.classes) for name in names))


def _group_by_folders(files: FileList, recordings: Sequence[Recording]) -> FileList | None:
    """Return `files` with their top folders as their groups; None if these are no groups."""
    groups = _choose_groups([replace(recording, group=None) for recording in recordings])
    folders = {
        x.file: group for x, group in zip(recordings, groups, strict=True) if group != x.file
    }
    if not folders:
        return None
    grouped = [
        replace(file, group=np.str_(folders[file.name])) if file.name in folders else file
        for file in files.files
    ]
    return replace(files, files=grouped)


def _are_takes(data: DataSet, heading: str, rate: float | None) -> bool:
    """Return whether the column of groups with this `heading` only numbers takes."""
    if not heading or headings.is_subject(heading):
        return False
    if headings.is_take(heading) and heading.casefold() != "id":
        return True
    # Each number then has one short recording of a class.
    recordings = data.recordings
    if any(x.is_window or (x.labels is not None and np.ptp(x.labels)) for x in recordings):
        return False
    is_single = len({(x.group, x.file, x.class_number) for x in recordings}) == len(recordings)
    are_numbers = all(map(is_number, data.groups))
    return is_single and are_numbers and _are_short(recordings, rate)


def _may_hide_takes(data: DataSet, reader: RecordingReader) -> bool:
    """Return whether each person has one recording of a class, and no clock shows it unbroken."""
    recordings = data.recordings
    if len(data.classes) < 2 or any(x.span or x.is_window for x in recordings):
        return False
    sound_rate = reader.rate if reader.is_audio else None
    min_readings = sound_rate * _MIN_SECONDS_OF_SOUNDS if sound_rate else _MIN_READINGS_OF_TAKES
    if min(len(recording.readings) for recording in recordings) < min_readings:
        return False
    has_people = data.has_named_groups
    owners = {(x.class_number, x.split, has_people and x.group) for x in recordings}
    return len(owners) == len(recordings)


def _are_short(recordings: Sequence[Recording], rate: float | None) -> bool:
    seconds = np.median([len(recording.readings) for recording in recordings]) / (
        rate or _USUAL_RATE
    )
    return bool(seconds <= _MAX_TAKE_SECONDS)


def read_arrays(
    files: Sequence[tuple[str, UserFile]], options: ReadOptions, notes: list[str]
) -> DataSet:
    """Read a data set of NumPy `files`, each with the name of its split.

    Raises:
        UsageError: see `read_array_recordings`.
    """
    recordings = list[Recording]()
    rate = None
    resolution = None
    has_groups = False
    index = list[IndexRow]()
    rows = dict[str, list[IndexRow]]()
    if options.index is not None:
        finder = FileFinder(Path(), (name_array_file(split, file) for split, file in files))
        rows = data_set_files.read_index(options.index, finder, notes).rows
    for split, file in files:
        own_rows = rows.get(name_array_file(split, file), [])
        if rows and not any(row.is_used for row in own_rows):
            continue
        read = read_array_recordings(file, split, own_rows, options, MAX_VALUES // len(files))
        index += read.index
        for recording in read.recordings:
            has_groups |= recording.group is not None
            is_own_group = recording.split and recording.group is None and not options.ignores_split
            recordings.append(
                replace(recording, group=f"{recording.split}/{file.name}")
                if is_own_group
                else recording
            )
        rate = rate or read.rate
        notes = notes + read.notes
        resolution = resolution or read.resolution
    if len({member.readings.shape[1] for member in recordings}) > 1:
        raise UsageError(
            f"{files[0][1].name}: its splits have different numbers of axes. Give all splits the "
            "same columns"
        )
    data_set = replace(
        number_classes_and_groups(recordings), has_stated_groups=has_groups, index=index
    )
    return replace(data_set, rate=rate, resolution=resolution, notes=(*notes, *data_set.notes))


def _to_float32(recording: Recording) -> Recording:
    readings = recording.readings.astype(np.float32, copy=False)
    return recording if readings is recording.readings else replace(recording, readings=readings)


def number_classes_and_groups(recordings: Sequence[Recording]) -> DataSet:
    """Join `recordings` into a data set, renumbering their labels for one sorted list of classes.

    Names that differ only in case are merged. A recording without a group gets its file or folder.
    """
    recordings, notes = _unify_spellings(recordings)
    # If any log has a label column, only the labels in such columns count as classes.
    trusted = [recording for recording in recordings if recording.has_row_labels] or recordings
    names = {name for recording in trusted for name in recording.classes} - {""}
    recordings = [x if names & {*x.classes} else replace(x, labels=None) for x in recordings]
    are_numbers = all(name.removeprefix("-").isdecimal() and len(name) < 19 for name in names)
    classes = tuple(sorted(names, key=int) if are_numbers else sorted(names))
    numbers = {name: number for number, name in enumerate(classes)}
    numbered_recordings = []
    for original, group in zip(recordings, _choose_groups(recordings), strict=True):
        labels = original.labels
        if labels is not None:
            class_numbers = np.array(
                [numbers.get(name, UNLABELLED) for name in original.classes], np.int32
            )
            is_constant = len(class_numbers) == 1
            labels = (
                np.broadcast_to(class_numbers, labels.shape)
                if is_constant
                else class_numbers[labels]
            )
        numbered_recordings.append(replace(original, labels=labels, classes=classes, group=group))
    groups = tuple(dict.fromkeys(str(recording.group) for recording in numbered_recordings))
    unlabelled_files = [
        x.file for x in recordings if classes and (x.labels is None or "" in x.classes)
    ]
    notes += (
        [f"left out readings without a label, first in {unlabelled_files[0]}"]
        if unlabelled_files
        else []
    )
    return DataSet(
        numbered_recordings, tuple(map(path_text, classes)), groups, None, notes=tuple(notes)
    )


def _unify_spellings(recordings: Sequence[Recording]) -> tuple[list[Recording], list[str]]:
    """Give classes and groups that `find_respellings` finds their first spelling; add a note."""
    classes = find_respellings(name for recording in recordings for name in recording.classes)
    groups = find_respellings(recording.group for recording in recordings if recording.group)
    if not (both := classes | groups):
        return list(recordings), []
    other, first = next(iter(both.items()))
    return [
        replace(
            recording,
            classes=tuple(classes.get(name, name) for name in recording.classes),
            group=recording.group and groups.get(recording.group, recording.group),
        )
        for recording in recordings
    ], [path_text(f"names such as {first!r} and {other!r} were treated as one name")]


def _choose_groups(recordings: Sequence[Recording]) -> list[str]:
    """Return a group name for each recording: its own `group`, or else its file or folder."""
    paths = [recording.file.removeprefix(f"{recording.split}/") for recording in recordings]
    file_groups = choose_file_groups(paths, [recording.classes for recording in recordings])
    return [
        # A file keeps its split in its group's name, and a folder does not.
        recording.group
        if recording.group is not None
        else recording.file
        if file_group == path
        else file_group
        for recording, path, file_group in zip(recordings, paths, file_groups, strict=True)
    ]
