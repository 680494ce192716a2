"""Finds the recordings to evaluate an event detector on, and the labelled events in each."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from itertools import groupby, takewhile
from operator import eq
from pathlib import Path, PurePosixPath

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import path_text
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.data_sets import (
    FileNotes,
    UnusedFiles,
    describe_left_out,
    find_splits,
    find_subfolder,
    is_log,
    name_inside,
    walk,
)
from tinymlaas.data.samples.folders.event_files import (
    MAX_FILE_BYTES,
    MarkedEvent,
    NotEventFile,
    read_events,
)
from tinymlaas.data.samples.folders.index_files import IndexFile
from tinymlaas.data.samples.folders.sample_folders import FolderChoice, SoundEntry
from tinymlaas.data.samples.formats.sound import open_sound
from tinymlaas.data.samples.training_sets.data_set_files import DataFile, FileList
from tinymlaas.data.samples.training_sets.file_listing import HasPictures, list_data_set
from tinymlaas.data.samples.training_sets.indexed_takes import Piece
from tinymlaas.data.samples.training_sets.recording_reader import list_sound_pieces
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.data.user_files.zipped_folders import unpack_if_zipped
from tinymlaas.system.inputs import read_input

_LABEL_FILES = (".labels.txt", ".labels.csv", ".txt", ".csv", ".tsv")


@dataclass(frozen=True)
class RecordingSource:
    """A recording, and where its events come from.

    `marks` are the events that the label file `marked_in` lists for it. A clip without a label file
    has a `folder` instead: the name of that folder labels the whole clip. A recording that was
    given as a Python object has its `data`, and a `path` that only names it. One that
    was zipped has its path `in_zip`. `file` is what the reader of data sets knows of it, `data_set`
    the set that it was found in, and `part` the stretch of a sound file that the index selects.
    """

    path: Path
    marks: Sequence[MarkedEvent] = ()
    marked_in: Path | None = None
    folder: str | None = None
    data: UserFile | None = None
    in_zip: Path | None = None
    file: DataFile | None = None
    data_set: FileList | None = None
    part: SoundEntry | None = None

    @property
    def name(self) -> str:
        """The recording's path, as reports show it."""
        return path_text(self.in_zip or self.path)


def find_recordings(
    paths: Sequence[Path | UserFile],
    events: Path | None,
    remarks: list[str],
    classes: Sequence[str] = (),
    cleanup: ExitStack | None = None,
    index: IndexFile | None = None,
    pattern: str | None = None,
) -> list[RecordingSource]:
    """Return each recording in the files and folders `paths` once, with its events.

    The events come from the `index` or the table `events`, or else from a label file beside each
    recording, or else from the labels that a training would read. Files may be named after the
    `classes`, or chosen by a `pattern`. Notes are appended to `remarks`.
    With `cleanup`, zipped folders are read too; their files are there until it is closed.

    Raises:
        UsageError: there is none, a label file is malformed, or `events` does not go with them.
    """
    if index is not None and (events is not None or paths[1:] or isinstance(paths[0], UserFile)):
        raise UsageError(
            "--index describes one folder or file of recordings, and lists its events. Give "
            "exactly one such path, and leave out --events"
        )
    choice = FolderChoice(classes=classes, labelled=events is None, index=index)
    # Paths that give no clear classes are no error here, but a pattern that matches nothing is.
    choice = replace(choice, pattern=pattern, is_lenient=pattern is None)
    sources_by_path: dict[Path, RecordingSource] = {}
    for path in paths:
        if isinstance(path, UserFile):
            sources_by_path[Path(path.name)] = RecordingSource(Path(path.name), data=path)
            continue
        if not path.exists():
            raise UsageError(f"there is no recording or folder {path}. Check the path")
        if path.suffix.lower() in file_types.OTHER_AUDIO.suffixes and not path.is_dir():
            raise UsageError(f"{path} is not WAV, FLAC or Ogg: {_ffmpeg_conversion_hint(path)}")
        root = path if cleanup is None else cleanup.enter_context(unpack_if_zipped(path))
        for source in _find_recordings(root, events, choice, remarks):
            in_zip = None if root == path else path / source.path.relative_to(root)
            sources_by_path.setdefault(
                Path(os.path.abspath(source.path)), replace(source, in_zip=in_zip)
            )
    if not sources_by_path:
        raise UsageError("give a recording, or a folder of recordings, to evaluate the detector on")
    sources = list(sources_by_path.values())
    if events is not None:
        return _with_table_events(sources, events, remarks)
    transcripts = list[Path]()
    notes = FileNotes()
    if index is None:
        sources = [_with_label_file_events(source, transcripts, notes) for source in sources]
    sources = [part for source in sources for part in _cut_sound(source, notes)]
    remarks += notes.summarise()
    if transcripts:
        remarks.append(
            f"{len(transcripts):,} files beside the recordings, such as {transcripts[0]}, have no "
            "times, and were not read as events"
        )
    # Beside marked recordings, one without marks has no event, whatever its folder is called.
    marked = {x.path.parent for x in sources if x.marked_in and x.file is None}
    return [_without_label(x) if x.path.parent in marked else x for x in sources]


