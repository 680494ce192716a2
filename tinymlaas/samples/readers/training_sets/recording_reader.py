"""Reads a data set's recordings one by one, with labels and groups, without needing a model.

Files are found, labelled and parsed by the same code as for a model's ``--data``.
"""

from __future__ import annotations

import re
import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import USUAL_LABELS
from tinymlaas.contract.results.data_set_summary import ColumnUse
from tinymlaas.contract.text import path_text
from tinymlaas.models.arrays import Array
from tinymlaas.samples.readers.folder_samples import Folder, FolderChoice, LogFolder, read_log_bytes
from tinymlaas.samples.readers.folders.data_sets import (
    BadFiles,
    FileNotes,
    Split,
)
from tinymlaas.samples.readers.folders.file_labels import to_labels
from tinymlaas.samples.readers.folders.log_reading import Log, LogFile, peek_table, read_log_file
from tinymlaas.samples.readers.formats.file_formats import Original
from tinymlaas.samples.readers.formats.wav import open_wav, resampled_note
from tinymlaas.samples.readers.groups import (
    find_stretches,
    number_groups,
    number_recordings,
    to_names,
)
from tinymlaas.samples.readers.tables.parsed_table import ColumnSelection, UnfitLog
from tinymlaas.samples.readers.training_sets.log_survey import survey_logs

# The limit of a value, chosen so that its square still fits into float32.
MAX_MAGNITUDE = 1e15
MAX_TABLE_ROWS = 200_000
MAX_TABLE_FILES = 3  # for training, validation and testing; more files are probably logs
_MAX_ORIGINAL_SAMPLES = 1 << 26  # of resampled audio, which is kept only to find copies
PCM_STEP = 2.0**-15
_SENSOR = re.compile(r"(?<![a-z])(acc|acel|gyr|giros|mag(?!ic))", re.IGNORECASE)


@dataclass(frozen=True, kw_only=True)
class ReadOptions:
    """The user's options for reading a data set. Anything not given is inferred from the data.

    Attributes:
        rate: The sample rate in hertz. Recordings with another rate are resampled.
        axes: The number of values in a reading.
        table: Whether each row is an independent sample.
        regression: The column with the values to predict.
        finds_takes: Whether logs are divided into takes.
        kept_columns: The inputs of a module that is trained again.
        are_roles_shown: See `ColumnSelection`.
    """

    columns: tuple[str, ...] | None = None
    label_column: str | None = None
    group_column: str | None = None
    file_pattern: str | None = None
    rate: float | None = None
    axes: int | None = None
    table: bool = False
    regression: str | None = None
    finds_takes: bool = True
    kept_columns: tuple[str, ...] = ()
    are_roles_shown: bool = False

    @property
    def truth_column(self) -> str | None:
        """The column of the labels or of a regression's values, if the user has named it."""
        return self.label_column if self.regression in (None, USUAL_LABELS) else self.regression

    @property
    def folder_choice(self) -> FolderChoice:
        """How the files of a folder are chosen and labelled."""
        return FolderChoice(pattern=self.file_pattern, names_are_classes=True)


@dataclass(frozen=True)
class Recording:
    """Consecutive readings of one group in one `file`.

    Attributes:
        readings: The values, as [steps, axes].
        labels: Each step's class, as an index into `classes`. None if it is unlabelled.
        group: The person, machine or session, if the data states one.
        is_window: Whether the user has already cut it to one window.
        has_row_labels: Whether the labels come from a column, and not from the file's path.
        values: For a regression, each step's target, or NaN if that is unknown.
        span: The earliest and the latest time stamp of its file, if that has any.
        original: The readings as the file has them, if they were resampled.
    """

    file: str
    readings: Array
    labels: Array | None = None
    classes: tuple[str, ...] = ()
    group: str | None = None
    is_window: bool = False
    split: str = ""
    has_row_labels: bool = False
    values: Array | None = None
    span: tuple[float, float] | None = None
    original: Array | None = None


