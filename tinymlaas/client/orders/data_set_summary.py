"""Summarises a data set as every command reads it, for `tinymlaas inspect`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.python_interface import python_interface
from tinymlaas.contract.quantities import parse, parse_count
from tinymlaas.contract.requests.options import Options, flag
from tinymlaas.contract.results.data_set_summary import DataSetSummary
from tinymlaas.system import files

if TYPE_CHECKING:
    from tinymlaas.data.samples import IndexFile, ReadOptions


def to_read_options(options: Options, axes: int | str | None = None) -> ReadOptions:
    """Return the settings for reading a data set, from a job's `options` and its `axes`.

    Raises:
        UsageError: one is malformed.
    """
    from tinymlaas.data.samples import ReadOptions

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
    from tinymlaas.data.samples import IndexFile

    if path is None:
        return None
    if not isinstance(path, str | PathLike):
        raise UsageError("`index` is the path of a CSV file: save your table as one")
    return IndexFile.read(Path(path))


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
        raise UsageError(
            f"cannot write {path}: {error.strerror or error}. Check the folder's permissions and "
            "free space, or choose another path"
        ) from None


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
    from tinymlaas.client.orders.class_files import classes_of
    from tinymlaas.data.samples import summarise_data_set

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
    class_names = None if classes is None else classes_of(classes, classes_encoding)
    save_index = None if new_index is None else partial(_save_index, new_index)
    return summarise_data_set(Path(path), options, class_names, save_index)