def _without_label(source: RecordingSource) -> RecordingSource:
    """Return `source` without the class that its path gives."""
    return replace(source, folder=None, file=source.file and replace(source.file, label=None))


def _find_recordings(
    path: Path, events: Path | None, choice: FolderChoice, remarks: list[str]
) -> list[RecordingSource]:
    """Return the recordings of a folder or one file, as a training lists them.

    A detector also hears those without a class, which a training leaves out. They have the name of
    their folder.
    """
    # An array on its own may hold many clips with their labels, as for `run`.
    is_plain = path.suffix.lower() in file_types.ARRAY_SUFFIXES or file_types.SOUND.has_suffix(path)
    if is_plain and path.is_file() and choice.index is None:
        return [RecordingSource(path)]
    paths = list(walk(path)) if path.is_dir() else [path]
    if other_audio := [*filter(file_types.OTHER_AUDIO.has_suffix, paths)]:
        complaint = f"{len(other_audio):,} files such as {other_audio[0]} are not WAV, FLAC or Ogg"
        if not any(map(file_types.SOUND.has_suffix, paths)):
            raise UsageError(f"{complaint}: {_ffmpeg_conversion_hint(other_audio[0])}")
        remarks.append(f"{complaint}, and were left out")
    data_set = None
    with suppress(HasPictures):
        data_set = list_data_set(path, choice, []) if paths else None
    if not isinstance(data_set, FileList):
        raise UsageError(
            f"the folder {path} has no WAV, FLAC or Ogg files, and no sensor's logs. Give a folder "
            "of such recordings"
        )
    files = {file.name: file for file in data_set.files}
    is_chosen = choice.index is not None or choice.pattern is not None
    if not is_chosen:
        # A row that the user has marked as unused has a location in a list.
        unlisted = (
            DataFile(data_set.root / x.file, x.file) for x in data_set.unused if not x.location
        )
        files |= {file.name: file for file in unlisted if _is_playable(file.path)}
        files = _list_other_logs(data_set, paths, remarks) | files
    remarks += (x for x in data_set.notes if is_chosen or not isinstance(x, UnusedFiles))
    splits = find_splits(path) if path.is_dir() else []
    sources = []
    for file_path in paths:
        file = files.get(name_inside(data_set.root, file_path))
        if file is None or (events is not None and file_path.resolve() == events.resolve()):
            continue
        rows = [row._replace(is_used=False) if row.is_copy else row for row in file.rows]
        if rows and not any(row.is_used for row in rows):
            continue
        if len(file.periods) == 1:  # a clip, among samples of Edge Impulse that have several labels
            file = replace(file, label=np.str_(file.periods[0].label), periods=())
        split = next(filter(file_path.is_relative_to, splits), data_set.root)
        folder = find_subfolder(split, file_path) or Path(os.path.abspath(split)).name
        label = (
            str(file.label) if file.label not in (None, "") else folder if path.is_dir() else None
        )
        file = replace(file, path=file_path, rows=rows)
        sources.append(RecordingSource(file_path, folder=label, file=file, data_set=data_set))
    return sources


