"""Reads a data set's recordings one by one, with labels and groups. All commands use this."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import NamedTuple, TypeVar

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import NO_COLUMN, USUAL_LABELS
from tinymlaas.contract.results.data_set_summary import ColumnUse
from tinymlaas.data.samples.folders.data_sets import (
    BadFiles,
    FileNotes,
    describe_left_out_file,
    is_for_testing,
)
from tinymlaas.data.samples.folders.file_labels import are_class_folders
from tinymlaas.data.samples.folders.index_files import IndexFile, IndexRow
from tinymlaas.data.samples.folders.log_reading import (
    Log,
    LogFile,
    parse_log,
    peek_table,
    read_log_file,
)
from tinymlaas.data.samples.folders.pattern_advice import write_sensors_option
from tinymlaas.data.samples.folders.sample_folders import FolderChoice, SoundEntry
from tinymlaas.data.samples.formats.file_formats import Arrays, Original
from tinymlaas.data.samples.formats.sound import (
    SoundFiles,
    check_channels,
    open_sound,
    resampled_note,
)
from tinymlaas.data.samples.groups import is_constant, number_groups, number_recordings, to_names
from tinymlaas.data.samples.tables.clock_offsets import ClockMismatch
from tinymlaas.data.samples.tables.headings import is_subject
from tinymlaas.data.samples.tables.parsed_table import (
    ColumnSelection,
    Table,
    UnexpectedColumns,
    UnfitLog,
)
from tinymlaas.data.samples.training_sets.data_set_files import DataFile, FileList
from tinymlaas.data.samples.training_sets.indexed_takes import LogIndexer, Piece
from tinymlaas.data.samples.training_sets.list_clocks import choose_clocks
from tinymlaas.data.samples.training_sets.log_survey import survey_logs
from tinymlaas.models.arrays import Array

# The limit of a value, chosen so that its square still fits into float32.
MAX_MAGNITUDE = 1e15
MAX_VALUES = 1 << 28
"""The limit of a data set in memory, and of its windows: 1 GiB as float32."""
MAX_TABLE_ROWS = 200_000
MAX_TABLE_FILES = 3  # for training, validation and testing; more files are probably logs
_MAX_ORIGINAL_SAMPLES = 1 << 26  # of resampled audio, which is kept only to find copies
# The real value of one count of 16-bit audio.
PCM_STEP = 2.0**-15
_Part = TypeVar("_Part")


class ModelInput(NamedTuple):
    """What a model settles about the logs that are read for it.

    Attributes:
        signal: The columns and the rate that it takes.
        size: The number of values in its input.
        gaps: Whether it takes missing values.
        foreign_labels: The files' labels that are none of its classes.
    """

    signal: ColumnSelection
    size: int
    gaps: bool = False
    foreign_labels: tuple[str, ...] = ()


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
        index: The user's table of the takes, which then decides what is read.
        drafts_index: Whether the reading is for an index that the user will correct. A doubt
            that would stop it then becomes a note.
        ignores_split: Whether the user's split into training and test does not count.
        leaves_out_classes: Whether a training may go on without classes that have no recordings.
        averages_channels: Whether to average channels that may be a sensor's axes.
        model: The model that the logs are for, if there is one already.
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
    index: IndexFile | None = None
    drafts_index: bool = False
    ignores_split: bool = False
    leaves_out_classes: bool = False
    averages_channels: bool = False
    model: ModelInput | None = None

    @property
    def truth_column(self) -> str | None:
        """The column of the labels or of a regression's values, if the user has named it."""
        return self.label_column if self.regression in (None, USUAL_LABELS) else self.regression

    @property
    def folder_choice(self) -> FolderChoice:
        """How the files of a folder are chosen and labelled."""
        return FolderChoice(
            pattern=self.file_pattern,
            names_are_classes=True,
            index=self.index,
            is_lenient=self.drafts_index,
        )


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
        index_rows: Its rows in the index.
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
    index_rows: tuple[IndexRow, ...] = field(default=(), compare=False, repr=False)

    @property
    def class_number(self) -> int:
        """The class of a recording that has only one; 0 if it is unlabelled."""
        return 0 if self.labels is None else int(self.labels[0])

    @property
    def is_for_testing(self) -> bool:
        """Whether it is in a split for testing or validation."""
        return is_for_testing(self.split)