class RecordingReader:
    """Reads the WAV files or logs of the `splits` of a data set, all at one `rate`.

    `axes` are the names of a reading's values, if they have any. `notes` grow as files are read.
    """

    def __init__(
        self, root: Path, splits: Sequence[tuple[Split, Folder | LogFolder]], options: ReadOptions
    ) -> None:
        """Survey the files, to find the axes and the rate; raise `UsageError` if in doubt."""
        self._root = root
        self._splits = splits
        self._file_notes = FileNotes()
        self._options = options
        self._original_room = _MAX_ORIGINAL_SAMPLES
        self._notes = [note for _, folder in splits for note in folder.notes]
        # Notes on labels in file names are hidden until a log turns out to have no labels in its
        # rows.
        self._void_notes = {
            note for _, x in splits if isinstance(x, LogFolder) for note in x.name_notes
        }
        self.rate = options.rate
        self.axes = tuple[str, ...]()
        self.files = [path for _, folder in splits for path in folder.paths]
        self.columns = tuple[ColumnUse, ...]()
        self.group_column = ""
        first = splits[0][1]
        self.is_audio = isinstance(first, Folder)
        self.has_stated_groups = first.groups is not None or options.group_column is not None
        self._signal = ColumnSelection(
            options.axes,
            options.rate,
            options.columns,
            takes_row_windows=True,
            finds_takes=options.finds_takes,
        )
        if self.is_audio and options.table:
            raise UsageError(f"{root} has audio files, not a table: leave out --table")
        if isinstance(first, Folder):
            self.rate = self.rate or max(statistics.multimode(file.rate for file in first.files))
        else:
            self._survey(first, options)

    @property
    def notes(self) -> tuple[str, ...]:
        """The remarks for the user on all that has been read."""
        kept = (each for each in self._notes if each not in self._void_notes)
        return (*dict.fromkeys(kept), *self._file_notes.summarise())

    def add_note(self, file: str, remark: str) -> None:
        """Record a `remark` on one of the files."""
        self._file_notes.add(file, remark)

    def iter_recordings(self, most: int | None = None) -> Iterator[Recording]:
        """Yield all recordings in the order of their files; of a WAV file, up to `most` samples.

        Raises:
            UsageError: many files are damaged, or half of them have other columns than the rest.
        """
        unfit = list[UnfitLog]()
        for split, folder in self._splits:
            labels = [None] * len(folder.paths) if folder.labels is None else list(folder.labels)
            bad_files = BadFiles(labels)
            for at, path in enumerate(folder.paths):
                try:
                    if isinstance(folder, Folder):
                        log: Log | None = self._read_wav(folder, at, path, most)
                    else:
                        log = self._read_log(folder, at)
                except UnfitLog as error:
                    unfit.append(error)
                    if 2 * len(unfit) >= len(self.files):
                        raise unfit[0] from None
                    self.add_note(
                        self._name(path), "was left out: it has other columns or another rate"
                    )
                    continue
                except UsageError as error:
                    self.add_note(self._name(path), bad_files.leave_out(error, labels[at]))
                    continue
                if log is not None and not log.has_row_labels:
                    self._void_notes.clear()
                for each in (
                    () if log is None else split_log(log, self._signal.width or 1, self._options)
                ):
                    yield replace(each, split=split.name)

    def _survey(self, folder: LogFolder, options: ReadOptions) -> None:
        if options.file_pattern is None:
            _check_one_sensor(folder)
        signal = replace(self._signal, label=options.truth_column, group=options.group_column)
        signal = replace(signal, guesses_labels=folder.labels is None)
        signal = replace(signal, label_is_value=options.regression is not None)
        survey = survey_logs(
            partial(self._open_log, folder),
            len(folder.paths),
            signal,
            has_samples=options.table,
            kept=options.kept_columns,
        )
        self._signal = survey.signal
        self.rate = survey.signal.rate
        self.axes = survey.axes
        self._notes += survey.notes
        self.is_audio = survey.is_sound
        self.columns = survey.columns
        if survey.columns:
            self._signal = replace(self._signal, are_roles_shown=options.are_roles_shown)
        self.group_column = survey.group_column
        self.has_stated_groups |= survey.has_subjects

    def _name(self, path: Path) -> str:
        return path_text(path.relative_to(self._root).as_posix())

    def _open_log(self, folder: LogFolder, at: int) -> LogFile:
        path = folder.paths[at]
        label, group = (None if x is None else x[at] for x in (folder.labels, folder.groups))
        periods = None
        if own := folder.periods and folder.periods[at]:
            periods = np.array([x.end for x in own]), to_labels([x.label for x in own])
        return LogFile(self._name(path), read_log_bytes(path), label, group, periods)

    def _read_log(self, folder: LogFolder, at: int) -> Log | None:
        file = self._open_log(folder, at)
        if self._options.table:
            return self._read_samples(file)
        try:
            log = read_log_file(file, self._signal, None, self._file_notes, gaps=False)
        except UsageError as error:
            if len(self.files) > MAX_TABLE_FILES or not self._has_missing_values(file):
                raise
            raise UsageError(
                f"{error.reasons[0]}. If each row is a sample, train with --table, which leaves "
                "incomplete rows out"
            ) from None
        if log is None:
            return None
        if not self._options.finds_takes:
            log = replace(log, takes=None)
        return replace(log, rows=log.rows * PCM_STEP) if self.is_audio else log

    def _has_missing_values(self, file: LogFile) -> bool:
        strict, lenient = (peek_table(file.data, self._signal, gaps=x) for x in (False, True))
        return strict is None and lenient is not None

    def _read_samples(self, file: LogFile) -> Log | None:
        size = len(self._signal.columns or ()) or None
        log = read_log_file(file, self._signal, size, self._file_notes, gaps=True)
        if log is None:
            return None
        is_whole = np.asarray(np.isfinite(log.rows).all(axis=1))
        if log.labels is not None and log.labels.dtype.kind == "f":
            is_whole &= np.isfinite(log.labels)
        if lacking := np.count_nonzero(~is_whole):
            self.add_note(log.name, f"left out {lacking:,} rows with missing values")
        return log.select(log.rows[is_whole], is_whole) if is_whole.any() else None

    def _read_wav(self, folder: Folder, at: int, path: Path, most: int | None) -> Log:
        with open_wav(path) as wav:
            samples = np.concatenate(list(wav.mono_blocks(self.rate, most)))
            original = None
            if self.rate and wav.rate != self.rate:
                self.add_note(self._name(path), resampled_note(wav.rate, self.rate))
                if most is None and self._original_room >= wav.frames:
                    self._original_room -= wav.frames
                    nearest = np.linspace(0, wav.frames - 1, len(samples), dtype=np.int32)
                    original = Original(wav.read_mono(0, wav.frames)[:, None], nearest)
        labels, groups = (
            None if each is None else np.broadcast_to(each[at], len(samples))
            for each in (folder.labels, folder.groups)
        )
        return Log(
            self._name(path),
            samples[:, None],
            labels,
            groups,
            has_row_labels=False,
            original=original,
        )