def _list_other_logs(
    data_set: FileList, paths: Sequence[Path], remarks: list[str]
) -> dict[str, DataFile]:
    """Return the ``.npy`` files among tables and the reverse, of which a training reads one kind.

    Beside ``.npz`` files or a list of labels, a table is more likely to describe the recordings.
    """
    if data_set.is_audio:
        return {}
    names = {name_inside(data_set.root, path): path for path in paths}
    has_npz = any(file_types.NPZ.has_suffix(file.name) for file in data_set.files)
    if not has_npz and (caches := [*filter(file_types.NPZ.has_suffix, names)]):
        remarks.append(describe_left_out(caches, "the other recordings are no such files"))
    takes_tables = not has_npz and not any(file.rows for file in data_set.files)
    unused = {row.file for row in data_set.unused}
    logs = (
        name
        for name, path in names.items()
        if file_types.NPY.has_suffix(path) or (takes_tables and is_log(path))
    )
    return {name: DataFile(names[name], name) for name in logs if name not in unused}


def _is_playable(path: Path) -> bool:
    """Return whether a file is a log or an intact recording; a note names the damaged ones."""
    with suppress(UsageError), open_sound(path):
        return True
    return not file_types.SOUND.has_suffix(path)


def _cut_sound(source: RecordingSource, notes: FileNotes) -> Iterator[RecordingSource]:
    """Yield the parts of a sound file that its rows select; any other recording as it is.

    Each take of the index is a part. What lies between the labels of a list is background.
    """
    file = source.file
    if file is None or source.data_set is None or not (file.rows and source.data_set.is_audio):
        yield source
        return
    has_gaps = file.is_cut and not source.data_set.is_exact
    with open_sound(file.path) as wav:
        entry = SoundEntry(file.path, wav.rate, wav.frames)
    pieces = list_sound_pieces(
        file, entry, notes, is_exact=source.data_set.is_exact, tells_gaps=not has_gaps
    )

    def find_part(piece: Piece) -> str:
        return (
            "all" if has_gaps and (piece.row.is_used or not piece.row.location) else piece.row.take
        )

    for name, group in groupby(pieces, find_part):
        if not name:
            continue
        run = list(group)
        first = run[0].first
        part = replace(source, part=entry._replace(first=first, frames=run[-1].end - first))
        if len(run) == 1 and not has_gaps:
            yield replace(part, folder=run[0].row.label or source.folder)
            continue
        marks = [
            MarkedEvent(start - first, end - first, row.label, "", 0, in_samples=True)
            for start, end, row in run
            if row.is_used and row.label
        ]
        yield replace(part, marks=marks, marked_in=Path(file.rows[0].source), folder=None)


def _ffmpeg_conversion_hint(path: Path) -> str:
    return f"convert with 'ffmpeg -i IN{path.suffix} OUT.wav'"


def _read_event_file(path: Path, notes: FileNotes) -> list[MarkedEvent]:
    if path.is_file() and not path.stat().st_size:
        return []
    return read_events(read_input(path, "file of events", MAX_FILE_BYTES), str(path), notes)


def _with_label_file_events(
    source: RecordingSource, transcripts: list[Path], notes: FileNotes
) -> RecordingSource:
    """Return `source` with the events of the label file of the same name, if there is one.

    Files of that name that contain no times are not label files, and are appended to `transcripts`.
    """
    path = source.path
    # A table beside a log is more likely another log, or this very one.
    endings = _LABEL_FILES if file_types.SOUND.has_suffix(path) else _LABEL_FILES[:3]
    for ending in () if source.data else endings:
        for spelt in (ending, ending.upper()):
            label_file = path.with_name(path.stem + spelt)
            if label_file != path and label_file.is_file():
                try:
                    return RecordingSource(
                        path, _read_event_file(label_file, notes), label_file, in_zip=source.in_zip
                    )
                except NotEventFile:
                    transcripts.append(label_file)
    return source