class RecordingReader:
    """Reads the sound files or logs of a data set, all at one `rate`.

    `axes` are the names of a reading's values, if they have any. The `notes` and the rows of the
    `index` grow as files are read.
    """

    def __init__(self, files: FileList, options: ReadOptions) -> None:
        """Survey the files, to find the axes and the rate; raise `UsageError` if in doubt."""
        self._list = files
        self.file_notes = FileNotes()
        self.is_exact = files.is_exact
        # The clock of each list of labels that has times in logs.
        self._clocks = dict[str, str]()
        self._options = options
        # How many more audio samples may be kept as they were before resampling.
        self._original_room = _MAX_ORIGINAL_SAMPLES
        # The logs that the survey has parsed already, by name.
        self._parsed = dict[str, Table]()
        self._notes = list(files.notes)
        # Notes on labels in file names are hidden until a log turns out to have no labels in its
        # rows.
        self._void_notes = set(files.name_notes)
        self.rate = options.rate
        self.axes = tuple[str, ...]()
        self.files = files.files
        self._sounds = SoundFiles(file.path for file in files.files if files.is_audio)
        self.index = list(files.unused)
        self.columns = tuple[ColumnUse, ...]()
        self.group_column = ""
        self.has_row_labels = False
        self.is_audio = files.is_audio
        training_files = files.list_training_files()
        has_path_groups = any(x.group is not None and _leaves_group_open(x) for x in training_files)
        # Whether the data or the user names people or machines, so that groups are not just files.
        self.has_stated_groups = has_path_groups or options.group_column not in (None, NO_COLUMN)
        self._signal = (
            options.model.signal
            if options.model
            else ColumnSelection(
                options.axes,
                options.rate,
                options.columns,
                takes_row_windows=True,
                finds_takes=options.finds_takes,
            )
        )
        if self.is_audio and options.table:
            raise UsageError(f"{files.root} has audio files, not a table: leave out --table")
        if files.doubts and not options.drafts_index:
            raise UsageError(*files.doubts)
        self._notes += files.doubts
        if self.is_audio:
            self.rate = self.rate or _find_usual_rate(training_files)
        else:
            self._survey(training_files, options)

    @property
    def notes(self) -> tuple[str, ...]:
        """The remarks for the user on all that has been read."""
        valid_notes = (note for note in self._notes if note not in self._void_notes)
        return (*dict.fromkeys(valid_notes), *self.file_notes.summarise())

    @property
    def signal(self) -> ColumnSelection:
        """The columns and the rate that the logs are read with."""
        return self._signal

    def parse(self, file: DataFile, size: int | None, *, gaps: bool) -> Arrays:
        """Return a log as the arrays of a samples file; see `parse_log`."""
        return parse_log(self._open_surveyed(file), self._signal, size, gaps=gaps)

    def _open_surveyed(self, file: DataFile) -> LogFile:
        return _open_log(file, self._parsed.pop(file.name, None))

    def iter_recordings(self, max_samples: int | None = None) -> Iterator[Recording]:
        """Yield all recordings in the order of their files; see `iter_logs`."""
        axes = self._signal.width or 1
        for file, log in self.iter_logs(max_samples):
            yield from cut_recordings(log, self.list_pieces(file, log), axes, self._options)

    def iter_logs(self, max_samples: int | None = None) -> Iterator[tuple[DataFile, Log]]:
        """Return the files that can be read; of an uncut sound file, up to `max_samples`.

        Raises:
            UsageError: many files are damaged, half of them have other columns than the rest, or
                one that the index uses cannot be read.
        """
        logs = self._iter_readable_logs(max_samples)
        if self._list.is_audio or not any(row.has_times for x in self.files for row in x.rows):
            return logs
        # No log can be cut before the clock of its list is known, which all logs decide.
        all_logs = list(limit_values(logs, lambda pair: pair[1].rows.size, self._list.root))
        spans = [
            (row, indexer.measure_span(row))
            for file, log in all_logs
            for indexer in [LogIndexer(log, rate=self.rate)]
            for row in file.rows
            if row.has_times
        ]
        self._clocks = choose_clocks(spans, self._notes)
        return iter(all_logs)

    def _iter_readable_logs(self, max_samples: int | None) -> Iterator[tuple[DataFile, Log]]:
        is_draft = self._options.drafts_index
        unfit = list[UnfitLog]()
        for _, group in groupby(self.files, key=lambda file: file.split):
            files = list(group)
            bad_files = BadFiles(file.likely_class for file in files)
            for file in files:
                try:
                    log = self._read_file(file, max_samples)
                except UsageError as error:
                    if Code.MANY_CHANNELS.matches(error.reasons[0]):
                        raise
                    if Code.SENSORS_DO_NOT_OVERLAP.matches(error.reasons[0]) and not is_draft:
                        raise
                    remark = _describe_loss(error)
                    if self.is_exact:
                        raise file.refuse(error) from None
                    if self.is_foreign(file):
                        self.leave_out_foreign(file)
                        continue
                    if isinstance(error, UnfitLog):
                        unfit.append(error)
                        if 2 * len(unfit) >= len(self.files) and not is_draft:
                            raise unfit[0] from None
                    elif not is_draft:
                        bad_files.leave_out(error, file.likely_class)
                    self._leave_out(file, remark)
                    continue
                if log is None:
                    self.index.append(IndexRow(file.name, is_used=False, note="has no readings"))
                    continue
                self.has_row_labels |= log.has_row_labels
                if not log.has_row_labels:
                    self._void_notes.clear()
                yield file, self._prefer_path_group(file, log)

    def _prefer_path_group(self, file: DataFile, log: Log) -> Log:
        """Give a log the person in its path, if its own column of groups only tells takes apart."""
        if file.group is None or log.groups is None or not self.yields_to_paths(log.group_column):
            return log
        return replace(
            log,
            groups=np.broadcast_to(file.group, len(log.rows)),
            takes=number_recordings(number_groups(log.groups).numbers, log.takes),
            has_row_groups=False,
        )

    def yields_to_paths(self, group_column: str) -> bool:
        """Return whether people in paths outrank a column, as they do ``trial`` or ``session``."""
        return bool(group_column) and not (self._signal.group or is_subject(group_column))

    def is_foreign(self, file: DataFile) -> bool:
        """Return whether a whole file has a label that is no class of the model."""
        model = self._options.model
        return model is not None and str(file.label) in model.foreign_labels and not file.is_cut

    def leave_out_foreign(self, file: DataFile) -> None:
        """Note that a `file` is left out because of its label."""
        self._leave_out(file, f"was left out: the model has no class {str(file.label)[:40]!r}")

    def _leave_out(self, file: DataFile, remark: str) -> None:
        self.file_notes.add(file.name, remark)
        self.index.append(IndexRow(file.name, is_used=False, note=remark))

    def list_pieces(self, file: DataFile, log: Log, *, tells_gaps: bool = True) -> list[Piece]:
        """Complete a file's rows of the index, and return them with their readings.

        Raises:
            UsageError: a row does not fit its file.
        """
        rows = _to_times(file) if self._list.is_audio else file.rows
        options = self._options
        indexer = LogIndexer(
            log,
            rate=self.rate,
            split=file.split,
            # A model's samples keep the label of each row, which may be a value.
            is_window=not options.model and _has_windows(log, self._signal.width or 1, options),
            has_values=bool(options.regression or options.model),
            is_exact=self.is_exact,
            clocks=self._clocks,
            notes=self.file_notes,
        )
        pieces = indexer.list_pieces(rows, tells_gaps=tells_gaps)
        self.index += (piece.row for piece in pieces)
        if any(row.group for row in rows) and _has_other_groups(log, pieces):
            self.has_stated_groups = True
            self.group_column = ""
        return pieces

    def _survey(self, files: Sequence[DataFile], options: ReadOptions) -> None:
        """Look at the logs `files`, and settle the columns and the rate that all are read with."""
        model = options.model
        has_class_folders = are_class_folders((x.path for x in files), (x.label for x in files))
        signal = self._signal = replace(self._signal, has_class_folders=has_class_folders)
        if model is None:
            signal = replace(signal, label=options.truth_column, group=options.group_column)
            signal = replace(signal, guesses_labels=all(file.label is None for file in files))
            signal = replace(signal, label_is_value=options.regression is not None)
        elif model.gaps or not signal.width:  # its rows are samples, or may lack values
            self.rate = signal.rate
            return
        survey = survey_logs(
            lambda number: _open_log(files[number]),
            [file.likely_class for file in files],
            signal,
            has_samples=options.table,
            input_columns=options.kept_columns,
            model_size=model.size if model else None,
        )
        self._signal = replace(survey.signal, rate=signal.rate) if model else survey.signal
        self._parsed = survey.tables
        self.rate = self._signal.rate
        self.axes = survey.axes
        self._notes += survey.notes
        self.is_audio = survey.is_sound and not model
        self.columns = survey.columns
        if survey.columns:
            self._signal = replace(self._signal, are_roles_shown=options.are_roles_shown)
        self.group_column = survey.group_column
        if self.yields_to_paths(self.group_column) and any(x.group is not None for x in files):
            take_use = {"role": "take", "reason": "columns that number the takes"}
            self.columns = tuple(
                x.model_copy(update=take_use) if x.name == self.group_column else x
                for x in self.columns
            )
            self.group_column = ""
        self.has_stated_groups |= survey.has_subjects

    def _read_file(self, file: DataFile, max_samples: int | None) -> Log | None:
        """Read one file; None if it has no readings, and the index does not say that it has."""
        if self._list.is_audio:
            return self._read_wav(file, None if file.is_cut else max_samples)
        try:
            log = self._read_log(self._open_surveyed(file), self._signal)
        except ClockMismatch as error:
            write_option = partial(
                write_sensors_option, pattern=self._list.pattern, has_index=self.is_exact
            )
            raise UsageError(error.explain(write_option)) from None
        except UnfitLog:
            # The survey has replaced the numbers in --columns by the usual headings.
            if not (self.is_exact and self._options.columns):
                raise
            log = self._read_log(
                _open_log(file), replace(self._signal, columns=self._options.columns)
            )
        if log is None and self.is_exact:
            raise UsageError(f"{file.name}: has no readings: record it again")
        return log

    def _read_log(self, file: LogFile, signal: ColumnSelection) -> Log | None:
        """Parse one log or table of samples; None if it has no readings."""
        if model := self._options.model:
            return read_log_file(file, signal, model.size, self.file_notes, gaps=model.gaps)
        if self._options.table:
            return self._read_samples(file, signal)
        try:
            log = read_log_file(file, signal, None, self.file_notes, gaps=False)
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

    def _read_samples(self, file: LogFile, signal: ColumnSelection) -> Log | None:
        """Parse a table of independent samples, without the rows that have missing values."""
        size = len(signal.columns or ()) or None
        log = read_log_file(file, signal, size, self.file_notes, gaps=True)
        if log is None:
            return None
        is_whole = np.asarray(np.isfinite(log.rows).all(axis=1))
        if log.labels is not None and log.labels.dtype.kind == "f":
            is_whole &= np.isfinite(log.labels)
        if incomplete_count := np.count_nonzero(~is_whole):
            self.file_notes.add(log.name, f"left out {incomplete_count:,} rows with missing values")
        return log.select(log.rows[is_whole], is_whole) if is_whole.any() else None

    def _read_wav(self, file: DataFile, max_samples: int | None) -> Log:
        """Read up to `max_samples` of a sound file as a log of one axis, at the data set's rate."""
        with self._sounds.open(file.path) as wav:
            check_channels(
                file.name, wav.possible_axes, may_average=self._options.averages_channels
            )
            samples = wav.read_resampled(self.rate, max_samples)
            original = None
            if self.rate and wav.rate != self.rate:
                self.file_notes.add(file.name, resampled_note(wav.rate, self.rate))
                if max_samples is None and self._original_room >= wav.frames:
                    self._original_room -= wav.frames
                    nearest = np.linspace(0, wav.frames - 1, len(samples), dtype=np.int32)
                    original = Original(wav.read_mono(0, wav.frames)[:, None], nearest)
        return _to_wav_log(file, samples[:, None], original)


