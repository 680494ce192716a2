"""Decides which files of a data set are read, and what the index says about each.

The rows come from the user's index, or else from lists of labels, or else from the files' paths.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.text import fold_name, join_names
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.data_sets import (
    Split,
    UnusedFiles,
    describe_left_out,
    is_for_testing,
    is_named_as_list,
    name_inside,
)
from tinymlaas.data.samples.folders.index_files import IndexFile, IndexRow, parse_index
from tinymlaas.data.samples.folders.label_lists import (
    LIST_SUFFIXES,
    FileFinder,
    LabelLists,
    describe_namesakes,
)
from tinymlaas.data.samples.folders.log_reading import read_log_bytes
from tinymlaas.data.samples.folders.sample_folders import Folder, LogFolder
from tinymlaas.data.samples.folders.sensor_files import SensorFile, locate_sensor
from tinymlaas.data.samples.formats.edge_impulse import Period
from tinymlaas.models.arrays import Array

_ABOUT_DATA_SET = re.compile(r"(^|/)(readme|licen[cs]e|copying)[^/]*$", re.IGNORECASE)
_TEXT_SUFFIXES = LIST_SUFFIXES + file_types.list_suffixes(
    file_types.OTHER_TEXT, file_types.WORKBOOK
)


@dataclass(frozen=True)
class DataFile:
    """A sound file or a log of a data set, before it is read.

    Attributes:
        path: Where it is.
        name: Its path inside the data set.
        split: The split that its path gives.
        label: The class that its path, or Edge Impulse's list, gives.
        group: The group that its path gives.
        periods: The labelled parts of a sample of Edge Impulse.
        wav_rate: The rate of a sound file, if its header has been read.
        rows: Its rows in the user's index or in a list of labels; none if only its path counts.
        content: Its bytes, if it comes from a packed folder.
        sensor_files: The file of each sensor, if it stands for a recording of several.
    """

    path: Path
    name: str
    split: str = ""
    label: np.generic | None = None
    group: np.generic | None = None
    periods: Sequence[Period] = ()
    wav_rate: int | None = None
    rows: Sequence[IndexRow] = ()
    content: Array | None = None
    sensor_files: Sequence[SensorFile] = ()

    def read_bytes(self) -> bytes:
        """Return the content of a log; raise UsageError if it cannot be read."""
        if self.content is not None:
            return self.content.tobytes()
        return read_log_bytes(self.path, self.sensor_files)

    def refuse(self, error: UsageError) -> UsageError:
        """Return an `error` in reading it, with the line of the index that says to use it."""
        location = next(row.location for row in self.rows if row.is_used)
        return UsageError(f"{location}: {error.reasons[0]}; or set used to no")

    @property
    def is_cut(self) -> bool:
        """Whether any of its rows stands for only a part of it."""
        return any(row.has_limits for row in self.rows)

    @property
    def likely_class(self) -> str:
        """The class of its first row, or else of its path."""
        return next((row.label for row in self.rows if row.label), str(self.label))

    @property
    def splits(self) -> set[str]:
        """The splits of its used rows."""
        row_splits = {row.split for row in self.rows if row.is_used} or {None}
        return {self.split if name is None else name for name in row_splits}


@dataclass(frozen=True)
class FileList:
    """The files of a data set that are to be read.

    Attributes:
        root: The folder that their names are relative to.
        files: In the order of reading, those for training first.
        is_audio: Whether they are sound files.
        notes: How they were chosen and labelled.
        name_notes: Those of the notes that labels in the logs' rows make void.
        doubts: Questions that the paths leave open, and that only an index can answer.
        unused: A row of the index for each recording that is not read.
        is_exact: Whether the rows are the user's index. Rows that overlap or reach beyond their
            file are then refused, and not shortened.
        left_out: The recordings that are not read, and the folders of classes that have none.
        pattern: The user's ``--file-pattern``, for advice that corrects it.
    """

    root: Path
    files: Sequence[DataFile]
    is_audio: bool
    notes: Sequence[str] = ()
    name_notes: Collection[str] = ()
    doubts: Sequence[str] = ()
    unused: Sequence[IndexRow] = field(default=(), repr=False)
    is_exact: bool = False
    left_out: LeftOut = field(default_factory=LeftOut)
    pattern: str | None = None

    @property
    def joined_names(self) -> set[str]:
        """The names of the files that are read as further sensors of another file."""
        names = {sensor.name for file in self.files for sensor in file.sensor_files if sensor.name}
        return names - {file.name for file in self.files}

    def list_training_files(self) -> list[DataFile]:
        """Return the files from which the columns' roles and the rate are found."""
        for_training = [x for x in self.files if not all(map(is_for_testing, x.splits))]
        return for_training or [x for x in self.files if x.splits == self.files[0].splits]


