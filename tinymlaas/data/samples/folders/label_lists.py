"""Finds the files that label a data set's recordings, and reads them as rows of the index.

These are lists with a row for each file or event, such as a ``labels.csv``, and label tracks that
lie beside each recording, as Audacity exports them. The index is the table of `index_files`, with a
row for each labelled recording or part of one.
"""

from __future__ import annotations

import os
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import (
    cut_between_characters,
    decode_text,
    extract_ascii,
    fold_name,
    path_text,
)
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders import event_files
from tinymlaas.data.samples.folders.data_sets import (
    describe_left_out,
    find_split_in_name,
    has_both_splits,
    name_inside,
)
from tinymlaas.data.samples.folders.index_files import (
    MAX_INDEX_BYTES,
    IndexFile,
    IndexRow,
    NotAnIndex,
    UnknownEncoding,
    parse_index,
)
from tinymlaas.system.inputs import read_input

LIST_SUFFIXES = file_types.list_suffixes(file_types.TABLE, file_types.TEXT)
RECORDING_SUFFIXES = LIST_SUFFIXES + file_types.ARRAY_SUFFIXES
RECORDING_SUFFIXES += file_types.list_suffixes(
    file_types.SOUND, file_types.OTHER_TEXT, file_types.JSON, file_types.CBOR
)
# Words in a path which suggest that the file is a list.
_LIST_NAME = re.compile(r"label|index|meta|annot|manifest|truth|list", re.IGNORECASE)
# "file", "path" or a recording's suffix.
_FILE_HEADING = re.compile(rb"file|path|\.(csv|wav|txt)", re.IGNORECASE)
_PEEKED_BYTES = 200
_SEARCHED_BYTES = 1 << 16
# The longest name, such as 00000001, that is tried for a number without its leading zeros.
_MAX_PADDED_DIGITS = 8
_MAX_LIST_DEPTH = 2  # folders above a list, as in train/meta/labels.csv
# A table with more rows for a whole file has that file's readings, and is no list.
_MAX_ROWS_PER_FILE = 4
_TRACK_ENDINGS = (".labels.txt", "_labels.txt", ".labels.csv", "_labels.csv", ".txt")
_AUDIO_TRACK_ENDINGS = (*_TRACK_ENDINGS, ".csv", ".tsv")


class FileFinder:
    """Finds a data set's files by the names that people write. It never looks outside them."""

    def __init__(self, root: Path, names: Iterable[str]) -> None:
        """Know the files with these `names`, which are paths inside the folder `root`."""
        self._names = set(names)
        # The ways in which a written path may begin with the root.
        self._prefixes = [_fold(f"{x}/") for x in (os.path.abspath(root), root.resolve())]
        self._prefixes.append(_fold(f"{root.resolve().name}/"))
        # The result of `_list_endings`, which is computed when it is first needed.
        self._by_ending: dict[str, list[str]] | None = None

    def find(self, written: str, folder: str = "") -> list[str]:
        """Return the files that may be meant, in a list that lies in the subfolder `folder`.

        Letter case, the kind of slash and the suffix may differ, and folders may be left out.
        """
        if (sibling_path := f"{folder}/{written}" if folder else written) in self._names:
            return [sibling_path]
        if self._by_ending is None:
            self._by_ending = self._list_endings()
        key = _fold(written).removeprefix("./")
        # In order: a path from the list's folder, a path from the root, the end of any path, and
        # a path that begins with the root's own path or name.
        keys = [f"/{_fold(folder)}/{key}", f"/{key}", key]
        keys += [f"/{key.removeprefix(x)}" for x in self._prefixes if key.startswith(x)]
        # An absolute path must not match the key of a whole path inside the data set.
        keys = keys[3:] if key.startswith("/") else keys
        return next(filter(None, map(self._by_ending.get, keys)), [])

    def find_padded(self, written: str) -> str | None:
        """Return a file such as ``001.csv``, if `written` is its number without the zeros."""
        if not written.isdecimal():
            return None
        widths = range(len(written) + 1, _MAX_PADDED_DIGITS + 1)
        return next((name for width in widths for name in self.find(written.zfill(width))), None)

    def _list_endings(self) -> dict[str, list[str]]:
        """Return the files by each end of their paths; a whole path begins with a slash."""
        by_ending = defaultdict[str, list[str]](list)
        for name in sorted(self._names):
            parts = _fold(name).split("/")
            endings = ["/".join(parts[first:]) for first in range(len(parts))]
            for ending in (f"/{endings[0]}", *endings):
                for key in {ending, os.path.splitext(ending)[0]}:
                    by_ending[key].append(name)
        return dict(by_ending)