def split_log(log: Log, axes: int, options: ReadOptions) -> Iterator[Recording]:
    """Split a log into recordings wherever the person, the machine or the repetition changes.

    If each row is a whole sample, each row becomes a recording.

    Raises:
        UsageError: its labels are not of the kind that the `options` ask for, or it is too long.
    """
    count = len(log.rows)
    if options.table and count > MAX_TABLE_ROWS:
        raise UsageError(f"{log.name}: has {count:,} rows: give --table up to {MAX_TABLE_ROWS:,}")
    axes = log.rows.shape[1] if options.table else axes
    is_window = options.table or log.rows.shape[1] != axes
    values = _read_values(log) if options.regression else None
    groups = number_recordings(None if _is_constant(log.groups) else log.groups, log.takes)
    for first, end in find_stretches(np.arange(count) if is_window else groups, count):
        readings = log.rows[first:end].reshape(-1, axes)
        readings = readings[~np.isnan(readings[:, 0])] if is_window else readings
        group = None if log.groups is None else str(to_names(log.groups[first : first + 1])[0])
        recording = Recording(log.name, readings, group=group, is_window=is_window, span=log.span)
        if log.original is not None:
            nearest = log.original.nearest[first:end]
            original = log.original.readings[nearest.min() : nearest.max() + 1]
            recording = replace(recording, original=original.astype(np.float32))
        if values is not None:
            recording = replace(recording, values=np.broadcast_to(values[first:end], len(readings)))
        elif log.labels is not None:
            recording = _with_labels(recording, log.labels[first:end])
            recording = replace(recording, has_row_labels=log.has_row_labels)
        yield recording


def _read_values(log: Log) -> Array:
    """Return a log's labels as float32 regression targets.

    Raises:
        UsageError: it has no labels, or they are text or too large.
    """
    if log.labels is None:
        raise UsageError(f"{log.name}: has no values to predict: give --regression their column")
    labels = log.labels[:1] if _is_constant(log.labels) else log.labels
    try:
        values = labels.astype(np.float64)
    except ValueError:
        raise UsageError(
            f"{log.name}: --regression needs numbers to predict, but found text: name a column "
            "of classes with --label-column instead"
        ) from None
    if (np.abs(values) > MAX_MAGNITUDE).any():
        raise UsageError(f"{log.name}: has values to predict beyond ±{MAX_MAGNITUDE:g}: scale them")
    return np.broadcast_to(values.astype(np.float32), len(log.rows))


def _is_constant(values: Array | None) -> bool:
    """Return whether `values` is None, or a single value that NumPy has broadcast to all rows."""
    return values is None or not values.strides[0]


def _with_labels(recording: Recording, labels: Array) -> Recording:
    labels = labels[:1] if _is_constant(labels) else labels
    if labels.dtype.kind == "f" and (wrong := labels[labels != np.rint(labels)]).size:
        raise UsageError(
            f"{recording.file}: the label {wrong[0]:g} is not a class: name the column of classes "
            "with --label-column, or the readings with --columns; to predict such values, give "
            "train --regression their column"
        )
    numbers, classes = number_groups(labels)
    of_steps = np.broadcast_to(numbers.astype(np.int32), len(recording.readings))
    return replace(recording, labels=of_steps, classes=classes)


def _check_one_sensor(folder: LogFolder) -> None:
    """Refuse a folder with a separate file for each sensor, whose readings would get mixed."""
    kinds = {found[1].lower()[0]: x.name for x in folder.paths if (found := _SENSOR.search(x.stem))}
    if len(kinds) > 1:
        one, other, *_ = kinds.values()
        raise UsageError(
            path_text(
                f"{folder.path}: {one} and {other} seem to come from different sensors: choose "
                "one, as in --file-pattern '*gyro*'"
            )
        )