def _with_table_events(
    sources: Sequence[RecordingSource], events: Path, remarks: list[str]
) -> list[RecordingSource]:
    """Return the `sources`, each with the events that the table `events` lists for it.

    Events of recordings that are not among the `sources` are reported in `remarks`.

    Raises:
        UsageError: a row could mean several recordings, or all rows are for other recordings.
    """
    notes = FileNotes()
    marks_by_source = defaultdict[int, list[MarkedEvent]](list)
    marks = _read_event_file(events, notes)
    remarks += notes.summarise()
    by_stem = defaultdict[str, list[int]](list)
    for index, source in enumerate(sources):
        by_stem[source.path.stem.casefold()].append(index)
    unmatched: list[MarkedEvent] = []
    for mark in marks:
        if not mark.file and len(sources) > 1:
            raise UsageError(
                f"{events}, line {mark.line:,}: does not say which of the {len(sources):,} "
                "recordings it is for. Add a column 'file', or put a label file of the same name "
                "beside each recording"
            )
        matches = _find_by_name(mark.file, sources, by_stem) if mark.file else [0]
        if len(matches) > 1:
            raise UsageError(
                f"{events}, line {mark.line:,}: {len(matches):,} recordings are called "
                f"{mark.file[:80]!a}: write their folders too"
            )
        (marks_by_source[matches[0]] if matches else unmatched).append(mark)
    for index, source_marks in marks_by_source.items():
        marks_by_source[index], foreign_marks = _split_events_by_folder(
            source_marks, sources[index], events
        )
        unmatched += foreign_marks
    if unmatched:
        message = (
            f"{len(unmatched):,} events are for other recordings, such as {unmatched[0].file!a}"
        )
        if not marks_by_source:
            raise UsageError(
                f"{events}: all its {message}. Give those recordings, or correct the file names "
                "in this table"
            )
        remarks.append(f"{events}: {message}")
    return [
        RecordingSource(
            source.path, marks_by_source[position], events, data=source.data, in_zip=source.in_zip
        )
        for position, source in enumerate(sources)
    ]


def _split_events_by_folder(
    marks: Sequence[MarkedEvent], source: RecordingSource, events: Path
) -> tuple[list[MarkedEvent], list[MarkedEvent]]:
    """Split `marks` into those for `source` and those for files of the same name in other folders.

    Raises:
        UsageError: the table has its name in several folders, none of which is its own.
    """
    # Folders are compared from the innermost outwards. `shared` counts, for each folder path in the
    # table, how many of its parts agree with those of the recording.
    source_folders = [
        part.casefold() for part in reversed(Path(os.path.abspath(source.path)).parts[:-1])
    ]
    folders = {mark.file: _normalise_path(mark.file).parts[:-1][::-1] for mark in marks}
    shared = {
        folder: len(list(takewhile(bool, map(eq, folder, source_folders))))
        for folder in folders.values()
        if folder
    }
    if len(shared) < 2:  # the recordings may have been moved since the table was made
        return list(marks), []
    max_shared = max(shared.values())
    matching = {folder for folder, count in shared.items() if count == len(folder)}
    matching = matching or {folder for folder, count in shared.items() if count == max_shared}
    if len(matching) > 1 and not all(shared[folder] == len(folder) for folder in matching):
        raise UsageError(
            f"{events}: has events for {source.path.name} in {len(shared):,} folders, and it is "
            f"not clear which is {source.path}. Name its folder as the table does"
        )
    # Events that name no folder are always kept.
    matching.add(())
    return (
        [mark for mark in marks if folders[mark.file] in matching],
        [mark for mark in marks if folders[mark.file] not in matching],
    )


def _normalise_path(name: str) -> PurePosixPath:
    return PurePosixPath(name.replace("\\", "/").casefold())


def _find_by_name(
    name: str, sources: Sequence[RecordingSource], by_stem: dict[str, list[int]]
) -> list[int]:
    """Return the positions in `sources` of the recordings that a table's file `name` could mean.

    `by_stem` maps each case-folded file name without its suffix to positions. If several recordings
    have the name, the folders in `name` narrow the choice.
    """
    path = _normalise_path(name)
    matches = by_stem.get(path.name) or by_stem.get(path.stem) or []
    for depth, folder in enumerate(reversed(path.parts[:-1]), 2):
        closer = [
            index
            for index in matches
            if folder in map(str.casefold, sources[index].path.absolute().parts[-depth : 1 - depth])
        ]
        if not closer:
            break
        matches = closer
    return matches