def _fold(path: str) -> str:
    """Return a path in one letter case, Unicode form and kind of slash, for comparing."""
    return fold_name(path_text(path)).replace("\\", "/")


@dataclass
class LabelLists:
    """What the lists and tracks of a data set say.

    Attributes:
        rows: The rows for each recording, by its path inside the data set.
        lists: The paths of the lists that were read.
        tracks: The paths of the label tracks that were read.
        notes: Remarks for the user.
    """

    rows: dict[str, list[IndexRow]] = field(default_factory=dict)
    lists: list[Path] = field(default_factory=list)
    tracks: list[Path] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def read_label_lists(root: Path, files: Sequence[Path]) -> LabelLists:
    """Return what the lists and tracks among all `files` of the folder `root` say.

    Raises:
        UsageError: a list of labels is malformed, or names a recording that is in several folders.
    """
    paths = {name_inside(root, file): file for file in files}
    audio = [name for name in paths if file_types.SOUND.has_suffix(name)]
    recordings = audio or [name for name in paths if name.lower().endswith(RECORDING_SUFFIXES)]
    labels = LabelLists()
    _read_tracks(labels, paths, recordings, is_audio=bool(audio))
    tracks = set(labels.tracks)
    recordings = [name for name in recordings if paths[name] not in tracks]
    finder = FileFinder(root, recordings)
    lists = {
        name: rows
        for name, path in paths.items()
        if path not in tracks
        and _may_be_list(name, path, is_audio=bool(audio))
        and (rows := _read_list(name, path, finder, labels.notes))
    }
    # The lists' names give the splits if there is one for training and one for testing.
    splits = {name: find_split_in_name(Path(name).stem) for name in lists}
    are_splits = has_both_splits([*splits.values()])
    for name, rows in lists.items():
        split = splits[name] if are_splits else None
        by_file = defaultdict[str, list[IndexRow]](list)
        for row in rows:
            by_file[row.file].append(row._replace(split=row.split or split or None))
        # Of several lists for the same files, such as one for each fold, the first counts.
        if new_rows := {
            file: file_rows for file, file_rows in by_file.items() if file not in labels.rows
        }:
            labels.rows |= new_rows
            labels.lists.append(paths[name])
    return labels


def _may_be_list(name: str, path: Path, *, is_audio: bool) -> bool:
    """Return whether a file is worth parsing as a list, so that logs are not parsed twice."""
    if not name.lower().endswith(LIST_SUFFIXES) or name.count("/") > _MAX_LIST_DEPTH:
        return False
    # The folder of a numbered file is a class, such as metal or index. The readings in that file
    # would pass for the numbers of its neighbours.
    is_numbered = any(map(str.isdecimal, path.stem))
    has_list_name = _LIST_NAME.search(path.stem if is_numbered else name)
    try:
        with path.open("rb", buffering=0) as file:
            start = file.read(_PEEKED_BYTES)
            is_likely = is_audio or has_list_name or _FILE_HEADING.search(extract_ascii(start))
            return bool(is_likely) and 0 < os.fstat(file.fileno()).st_size <= MAX_INDEX_BYTES
    except OSError:  # reading it as a log says why
        return False


