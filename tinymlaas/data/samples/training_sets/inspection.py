"""Reads a data set of recordings or pictures only to tell the user what is in it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.results.data_set_summary import DataSetSummary
from tinymlaas.contract.text import path_text
from tinymlaas.data.samples.folders.omissions import refuse_empty_classes
from tinymlaas.data.samples.folders.sample_folders import PictureFolder
from tinymlaas.data.samples.training_sets.copies import remove_copies
from tinymlaas.data.samples.training_sets.file_listing import HasPictures, open_splits
from tinymlaas.data.samples.training_sets.given_recordings import name_classes
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.samples.training_sets.summary import Share, sum_shares, summarise_recordings
from tinymlaas.data.samples.training_sets.whole_data_set import read_data_set
from tinymlaas.data.samples.training_sets.written_index import write_index
from tinymlaas.data.user_files.zipped_folders import unpack_if_zipped


def summarise_data_set(
    path: Path,
    options: ReadOptions,
    classes: Sequence[str] | None,
    save_index: Callable[[bytes], None] | None,
) -> DataSetSummary:
    """Return what is found at `path`; what would only stop a training becomes a note.

    `classes` name numbered labels. `save_index` is given the index of the takes.

    Raises:
        UsageError: it cannot be read, or could be read in several ways.
    """
    try:
        data_set = read_data_set(path, replace(options, are_roles_shown=True))
    except HasPictures:
        if options.index is not None or save_index is not None:
            raise UsageError(
                f"{path} has pictures, and --index is only for recordings. Leave --index out"
            ) from None
        return _summarise_pictures(path, options)
    try:
        data_set = remove_copies(data_set)
    except UsageError as error:  # it stops a training, but the data can still be shown
        data_set = replace(data_set, notes=(*error.reasons, *data_set.notes))
    if save_index is not None:
        save_index(write_index(data_set))
    if classes is not None:
        data_set = name_classes(data_set, classes)
    if empty_classes := data_set.left_out.classes:
        refusal = refuse_empty_classes(empty_classes, set(data_set.classes) - {*empty_classes})
        data_set = replace(data_set, notes=(*refusal.reasons, *data_set.notes))
    return summarise_recordings(data_set)


def _summarise_pictures(path: Path, options: ReadOptions) -> DataSetSummary:
    """Count the pictures of a data set by split (such as train or test), class and group."""
    notes = list[str]()
    shares = list[Share]()
    with unpack_if_zipped(path) as unpacked:
        for split, folder in open_splits(unpacked, options.folder_choice, notes):
            if not isinstance(folder, PictureFolder):
                raise UsageError(
                    f"{path}: has pictures in only some of its splits. Give the folder of one split"
                )
            blanks = [""] * len(folder.paths)
            labels, groups = (blanks if x is None else x for x in (folder.labels, folder.groups))
            pairs = zip(labels, groups, strict=True)
            shares += (
                Share(split.name, path_text(str(label)), str(group), 0) for label, group in pairs
            )
            notes += folder.notes
            if folder.annotations:
                notes.append(
                    f"the pictures have {'masks' if folder.annotations.masks else 'boxes'}"
                )
            if skipped_count := folder.skipped[1]:
                notes.append(f"left out {skipped_count:,} pictures that are neither PNG nor JPEG")
    classes = tuple(sorted({share.label for share in shares} - {""}))
    return DataSetSummary(
        kind="pictures",
        files=len(shares),
        recordings=len(shares),
        splits=tuple(dict.fromkeys(share.split for share in shares if share.split)),
        classes=classes,
        groups=tuple(dict.fromkeys(share.group for share in shares if share.group)),
        parts=sum_shares(shares, classes),
        notes=tuple(dict.fromkeys(notes)),
    )
