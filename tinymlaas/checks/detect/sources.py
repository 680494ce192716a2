"""Finds the recordings to evaluate an event detector on, and the labelled events in each."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from itertools import takewhile
from operator import eq
from pathlib import Path, PurePosixPath

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import path_text
from tinymlaas.samples import file_types
from tinymlaas.samples.readers.folder_samples import Folder
from tinymlaas.samples.readers.folders.data_sets import (
    FileNotes,
    find_splits,
    find_subfolder,
    is_log,
    is_text,
    walk,
)
from tinymlaas.samples.readers.folders.event_files import (
    MAX_FILE_BYTES,
    MarkedEvent,
    NotEventFile,
    read_events,
)
from tinymlaas.samples.readers.folders.file_labels import label_loose_files
from tinymlaas.samples.readers.folders.zipped_folders import unpack_if_zipped
from tinymlaas.samples.readers.formats import edge_impulse
from tinymlaas.samples.user_files.excerpts import UserFile
from tinymlaas.system.inputs import read_input

_LABEL_FILES = (".labels.txt", ".labels.csv", ".txt", ".csv", ".tsv")


@dataclass(frozen=True)
class RecordingSource:
    """A recording, and where its events come from.

    `marks` are the events that the label file `marked_in` lists for it. A clip without a label file
    has a `folder` instead: the name of that folder labels the whole clip. A recording that was
    given as a Python object has its `data`, and a `path` that only names it. One of Edge
    Impulse may have `periods` in place of marks, and one that was zipped its path `in_zip`.
    """

    path: Path
    marks: Sequence[MarkedEvent] = ()
    marked_in: Path | None = None
    folder: str | None = None
    data: UserFile | None = None
    periods: Sequence[edge_impulse.Period] = ()
    in_zip: Path | None = None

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
) -> list[RecordingSource]:
    """Return each recording in the files and folders `paths` once, with its events.

    The events come from the table `events` if it is given, and otherwise from a label file beside
    each recording. Files may be named after the `classes`. Notes are appended to `remarks`.
    With `cleanup`, zipped folders are read too; their files are there until it is closed.

    Raises:
        UsageError: there is none, a label file is malformed, or `events` does not go with them.
    """
    sources_by_path: dict[Path, RecordingSource] = {}
    for path in paths:
        if isinstance(path, UserFile):
            sources_by_path[Path(path.name)] = RecordingSource(Path(path.name), data=path)
            continue
        if not path.exists():
            raise UsageError(f"there is no recording or folder {path}")
        if path.suffix.lower() in file_types.OTHER_AUDIO.suffixes and not path.is_dir():
            raise UsageError(f"{path} is not a WAV file: {_ffmpeg_conversion_hint(path)}")
        root = path if cleanup is None else cleanup.enter_context(unpack_if_zipped(path))
        inside = _find_recordings(root, events, classes, remarks)
        for source in inside if root.is_dir() else [RecordingSource(path)]:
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
    sources = [_with_label_file_events(recording, transcripts, notes) for recording in sources]
    remarks += notes.summarise()
    if transcripts:
        remarks.append(
            f"{len(transcripts):,} files beside the recordings, such as {transcripts[0]}, have no "
            "times, and were not read as events"
        )
    # Beside marked recordings, one without marks has no event, whatever its folder is called.
    marked = {
        recording.path.parent
        for recording in sources
        if recording.marked_in and not recording.periods
    }
    return [
        replace(recording, folder=None) if recording.path.parent in marked else recording
        for recording in sources
    ]


def _find_recordings(
    folder: Path, events: Path | None, classes: Sequence[str], remarks: list[str]
) -> Iterator[RecordingSource]:
    """Yield the WAV files at any depth of `folder`, or its sensor logs if it has no WAV file.

    Each is labelled as in any data set. One that gets no class has the name of its `folder`.
    """
    files = [file for file in walk(folder) if events is None or file.resolve() != events.resolve()]
    wavs = [file for file in files if file_types.WAV.has_suffix(file)]
    logs = (
        file for file in files if is_log(file) or file.suffix.lower() in file_types.ARRAY_SUFFIXES
    )
    recordings = wavs or list(logs) or list(filter(is_text, files))
    if other_audio := [
        file for file in files if file.suffix.lower() in file_types.OTHER_AUDIO.suffixes
    ]:
        complaint = f"{len(other_audio):,} files such as {other_audio[0]} are not WAV files"
        if not wavs:
            raise UsageError(f"{complaint}: {_ffmpeg_conversion_hint(other_audio[0])}")
        remarks.append(f"{complaint}, and were left out")
    if not recordings:
        raise UsageError(f"the folder {folder} has no WAV files and no sensor's logs")
    if wavs and events is None:
        with suppress(UsageError):  # too many are bad, and playing them says why
            readable = Folder.from_files(folder, wavs, "folder", None, spread=False)
            recordings = readable.paths
            remarks += readable.notes
    # Splits are subfolders such as those for training and testing. Each is labelled on its own.
    splits = find_splits(folder)
    for split_folder in (folder, *splits):
        split_files = [
            file
            for file in recordings
            if next(filter(file.is_relative_to, splits), folder) == split_folder
        ]
        label_list = edge_impulse.find_list(split_folder)
        entries = edge_impulse.read_entries(split_folder)
        periods = {file: edge_impulse.find_entry(entries, file).periods for file in split_files}
        # Loose files lie in no class's subfolder, and have no list of several labelled periods.
        loose = [
            file for file in split_files if file.parent == split_folder and len(periods[file]) < 2
        ]
        loose_labels = (
            label_loose_files(split_folder, loose, classes, remarks) if loose and not events else {}
        )
        for file in split_files:
            label = find_subfolder(split_folder, file) or loose_labels.get(file)
            if len(periods[file]) > 1:
                yield RecordingSource(file, marked_in=label_list, periods=periods[file])
            else:
                yield RecordingSource(
                    file, folder=label or Path(os.path.abspath(split_folder)).name
                )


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
    endings = _LABEL_FILES if file_types.WAV.has_suffix(path) else _LABEL_FILES[:3]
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
                "recordings it is for: add a column 'file', or put a label file of the same name "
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
            raise UsageError(f"{events}: all its {message}")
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
            f"not clear which is {source.path}: name its folder as the table does"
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