def _describe_loss(error: UsageError) -> str:
    """Return the note on a file that is left out because of `error`."""
    if Code.CLOCKS_MAY_DIFFER.matches(error.reasons[0]):
        return f"a clock is in doubt, so the file was left out. {error.reasons[0]}"
    if isinstance(error, UnexpectedColumns):
        return f"{error.reasons[0]}, and mark the file as used in an index; it was left out"
    return describe_left_out_file(error)


def _open_log(file: DataFile, table: Table | None = None) -> LogFile:
    data = file.read_bytes() if table is None else b""
    has_takes = bool(file.rows) and all(row.has_limits for row in file.rows)
    return LogFile(file.name, data, file.label, file.group, file.periods, table, has_takes)


def limit_values(
    parts: Iterable[_Part], count: Callable[[_Part], int], path: Path
) -> Iterator[_Part]:
    """Yield the `parts` of the data set at `path`; raise UsageError beyond `MAX_VALUES` values."""
    value_count = 0
    for part in parts:
        if (value_count := value_count + count(part)) > MAX_VALUES:
            raise UsageError(
                f"{path}: has more than {MAX_VALUES:,} values: choose some files with "
                "--file-pattern, or give a lower --rate"
            )
        yield part


def _find_usual_rate(files: Sequence[DataFile]) -> int | None:
    rates = []
    for file in files:
        with suppress(UsageError):  # reading it says why
            rates.append(_get_wav_rate(file))
    return max(statistics.multimode(rates), default=None)