def list_by_paths(root: Path, splits: Sequence[tuple[Split, Folder | LogFolder]]) -> FileList:
    """Return the files of the `splits`, with the classes and groups that their paths give."""
    logs = [folder for _, folder in splits if isinstance(folder, LogFolder)]
    return FileList(
        root,
        [file for split, folder in splits for file in _iter_files(root, split, folder)],
        is_audio=not logs,
        notes=[note for _, folder in splits for note in folder.notes],
        name_notes={note for folder in logs for note in folder.name_notes},
    )


def _iter_files(root: Path, split: Split, folder: Folder | LogFolder) -> Iterator[DataFile]:
    for index, path in enumerate(folder.paths):
        label, group = (None if x is None else x[index] for x in (folder.labels, folder.groups))
        file = DataFile(path, name_inside(root, path), split.name, label, group)
        if isinstance(folder, Folder):
            file = replace(file, wav_rate=folder.files[index].rate)
        elif folder.periods:
            file = replace(file, periods=folder.periods[index])
        else:
            # The split's folder has named them without its own name.
            own_files = folder.sensor_files.get(path, ())
            sensor_files = [locate_sensor(root, x.sensor, x.path) for x in own_files]
            file = replace(file, sensor_files=sensor_files)
        yield file


class IndexEntries(NamedTuple):
    """What an index says about each file: its `rows`, and the file of each of its `sensors`."""

    rows: dict[str, list[IndexRow]]
    sensors: dict[str, dict[str, str]]


def read_index(index: IndexFile, finder: FileFinder, notes: list[str]) -> IndexEntries:
    """Return the entries of the user's `index` for each file of the data set that it names.

    Raises:
        UsageError: a row is wrong, or none is used.
    """
    parsed = parse_index(index)
    notes += parsed.notes
    rows = defaultdict[str, list[IndexRow]](list)
    sensors = dict[str, dict[str, str]]()
    for row, sensor_cells in zip(parsed.rows, parsed.sensor_cells, strict=True):
        if not (name := _find_file(row, finder)):
            continue
        rows[name].append(row._replace(file=name))
        if row.is_used and sensor_cells:
            own_sensors = {
                sensor: cell and _find_file(row._replace(file=cell), finder)
                for sensor, cell in sensor_cells.items()
            }
            is_first = name == next(iter(own_sensors.values()))
            if not is_first or sensors.setdefault(name, own_sensors) != own_sensors:
                raise UsageError(
                    f"{row.location}: its sensor columns do not agree with its file, {name}. "
                    "Write that file in the first sensor's column, and the same sensors' files "
                    "in every row for it"
                )
    if not any(row.is_used for row in parsed.rows):
        raise UsageError(f"{index.name}: has no row that is used: add one for each take")
    if parsed.not_read:
        headings = join_names([heading[:40] for heading in parsed.not_read])
        notes.append(f"{index.name}: these columns were not read: {headings}")
    return IndexEntries(dict(rows), sensors)


def _find_file(row: IndexRow, finder: FileFinder) -> str:
    """Return the name of a row's file; "" if an unused row has none, or else raise UsageError."""
    matches = finder.find(row.file)
    if len(matches) == 1 or not row.is_used:
        return matches[0] if len(matches) == 1 else ""
    if matches:
        raise UsageError(describe_namesakes(row, matches))
    raise UsageError(
        f"{row.location}: the data set has no recording {row.file[:80]!r}: write a path inside "
        "it, or set used to no"
    )


def apply_sensors(
    files: FileList, paths: Mapping[str, Path], sensors: Mapping[str, Mapping[str, str]]
) -> FileList:
    """Return the `files` with the `sensors` of an index, of all the `paths` in the data set."""
    joined_files = []
    for file in files.files:
        own_files = [
            SensorFile(x, paths.get(name), name) for x, name in sensors.get(file.name, {}).items()
        ]
        joined_files.append(replace(file, sensor_files=own_files) if own_files else file)
    return replace(files, files=joined_files)


def apply_index(
    by_paths: FileList, paths: Mapping[str, Path], rows: Mapping[str, Sequence[IndexRow]]
) -> FileList:
    """Return the files that have used `rows`, of all the `paths` in the data set.

    They keep the order of `by_paths`, so that sorting the table changes nothing.

    Raises:
        UsageError: there are both sound files and logs.
    """
    files_by_name = {file.name: file for file in by_paths.files}
    names = [name for name in files_by_name if name in rows] + sorted(
        rows.keys() - files_by_name.keys() - by_paths.joined_names
    )
    files = []
    unused = list[IndexRow]()
    for name in names:
        if any(row.is_used for row in rows[name]):
            files.append(
                replace(files_by_name.get(name) or DataFile(paths[name], name), rows=rows[name])
            )
        else:
            unused += rows[name]
    if not files:
        raise UsageError(
            f"{unused[0].location}: neither this row nor any other is used, so there is no "
            "recording to read. Check the index's file names, splits and column 'used'"
        )
    is_audio = file_types.SOUND.has_suffix(files[0].name)
    if odd := next((x for x in files if file_types.SOUND.has_suffix(x.name) != is_audio), None):
        raise UsageError(
            f"{odd.rows[0].location}: the list mixes sound files and sensor logs; use only sound "
            "files, or only logs"
        )
    return FileList(by_paths.root, files, is_audio, unused=unused)


