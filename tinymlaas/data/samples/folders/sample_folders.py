"""Finds the files of one split of a folder, with the classes and groups that their paths give.

`purpose` is what messages call the folder, such as "data".
"""

from __future__ import annotations

import io
import zipfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.text import path_text
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.annotations import Annotations, find_annotations, without_masks
from tinymlaas.data.samples.folders.data_sets import (
    BadFiles,
    Split,
    is_log,
    list_logs,
    list_sample_files,
    name_inside,
)
from tinymlaas.data.samples.folders.file_labels import (
    FileLabels,
    apply_pattern,
    label_files,
    match_pattern,
    reconsider_folders,
    to_labels,
)
from tinymlaas.data.samples.folders.index_files import IndexFile, IndexRow
from tinymlaas.data.samples.folders.merged_classes import restore_merged_classes
from tinymlaas.data.samples.folders.pattern_advice import SensorPaths
from tinymlaas.data.samples.folders.sensor_files import (
    SensorFile,
    check_sensor_names,
    group_by_recording,
    list_paths,
)
from tinymlaas.data.samples.folders.unread_kinds import describe_unreadable_files
from tinymlaas.data.samples.formats import edge_impulse
from tinymlaas.data.samples.formats.file_formats import MAX_OUT_BYTES
from tinymlaas.data.samples.formats.pictures import MAX_FILES
from tinymlaas.data.samples.formats.python_objects import encode_npz
from tinymlaas.data.samples.formats.sound import SoundFiles
from tinymlaas.data.samples.naming import NOTES, is_label
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Array
from tinymlaas.models.stratified_rows import stratified_rows
from tinymlaas.system.inputs import read_input

MAX_PICTURE_BYTES = 64 << 20
"""The limit of one picture's file, and of those in a batch."""
MAX_LOGS = 1 << 20
_MAX_ARRAY_BYTES = 1 << 30
# Scripts leave caches as .npz files, so these must outnumber other samples by over this factor.
_MIN_NPZ_MAJORITY = 3
_MAX_NAMED = 5  # of the files that cannot be read


class SoundEntry(NamedTuple):
    """A sound file, its rate in Hz, and the number of `frames` to read from frame `first` on.

    Its `channels` count only if they may be a sensor's axes, as in `Sound.possible_axes`.
    """

    path: Path
    rate: int
    frames: int
    first: int = 0
    channels: int = 1


@dataclass(frozen=True)
class Folder:
    """The sound files of a folder, whose headers have been read, and their `labels`."""

    path: Path
    files: Sequence[SoundEntry]
    labels: Array | None
    notes: tuple[str, ...] = ()
    groups: Array | None = None
    left_out: LeftOut = field(default_factory=LeftOut)

    @property
    def paths(self) -> list[Path]:
        """The paths of the folder's sound files."""
        return [file.path for file in self.files]

    @staticmethod
    def from_files(
        path: Path, every: Sequence[Path], purpose: str, max_files: int | None, *, spread: bool
    ) -> Folder:
        """Read the headers of the sound files `every` in `path`."""
        selected_files = select_files(every, max_files, spread=spread)
        bad_files = BadFiles(file.parent for file in selected_files)
        sounds = SoundFiles(selected_files, reads_samples=False)
        entries = []
        notes = []
        for file in selected_files:
            try:
                # A note is packed, and the same files must give the same bytes in any place.
                with sounds.open(file, name_inside(path, file)) as wav:
                    entry = SoundEntry(file, wav.rate, wav.frames, channels=wav.possible_axes)
                    entries.append(entry)
            except UsageError as error:
                notes.append(bad_files.leave_out(error, file.parent))
        overflow_notes = (
            [f"left out {len(notes) - _MAX_NAMED:,} more recordings"] if notes[_MAX_NAMED:] else []
        )
        return Folder(path, entries, None, (*notes[:_MAX_NAMED], *overflow_notes))


