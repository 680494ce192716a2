"""Lists the files of a data set with their rows of the index, for all commands.

`list_data_set` gives all splits, and `open_folder` the one that a model is tested or calibrated on.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.text import path_text
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.data_sets import (
    FileNotes,
    Split,
    choose_split,
    describe_left_out,
    is_for_testing,
    is_log,
    list_splits,
    name_inside,
    walk,
)
from tinymlaas.data.samples.folders.file_labels import to_labels
from tinymlaas.data.samples.folders.index_files import IndexRow
from tinymlaas.data.samples.folders.label_lists import (
    RECORDING_SUFFIXES,
    FileFinder,
    LabelLists,
    read_label_lists,
)
from tinymlaas.data.samples.folders.omissions import find_omissions
from tinymlaas.data.samples.folders.sample_folders import (
    AnyFolder,
    ArrayFolder,
    Folder,
    FolderChoice,
    LogFolder,
    PictureFolder,
    open_split,
    select_files,
)
from tinymlaas.data.samples.formats.sound import is_sound_file
from tinymlaas.data.samples.training_sets import data_set_files
from tinymlaas.data.samples.training_sets.data_set_files import FileList
from tinymlaas.data.samples.training_sets.path_doubts import find_sensor_doubts
from tinymlaas.data.samples.training_sets.recording_reader import list_sound_pieces
from tinymlaas.models.arrays import Array


class HasPictures(UsageError):
    """A data set holds pictures, where recordings are needed."""


def list_data_set(
    path: Path, choice: FolderChoice, notes: list[str]
) -> FileList | list[tuple[str, ArrayFolder]]:
    """Return the recordings of a folder or one file; or its arrays of samples, by split.

    Raises:
        UsageError: they are not all sound files or all logs, or a row of the index is wrong.
    """
    paths = _list_paths(path)
    return _list_recordings(path, paths, _find_label_lists(path, paths, choice), choice, notes)


def open_folder(
    path: Path, purpose: str, choice: FolderChoice, *, training: bool = False
) -> AnyFolder:
    """Return the split of the data set at `path` that is for `training`, or else for testing.

    Raises:
        UsageError: see `list_data_set` and `open_split`.
    """
    notes = list[str]()
    split = (
        choose_split(path, notes, training=training) if path.is_dir() else Split("", path.parent)
    )
    paths = _list_paths(path) if choice.labelled else {}
    # The text files beside pictures have boxes, and are no lists of labels.
    picture_count = sum(map(file_types.PICTURE.has_suffix, paths))
    has_pictures = picture_count and picture_count >= sum(map(_is_recording, paths.values()))
    if not choice.index and (has_pictures or not paths):
        folder = open_split(split, purpose, choice, notes)
        if not isinstance(folder, PictureFolder) or folder.labels is None:
            return folder
        classes = dict(zip(folder.paths, map(str, folder.labels), strict=True))
        return replace(folder, left_out=_find_omissions([split], paths, classes, choice))
    labels = _find_label_lists(path, paths, choice)
    if choice.index or labels.rows:
        files = _list_recordings(path, paths, labels, replace(choice, most=None), [])
        if isinstance(files, FileList) and files.files[0].rows:
            return _to_folder(choose_takes(files, split, training=training), split, choice)
        if choice.index:
            raise UsageError(
                f"{path}: has arrays of samples, and --index is for recordings. Leave --index out"
            )
    split = replace(split, without=frozenset((*labels.lists, *labels.tracks)))
    folder = open_split(split, purpose, choice, notes)
    if not isinstance(folder, Folder | LogFolder):
        return folder
    files = _list_files(path, paths, [(split, folder)], LabelLists(notes=labels.notes), choice, [])
    return replace(folder, notes=tuple(files.notes), left_out=files.left_out)


def _find_omissions(
    splits: Sequence[Split],
    paths: Mapping[str, Path],
    labels: Mapping[Path, str | None],
    choice: FolderChoice,
) -> LeftOut:
    """Return what `find_omissions` does, for all `splits` together."""
    left_out = LeftOut()
    # With a limit on the files, the user has asked to leave some out.
    is_limited = choice.most is not None and len(labels) >= choice.most
    for split in splits:
        part = find_omissions(split, paths.values(), labels, choice.pattern, choice.classes or ())
        left_out = left_out.add(files=0 if is_limited else part.files, classes=part.classes)
    return left_out


def _is_recording(file: Path) -> bool:
    return file.suffix.lower() in (
        *file_types.SOUND.suffixes,
        *file_types.ARRAY_SUFFIXES,
    ) or is_log(file)


def choose_takes(files: FileList, split: Split, *, training: bool) -> FileList:
    """Return the takes for `training` or else for testing, without those marked as copies.

    Of the splits that paths give, only `split` counts, as it does without rows.
    """
    names = {name for file in files.files for name in file.splits}
    suitable = {name for name in names if is_for_testing(name) != training} or names
    path_splits = {file.split for file in files.files} - {split.name}
    read_splits = suitable - path_splits or suitable
    selection = []
    for file in files.files:
        rows = [
            row._replace(is_used=False)
            if row.is_copy or (file.split if row.split is None else row.split) not in read_splits
            else row
            for row in file.rows
        ]
        if any(row.is_used for row in rows) if rows else file.split in read_splits:
            selection.append(replace(file, rows=rows))
    if not selection:
        raise UsageError(
            f"{files.root}: all recordings of the chosen split are marked as copies of others, "
            "and copies are not read. Add original recordings to that split"
        )
    read_text, unread_text = (
        " or ".join(sorted(x or "none" for x in part))
        for part in (read_splits, names - read_splits)
    )
    kind = "split" if split.folder == files.root else "folder"
    notes = [f"only the {kind} {read_text} was read, and not {unread_text}"] if unread_text else []
    return replace(files, files=selection, notes=[*notes, *files.notes])


def _to_folder(files: FileList, split: Split, choice: FolderChoice) -> Folder | LogFolder:
    """Return the `files` for packing."""
    by_path = {file.path: file for file in files.files}
    paths = select_files([*by_path], choice.most, spread=choice.spread)
    root = split.folder if all(path.is_relative_to(split.folder) for path in paths) else files.root
    files = replace(files, root=root, files=[by_path[path] for path in paths])
    return to_sound_folder(files) if files.is_audio else to_log_folder(files)


def to_log_folder(files: FileList) -> LogFolder:
    """Return logs for packing, with their rows."""
    logs = files.files
    # These arrays can hold only rows of whole files.
    are_cut = any(log.is_cut for log in logs)
    rows = [log.rows[0] if log.rows and not are_cut else IndexRow("") for log in logs]
    return LogFolder(
        files.root,
        [log.path for log in logs],
        _to_names([row.label or log.label for row, log in zip(rows, logs, strict=True)]),
        tuple(files.notes),
        [log.periods for log in logs] if any(log.periods for log in logs) else (),
        _to_names([row.group or log.group for row, log in zip(rows, logs, strict=True)]),
        rows=[log.rows for log in logs],
        is_exact=files.is_exact,
        left_out=files.left_out,
        sensor_files={log.path: log.sensor_files for log in logs if log.sensor_files},
    )


def to_sound_folder(files: FileList) -> Folder:
    """Return sound files for packing, with an entry for each used piece of them.

    Raises:
        UsageError: too many cannot be read, or a row does not fit its file.
    """
    by_path = {file.path: file for file in files.files}
    for file in files.files if files.is_exact else ():
        try:
            Folder.from_files(files.root, [file.path], "data", None, spread=False)
        except UsageError as error:
            raise file.refuse(error) from None
    folder = Folder.from_files(files.root, [*by_path], "data", None, spread=False)
    notes = FileNotes()
    clips = [
        (entry._replace(first=piece.first, frames=piece.end - piece.first), piece.row)
        for entry in folder.files
        for piece in list_sound_pieces(by_path[entry.path], entry, notes, is_exact=files.is_exact)
        if piece.row.is_used
    ]
    if not clips:
        raise UsageError(
            f"{files.root}: no row of the index covers any sound in its file. Check the start and "
            "end times in the index",
            *notes.summarise()[:1],
        )
    labelled = [(entry, row) for entry, row in clips if row.label] or clips
    all_notes = [*files.notes, *folder.notes, *notes.summarise()]
    if len(labelled) < len(clips):
        all_notes.append(describe_left_out([x.file for _, x in clips if not x.label], "no class"))
    entries, rows = zip(*labelled, strict=True)
    labels = _to_names([row.label for row in rows])
    groups = _to_names([row.group for row in rows])
    left_out = files.left_out.add(files=len(by_path.keys() - {entry.path for entry in entries}))
    return Folder(folder.path, entries, labels, tuple(all_notes), groups, left_out)


def _to_names(values: Sequence[object]) -> Array | None:
    """Return labels or groups as one array, with "" for a missing one; None if all are."""
    names = ["" if value is None else path_text(str(value)) for value in values]
    has_padded_numbers = any(name.startswith("0") and name != "0" for name in names)
    return np.array(names) if has_padded_numbers else to_labels(names) if any(names) else None


def _list_paths(path: Path) -> dict[str, Path]:
    if not path.is_dir():
        return {name_inside(path.parent, path): path}
    return {name_inside(path, file): file for file in walk(path)}


def _find_label_lists(path: Path, paths: Mapping[str, Path], choice: FolderChoice) -> LabelLists:
    """Read the lists of labels. If an index is given or drafted, their errors are only notes."""
    if not (path.is_dir() and choice.takes_lists):
        return LabelLists()
    try:
        return read_label_lists(path, [*paths.values()])
    except UsageError as error:
        if choice.index is None and not choice.is_lenient:
            raise
        return LabelLists(notes=[*error.reasons])


def _list_recordings(
    path: Path,
    paths: Mapping[str, Path],
    labels: LabelLists,
    choice: FolderChoice,
    notes: list[str],
) -> FileList | list[tuple[str, ArrayFolder]]:
    splits = _open_splits_leniently(path, choice, labels, notes)
    arrays = [(split.name, folder) for split, folder in splits if isinstance(folder, ArrayFolder)]
    return arrays or _list_files(path, paths, splits, labels, choice, notes)


def _open_splits_leniently(
    path: Path, choice: FolderChoice, labels: LabelLists, notes: list[str]
) -> list[tuple[Split, AnyFolder]]:
    """Return what `open_splits` does; if a table has the classes, the paths need not give any."""
    without = frozenset((*labels.lists, *labels.tracks))
    try:
        return open_splits(path, choice, notes, without)
    except UsageError as error:
        if not (choice.index or choice.is_lenient or labels.rows) or not path.is_dir():
            raise
        notes += [] if choice.index or labels.rows else error.reasons
    try:
        return open_splits(path, replace(choice, labelled=False), [], without)
    except UsageError:
        if choice.index is None:
            raise
        return []


def _list_files(
    path: Path,
    paths: Mapping[str, Path],
    splits: Sequence[tuple[Split, AnyFolder]],
    labels: LabelLists,
    choice: FolderChoice,
    notes: list[str],
) -> FileList:
    """Return which of all `paths` to read: by the index, lists of `labels`, or else the `splits`.

    The `notes` so far move into the result.

    Raises:
        UsageError: they are not all sound files or all logs, or a row of the index is wrong.
    """
    root = path if path.is_dir() else path.parent
    usable = [(x, folder) for x, folder in splits if isinstance(folder, Folder | LogFolder)]
    files = data_set_files.list_by_paths(root, usable)
    files = replace(files, notes=[*notes, *files.notes])
    notes.clear()
    used_lists = {*labels.lists, *labels.tracks}
    if choice.index is not None:
        names = [x for x in paths if x.lower().endswith(RECORDING_SUFFIXES) or not path.is_dir()]
        index_notes = list[str]()
        entries = data_set_files.read_index(choice.index, FileFinder(root, names), index_notes)
        files = data_set_files.apply_index(files, paths, entries.rows)
        files = data_set_files.apply_sensors(files, paths, entries.sensors)
        # The index may mean to mix sensors, but it may also have been left as it was written.
        index_notes += find_sensor_doubts(files, choice.pattern, needs_twins=True)
        files = replace(files, notes=index_notes, is_exact=True)
        return data_set_files.name_unused_files(files, paths, used_lists, "not in the index")
    if any(isinstance(folder, PictureFolder) for _, folder in splits):
        raise HasPictures(f"{path} has pictures: give sound files, or logs of a sensor")
    if len(usable) < len(splits) or len({type(folder) for _, folder in usable}) > 1:
        raise UsageError(
            f"{path} has other files too: its splits do not all hold the same kind of recording. "
            "Give only sound files, or only logs"
        )
    has_pattern = choice.pattern is not None
    listed_files = data_set_files.apply_label_lists(files, paths, labels, has_pattern=has_pattern)
    if listed_files is None:
        files = replace(files, notes=[*files.notes, *(() if labels.rows else labels.notes)])
        used_lists = set()
    files = listed_files or files
    if choice.names_are_classes:
        doubts = find_sensor_doubts(files, choice.pattern, needs_twins=has_pattern)
        files = replace(files, doubts=[path_text(f"{root}: {doubt}") for doubt in doubts])
    else:
        # A model may be meant for each sensor or channel, and its classes may be named like them.
        doubts = find_sensor_doubts(files, choice.pattern, needs_twins=True)
        files = replace(files, notes=[*doubts, *files.notes])
    kind_notes = _describe_other_kinds(files, paths)
    # Where a pattern chooses among the files in each take's folder, other takes may be zipped.
    zipped_takes = [
        name
        for name in (_list_zipped_takes(files, paths) if has_pattern else ())
        if any(paths[name].is_relative_to(split.folder) for split, _ in splits)
    ]
    if zipped_takes:
        advice = "unpack each ZIP file into a folder of its name"
        kind_notes.append(describe_left_out(zipped_takes, advice))
    files = replace(files, notes=[*kind_notes, *files.notes])
    reason = "no list or track gives a class" if listed_files else None
    # Where a list gives the classes, folders are none. Its unused rows are the user's choice.
    classes = {x.path: None if x.label is None or x.rows else str(x.label) for x in files.files}
    classes |= {paths[row.file]: None for row in files.unused}
    classes |= {paths[name]: None for name in files.joined_names}
    left_out = _find_omissions([split for split, _ in splits], paths, classes, choice)
    files = replace(files, left_out=left_out.add(files=len(zipped_takes)), pattern=choice.pattern)
    return data_set_files.name_unused_files(files, paths, used_lists, reason)


def _list_zipped_takes(files: FileList, paths: Mapping[str, Path]) -> list[str]:
    """Return the ZIP files that lie as deep as the folders of the `files`, and are not unpacked."""
    take_folders = {file.path.parent for file in files.files}
    # Beside the top folders of classes or groups, a ZIP file is rather the data set's download.
    has_folder_per_take = len(take_folders) == len(files.files)
    depths = {len(folder.parts) for folder in take_folders}
    return [
        name
        for name, path in paths.items()
        if file_types.ZIP.has_suffix(name)
        and len(path.parts) in depths
        and (has_folder_per_take or path.parent != files.root)
        and path.with_suffix("") not in take_folders
    ]


def _describe_other_kinds(files: FileList, paths: Mapping[str, Path]) -> list[str]:
    """Return a note on recordings that are not read because of their format."""
    if files.is_audio and (other_sounds := [*filter(file_types.OTHER_AUDIO.has_suffix, paths)]):
        return [describe_left_out(other_sounds, "only WAV, FLAC and Ogg are read, so convert them")]
    arrays = [name for name in paths if name.lower().endswith(file_types.ARRAY_SUFFIXES)]
    if arrays and not any(x.name.lower().endswith(file_types.ARRAY_SUFFIXES) for x in files.files):
        pattern = f"--file-pattern '*{Path(arrays[0]).suffix}'"
        return [
            describe_left_out(arrays, f"the other recordings are no arrays; {pattern} reads these")
        ]
    return []


def open_splits(
    path: Path, choice: FolderChoice, notes: list[str], without: frozenset[Path] = frozenset()
) -> list[tuple[Split, AnyFolder]]:
    """Return (split, its files) for each split of the data set at `path`, training first.

    If `path` is a single file, it becomes one unnamed split. The files `without` are no samples.

    Raises:
        UsageError: see `open_split`.
    """
    if path.is_dir():
        splits = sorted(list_splits(path, notes), key=lambda candidate: not candidate.is_training)
        splits = [replace(split, without=without) for split in splits]
        return [(split, open_split(split, "data set", choice, [])) for split in splits]
    if not path.exists():
        raise UsageError(f"there is no file or folder {path}. Check the path")
    only_split = Split("", path.parent)
    if is_sound_file(path):
        return [
            (only_split, Folder.from_files(path.parent, [path], "data set", None, spread=False))
        ]
    return [(only_split, LogFolder(path.parent, [path], None))]