def _get_wav_rate(file: DataFile) -> int:
    if file.wav_rate:
        return file.wav_rate
    with open_sound(file.path, file.name) as wav:
        return wav.rate


def _to_times(file: DataFile) -> list[IndexRow]:
    """Return the rows of a sound file, with seconds in place of the numbers of its samples."""
    rows = []
    for row in file.rows:
        if not row.has_rows:
            rows.append(row)
            continue
        rate = _get_wav_rate(file)
        start = ((row.first_row or 1) - 1) / rate
        end = row.last_row / rate if row.last_row else None
        rows.append(row._replace(first_row=None, last_row=None, start=start, end=end))
    return rows


def list_sound_pieces(
    file: DataFile, wav: SoundEntry, notes: FileNotes, *, is_exact: bool, tells_gaps: bool = True
) -> list[Piece]:
    """Return the rows of a sound file with their frames, without reading its sound."""
    log = _to_wav_log(file, np.empty((wav.frames, 0)))
    indexer = LogIndexer(log, rate=wav.rate, is_exact=is_exact, notes=notes)
    return indexer.list_pieces(_to_times(replace(file, wav_rate=wav.rate)), tells_gaps=tells_gaps)


def _to_wav_log(file: DataFile, samples: Array, original: Original | None = None) -> Log:
    labels, groups = (
        None if name is None else np.broadcast_to(name, len(samples))
        for name in (file.label, file.group)
    )
    return Log(file.name, samples, labels, groups, has_row_labels=False, original=original)


