"""Packs a folder of WAV recordings, pictures or sensors' logs into one samples file.

A "split" is the part of a data set that is for training or for testing. A "group" is the person,
machine or recording that a sample comes from. A "log" is a file of a sensor's readings. A "module"
is a compiled model. The "sandbox" is the isolated process that parses users' files, and a "farm" is
a server that runs jobs. `purpose` is what messages call the folder, such as "data". Large folders
are run in batches, which are also called pieces.
"""

from __future__ import annotations

import io
import zipfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from math import ceil
from pathlib import Path
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.contract.text import path_text
from tinymlaas.models.arrays import Array
from tinymlaas.samples import file_types
from tinymlaas.samples.readers.folders import log_files
from tinymlaas.samples.readers.folders.annotations import (
    Annotations,
    find_annotations,
    without_masks,
)
from tinymlaas.samples.readers.folders.data_sets import (
    BadFiles,
    Split,
    choose_split,
    describe_left_out,
    is_for_testing,
    is_log,
    list_logs,
    list_sample_files,
    name_inside,
    walk,
)
from tinymlaas.samples.readers.folders.file_labels import (
    apply_pattern,
    label_files,
    reconsider_folders,
    to_labels,
)
from tinymlaas.samples.readers.folders.index_files import IndexRow
from tinymlaas.samples.readers.folders.label_lists import RECORDING_SUFFIXES, read_label_lists
from tinymlaas.samples.readers.folders.merged_classes import restore_merged_classes
from tinymlaas.samples.readers.folders.zipped_folders import unpack_if_zipped
from tinymlaas.samples.readers.formats import edge_impulse
from tinymlaas.samples.readers.formats.clips import (
    LENGTHS,
    RATE,
    CutSettings,
    audio_to_int16,
    check_one_rate,
)
from tinymlaas.samples.readers.formats.pictures import LEFT_OUT, MAX_FILES, NAMES, SIZES
from tinymlaas.samples.readers.formats.python_objects import encode_npz
from tinymlaas.samples.readers.formats.subsampling import stratified_rows
from tinymlaas.samples.readers.formats.wav import open_wav
from tinymlaas.samples.readers.loading import (
    MAX_OUT_BYTES,
    MAX_SAMPLES_BYTES,
    LoadResult,
    ModelTensors,
    load,
)
from tinymlaas.samples.readers.naming import (
    ANONYMOUS,
    GROUPS,
    LABELS,
    LOGS,
    NOTES,
    PICTURES,
    is_label,
)
from tinymlaas.samples.user_files.excerpts import Excerpt, ExcerptReader, UserFile
from tinymlaas.system.inputs import read_input

AT_ONCE = 1 << 22
"""The samples of audio in a piece that is read or run at once: over four minutes at 16 kHz."""
CALIBRATION_SAMPLES = 1000
"""The samples of a large array or folder that a job gets: as many as the quantiser uses."""
MAX_PICTURE_BYTES = 64 << 20
"""The limit of one picture's file, and of those in a piece."""
_SAMPLE_BYTES_AT_ONCE = 2 * AT_ONCE
_MAX_ARRAY_BYTES = 1 << 30
_MAX_NAMED = 5  # of the files that cannot be read
_MARGIN = 100  # samples after a clip, for the resampler and to see that the recording is longer


@dataclass(frozen=True)
class _WavEntry:
    """A WAV file, its rate in Hz, and the number of `frames` to read from its beginning."""

    path: Path
    rate: int
    frames: int


