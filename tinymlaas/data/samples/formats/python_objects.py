"""Turns samples that a Python program has in memory into a file, which is then read as any other.

A DataFrame becomes a CSV table, so that its headings mean what they mean in a file. No library of
data frames or tensors is imported: their objects are recognised by their methods.

The truth is the correct answer for each sample: its class, or a regression's targets.
"""

from __future__ import annotations

import csv
import io
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.tensors import name_by_position
from tinymlaas.data.samples import naming
from tinymlaas.data.samples.array_layout import batch_slices
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.column_roles import check_known_positions, find_known_order
from tinymlaas.data.samples.tables.number_notation import is_number
from tinymlaas.data.samples.tables.table_text import MAX_TEXT_BYTES
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Array
from tinymlaas.models.stratified_rows import stratified_rows

# Arrays of up to this many bytes in all are never subsampled.
_PACKED_WHOLE = 1 << 20
_TRUTH = "y"  # unlike 'labels', it may also hold a regression's targets
_MISSING = ("None", "nan", "<NA>", "NaT")
_CELL_WEIGHT = 32  # a cell as text takes the memory of so many numbers

Column = tuple[str, Array]


class GroupedSamples(tuple[Any, Any]):
    """The pair ``(x, y)``, in which `y` may be None, with the group of each sample."""

    groups: Array


def count_samples(source: Any) -> int | None:
    """Return how many samples `pack_samples` would find in `source`; None for a file."""
    samples, truth = split_pair(source)
    if _is_one_array_per_input(samples, truth):
        samples = samples[0]
    if isinstance(samples, Mapping):
        samples = next(iter(samples.values()), None)
    if isinstance(samples, str | bytes | bytearray | memoryview):
        return None
    shape = getattr(samples, "shape", None) or (hasattr(samples, "__len__") and [len(samples)])
    return int(shape[0]) if shape else None


def add_groups(source: Any, groups: Array) -> GroupedSamples:
    """Return the samples `source` with their `groups`, for `pack_samples`."""
    grouped = GroupedSamples(split_pair(source))
    grouped.groups = groups
    return grouped


def split_pair(source: Any) -> tuple[Any, Any]:
    """Return the samples and their truth, which is None unless `source` is ``(x, y)``."""
    is_pair = isinstance(source, tuple) and len(source) == 2 and not np.isscalar(source[0])
    return (source[0], source[1]) if is_pair else (source, None)


def pack_samples(
    source: Any,
    name: str,
    rows: int | None = None,
    *,
    model_headings: Sequence[str] = (),
    suffix: bool = False,
) -> UserFile:
    """Return a file with the samples `source`; messages call it `name`, as the user has no file.

    They are a file's bytes, an array, arrays by name, a DataFrame, or a pair ``(x, y)`` of samples
    and their truth. See `encode_npz` for `rows`; a DataFrame keeps all, as it may be a recording.
    One that is packed as an array loses its headings, so it is put in the order of `model_headings`
    first. With `suffix`, the name ends in that of the format.

    Raises:
        UsageError: they are none of these, or `x` and `y` differ in length.
    """
    if isinstance(source, bytes | bytearray | memoryview):
        return UserFile.of(bytes(source), f"{name}.npz")
    samples, truth = split_pair(source)
    groups = source.groups if isinstance(source, GroupedSamples) else None
    if truth is not None:
        truth = to_array(truth, _TRUTH)
        if _is_one_array_per_input(samples, truth):
            samples = name_inputs(samples, len(samples))
        _check_lengths(samples, truth)
    # A DataFrame with headings, and rows with text, become CSV. All else becomes an .npz file.
    if _is_table(samples, truth):
        return UserFile.of(_encode_table(samples, truth, groups), name + ".csv" * suffix)
    if (cells := to_text_rows(samples)) is not None:
        text = _encode_text_rows(np.atleast_2d(cells), truth, groups)
        return UserFile.of(text, name + ".csv" * suffix)
    if model_headings and (names := list_headings(samples)):
        order = find_known_order(names, model_headings)
        check_known_positions([names[column] for column in order], model_headings, name)
        samples = to_array(samples, name)[:, order]
    arrays = dict(samples) if isinstance(samples, Mapping) else {naming.ANONYMOUS: samples}
    if truth is not None:
        arrays[_name_truth(list(map(str, arrays)))] = truth
    if groups is not None:
        arrays[naming.GROUPS] = groups
    return UserFile.of(encode_npz(arrays, rows), name + ".npz" * suffix)