def _leaves_group_open(file: DataFile) -> bool:
    return not file.rows or any(row.group is None for row in file.rows)


def _has_other_groups(log: Log, pieces: Sequence[Piece]) -> bool:
    """Return whether the index gives a log other groups than its own column does."""
    if log.groups is None or not log.has_row_groups:
        return True
    used = [piece for piece in pieces if piece.row.is_used]
    names = to_names(log.groups[[piece.first for piece in used]]).tolist()
    return bool(names != [piece.row.group for piece in used])


def make_indexer(
    log: Log, axes: int, options: ReadOptions, rate: float | None = None, split: str = ""
) -> LogIndexer:
    """Return the indexer of an array whose readings have `axes` values."""
    is_window = _has_windows(log, axes, options)
    has_values = bool(options.regression)
    return LogIndexer(log, rate=rate, split=split, is_window=is_window, has_values=has_values)


def _has_windows(log: Log, axes: int, options: ReadOptions) -> bool:
    """Return whether each row is a take; raise UsageError if a table has too many."""
    count = len(log.rows)
    if options.table and count > MAX_TABLE_ROWS:
        raise UsageError(
            f"{log.name}: has {count:,} rows, and --table takes up to {MAX_TABLE_ROWS:,}. Give a "
            "table with fewer rows"
        )
    return options.table or log.rows.shape[1] != axes