@dataclass(frozen=True)
class Folder:
    """The WAV files of a folder, whose headers have been read, and their `labels`."""

    path: Path
    files: Sequence[_WavEntry]
    labels: Array | None
    notes: tuple[str, ...] = ()
    groups: Array | None = None

    @property
    def name(self) -> str:
        """The name of the recordings' folder, as error messages show it."""
        return self.path.resolve().name

    @property
    def paths(self) -> list[Path]:
        """The paths of the folder's WAV files."""
        return [file.path for file in self.files]

    @staticmethod
    def from_files(
        path: Path, every: Sequence[Path], purpose: str, max_files: int | None, *, spread: bool
    ) -> Folder:
        """Read the headers of the WAV files `every` in `path`; `open_samples` has the options."""
        selected_files = _select_files(every, max_files, spread=spread)
        bad_files = BadFiles(file.parent for file in selected_files)
        entries = []
        notes = []
        for file in selected_files:
            try:
                # A note is packed, and the same files must give the same bytes in any place.
                with open_wav(file, name_inside(path, file)) as wav:
                    entries.append(_WavEntry(file, wav.rate, wav.frames))
            except UsageError as error:
                notes.append(bad_files.leave_out(error, file.parent))
        overflow_notes = (
            [f"left out {len(notes) - _MAX_NAMED:,} more WAV files"] if notes[_MAX_NAMED:] else []
        )
        return Folder(path, entries, None, (*notes[:_MAX_NAMED], *overflow_notes))

    def pack(self, *, padded: bool = True) -> UserFile:
        """Return all recordings as a file that `Recordings` reads.

        Older farms read only rows of one length and one rate, so the recordings are `padded` to
        such rows where these fit. Their own lengths are kept beside them.

        Raises:
            UsageError: a file cannot be read, or they are too large together.
        """
        lengths = np.array([file.frames for file in self.files])
        rates = np.array([file.rate for file in self.files])
        # Each audio sample takes two bytes.
        if 2 * lengths.sum() > MAX_OUT_BYTES:
            limit_text = f"as 16 bits, and up to {MAX_OUT_BYTES >> 20} MiB are read at once"
            raise UsageError(
                f"{self.files[0].path}: is too long: cut it into parts; it takes "
                f"{2 * lengths.sum() >> 20:,} MiB {limit_text}"
                if len(lengths) == 1
                else f"{self.path}: its {len(lengths):,} recordings take "
                f"{2 * lengths.sum() >> 20:,} MiB {limit_text}: give fewer here, and all to "
                "`tinymlaas run` without --sequence"
            )
        count = len(lengths)
        longest = lengths.max()
        # `np.ptp` is the largest value minus the smallest, so 0 means that all are equal.
        padded = padded and not np.ptp(rates) and 2 * count * longest <= MAX_OUT_BYTES
        steps = np.zeros((count, longest) if padded else lengths.sum(), np.int16)
        offsets = np.arange(count) * longest if padded else lengths.cumsum() - lengths
        for file, offset in zip(self.files, offsets.tolist(), strict=True):
            _read_recording_into(steps.reshape(-1)[offset : offset + file.frames], file.path)
        arrays: dict[str, Any] = {ANONYMOUS: steps, RATE: rates[0] if padded else rates}
        if not padded or np.ptp(lengths):
            arrays[LENGTHS] = lengths
        return UserFile.of(
            encode_npz(arrays | _pack_labels(self) | _pack_notes(self.notes)), self.name
        )

    def split_into_batches(self, tensors: ModelTensors, cut: CutSettings) -> Iterator[Folder]:
        """Split the folder's WAV files into unlabelled batches of about `AT_ONCE` samples.

        Unless the module is a stream, only the beginning of each file is read.
        """
        rate = tensors.audio_rate(cut)
        window = cut.window
        if rate is None:
            check_one_rate(self.name, sorted({file.rate for file in self.files}))
        # The audio samples that one inference needs, at the model's rate.
        needed = window.length if window else max((spec.size for spec in tensors.inputs), default=1)
        group = list[_WavEntry]()
        group_samples = 0.0
        for full_file in self.files:
            ratio = full_file.rate / rate if rate else 1
            max_frames = (
                full_file.frames
                if window or cut.stream
                else ceil((needed + _MARGIN) * max(ratio, 1))
            )
            file = replace(full_file, frames=min(full_file.frames, max_frames))
            # A file counts with its length as read, as resampled or as padded, whichever is most.
            size = max(file.frames, file.frames / ratio, needed)
            if group and group_samples + size > AT_ONCE:
                yield replace(self, files=group, labels=None, groups=None)
                group = []
                group_samples = 0
            group.append(file)
            group_samples += size
        yield replace(self, files=group, labels=None, groups=None)

    def load_class_labels(self, tensors: ModelTensors) -> LoadResult:
        """Map the recordings' subfolder names to the class numbers of a module.

        They are read together, since the classes that occur decide what their names mean.

        Raises:
            UsageError: they are not the module's classes.
        """
        rate = (
            round(tensors.front_end.features.sample_rate)
            if tensors.front_end
            else self.files[0].rate
        )
        return _load_classes(self.labels, self.name, tensors, rate)