def apply_label_lists(
    by_paths: FileList, paths: Mapping[str, Path], labels: LabelLists, *, has_pattern: bool
) -> FileList | None:
    """Return the files with the classes in `labels`; None if these add nothing to their paths.

    With a --file-pattern (`has_pattern`), only the files that it has chosen are read.
    """
    files_by_name = {file.name: file for file in by_paths.files}
    rows = {
        name: file_rows
        for name, file_rows in labels.rows.items()
        if name in files_by_name or not has_pattern
    }
    if not rows or _only_repeat_paths(files_by_name, rows, labels):
        return None
    sources = [name_inside(by_paths.root, path) for path in (*labels.lists, *labels.tracks[:1])]
    remainder = f" and {len(labels.tracks) - 1:,} more label tracks" if labels.tracks[1:] else ""
    notes = [f"the classes are those in {join_names(sources)}{remainder}", *labels.notes]
    # A folder without any label track, such as one of background noise, is a class as usual.
    listed_folders = {paths[name].parent for name in rows}
    untracked_rows = {
        name: [IndexRow(name, location=name)]
        for name, file in files_by_name.items()
        if not labels.lists and file.label is not None and file.path.parent not in listed_folders
    }
    if untracked_rows:
        notes.append(
            f"files without a label track have their folder's class, as {min(untracked_rows)}"
        )
    return replace(apply_index(by_paths, paths, rows | untracked_rows), notes=notes)


def _only_repeat_paths(
    files_by_name: Mapping[str, DataFile],
    rows: Mapping[str, Sequence[IndexRow]],
    labels: LabelLists,
) -> bool:
    """Return whether the `rows` give whole files the classes that these have, by any names."""
    pairs = set()
    for name, file_rows in rows.items():
        file = files_by_name.get(name)
        for row in file_rows:
            # A row adds something if it cuts its file, or has a group, another split or no use.
            is_cut = row.has_limits and not labels.tracks
            has_more = row.group or row.split not in (None, file and file.split) or not row.is_used
            if file is None or file.label is None or is_cut or has_more:
                return False
            # The class by the file's folder, and the class by the list.
            pairs.add((str(file.label), row.label))
    if labels.tracks:  # marks for `detect`, in the folders of their classes
        return all(fold_name(folder) == fold_name(label or "") for folder, label in pairs)
    folders = {folder for folder, _ in pairs}
    classes = {label or "" for _, label in pairs}
    are_same = all(folder == label for folder, label in pairs)
    are_numbered = all(map(str.isdecimal, classes)) and len(pairs) == len(folders) == len(classes)
    return are_same or are_numbered


def name_unused_files(
    files: FileList, paths: Mapping[str, Path], used_lists: Collection[Path], reason: str | None
) -> FileList:
    """Return `files` with a row for each other recording among the `paths`, and notes on them.

    `reason` explains the recordings; it is None if the rules for paths have done so in their notes.
    Other tables and text files are named too.
    """
    read = {file.name for file in files.files} | {row.file for row in files.unused}
    read |= files.joined_names
    unread_names = [
        name for name, path in paths.items() if name not in read and path not in used_lists
    ]
    unread_names = [name for name in unread_names if not _ABOUT_DATA_SET.search(name)]
    suffixes = {file.path.suffix.lower() for file in files.files}
    recordings = [
        name
        for name in unread_names
        if paths[name].suffix.lower() in suffixes and not is_named_as_list(paths[name])
    ]
    unused = [
        IndexRow(x, is_used=False, note=reason or "beside the recordings") for x in recordings
    ]
    notes = list(files.notes)
    if reason and recordings:
        notes.append(describe_left_out(recordings, reason))
    # The rules for paths do not look at files beside the folders of the splits.
    has_split_folders = any(file.split and "/" in file.name for file in files.files)
    explained = {name for name in recordings if reason or "/" in name or not has_split_folders}
    if texts := [
        x for x in unread_names if x.lower().endswith(_TEXT_SUFFIXES) and x not in explained
    ]:
        notes.append(UnusedFiles(f"these tables or text files were not used: {join_names(texts)}"))
    return replace(files, notes=notes, unused=[*files.unused, *unused])