def cut_recordings(
    log: Log, pieces: Sequence[Piece], axes: int, options: ReadOptions
) -> Iterator[Recording]:
    """Yield a recording for each take among the used `pieces` of a log.

    Raises:
        UsageError: its labels are not of the kind that the `options` ask for.
    """
    is_window = _has_windows(log, axes, options)
    axes = log.rows.shape[1] if options.table else axes
    values = _read_values(log, pieces) if options.regression else None
    used = (piece for piece in pieces if piece.row.is_used)
    for _, group in groupby(used, key=lambda piece: piece.row.take):
        take = list(group)
        first = take[0].first
        end = take[-1].end
        row = take[0].row
        readings = log.rows[first:end].reshape(-1, axes)
        # A short window may be padded with NaN.
        readings = readings[~np.isnan(readings[:, 0])] if is_window else readings
        original = None
        if log.original is not None:
            nearest = log.original.nearest[first:end]
            original = log.original.readings[nearest.min() : nearest.max() + 1].astype(np.float32)
        labels, classes = _number_labels(take, len(readings)) if values is None else (None, ())
        yield Recording(
            log.name,
            readings,
            labels,
            classes,
            group=row.group,
            is_window=is_window,
            split=row.split or "",
            # A class in the user's table is as certain as one in a column.
            has_row_labels=labels is not None and (log.has_row_labels or bool(row.location)),
            values=None if values is None else np.broadcast_to(values[first:end], len(readings)),
            span=log.span,
            original=original,
            index_rows=tuple(piece.row for piece in take),
        )


def _number_labels(take: Sequence[Piece], count: int) -> tuple[Array | None, tuple[str, ...]]:
    """Return the labels of a take's `count` readings, and the classes that they number."""
    if all(piece.row.label is None for piece in take):
        return None, ()
    numbers = dict[str, int]()
    piece_labels = [numbers.setdefault(piece.row.label or "", len(numbers)) for piece in take]
    if len(numbers) == 1:
        return np.broadcast_to(np.int32(0), count), tuple(numbers)
    lengths = [piece.end - piece.first for piece in take]
    return np.array(piece_labels, np.int32).repeat(lengths), tuple(numbers)


def _read_values(log: Log, pieces: Sequence[Piece]) -> Array:
    """Return the float32 regression target of each row of a log: the index's, or else its own.

    Raises:
        UsageError: it has none, or they are text or too large.
    """
    labelled_pieces = [piece for piece in pieces if piece.row.is_used and piece.row.label]
    if not labelled_pieces and not log.has_row_labels:
        raise UsageError(f"{log.name}: has no values to predict: give --regression their column")
    values = np.full(len(log.rows), np.nan)
    location = log.name
    try:
        if log.labels is not None and any(x.row.is_used and not x.row.label for x in pieces):
            values[:] = (log.labels[:1] if is_constant(log.labels) else log.labels).astype("f8")
        for piece in labelled_pieces:
            location = piece.row.location or log.name
            values[piece.first : piece.end] = float(str(piece.row.label).replace(",", "."))
    except ValueError:
        raise UsageError(
            f"{location}: --regression needs numbers to predict, but found text: name a column of "
            "classes with --label-column instead"
        ) from None
    if (np.abs(values) > MAX_MAGNITUDE).any():
        raise UsageError(f"{log.name}: has values to predict beyond ±{MAX_MAGNITUDE:g}: scale them")
    return values.astype(np.float32)
