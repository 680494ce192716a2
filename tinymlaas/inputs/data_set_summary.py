"""Summarises a data set as every command reads it, for `tinymlaas inspect`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.python_interface import python_interface
from tinymlaas.contract.quantities import parse, parse_count
from tinymlaas.contract.requests.options import Options, flag
from tinymlaas.contract.results.data_set_summary import DataSetSummary
from tinymlaas.contract.text import path_text
from tinymlaas.samples import file_types
from tinymlaas.system import files

if TYPE_CHECKING:
    from tinymlaas.samples.folders.index_files import IndexFile
    from tinymlaas.samples.training_sets.recording_reader import ReadOptions

_DATA_SUFFIXES = file_types.ARRAY_SUFFIXES + file_types.list_suffixes(
    file_types.TABLE, file_types.TEXT, file_types.OTHER_TEXT, file_types.SOUND
)
# These include recordings that must be converted first: reading them as a data set says how.
_SAMPLE_SUFFIXES = _DATA_SUFFIXES + file_types.list_suffixes(
    file_types.PICTURE, file_types.CBOR, file_types.OTHER_AUDIO
)
# The folder of such a file is one model, with all that is in it.
_MODEL_MEMBERS = ("MLmodel", "saved_model.pb", "saved_model.pbtxt", "model.weights.h5")
# Modules and PyTorch's files have these, but so have many projects.
_ARCHIVE_MEMBERS = ("manifest.json", "data.pkl")
# Files that come with a model, and are no samples although they have such a suffix.
_BESIDE_MODEL = re.compile(
    r"(onnx|model|weights)\.data$|(label|class|readme|licen[cs]e|requirements).*\.txt$",
    re.IGNORECASE,
)
_BOOSTER_TEXT = re.compile(rb"(\xef\xbb\xbf)?\s*(tree\s*\n|booster\[)")  # LightGBM's and XGBoost's


def is_data_set(path: Path) -> bool:
    """Return whether `path` holds samples rather than a model, by the names of its files."""
    import zipfile

    try:
        if path.is_dir():
            return _holds_samples([x.relative_to(path).parts for x in path.rglob("*")])
        if path.suffix.lower() == ".zip":
            with zipfile.ZipFile(path) as archive:
                return _holds_samples([tuple(re.split(r"[/\\]", x)) for x in archive.namelist()])
        if path.suffix.lower() == ".txt" and path.is_file():
            with path.open("rb") as file:
                return not _BOOSTER_TEXT.match(file.read(64))
    except (zipfile.BadZipFile, OSError, ValueError, NotImplementedError):
        return False  # reading it as a model says why
    return path.suffix.lower() in _DATA_SUFFIXES


def _holds_samples(paths: Sequence[tuple[str, ...]]) -> bool:
    """Return whether a folder with these `paths`, each in its parts, is not just a model's.

    A project's repository often has both its recordings and the model that was trained on them.
    """
    from tinymlaas.frameworks.model_folders import find_kind

    model_folders = {parts[:-1] for parts in paths if parts[-1] in _MODEL_MEMBERS}
    sample_count = sum(
        parts[-1].lower().endswith(_SAMPLE_SUFFIXES)
        and not _BESIDE_MODEL.search(parts[-1])
        and not any(parts[:depth] in model_folders for depth in range(len(parts)))
        for parts in paths
    )
    if model_folders or any(parts[-1] in _ARCHIVE_MEMBERS for parts in paths):
        return sample_count > 1  # a packed model may bring an example of its input
    return bool(sample_count) or not any(find_kind(parts[-1]) for parts in paths)


def to_read_options(options: Options, axes: int | str | None = None) -> ReadOptions:
    """Return the settings for reading a data set, from a job's `options` and its `axes`.

    Raises:
        UsageError: one is malformed.
    """
    from tinymlaas.samples.training_sets.recording_reader import ReadOptions

    checked = options.checked(flag)
    count = None if axes is None else parse(lambda x: parse_count(x, 1 << 16), axes, "--axes")
    return ReadOptions(
        columns=checked["columns"],
        label_column=checked["label_column"],
        group_column=checked["group_column"],
        file_pattern=checked.file_pattern,
        rate=checked["rate"],
        axes=count or None,
        leaves_out_classes=checked.leave_out_classes,
        averages_channels=checked.average_channels,
    )


def load_index(path: str | PathLike[str] | None) -> IndexFile | None:
    """Return the user's index at `path`, if one is named.

    Raises:
        UsageError: it cannot be read, or is too large.
    """
    from tinymlaas.samples.folders.index_files import MAX_INDEX_BYTES, IndexFile
    from tinymlaas.system.inputs import read_input

    if path is None:
        return None
    if not isinstance(path, str | PathLike):
        raise UsageError("`index` is the path of a CSV file: save your table as one")
    return IndexFile(path_text(Path(path).name), read_input(Path(path), "index", MAX_INDEX_BYTES))


def is_new_index(path: str | PathLike[str]) -> bool:
    """Return whether `inspect` writes the index at `path`. It reads one that has content."""
    try:
        return not Path(path).stat().st_size and Path(path).is_file()
    except OSError:  # writing it says why
        return True


def _save_index(path: Path, content: bytes) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        files.replace(path, content, path.parent, files.ORDINARY_FILE)
    except OSError as error:
        raise UsageError(f"cannot write {path}: {error.strerror or error}") from None


@python_interface
def inspect_data(
    path: str | PathLike[str],
    *,
    columns: Sequence[str | int] | str | None = None,
    label_column: str | int | None = None,
    group_column: str | int | None = None,
    file_pattern: str | None = None,
    rate: float | str | None = None,
    axes: int | None = None,
    table: bool = False,
    regression: str | int | None = None,
    classes: Sequence[str] | str | Path | None = None,
    classes_encoding: str | None = None,
    index: str | PathLike[str] | None = None,
    average_channels: bool = False,
) -> DataSetSummary:
    """Read a folder, ZIP file or single file of samples, and return what was found in it.

    `rate` is the rate in hertz to resample to, and `axes` the number of values in a reading.
    `index` is a CSV file with a row for each take. It is written if it does not exist; otherwise
    the data is read as it says, so no correction is lost. Other options are as for `train`.

    Raises:
        UsageError: it cannot be read, or could be read in several ways.
    """
    from tinymlaas.inputs.class_files import classes_of
    from tinymlaas.samples.folders.omissions import refuse_empty_classes
    from tinymlaas.samples.training_sets.copies import remove_copies
    from tinymlaas.samples.training_sets.file_listing import HasPictures
    from tinymlaas.samples.training_sets.given_recordings import name_classes
    from tinymlaas.samples.training_sets.summary import summarise_recordings
    from tinymlaas.samples.training_sets.whole_data_set import read_data_set
    from tinymlaas.samples.training_sets.written_index import write_index

    job_options = Options(
        columns=columns,
        label_column=label_column,
        group_column=group_column,
        file_pattern=file_pattern,
        rate=rate,
        average_channels=average_channels,
    )
    column = None if regression is None else str(regression)
    options = replace(to_read_options(job_options, axes), table=table, regression=column)
    if isinstance(index, str | PathLike) and is_new_index(index):
        new_index = Path(index)
        options = replace(options, drafts_index=True)
    else:
        new_index = None
        options = replace(options, index=load_index(index))
    try:
        data_set = read_data_set(Path(path), options)
    except HasPictures:
        if index is not None:
            raise UsageError(f"{path} has pictures, and --index is only for recordings") from None
        return _summarise_pictures(Path(path), options)
    try:
        data_set = remove_copies(data_set)
    except UsageError as error:  # it stops a training, but the data can still be shown
        data_set = replace(data_set, notes=(*error.reasons, *data_set.notes))
    if new_index is not None:
        _save_index(new_index, write_index(data_set))
    if classes is not None:
        data_set = name_classes(data_set, classes_of(classes, classes_encoding))
    if empty_classes := data_set.left_out.classes:
        refusal = refuse_empty_classes(empty_classes, set(data_set.classes) - {*empty_classes})
        data_set = replace(data_set, notes=(*refusal.reasons, *data_set.notes))
    return summarise_recordings(data_set)


def _summarise_pictures(path: Path, options: ReadOptions) -> DataSetSummary:
    """Count the pictures of a data set by split (such as train or test), class and group."""
    from tinymlaas.samples.folders.sample_folders import PictureFolder
    from tinymlaas.samples.folders.zipped_folders import unpack_if_zipped
    from tinymlaas.samples.training_sets.file_listing import open_splits
    from tinymlaas.samples.training_sets.summary import Share, sum_shares

    notes = list[str]()
    shares = list[Share]()
    with unpack_if_zipped(path) as unpacked:
        for split, folder in open_splits(unpacked, options.folder_choice, notes):
            if not isinstance(folder, PictureFolder):
                raise UsageError(f"{path}: has pictures in only some of its splits")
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
