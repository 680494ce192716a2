"""Numbers and finds the groups of samples: the person, machine or recording that each is from.

Samples of one group are alike, so they are not independent evidence, and no split may divide them.
"""

from __future__ import annotations

import re
import unicodedata
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.text import fold_name
from tinymlaas.models.arrays import Array

# A letter that stands alone in a name, as in "gesture_A".
_SINGLE_LETTER = re.compile(r"(?<![^\W\d_])[^\W\d_](?![^\W_])")


class Groups(NamedTuple):
    """Each sample's person, machine or recording, as `numbers` that are indices into `names`."""

    numbers: Array
    names: tuple[str, ...]


def is_constant(values: Array | None) -> bool:
    """Return whether `values` is None, or a single value that NumPy has broadcast to all rows."""
    return values is None or not values.strides[0]


def to_names(values: Array) -> Array:
    """Return labels or groups as text; a whole number has no decimals, whatever its type."""
    distinct, indices = np.unique(values.reshape(-1), return_inverse=True)
    if distinct.dtype.kind == "S":
        return np.asarray(np.char.decode(distinct, "utf-8", "replace")[indices])
    texts = [f"{kind:.15g}" if isinstance(kind, float) else str(kind) for kind in distinct.tolist()]
    return np.asarray(np.array(texts, str)[indices])


def find_respellings(names: Iterable[str]) -> dict[str, str]:
    """Map each name that differs from an earlier one only in Unicode form or case to that one."""
    firsts = dict[str, str]()
    spellings = dict[str, str]()
    for name in dict.fromkeys(names):
        composed = unicodedata.normalize("NFC", name)
        # The case of a single letter may be what tells two gestures apart.
        key = composed if _SINGLE_LETTER.search(composed) else fold_name(name)
        spellings[name] = firsts.setdefault(key, name)
    return {name: first for name, first in spellings.items() if name != first}


def number_groups(values: Array) -> Groups:
    """Encode each sample's group id as an index into the sorted distinct ids.

    For example, ["bo", "anna", "bo"] gives the numbers [1, 0, 1] and the names ("anna", "bo").
    """
    distinct, numbers = np.unique(values.reshape(-1), return_inverse=True)
    names = to_names(distinct).tolist()
    if distinct.dtype.kind == "U" and (spellings := find_respellings(names)):
        return number_groups(np.array([spellings.get(name, name) for name in names])[numbers])
    return Groups(numbers.astype(np.int64), tuple(names))


def find_stretches(groups: Array | None, count: int) -> list[tuple[int, int]]:
    """Split `count` rows wherever `groups` changes; return each part's start and end."""
    changes = [] if groups is None else (np.flatnonzero(groups[1:] != groups[:-1]) + 1).tolist()
    return list(pairwise([0, *changes, count]))


def number_recordings(groups: Array | None, takes: Array | None) -> Array | None:
    """Return a recording id for each row, from its group (such as a person) and its repetition."""
    if groups is None or takes is None:
        return takes if groups is None else groups
    return np.asarray(number_groups(groups).numbers * (takes.max() + 1) + takes)


def find_window_starts(groups: Array | None, takes: Array | None, count: int, length: int) -> Array:
    """Return the first row of each window of `length` rows; the windows do not overlap.

    No window spans two `groups` (people or machines) or two `takes` (repetitions of a gesture). If
    every take is shorter than a window, takes are ignored.
    """
    stretches = find_stretches(number_recordings(groups, takes), count)
    if all(end - first < length for first, end in stretches):
        stretches = find_stretches(groups, count)
    return np.concatenate([np.arange(first, end - length + 1, length) for first, end in stretches])


def are_logger_buffers(logs: Sequence[Sequence[int]], length: int) -> bool:
    """Return whether parts of logs, given by their sizes, are a logger's buffers and not takes.

    Buffers have one size, below the window's `length`; a log's outer ones may be cut off.
    """
    sizes = [size for log in logs for size in log]
    full = max(sizes, default=0)
    inner = {size for log in logs for size in log[1:-1]}
    return inner == {full} and full < length and sizes.count(full) > 1


def list_padded_windows(
    takes: list[tuple[int, int]], length: int, min_share: float
) -> Array | None:
    """Return the rows of each window of the `takes`; None if no take needs padding.

    A short take repeats its last row, or is left out if it has less than `min_share` of a window.
    """
    takes = [(first, end) for first, end in takes if end - first >= max(min_share * length, 1)]
    if all(end - first >= length for first, end in takes):
        return None
    windows = [
        np.minimum(start + np.arange(length), end - 1)
        for first, end in takes
        for start in range(first, max(end - length, first) + 1, length)
    ]
    return np.array(windows)


def list_rows_by_group(groups: Array) -> list[Array]:
    """Return the rows of each group, in the order in which the groups first occur."""
    _, firsts, numbers = np.unique(groups, return_index=True, return_inverse=True)
    rows = np.split(np.argsort(numbers, kind="stable"), np.bincount(numbers).cumsum()[:-1])
    return [rows[group] for group in np.argsort(firsts)]


def choose_file_groups(files: Sequence[str], labels: Sequence[Collection[str]]) -> list[str]:
    """Return for each file the name of its group, which stands for a person or machine.

    That is normally the file's own path. It is the top folder, such as ``anna`` for
    ``anna/walk.csv``, if most folders hold several classes. `labels` has each file's classes.
    """
    folders = [file.partition("/")[0] if "/" in file else "" for file in files]
    classes = defaultdict[str, set[str]](set)
    for folder, file_classes in zip(folders, labels, strict=True):
        classes[folder].update(file_classes)
    mixed_folder_count = sum(len(folder_classes) > 1 for folder_classes in classes.values())
    return folders if all(folders) and 2 * mixed_folder_count > len(classes) > 1 else list(files)
