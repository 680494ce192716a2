"""Summarises a data set as every command reads it, for `tinymlaas inspect`."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quantities import parse, parse_count
from tinymlaas.contract.requests.options import Options, flag
from tinymlaas.contract.results.data_set_summary import DataSetPart, DataSetSummary
from tinymlaas.contract.text import path_text
from tinymlaas.samples import file_types
from tinymlaas.tools.python_interface import python_interface

if TYPE_CHECKING:
    from tinymlaas.samples.readers.training_sets.recording_reader import ReadOptions
    from tinymlaas.samples.readers.training_sets.whole_data_set import DataSet

_DATA_SUFFIXES = file_types.ARRAY_SUFFIXES + file_types.list_suffixes(
    file_types.TABLE, file_types.TEXT, file_types.OTHER_TEXT, file_types.WAV
)
_MODEL_MEMBERS = frozenset(
    (
        "MLmodel",
        "saved_model.pb",
        "saved_model.pbtxt",
        "model.weights.h5",
        "manifest.json",
        "data.pkl",
    )
)
_BESIDE_MODEL = re.compile(
    r"(onnx|model|weights)\.data$|(label|class|readme|licen[cs]e|requirements).*\.txt$",
    re.IGNORECASE,
)
_BOOSTER_TEXT = re.compile(rb"(\xef\xbb\xbf)?\s*(tree\s*\n|booster\[)")  # LightGBM's and XGBoost's


class _Share(NamedTuple):
    """How many readings of one class a recording has, with the recording's split and group."""

    split: str
    label: str
    group: str
    readings: int


def is_data_set(path: Path) -> bool:
    """Return whether `path` holds samples rather than a model, by the names of its files."""
    import zipfile

    try:
        if path.is_dir():
            is_known = not _MODEL_MEMBERS.isdisjoint(each.name for each in path.iterdir())
            return not (is_known or _is_only_a_model(each.name for each in path.rglob("*")))
        if path.suffix.lower() == ".zip":
            with zipfile.ZipFile(path) as archive:
                names = [re.split(r"[/\\]", each)[-1] for each in archive.namelist()]
            return _MODEL_MEMBERS.isdisjoint(names) and not _is_only_a_model(names)
        if path.suffix.lower() == ".txt" and path.is_file():
            with path.open("rb") as file:
                return not _BOOSTER_TEXT.match(file.read(64))
    except (zipfile.BadZipFile, OSError, ValueError, NotImplementedError):
        return False  # reading it as a model says why
    return path.suffix.lower() in _DATA_SUFFIXES


def _is_only_a_model(names: Iterable[str]) -> bool:
    """Return whether the file `names` include a model, and no data files such as pictures."""
    from tinymlaas.frameworks.model_folders import find_kind

    has_model = False
    for name in names:
        if name.lower().endswith(
            (*_DATA_SUFFIXES, *file_types.PICTURE.suffixes)
        ) and not _BESIDE_MODEL.search(name):
            return False
        has_model = has_model or find_kind(name) is not None
    return has_model


def to_read_options(options: Options, axes: int | str | None = None) -> ReadOptions:
    """Return the settings for reading a data set, from a job's `options` and its `axes`.

    Raises:
        UsageError: one is malformed.
    """
    from tinymlaas.samples.readers.training_sets.recording_reader import ReadOptions

    checked = options.checked(flag)
    count = None if axes is None else parse(lambda x: parse_count(x, 1 << 16), axes, "--axes")
    return ReadOptions(
        columns=checked["columns"],
        label_column=checked["label_column"],
        group_column=checked["group_column"],
        file_pattern=checked.file_pattern,
        rate=checked["rate"],
        axes=count or None,
    )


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
) -> DataSetSummary:
    """Read a folder, ZIP file or single file of samples, and return what was found in it.

    `rate` is the rate in hertz to resample to, and `axes` the number of values in a reading. The
    other options are as for `train`.

    Raises:
        UsageError: it cannot be read, or could be read in several ways.
    """
    from tinymlaas.samples.readers.training_sets.given_recordings import name_classes
    from tinymlaas.samples.readers.training_sets.whole_data_set import HasPictures, read_data_set
    from tinymlaas.tools.inputs.class_files import classes_of

    given = Options(
        columns=columns,
        label_column=label_column,
        group_column=group_column,
        file_pattern=file_pattern,
        rate=rate,
    )
    column = None if regression is None else str(regression)
    options = replace(to_read_options(given, axes), table=table, regression=column)
    try:
        found = read_data_set(Path(path), options)
    except HasPictures:
        return _summarise_pictures(Path(path), options)
    if classes is not None:
        found = name_classes(found, classes_of(classes, classes_encoding))
    return _summarise_recordings(found)