def name_inputs(samples: Any, count: int) -> Any:
    """Return a list with an array for each of `count` inputs, as Keras takes it, as arrays by name.

    Any other `samples` are returned as they are.
    """
    if count < 2 or not _is_array_list(samples) or len(samples) != count:
        return samples
    return {name_by_position(position): array for position, array in enumerate(samples)}


def _is_one_array_per_input(samples: Any, truth: Any) -> bool:
    """Return whether `samples` lists an array for each model input, and not one for each sample.

    The length of `truth` decides: it must equal that of the arrays, and not that of the list.
    """
    if truth is None or not _is_array_list(samples):
        return False
    length = to_array(truth, _TRUTH).shape[:1]
    return length != (len(samples),) and length == tuple(samples[0].shape[:1])


def _is_array_list(source: Any) -> bool:
    """Return whether `source` is a list or tuple of arrays that are equally long."""
    if not isinstance(source, list | tuple):
        return False
    lengths = {tuple(getattr(array, "shape", ()))[:1] for array in source}
    return len(lengths) == 1 and () not in lengths


def take_first_sample(source: Any) -> dict[str, Array]:
    """Return the inputs of the first of the samples `source` by name, each as a batch of one.

    It is empty unless they are arrays or a DataFrame.
    """
    samples = source[0] if isinstance(source, tuple) and len(source) == 2 else source
    with suppress(Exception):  # the job says what is wrong with them
        if names := _list_text_headings(samples):
            samples = samples[[*filter(is_reading, names)]].to_numpy()
        arrays = samples if isinstance(samples, Mapping) else {naming.ANONYMOUS: samples}
        inputs = [name for name in arrays if not naming.is_label(str(name))] or arrays
        inputs = [name for name in inputs if name != naming.GROUPS] or inputs
        first = {str(name): to_array(arrays[name][:1], str(name)) for name in inputs}
        return {name: np.array(x) for name, x in first.items() if x.size and x.dtype.kind in "biuf"}
    return {}


def encode_npz(arrays: Any, rows: int | None = None) -> bytes:
    """Return an ``.npz`` file of an array of samples, or of arrays by name; always the same bytes.

    Of large arrays only so many `rows` are kept, from all over them and from every class.

    Raises:
        UsageError: one of them is no array of numbers.
    """
    named_arrays = arrays if isinstance(arrays, Mapping) else {naming.ANONYMOUS: arrays}
    converted: dict[str, Any] = {
        str(name): to_array(array, str(name)) for name, array in named_arrays.items()
    }
    if rows is not None and sum(array.nbytes for array in converted.values()) > _PACKED_WHOLE:
        # The largest array is taken for the samples. Arrays of another length are kept whole.
        count = len(np.atleast_1d(max(converted.values(), key=lambda array: array.size)))
        labels = naming.assign_roles(tuple(converted), (), lambda _: True, "samples").labels
        kept_rows = stratified_rows(count, rows, None if labels is None else converted[labels])
        converted = {
            name: x[kept_rows] if x.shape[:1] == (count,) else x for name, x in converted.items()
        }
    file = io.BytesIO()
    np.savez(file, **converted)
    return file.getvalue()


def to_array(source: Any, name: str) -> Array:
    """Return a list, tensor, sparse matrix or the like as an array of numbers or of words.

    Raises:
        UsageError: it holds anything else, or its rows differ in length.
    """
    try:
        if hasattr(source, "detach"):  # PyTorch
            source = source.detach().cpu()
        array = np.asarray(source.toarray() if hasattr(source, "toarray") else source)
    except (ValueError, TypeError, RuntimeError):
        raise UsageError(
            f"samples: '{name}' cannot be made one array. Give samples of one shape, the pair (x, "
            "y), or a dictionary with an array for each input"
        ) from None
    if array.dtype.kind == "O" and array.ndim:
        if all(isinstance(cell, str) for cell in array.flat):
            return array.astype(str)  # as pandas and scikit-learn keep the names of classes
        if all(isinstance(cell, int | float | np.number | np.bool_) for cell in array.flat):
            return array.astype(np.float64)  # a DataFrame with columns of several types
    if array.dtype.kind not in "biufUS":
        raise UsageError(
            f"samples: '{name}' is not an array of numbers but {array.dtype}. Convert it to numbers"
        )
    return array