def _read_list(name: str, path: Path, finder: FileFinder, notes: list[str]) -> list[IndexRow]:
    """Return the rows of a list for the files that are there; none if it is no such list."""
    data = read_input(path, "list of labels", MAX_INDEX_BYTES)
    folder = name.rpartition("/")[0]
    # Before parsing it, check that a cell near its start names a recording.
    start = cut_between_characters(data[:_SEARCHED_BYTES]) if len(data) > _SEARCHED_BYTES else data
    text = decode_text(start, any_bytes=True).replace("\0", "")
    words = set(re.split(r'[\r\n,;|\t"]+', text))
    has_file = any(
        finder.find(x.strip(), folder) or finder.find(x.partition(" ")[0]) for x in words
    )
    is_label_list = "label" in path.stem.casefold()
    if not (has_file or (is_label_list and any(map(finder.find_padded, words)))):
        return []
    try:
        rows, _, encoding_notes, _ = parse_index(IndexFile(name, data), is_list=True)
    except UnknownEncoding:
        raise
    except UsageError as error:
        if has_file and not isinstance(error, NotAnIndex) and "label" in name.casefold():
            raise
        return []  # the user is told of it among the unused files
    whole_files = Counter(row.file for row in rows if not row.has_limits)
    has_readings = whole_files.total() > _MAX_ROWS_PER_FILE * len(whole_files)
    if has_readings or not any(row.label for row in rows):
        return []
    notes += encoding_notes
    # Replace each row's file by its real path, and report the rows whose file is missing.
    present = []
    missing = []
    for row in rows:
        matches = finder.find(row.file, folder)
        # Files may be numbered anew in the folder of each class and split.
        for parent in filter(None, (row.label, row.split, folder.partition("/")[0])):
            inside = [x for x in matches if f"/{_fold(parent)}/" in _fold(f"/{x}")]
            matches = inside or matches
        if matches[1:]:
            raise UsageError(describe_namesakes(row, matches))
        if matches:
            present.append(row._replace(file=matches[0], label=row.label or ""))
        else:
            missing.append(row)
    padded_name = finder.find_padded(missing[0].file) if missing else None
    if missing and (present or padded_name):
        reason = f"there is no file {missing[0].file[:80]!r}"
        if padded_name:
            reason += f"; if it is {path_text(padded_name)}, write that name, with its zeros"
        # As a plain string, the note reaches `detect` too, which cannot play these files either.
        notes.append(str(describe_left_out([row.location for row in missing], reason)))
    return present


def describe_namesakes(row: IndexRow, matches: Sequence[str]) -> str:
    """Return the error for a `row` whose file may be any of the `matches`."""
    return f"{row.location}: {row.file[:80]!r} may be {matches[0]} or {matches[1]}: write its path"


def _read_tracks(
    labels: LabelLists, paths: dict[str, Path], recordings: Sequence[str], *, is_audio: bool
) -> None:
    """Add the label tracks beside the `recordings` to `labels`."""
    by_folded = {name.casefold(): name for name in paths}
    for recording in recordings:
        stem = os.path.splitext(recording)[0].casefold()
        endings = _AUDIO_TRACK_ENDINGS if is_audio else _TRACK_ENDINGS
        name = next((by_folded[stem + x] for x in endings if stem + x in by_folded), recording)
        if name == recording:
            continue
        try:
            data = read_input(paths[name], "label track", event_files.MAX_FILE_BYTES)
            events = event_files.read_events(data, name)
        except UsageError:  # such as a transcript; it is listed among the unused files
            continue
        # A label without a duration marks no readings. A plain NAME.txt beside a log may hold the
        # same readings in another format, so it counts as a track only if its labels have letters.
        periods = [event for event in events if event.end > event.start]
        is_worded = any(re.search(r"[^\W\d]", event.label) for event in events)
        if not periods or not (is_worded or is_audio or name.casefold() != f"{stem}.txt"):
            continue
        labels.rows[recording] = [_to_row(recording, name, event) for event in periods]
        labels.tracks.append(paths[name])
        if len(periods) < len(events) and not labels.notes:
            labels.notes.append(f"left out labels without a duration, first in {name}")


def _to_row(recording: str, track: str, event: event_files.MarkedEvent) -> IndexRow:
    row = IndexRow(recording, label=event.label or None, location=f"{track}, line {event.line:,}")
    if event.in_samples:
        return row._replace(first_row=int(event.start) + 1, last_row=int(event.end))
    return row._replace(start=event.start, end=event.end, clock=event.clock)
