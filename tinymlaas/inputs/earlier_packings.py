"""Packs a folder of samples byte for byte as earlier releases did, mistakes included.

A module records only the digest of its samples, so audits and rebuilds need those bytes again.
No new job reads a folder in this way.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from tinymlaas.samples import file_types
from tinymlaas.samples.readers.folder_samples import CALIBRATION_SAMPLES, pack_folder
from tinymlaas.samples.readers.folders.data_sets import (
    Split,
    choose_split,
    describe_left_out,
    is_for_testing,
    name_inside,
    walk,
)
from tinymlaas.samples.readers.folders.file_labels import to_labels
from tinymlaas.samples.readers.folders.index_files import IndexRow
from tinymlaas.samples.readers.folders.label_lists import RECORDING_SUFFIXES, read_label_lists
from tinymlaas.samples.readers.folders.sample_folders import (
    AnyFolder,
    Folder,
    FolderChoice,
    LogFolder,
    list_split_files,
    open_split,
)
from tinymlaas.samples.readers.folders.zipped_folders import unpack_if_zipped
from tinymlaas.samples.user_files.excerpts import UserFile


def pack_as_released(
    path: Path,
    *,
    release: str,
    is_data: bool,
    read_all: bool,
    classes: Sequence[str] | None,
    pattern: str | None,
) -> UserFile:
    """Return what `open_job_path` did in the `release` "0.6" or "0.5", or in an "ungrouped" one.

    Raises:
        UsageError: the folder cannot be read in that way.
    """
    choice = FolderChoice(
        most=None if read_all else CALIBRATION_SAMPLES,
        labelled=is_data,
        spread=True,
        classes=classes,
        pattern=pattern,
        grouped=release != "ungrouped",
        as_in_0_5=release != "0.6",
    )
    with unpack_if_zipped(path) as root:
        notes = list[str]()
        split = choose_split(root, notes, training=not is_data)
        split = replace(split, without=frozenset(walk(root, file_types.NPZ.suffixes)))
        if rows := _find_listed_files(root, split, choice):
            return pack_folder(_open_listed_files(root, split, choice, rows, notes))
        return pack_folder(open_split(split, "data", choice, notes))


def _find_listed_files(root: Path, split: Split, choice: FolderChoice) -> dict[Path, IndexRow]:
    """Return the test files to which a list gave one class each, unless their folders did."""
    if not choice.takes_lists or next(walk(root, file_types.PICTURE.suffixes), None):
        return {}
    paths = {
        name_inside(root, x): x for x in walk(root, RECORDING_SUFFIXES) if x not in split.without
    }
    lists = read_label_lists(root, [*paths.values()], with_tracks=False)
    rows = {
        paths[name]: row
        for name, (row, *further_rows) in lists.rows.items()
        if row.label
        and row.is_used
        and not further_rows
        and paths[name].is_relative_to(split.folder)
    }
    classes = {*(choice.classes or ()), *(row.label for row in rows.values())}
    if len(rows) < len(lists.rows) / 2 and not split.name:
        return {}
    if all(classes.intersection(file.relative_to(root).parts[:-1]) for file in rows):
        return {}
    return {file: row for file, row in rows.items() if is_for_testing(row.split or "")} or rows


def _open_listed_files(
    root: Path, split: Split, choice: FolderChoice, rows: dict[Path, IndexRow], notes: list[str]
) -> AnyFolder:
    source = next(iter(rows.values())).source
    notes.append(f"the classes are those in {source}")
    names = (name_inside(root, file) for file in list_split_files(split)[1] if file not in rows)
    if unlisted := [name for name in names if name != source]:
        notes.append(describe_left_out(unlisted, "no single class in that list, or another split"))
    folder = open_split(
        replace(split, only=frozenset(rows)), "data", replace(choice, labelled=False), notes
    )
    if not isinstance(folder, Folder | LogFolder):
        return folder
    file_rows = [rows[file] for file in folder.paths]
    if all(row.group for row in file_rows):
        folder = replace(folder, groups=np.array([row.group for row in file_rows]))
    return replace(folder, labels=to_labels([row.label or "" for row in file_rows]))
