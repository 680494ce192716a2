"""Packs a folder's logs into arrays, unparsed, and unpacks them in the sandbox."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
from pydantic import ConfigDict, TypeAdapter

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import path_text
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.file_labels import to_labels
from tinymlaas.data.samples.folders.index_files import IndexRow
from tinymlaas.data.samples.folders.log_reading import read_log_bytes
from tinymlaas.data.samples.folders.sample_folders import MAX_LOGS, LogFolder
from tinymlaas.data.samples.formats.edge_impulse import Period
from tinymlaas.data.samples.formats.file_formats import MAX_OUT_BYTES, Arrays
from tinymlaas.data.samples.naming import GROUPS, LABELS, LOGS
from tinymlaas.data.samples.training_sets.data_set_files import DataFile, FileList
from tinymlaas.models.arrays import Array

SIZES = "log_sizes"
NAMES = "log_names"
"""The arrays with the bytes and the name of each file in `LOGS`."""
# In place of `NAMES` if rows cut the logs, so that a worker that would ignore the rows refuses.
_NAMES_OF_CUT_LOGS = "cut_log_names"
# Marks that all bits of `LOGS` are flipped: the members of .npz logs would count as the pack's own.
_INVERTED = "logs_are_inverted"
_ROWS = "log_rows"  # `LogFolder.is_exact` and `LogFolder.rows`, as JSON
# The arrays that `pack_periods` writes. A period is a labelled part of a log.
_PERIODS = "log_periods"
_PERIOD_LABELS = "log_period_labels"
_PATTERN = "log_pattern"  # `FileList.pattern`, as UTF-8
_MAX_PATTERN_BYTES = 1 << 10
_MAX_NAME_BYTES = 1 << 28


def pack_logs(folder: LogFolder, pattern: str | None = None) -> dict[str, Any]:
    """Return the arrays with the bytes, the names and the rows of a folder's logs.

    The `pattern` that joins their sensors only serves advice. A job's samples leave it out, since
    stored digests are of their bytes.

    Raises:
        UsageError: a file cannot be read, or they are too large together.
    """
    content = bytearray()
    sizes = []
    for file in folder.paths:
        data = read_log_bytes(file, folder.sensor_files.get(file, ()))
        content += data
        sizes.append(len(data))
        if len(content) > MAX_OUT_BYTES:
            raise UsageError(
                f"{folder.path}: its logs take more than {MAX_OUT_BYTES >> 20} MiB: give fewer"
            )
    names = [path_text(file.relative_to(folder.path).as_posix()) for file in folder.paths]
    are_cut = any(row.has_limits for rows in folder.rows for row in rows)
    arrays = {LOGS: np.frombuffer(content, np.uint8), SIZES: sizes}
    arrays[_NAMES_OF_CUT_LOGS if are_cut else NAMES] = names
    if any(map(file_types.NPZ.has_suffix, names)):
        arrays |= {LOGS: ~np.frombuffer(content, np.uint8), _INVERTED: True}
    if pattern and folder.sensor_files:
        arrays[_PATTERN] = np.frombuffer(pattern.encode(errors="replace"), np.uint8)
    if any(folder.rows):
        arrays[_ROWS] = np.frombuffer(json.dumps((folder.is_exact, folder.rows)).encode(), np.uint8)
    return arrays


def unpack_logs(packed: Arrays, name: str) -> FileList:
    """Return the logs in the `packed` folder `name`; raise UsageError for malformed arrays."""
    format_error = UsageError(
        f"{name}: the packed folder is damaged: '{LOGS}' must be the bytes of files, with "
        f"'{SIZES}' and '{NAMES}' for each. Give the original folder instead"
    )
    names_array = NAMES if NAMES in packed.names else _NAMES_OF_CUT_LOGS
    kinds = {LOGS: "u", SIZES: "i", names_array: "U"}  # bytes, integers and strings
    heads = {key: packed.head(key) for key in (*kinds, LABELS, GROUPS) if key in packed.names}
    for key, kind in kinds.items():
        if key not in heads or heads[key].dtype.kind != kind or len(heads[key].shape) != 1:
            raise format_error
    # All arrays but the bytes have one entry for each file.
    (file_count,) = heads[SIZES].shape
    if any(head.shape != (file_count,) for key, head in heads.items() if key != LOGS):
        raise format_error
    if file_count > MAX_LOGS or max(head.bytes for head in heads.values()) > _MAX_NAME_BYTES:
        raise format_error
    content, sizes, names = (np.asarray(packed.get(key)) for key in kinds)
    if not sizes.size or sizes.min() < 0 or sizes.sum() != content.nbytes:
        raise format_error
    content = ~content if _INVERTED in packed.names else content
    labels, groups = map(packed.get, (LABELS, GROUPS))
    periods = _read_periods(packed, len(names), name)
    is_exact, rows = _read_rows(packed, len(names), name)
    files = [
        DataFile(
            Path(names[index]),
            f"{name}/{names[index]}",
            label=None if labels is None else labels[index],
            group=None if groups is None else groups[index],
            periods=periods[index],
            rows=rows[index],
            content=content[start:end],
        )
        for index, (start, end) in enumerate(pairwise([0, *sizes.cumsum()]))
    ]
    pattern = None
    if _PATTERN in packed.names and packed.head(_PATTERN).bytes <= _MAX_PATTERN_BYTES:
        pattern = np.asarray(packed.get(_PATTERN)).tobytes().decode(errors="replace")
    return FileList(Path(), files, is_audio=False, is_exact=is_exact, pattern=pattern)


def _read_rows(packed: Arrays, count: int, name: str) -> tuple[bool, list[list[IndexRow]]]:
    if _ROWS not in packed.names:
        return False, [[]] * count
    form = TypeAdapter(tuple[bool, list[list[IndexRow]]], config=ConfigDict(allow_inf_nan=False))
    with suppress(ValueError):
        if packed.head(_ROWS).bytes <= _MAX_NAME_BYTES:
            is_exact, rows = form.validate_json(np.asarray(packed.get(_ROWS)).tobytes())
            if len(rows) == count:
                return is_exact, rows
    raise UsageError(
        f"{name}: the packed folder is damaged: '{_ROWS}' must have the rows of each log. Give "
        "the original folder instead"
    )


def pack_periods(periods: Sequence[Sequence[Period]]) -> dict[str, Array]:
    """Pack the labelled periods of all logs into two arrays: their ends and their labels.

    An end of 2.5 means halfway through the log with index 2.
    """
    numbered = [(number, period) for number, log in enumerate(periods) for period in log]
    ends = np.array([number + period.end for number, period in numbered])
    labels = to_labels([period.label for _, period in numbered])
    return {_PERIODS: ends, _PERIOD_LABELS: labels} if periods else {}


def _read_periods(packed: Arrays, count: int, name: str) -> list[list[Period]]:
    """Return the periods of `count` logs; raise UsageError unless `pack_periods` wrote them."""
    if _PERIODS not in packed.names or _PERIOD_LABELS not in packed.names:
        return [[]] * count
    ends_head = packed.head(_PERIODS)
    labels_head = packed.head(_PERIOD_LABELS)
    is_flat = len(ends_head.shape) == 1 and ends_head.shape == labels_head.shape
    is_small = max(ends_head.bytes, labels_head.bytes) <= _MAX_NAME_BYTES
    if not (ends_head.dtype.kind == "f" and is_flat and is_small):
        raise UsageError(
            f"{name}: the packed folder is damaged: '{_PERIODS}' must have an end for each of "
            f"'{_PERIOD_LABELS}'. Give the original folder instead"
        )
    ends = np.asarray(packed.get(_PERIODS))
    labels = np.asarray(packed.get(_PERIOD_LABELS))
    # The periods of log `number` are those with ends in (number, number + 1].
    edges = np.searchsorted(ends, np.arange(count + 1), "right")
    # A period begins where the previous one ends, so the readers need no start.
    return [
        [Period(0, ends[index] - number, str(labels[index])) for index in range(first, end)]
        for number, (first, end) in enumerate(pairwise(edges))
    ]