@dataclass(frozen=True)
class PictureFolder:
    """The PNG and JPEG `files` of a folder with their sizes in bytes, and their `labels`.

    The files are only copied here, and are decoded in the sandbox. `left_out` has two counts: the
    pictures that were dropped to keep the total size within its limit, and those in other formats.
    """

    path: Path
    files: Sequence[tuple[Path, int]]
    labels: Array | None
    left_out: tuple[int, int] = (0, 0)
    annotations: Annotations | None = None
    notes: tuple[str, ...] = field(default=(), kw_only=True)
    groups: Array | None = field(default=None, kw_only=True)

    @property
    def name(self) -> str:
        """The name of the pictures' folder, as error messages show it."""
        return self.path.resolve().name

    @property
    def paths(self) -> list[Path]:
        """The paths of the folder's PNG and JPEG files."""
        return [path for path, _ in self.files]

    @staticmethod
    def from_files(
        path: Path, every: Sequence[Path], purpose: str, max_files: int | None, *, spread: bool
    ) -> PictureFolder:
        """Measure the PNG and JPEG files `every` in `path`; `open_samples` has the options.

        With `spread` and `max_files`, fewer pictures are taken if together they are too large.
        """
        unsupported_files = list_sample_files(path, file_types.OTHER_PICTURE.suffixes)
        if not every:
            advice = (
                f": convert pictures such as {unsupported_files[0].name}"
                if unsupported_files
                else ""
            )
            if sounds := list_sample_files(path, file_types.OTHER_AUDIO.suffixes):
                advice = f": convert recordings such as {sounds[0].name} to WAV"
            elif sheets := list_sample_files(path, file_types.WORKBOOK.suffixes):
                advice = f": save workbooks such as {sheets[0].name} as CSV"
            elif arrays := list_sample_files(path, file_types.NPZ.suffixes):
                advice = f": save arrays such as {arrays[0].name} as CSV, or give one such file"
            raise UsageError(
                f"the {purpose} {path} has no WAV, PNG or JPEG files, and no logs{advice}"
            )
        files = _select_files(every, max_files, spread=spread)
        if (requested_count := len(files)) > MAX_FILES:
            raise UsageError(
                f"the {purpose} {path} has more than {MAX_FILES:,} pictures: give fewer"
            )
        sizes = list(map(_picture_file_bytes, files))
        while spread and max_files is not None and sum(sizes) > MAX_OUT_BYTES:
            files = _select_files(
                every, max(len(files) * MAX_OUT_BYTES // sum(sizes), 1), spread=True
            )
            sizes = list(map(_picture_file_bytes, files))
        left_out = requested_count - len(files)
        return PictureFolder(
            path, [*zip(files, sizes, strict=True)], None, (left_out, len(unsupported_files))
        )

    def pack(self) -> UserFile:
        """Pack the folder's pictures into one ``.npz`` file, which `PictureFiles` reads.

        Raises:
            UsageError: a file cannot be read, or they are too large together.
        """
        if (total := sum(size for _, size in self.files)) > MAX_OUT_BYTES:
            raise UsageError(
                f"{self.path}: its {len(self.files):,} pictures take {total >> 20:,} MiB, and up "
                f"to {MAX_OUT_BYTES >> 20} MiB are read at once: give fewer or smaller ones here, "
                "and all to `tinymlaas run` without --sequence"
            )
        contents = [read_input(file, "picture", MAX_PICTURE_BYTES) for file, _ in self.files]
        arrays: dict[str, Any] = {
            SIZES: np.array(list(map(len, contents)), np.int64),
            PICTURES: np.frombuffer(b"".join(contents), np.uint8),
            NAMES: [path_text(file.relative_to(self.path).as_posix()) for file, _ in self.files],
            LEFT_OUT: self.left_out,
        }
        del contents
        arrays |= self.annotations.pack(self.paths) if self.annotations else {}
        return UserFile.of(
            encode_npz(arrays | _pack_labels(self) | _pack_notes(self.notes)), self.name
        )

    def split_into_batches(self, tensors: ModelTensors, _: CutSettings) -> Iterator[PictureFolder]:
        """Split the folder's pictures into unlabelled batches of limited file and tensor size."""
        max_pictures = _SAMPLE_BYTES_AT_ONCE // max(tensors.sample_bytes, 1)
        group = list[tuple[Path, int]]()
        group_bytes = 0
        for file, size in self.files:
            if group and (len(group) >= max_pictures or group_bytes + size > MAX_PICTURE_BYTES):
                yield replace(self, files=group, labels=None, groups=None)
                group = []
                group_bytes = 0
            group.append((file, size))
            group_bytes += size
        yield replace(self, files=group, labels=None, groups=None)

    def load_class_labels(self, tensors: ModelTensors) -> LoadResult:
        """Map the pictures' subfolder names to the class numbers of a module."""
        loaded = _load_classes(
            self.labels, self.name, replace(tensors, front_end=None, camera=None), 1
        )
        return replace(loaded, remarks=loaded.remarks[1:])  # the first is about the stand-in's rate


@dataclass(frozen=True)
class LogFolder:
    """The sensors' logs in a folder, and their `labels` or each one's labelled `periods`.

    They are parsed in the sandbox.
    """

    path: Path
    paths: Sequence[Path]
    labels: Array | None
    notes: tuple[str, ...] = ()
    periods: Sequence[Sequence[edge_impulse.Period]] = ()
    groups: Array | None = None
    name_notes: tuple[str, ...] = ()  # notes on file names; void if the rows have labels

    @staticmethod
    def from_files(
        path: Path, every: Sequence[Path], purpose: str, max_files: int | None, *, spread: bool
    ) -> LogFolder:
        """Choose among the logs in the folder `path`; `open_samples` has the options."""
        files = _select_files(every, max_files, spread=spread)
        if len(files) > log_files.MAX_FILES:
            raise UsageError(
                f"the {purpose} {path} has more than {log_files.MAX_FILES:,} logs: give fewer"
            )
        return LogFolder(path, files, None)

    def pack(self) -> UserFile:
        """Pack the logs into one ``.npz`` file, which `read_log_files` reads.

        Raises:
            UsageError: a file cannot be read, or they are too large together.
        """
        content = bytearray()
        sizes = []
        for file in self.paths:
            data = read_log_bytes(file)
            content += data
            sizes.append(len(data))
            if len(content) > MAX_OUT_BYTES:
                raise UsageError(
                    f"{self.path}: its logs take more than {MAX_OUT_BYTES >> 20} MiB: give fewer"
                )
        names = [path_text(file.relative_to(self.path).as_posix()) for file in self.paths]
        arrays = {
            LOGS: np.frombuffer(content, np.uint8),
            log_files.SIZES: sizes,
            log_files.NAMES: names,
        }
        labels = _pack_labels(self)
        packed = encode_npz(
            arrays | labels | log_files.pack_periods(self.periods) | _pack_notes(self.notes)
        )
        return UserFile.of(packed, self.path.resolve().name)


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
        packed = io.BytesIO(encode_npz(_pack_notes(self.notes)))
        with zipfile.ZipFile(packed, "a") as archive:
            for file in self.paths:
                data = read_input(file, "array", max(_MAX_ARRAY_BYTES - packed.tell(), 0))
                archive.writestr(zipfile.ZipInfo(f"{path_text(file.stem)}.npy"), data)
        return UserFile.of(packed.getvalue(), self.path.resolve().name)


AnyFolder = Folder | PictureFolder | LogFolder | ArrayFolder


@dataclass(frozen=True, kw_only=True)
class FolderChoice:
    """Which files of a folder are read, and how they are labelled; see `open_samples`.

    Attributes:
        most: The largest number of files to read; None for all.
        labelled: Whether the files get classes.
        spread: Whether the files come from all over the folder, and are not its first.
        classes: The model's classes, if they are known.
        pattern: The user's ``--file-pattern``.
        grouped: Whether the groups in the files' paths are read.
        names_are_classes: Whether one log may be a class although no model confirms its name.
        as_in_0_5: Whether to read as release 0.5 did: lists of labels are ignored, and classes
            that file names merge stay merged.
    """

    most: int | None = None
    labelled: bool = True
    spread: bool = False
    classes: Sequence[str] | None = None
    pattern: str | None = None
    grouped: bool = True
    names_are_classes: bool = False
    as_in_0_5: bool = False

    @property
    def takes_lists(self) -> bool:
        """Whether a list of labels may give the classes; a pattern's come first."""
        return self.labelled and not self.as_in_0_5 and "{label}" not in (self.pattern or "")


def open_folder(
    path: Path, purpose: str, choice: FolderChoice, *, training: bool = False
) -> AnyFolder:
    """Return the split of the folder at `path` that is for `training`, or else for testing."""
    notes = list[str]()
    split = choose_split(path, notes, training=training)
    listed_rows = _find_listed_files(path, split, choice, training=training)
    if not listed_rows:
        return open_split(split, purpose, choice, notes)
    # A row's `place` reads "labels.csv, line 3". Only the files that the list labels are read.
    source = next(iter(listed_rows.values())).place.rpartition(", line")[0]
    notes.append(f"the classes are those in {source}")
    names = (name_inside(path, file) for file in _list_files(split)[1] if file not in listed_rows)
    if unlisted_names := [name for name in names if name != source]:
        notes.append(
            describe_left_out(unlisted_names, "no single class in that list, or another split")
        )
    split = replace(split, only=frozenset(listed_rows))
    folder = open_split(split, purpose, replace(choice, labelled=False), notes)
    if not isinstance(folder, Folder | LogFolder):
        return folder
    rows = [listed_rows[file] for file in folder.paths]
    if choice.grouped and all(row.group for row in rows):
        folder = replace(folder, groups=np.array([row.group for row in rows]))
    return replace(folder, labels=to_labels([row.label or "" for row in rows]))


def _find_listed_files(
    root: Path, split: Split, choice: FolderChoice, *, training: bool
) -> dict[Path, IndexRow]:
    """Return the files of a `split` to which a list gives one class each, with their rows.

    There are none if their folders are the classes. Of the list's own splits, one is chosen.
    """
    if not choice.takes_lists or next(walk(root, file_types.PICTURE.suffixes), None):
        return {}
    paths = {name_inside(root, file): file for file in walk(root, RECORDING_SUFFIXES)}
    lists = read_label_lists(root, [*paths.values()], with_tracks=False)
    rows_by_file = {
        paths[name]: row
        for name, (row, *further_rows) in lists.rows.items()
        if row.label
        and row.is_used
        and not further_rows
        and paths[name].is_relative_to(split.folder)
    }
    classes = {*(choice.classes or ()), *(row.label for row in rows_by_file.values())}
    if len(rows_by_file) < len(lists.rows) / 2 and not split.name:  # the list cuts files into parts
        return {}
    # If every file lies in a folder that is named after a class, the folders give the labels.
    if all(classes.intersection(file.relative_to(root).parts[:-1]) for file in rows_by_file):
        return {}
    split_rows = {
        file: row
        for file, row in rows_by_file.items()
        if is_for_testing(row.split or "") != training
    }
    return split_rows or rows_by_file


def open_split(split: Split, purpose: str, choice: FolderChoice, notes: list[str]) -> AnyFolder:
    """Return the WAV files of a `split`, or else its pictures, or else its logs, with `notes`.

    Raises:
        UsageError: see `open_samples`.
    """
    path = split.folder
    (kind, files) = _list_files(split)
    # An array of labels, such as y_test.npy, shows that the files are arrays of many samples.
    if any(file_types.NPY.has_suffix(x) and is_label(x.stem) for x in files):
        return ArrayFolder(path, files, tuple(notes))
    # Label the files by the user's pattern, or else by their folders and names.
    by_pattern = apply_pattern(path, files, choice.pattern, notes)
    label_notes = list[str]()
    labelling = by_pattern
    if choice.labelled and not by_pattern.labels and files:
        are_long_logs = choice.names_are_classes and kind is LogFolder
        labelling = label_files(
            path, by_pattern.files, choice.classes, label_notes, are_long=are_long_logs
        )
        if choice.grouped and not by_pattern.groups:
            labelling = reconsider_folders(path, labelling, choice.classes, label_notes)
    if choice.labelled and not choice.as_in_0_5 and (choice.names_are_classes or choice.classes):
        labelling = restore_merged_classes(labelling, choice.classes, label_notes)
    # Choose the files, and attach their groups. Annotations, if there are any, replace classes.
    folder = kind.from_files(path, labelling.files, purpose, choice.most, spread=choice.spread)
    if (groups := by_pattern.groups or labelling.groups) and choice.grouped:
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
        folder = replace(folder, name_notes=labelling.name_notes)
    return replace(folder, notes=(*folder.notes, *notes, *label_notes))


def _list_files(split: Split) -> tuple[type[Folder | PictureFolder | LogFolder], list[Path]]:
    """Return the kind of folder that reads a split, and its files of that kind."""
    path = split.folder
    if recordings := split.select(list_sample_files(path, file_types.WAV.suffixes)):
        return Folder, recordings
    pictures = split.select(list_sample_files(path, file_types.PICTURE.suffixes))
    # A few plots may lie among logs, and a few tables among pictures.
    tables = [file for file in split.select(list_logs(path)) if not pictures or is_log(file)]
    arrays = split.select(list_sample_files(path, file_types.NPY.suffixes))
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


def open_samples(
    path: Path,
    purpose: str,
    max_files: int | None = None,
    *,
    labelled: bool = True,
    spread: bool = False,
    classes: Sequence[str] | None = None,
    training: bool = False,
    pattern: str | None = None,
    grouped: bool = True,
    as_in_0_5: bool = False,
) -> UserFile:
    """Open the samples file at `path`, or pack the first `max_files` files of that folder as one.

    The folder may be zipped. With `spread` the files are not the first, but come from all over it.
    Those that are `labelled` get their classes by the rules of `file_labels`, which the model's
    `classes` help if they are known. Of a split data set, the part for testing is read, or that for
    `training`. `pattern` is ``--file-pattern``. Without `grouped` the groups in the files' paths
    are left out, as in releases before there were any. For `as_in_0_5` see `FolderChoice`.

    Raises:
        UsageError: it cannot be read; or the folder has no samples, too many, or only some with a
            class.
    """
    with unpack_if_zipped(path) as folder:
        if not folder.is_dir():
            return UserFile.at(path, purpose, MAX_SAMPLES_BYTES)
        choice = FolderChoice(most=max_files, labelled=labelled, spread=spread, classes=classes)
        choice = replace(choice, pattern=pattern, grouped=grouped, as_in_0_5=as_in_0_5)
        return open_folder(folder, purpose, choice, training=training).pack()


def open_job_path(
    path: Path,
    *,
    is_data: bool,
    read_all: bool,
    classes: Sequence[str] | None,
    pattern: str | None,
    grouped: bool = True,
    as_in_0_5: bool = False,
) -> UserFile:
    """Open a job's ``--data``, or else its ``--calibration``; see `open_samples`.

    Without `read_all`, as many samples are taken as the quantiser uses.
    """
    return open_samples(
        path,
        "data" if is_data else "calibration file",
        None if read_all else CALIBRATION_SAMPLES,
        labelled=is_data,
        spread=True,
        classes=classes,
        training=not is_data,
        pattern=pattern,
        grouped=grouped,
        as_in_0_5=as_in_0_5,
    )


def _load_classes(labels: Array | None, name: str, tensors: ModelTensors, rate: int) -> LoadResult:
    """Interpret the folder names `labels` as a module's classes, without reading the files.

    `load` does that work, so each label is paired with one sample of silence at `rate` Hz.
    """
    if labels is None:
        return LoadResult([], None, [])
    silence = np.zeros((len(labels), 1), np.int16)
    file = Excerpt.whole(encode_npz({ANONYMOUS: silence, RATE: rate, LABELS: labels}))
    stand_in_input = TensorSpec(name=ANONYMOUS, shape=(1,), dtype=DType.INT16)
    return load(
        ExcerptReader(file), name, replace(tensors, inputs=[stand_in_input], quantised=None)
    )


def _picture_file_bytes(path: Path) -> int:
    try:
        size = path.stat().st_size
    except OSError as error:
        raise UsageError(f"cannot read the picture {path}: {error.strerror or error}") from None
    if size > MAX_PICTURE_BYTES:
        raise UsageError(f"{path}: is larger than {MAX_PICTURE_BYTES >> 20} MiB: scale it down")
    return size


def _select_files(files: Sequence[Path], max_files: int | None, *, spread: bool) -> Sequence[Path]:
    """Choose `max_files` of the sample `files`: the first, or with `spread` a stratified subset."""
    if spread and max_files is not None:
        folders = np.array([str(file.parent) for file in files])
        return [files[index] for index in stratified_rows(len(files), max_files, folders)]
    return files[:max_files]


def _read_recording_into(steps: Array, path: Path) -> None:
    """Fill `steps` with the beginning of the recording at `path`."""
    filled_count = 0
    with open_wav(path) as wav:
        for block in wav.mono_blocks(max_samples=len(steps)):
            steps[filled_count : filled_count + len(block)] = audio_to_int16(block)
            filled_count += len(block)
    if filled_count < len(steps):
        raise UsageError(f"{path} was changed while it was read: try again")


def read_log_bytes(path: Path) -> bytes:
    """Return the content of a log; for an empty file an empty line, so that it is only left out.

    Raises:
        UsageError: it cannot be read, or is too large.
    """
    return read_input(path, "log", MAX_OUT_BYTES) or b"\n"


def _pack_labels(folder: Folder | PictureFolder | LogFolder) -> dict[str, Any]:
    arrays = {LABELS: folder.labels, GROUPS: folder.groups}
    return {name: array for name, array in arrays.items() if array is not None}


def _pack_notes(notes: Sequence[str]) -> dict[str, Any]:
    return {NOTES: list(notes)} if notes else {}