def has_headings(source: Any) -> bool:
    """Return whether `source` is a DataFrame that is to be read by the names of its columns."""
    if not (names := _list_text_headings(source)):
        return False
    # These types mark quantised values and a sensor's raw counts, and text would lose them.
    has_raw_type = {str(kind).lower() for kind in source.dtypes} in ({"int8"}, {"int16"})
    return not (has_raw_type and all(is_reading(name) for name in names))


def list_headings(source: Any) -> tuple[str, ...]:
    """Return a DataFrame's headings as `pack_samples` writes them; none if no column has a name."""
    frame = source[0] if isinstance(source, tuple) and len(source) == 2 else source
    return tuple(map(_to_heading, frame.columns)) if _list_text_headings(frame) else ()


def list_lost_headings(source: Any) -> tuple[str, ...]:
    """Return the headings of a DataFrame that `pack_samples` packs as an array, without them."""
    samples, truth = source if isinstance(source, tuple) and len(source) == 2 else (source, None)
    if not (names := list_headings(samples)):
        return ()
    return () if _is_table(samples, None if truth is None else to_array(truth, _TRUTH)) else names


def to_text_rows(samples: Any) -> Array | None:
    """Return one or more rows as an array of objects, if some of their values are text."""
    if not isinstance(samples, list | tuple | np.ndarray) and not hasattr(samples, "iloc"):
        return None
    try:
        kind = np.asarray(
            samples[:1] if isinstance(samples, list) and not np.isscalar(samples[0]) else samples
        ).dtype.kind
        cells = np.asarray(samples, object) if kind in "OU" else None
    except (ValueError, TypeError, RuntimeError, IndexError):
        return None
    is_text = cells is not None and any(isinstance(cell, str) for cell in cells.flat)
    return cells if cells is not None and is_text and cells.ndim in (1, 2) else None


def _is_table(samples: Any, truth: Array | None) -> bool:
    """Return whether a DataFrame is packed as CSV: it has text, or at most one column of truth."""
    if not has_headings(samples):
        return False
    return truth is None or truth.size == len(truth) or to_text_rows(samples) is not None


def _list_text_headings(source: Any) -> list[str]:
    is_frame = hasattr(type(source), "columns") and hasattr(source, "dtypes")
    return [name for name in source.columns if isinstance(name, str)] if is_frame else []


def is_reading(heading: str) -> bool:
    """Return whether a column with this heading holds neither labels nor times."""
    # A column y may be a sensor's axis.
    return heading.casefold() == _TRUTH or not (
        naming.is_label(heading) or headings.is_time(heading)
    )


def _check_lengths(samples: Any, truth: Array) -> None:
    first = next(iter(samples.values()), ()) if isinstance(samples, Mapping) else samples
    shape = first.shape if hasattr(first, "shape") else to_array(first, naming.ANONYMOUS).shape
    if not truth.ndim or tuple(shape[:1]) != truth.shape[:1]:
        raise UsageError(
            f"samples: in (x, y), x has the shape {tuple(shape)} and y {truth.shape}. Give a row "
            "of y for each sample. Several inputs go into a dictionary, by their names"
        )


def _name_truth(used_names: list[str]) -> str:
    """Return a name for the truth that none of the `used_names` competes with."""
    return naming.LABELS if any(map(naming.is_label, used_names)) else _TRUTH


def _encode_table(frame: Any, truth: Array | None, groups: Array | None) -> bytes:
    """Return a DataFrame as CSV, with the `truth` as its last column."""
    pairs = frame.items() if hasattr(frame, "items") else ((n, frame[n]) for n in frame.columns)
    columns = [(_to_heading(name), np.asarray(values)) for name, values in pairs]
    names = [name for name, _ in columns]
    if not any(map(headings.is_time, names)):
        columns = _time_index(frame) + columns
    return _encode_columns(columns + _to_group_column(groups), truth, names)


def _to_group_column(groups: Array | None) -> list[Column]:
    return [] if groups is None else [(naming.GROUPS, groups)]