@dataclass(frozen=True)
class PictureFolder:
    """The PNG and JPEG `files` of a folder with their sizes in bytes, and their `labels`.

    The files are only copied here, and are decoded in the sandbox. `skipped` has two counts: the
    pictures that were dropped to keep the total size within its limit, and those in other formats.
    """

    path: Path
    files: Sequence[tuple[Path, int]]
    labels: Array | None
    skipped: tuple[int, int] = (0, 0)
    annotations: Annotations | None = None
    notes: tuple[str, ...] = field(default=(), kw_only=True)
    groups: Array | None = field(default=None, kw_only=True)
    left_out: LeftOut = field(default_factory=LeftOut, kw_only=True)

    @property
    def paths(self) -> list[Path]:
        """The paths of the folder's PNG and JPEG files."""
        return [path for path, _ in self.files]

    @staticmethod
    def from_files(
        path: Path, every: Sequence[Path], purpose: str, max_files: int | None, *, spread: bool
    ) -> PictureFolder:
        """Measure the PNG and JPEG files `every` in `path`.

        With `spread` and `max_files`, fewer pictures are taken if together they are too large.
        """
        if not every:
            raise UsageError(f"the {purpose} {path} {describe_unreadable_files(path)}")
        unsupported_files = list_sample_files(path, file_types.OTHER_PICTURE.suffixes)
        files = select_files(every, max_files, spread=spread)
        if (requested_count := len(files)) > MAX_FILES:
            raise UsageError(
                f"the {purpose} {path} has more than {MAX_FILES:,} pictures: give fewer"
            )
        sizes = list(map(_picture_file_bytes, files))
        while spread and max_files is not None and sum(sizes) > MAX_OUT_BYTES:
            files = select_files(
                every, max(len(files) * MAX_OUT_BYTES // sum(sizes), 1), spread=True
            )
            sizes = list(map(_picture_file_bytes, files))
        dropped_count = requested_count - len(files)
        return PictureFolder(
            path, [*zip(files, sizes, strict=True)], None, (dropped_count, len(unsupported_files))
        )


@dataclass(frozen=True)
class LogFolder:
    """The sensors' logs in a folder, and their `labels` or each one's labelled `periods`.

    `rows` has each log's rows in a list of labels, or in the user's index if `is_exact`.
    `sensor_files` has the files of each path that stands for a recording of several sensors.
    """

    path: Path
    paths: Sequence[Path]
    labels: Array | None
    notes: tuple[str, ...] = ()
    periods: Sequence[Sequence[edge_impulse.Period]] = ()
    groups: Array | None = None
    name_notes: tuple[str, ...] = ()  # notes on file names; void if the rows have labels
    rows: Sequence[Sequence[IndexRow]] = ()
    is_exact: bool = False
    left_out: LeftOut = field(default_factory=LeftOut)
    sensor_files: Mapping[Path, Sequence[SensorFile]] = field(default_factory=dict)

    @staticmethod
    def from_files(
        path: Path, every: Sequence[Path], purpose: str, max_files: int | None, *, spread: bool
    ) -> LogFolder:
        """Choose among the logs in the folder `path`."""
        files = select_files(every, max_files, spread=spread)
        if len(files) > MAX_LOGS:
            raise UsageError(f"the {purpose} {path} has more than {MAX_LOGS:,} logs: give fewer")
        return LogFolder(path, files, None)


@dataclass(frozen=True)
class ArrayFolder:
    """The arrays of some samples, each in its own file, as ``x_test.npy`` and ``y_test.npy``."""

    path: Path
    paths: Sequence[Path]
    notes: tuple[str, ...] = ()

    def pack(self) -> UserFile:
        """Join the files into an ``.npz`` file.

        Raises:
            UsageError: one cannot be read, or they are too large together.
        """
        packed = io.BytesIO(encode_npz({NOTES: list(self.notes)} if self.notes else {}))
        with zipfile.ZipFile(packed, "a") as archive:
            for file in self.paths:
                data = read_input(file, "array", max(_MAX_ARRAY_BYTES - packed.tell(), 0))
                archive.writestr(zipfile.ZipInfo(f"{path_text(file.stem)}.npy"), data)
        return UserFile.of(packed.getvalue(), self.path.resolve().name)


AnyFolder = Folder | PictureFolder | LogFolder | ArrayFolder


@dataclass(frozen=True, kw_only=True)
class FolderChoice:
    """Which files of a folder are read, and how they are labelled.

    Attributes:
        most: The largest number of files to read; None for all.
        labelled: Whether the files get classes.
        spread: Whether the files come from all over the folder, and are not its first.
        classes: The model's classes, if they are known.
        pattern: The user's ``--file-pattern``.
        names_are_classes: Whether one log may be a class although no model confirms its name.
        index: The user's table of the takes, which then decides what is read.
        is_lenient: Whether paths or lists that give no clear classes cause a note, and no error.
    """

    most: int | None = None
    labelled: bool = True
    spread: bool = False
    classes: Sequence[str] | None = None
    pattern: str | None = None
    names_are_classes: bool = False
    index: IndexFile | None = None
    is_lenient: bool = False

    @property
    def takes_lists(self) -> bool:
        """Whether a list of labels may give the classes; a pattern's come first."""
        return self.labelled and "{label}" not in (self.pattern or "")


def open_split(split: Split, purpose: str, choice: FolderChoice, notes: list[str]) -> AnyFolder:
    """Return the sound files of a `split`, or else its pictures, or else its logs, with `notes`.

    Raises:
        UsageError: it has no samples, too many, or only some with a class.
    """
    path = split.folder
    (kind, files) = list_split_files(split, choice.pattern)
    # An array of labels, such as y_test.npy, shows that the files are arrays of many samples.
    if any(file_types.NPY.has_suffix(x) and is_label(x.stem) for x in files):
        return ArrayFolder(path, [*filter(file_types.NPY.has_suffix, files)], tuple(notes))
    # Label the files by the user's pattern, or else by their folders and names.
    check_sensor_names(path, files, choice.pattern)
    by_pattern = apply_pattern(path, files, choice.pattern, notes)
    label_notes = list[str]()
    recordings = group_by_recording(path, by_pattern.files, choice.pattern)
    if recordings and kind is not LogFolder:
        raise UsageError(
            f"{path} has no sensor logs, and only logs can be joined: leave out {{sensor:…}} from "
            "--file-pattern"
        )
    first_files = {name: list_paths(own_files)[0] for name, own_files in recordings.items()}
    if recordings:
        # A sensor's name is no class, so the rules see each recording's path without it.
        plain_paths = by_pattern.rename({file: name for name, file in first_files.items()})
        joined = {name: {x.sensor: x.name for x in recordings[name]} for name in recordings}
        labelling = _label(path, plain_paths, choice, label_notes, are_logs=True, joined=joined)
        labelling = labelling.rename(first_files)
        by_pattern = plain_paths.rename(first_files)
    else:
        labelling = _label(
            path, by_pattern, choice, label_notes, are_logs=kind is LogFolder, joined={}
        )
    # Choose the files, and attach their groups. Annotations, if there are any, replace classes.
    folder = kind.from_files(path, labelling.files, purpose, choice.most, spread=choice.spread)
    if groups := by_pattern.groups or labelling.groups:
        folder = replace(folder, groups=np.array([path_text(groups[x]) for x in folder.paths]))
    if choice.labelled and (annotated := _with_annotations(folder, choice.classes or ())):
        return replace(annotated, notes=tuple(notes))
    if (
        choice.labelled
        and labelling.labels
        and (by_pattern.labels or labelling.labels != by_pattern.groups)
    ):
        folder = replace(
            folder, labels=to_labels([labelling.labels[file] for file in folder.paths])
        )
    else:
        # The labels are unwanted, absent or merely the groups, so the notes on them are dropped.
        label_notes = [
            note for note in label_notes if not (labelling.labels and note in labelling.name_notes)
        ]
    if isinstance(folder, LogFolder):
        sensor_files = {first_files[name]: own_files for name, own_files in recordings.items()}
        folder = replace(folder, name_notes=labelling.name_notes, sensor_files=sensor_files)
    return replace(folder, notes=(*folder.notes, *notes, *label_notes))


def _label(
    path: Path,
    by_pattern: FileLabels,
    choice: FolderChoice,
    notes: list[str],
    *,
    are_logs: bool,
    joined: Mapping[Path, SensorPaths],
) -> FileLabels:
    """Return the classes of the files in `path`: the pattern's, or else by folders and names."""
    labelling = by_pattern
    if choice.labelled and not by_pattern.labels and by_pattern.files:
        are_long = choice.names_are_classes and are_logs
        labelling = label_files(
            path, by_pattern.files, choice.classes, notes, are_long=are_long, joined=joined
        )
        if not by_pattern.groups:
            labelling = reconsider_folders(
                path, labelling, choice.classes, notes, are_long=are_long, joined=joined
            )
    if choice.labelled and (choice.names_are_classes or choice.classes):
        labelling = restore_merged_classes(labelling, choice.classes, notes)
    return labelling


def list_split_files(
    split: Split, pattern: str | None = None
) -> tuple[type[Folder | PictureFolder | LogFolder], list[Path]]:
    """Return the kind of folder that reads a split, and its files of that kind."""
    path = split.folder
    if recordings := split.select(list_sample_files(path, file_types.SOUND.suffixes)):
        return Folder, recordings
    pictures = split.select(list_sample_files(path, file_types.PICTURE.suffixes))
    # A few plots may lie among logs, and a few tables among pictures.
    tables = [file for file in split.select(list_logs(path)) if not pictures or is_log(file)]
    arrays = split.select(list_sample_files(path, file_types.ARRAY_SUFFIXES))
    if arrays and pattern and not match_pattern(path, [*tables, *pictures], pattern):
        tables = []
    elif len(arrays) <= _MIN_NPZ_MAJORITY * max(len(tables), len(pictures)):
        arrays = [*filter(file_types.NPY.has_suffix, arrays)]
    if len(logs := max(tables, arrays, key=len)) > len(pictures):
        return LogFolder, logs
    return PictureFolder, without_masks(path, pictures)


def _with_annotations(
    folder: Folder | PictureFolder | LogFolder, classes: Sequence[str]
) -> PictureFolder | LogFolder | None:
    """Return `folder` with its boxes, masks or labelled periods; None if it has no such truth."""
    if isinstance(folder, PictureFolder):
        picture_truth = find_annotations(folder.path, folder.paths, classes)
        return (
            None
            if picture_truth is None
            else replace(folder, labels=None, annotations=picture_truth)
        )
    if isinstance(folder, LogFolder):
        entries = edge_impulse.read_entries(folder.path)
        periods = [edge_impulse.find_entry(entries, file).periods for file in folder.paths]
        if all(periods) and max(map(len, periods)) > 1:
            return replace(folder, labels=None, periods=periods)
    return None


def _picture_file_bytes(path: Path) -> int:
    try:
        size = path.stat().st_size
    except OSError as error:
        raise UsageError(
            f"cannot read the picture {path}: {error.strerror or error}. Check the path and its "
            "permissions"
        ) from None
    if size > MAX_PICTURE_BYTES:
        raise UsageError(f"{path}: is larger than {MAX_PICTURE_BYTES >> 20} MiB: scale it down")
    return size


def select_files(files: Sequence[Path], max_files: int | None, *, spread: bool) -> Sequence[Path]:
    """Choose `max_files` of the sample `files`: the first, or with `spread` a stratified subset."""
    if spread and max_files is not None:
        folders = np.array([str(file.parent) for file in files])
        return [files[index] for index in stratified_rows(len(files), max_files, folders)]
    return files[:max_files]