def _summarise_recordings(found: DataSet) -> DataSetSummary:
    shares, recordings = list(_iter_shares(found)), found.recordings
    lengths = sorted(len(each.readings) for each in recordings)
    return DataSetSummary(
        kind="audio" if found.is_audio else "sensor",
        files=len({each.file for each in recordings}),
        recordings=len(recordings),
        splits=tuple(dict.fromkeys(each.split for each in recordings if each.split)),
        classes=found.classes,
        groups=found.groups,
        rate=found.rate,
        width=recordings[0].readings.shape[1],
        axes=found.axes,
        lengths=(lengths[0], lengths[len(lengths) // 2], lengths[-1]),
        parts=_sum_shares(shares, found.classes),
        notes=(
            *found.notes,
            *_list_doubts(shares, has_labels=bool(found.classes) or found.has_values),
        ),
    )


def _iter_shares(found: DataSet) -> Iterator[_Share]:
    import numpy as np

    for each in found.recordings:
        if each.labels is None:
            yield _Share(each.split, "", str(each.group), len(each.readings))
            continue
        for label, count in zip(*np.unique(each.labels, return_counts=True), strict=True):
            name = found.classes[label] if label >= 0 else ""
            yield _Share(each.split, name, str(each.group), int(count))


def _summarise_pictures(path: Path, options: ReadOptions) -> DataSetSummary:
    from tinymlaas.samples.readers.folder_samples import PictureFolder
    from tinymlaas.samples.readers.folders.zipped_folders import unpack_if_zipped
    from tinymlaas.samples.readers.training_sets.whole_data_set import open_splits

    notes, shares = list[str](), list[_Share]()
    with unpack_if_zipped(path) as unpacked:
        for split, folder in open_splits(unpacked, options, notes):
            if not isinstance(folder, PictureFolder):
                raise UsageError(f"{path}: has pictures in only some of its splits")
            none = [""] * len(folder.paths)
            labels, groups = (none if x is None else x for x in (folder.labels, folder.groups))
            pairs = zip(labels, groups, strict=True)
            shares += (_Share(split.name, path_text(str(a)), str(b), 0) for a, b in pairs)
            notes += folder.notes
            if folder.annotations:
                notes.append(
                    f"the pictures have {'masks' if folder.annotations.masks else 'boxes'}"
                )
            if others := folder.left_out[1]:
                notes.append(f"left out {others:,} pictures that are neither PNG nor JPEG")
    classes = tuple(sorted({each.label for each in shares} - {""}))
    return DataSetSummary(
        kind="pictures",
        files=len(shares),
        recordings=len(shares),
        splits=tuple(dict.fromkeys(each.split for each in shares if each.split)),
        classes=classes,
        groups=tuple(dict.fromkeys(each.group for each in shares if each.group)),
        parts=_sum_shares(shares, classes),
        notes=tuple(dict.fromkeys(notes)),
    )


def _sum_shares(shares: Iterable[_Share], classes: Sequence[str]) -> tuple[DataSetPart, ...]:
    parts = defaultdict[tuple[str, str], list[_Share]](list)
    for each in shares:
        parts[each.split, each.label].append(each)
    order = {name: at for at, name in enumerate(classes)}
    return tuple(
        DataSetPart(
            split=split,
            label=label,
            recordings=len(own),
            readings=sum(each.readings for each in own),
            groups=len({each.group for each in own} - {""}),
        )
        for (split, label), own in sorted(
            parts.items(), key=lambda x: (order.get(x[0][1], -1), x[0][0])
        )
    )


def _list_doubts(shares: Sequence[_Share], *, has_labels: bool) -> Iterator[str]:
    """Yield warnings if a data set has no labels, or has a person or machine in several splits."""
    if not has_labels:
        yield (
            "no labels were found: name their column with --label-column, or their place in the "
            "files' paths with --file-pattern '{label}_*'"
        )
    pairs = {(each.group, each.split) for each in shares}
    if shared := sorted(
        x for x, count in Counter(group for group, _ in pairs).items() if count > 1
    ):
        more = f" and {len(shared) - 1:,} more are" if shared[1:] else " is"
        yield f"the group {shared[0]}{more} in several splits, so a test on them is too easy"