def _encode_text_rows(cells: Array, truth: Array | None, groups: Array | None) -> bytes:
    """Return rows without headings as CSV; only `truth` and `groups` make these necessary."""
    columns = [(f"column {number}", values) for number, values in enumerate(cells.T, 1)]
    text = _encode_columns(columns + _to_group_column(groups), truth, [])
    return text.partition(b"\n")[2] if truth is None and groups is None else text


def _encode_columns(columns: list[Column], truth: Array | None, names: list[str]) -> bytes:
    """Return `columns` and then `truth` as CSV. The truth's heading avoids the frame's `names`."""
    if truth is not None and truth.size > len(truth):
        targets = truth.reshape(len(truth), -1).T
        columns += [(f"target_{number}", values) for number, values in enumerate(targets, 1)]
    elif truth is not None:
        # Beside x or z a column y is an axis, and words in it are never a regression's targets.
        may_be_called_y = truth.dtype.kind in "biuf" and not {"x", "z"} & set(
            map(str.casefold, names)
        )
        columns.append(
            (_name_truth(names) if may_be_called_y else naming.LABELS, truth.reshape(-1))
        )
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(name for name, _ in columns)
    for part in batch_slices(len(columns[0][1]), _CELL_WEIGHT * len(columns)):
        writer.writerows(zip(*(_to_cells(values[part]) for _, values in columns), strict=True))
        if text.tell() > MAX_TEXT_BYTES:
            raise UsageError(
                f"samples: as a table the DataFrame takes more than {MAX_TEXT_BYTES >> 20} MiB: "
                "give fewer rows, or arrays, as in (x.to_numpy(), y)"
            )
    return text.getvalue().encode(errors="replace")


def _to_heading(name: object) -> str:
    """Return a column's name as a heading, which must not look like a row of numbers."""
    heading = " ".join(str(name).split())
    return f"column {heading}" if is_number(heading) else heading


def _time_index(frame: Any) -> list[Column]:
    """Return pandas's index as a column if it has time stamps. Any other index is not data."""
    index = getattr(frame, "index", None)
    kind = getattr(getattr(index, "dtype", None), "kind", "")
    # NumPy's kind "M" is dates, and "m" is durations.
    if kind in ("M", "m"):
        return [("time (s)" if kind == "m" else "time", np.asarray(index))]
    name = getattr(index, "name", None)
    return [(name, np.asarray(index))] if isinstance(name, str) and headings.is_time(name) else []


def _to_cells(values: Array) -> list[str]:
    """Return a column as text: durations (NumPy's kind "m") in seconds, missing values as ""."""
    if values.dtype.kind == "m":
        values = values / np.timedelta64(1, "s")
    if values.dtype.kind in "biuf":
        return list(map(repr, values.tolist()))
    cells = (" ".join(cell.splitlines()) for cell in values.astype(str).tolist())
    if values.dtype.kind in "US":
        return list(cells)
    # "None" may also be the name of a class.
    return [
        "" if cell in _MISSING and not isinstance(value, str) else cell
        for cell, value in zip(cells, values, strict=True)
    ]


def attach_groups(options: Options) -> Options:
    """Move the option `groups` into `data` or `calibration`, whichever has as many samples.

    Raises:
        UsageError: it is not one value per sample, or fits neither, or fits two different sets.
    """
    groups = to_array(options.groups, "groups")
    if not groups.ndim or groups.size != len(groups):
        raise UsageError(
            "`groups` must have one number or name for each sample; a table's column is named "
            "with --group-column"
        )
    sample_sets = {name: options[name] for name in ("calibration", "data")}
    fitting = {name: x for name, x in sample_sets.items() if count_samples(x) == len(groups)}
    example = 'as in data={"x": x, "labels": y, "groups": groups}'
    if not fitting:
        raise UsageError(
            f"`groups` has {len(groups):,} values, and neither `data` nor `calibration` has as "
            f"many samples in memory. Give each its own, {example}, or save them in its file"
        )
    # Of a pair (x, y), only x tells whether both options have the same samples.
    if len({id(x[0] if isinstance(x, tuple) else x) for x in fitting.values()}) > 1:
        raise UsageError(
            "`groups` fits both `data` and `calibration`, so it is unclear whose samples it "
            f"describes: give each its own, {example}"
        )
    grouped: dict[str, Any] = {name: add_groups(x, groups.ravel()) for name, x in fitting.items()}
    return replace(options, groups=None, **grouped)
