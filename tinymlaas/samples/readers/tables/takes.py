"""Finds the takes in a log: repetitions of a gesture, between which the logger has paused.

TensorFlow's magic wand prints ``-,-,-`` before each take, and Arduino's IMU_Capture prints an empty
line after each. People leave empty lines by accident too, so those count only if they are regular.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.samples.readers.tables.table_dialect import EMPTY

_MIN_READINGS = 8  # of a take; some programs write an empty line after every row
_MIN_EQUAL_TAKES = 3
_MIN_SIMILAR_TAKES = 5
_SIMILAR_FACTOR = 1.5  # between a take's length and the median
_SIMILAR_SHARE = 0.8  # of the takes


def remove_take_marks(lines: list[str]) -> list[int]:
    """Blank the separator lines such as ``-,-,-`` in place; return their numbers, from 1."""
    dashed = (at for at, line in enumerate(lines) if line.rstrip(EMPTY).endswith("-"))
    marks = [at for at in dashed if _is_mark(lines[at])]
    for at in marks:
        lines[at] = ""
    return [at + 1 for at in marks]


def _is_mark(line: str) -> bool:
    cells = re.split(f"[{EMPTY}]+", line.strip(EMPTY))
    return len(cells) > 1 and set(cells) == {"-"}


def number_takes(lines: Sequence[str], row_lines: Array, marks: Sequence[int]) -> Array | None:
    """Return which repetition of a gesture each row belongs to; None if the log has only one.

    `row_lines` are the line numbers of the rows, and `marks` those of separators such as ``-,-,-``.
    """
    if marks:
        takes = np.searchsorted(marks, row_lines)
    else:
        gaps = (np.flatnonzero(np.diff(row_lines) > 1) + 1).tolist()
        starts = [at for at in gaps if not lines[row_lines[at - 1]].strip(EMPTY)]
        starts = _keep_regular_starts(starts, len(row_lines))
        takes = np.searchsorted(starts, np.arange(len(row_lines)), "right")
    return takes if len(takes) and takes[0] != takes[-1] else None


def _keep_regular_starts(starts: list[int], rows: int) -> list[int]:
    """Return the row indices in `starts` that cut a log into repetitions of similar length.

    `starts` are the rows that follow an empty line, and `rows` is the log's length. The result is
    empty if their spacing is irregular.
    """
    lengths = np.diff([0, *starts, rows])
    usual = int(np.bincount(lengths, lengths).argmax())
    is_stray = lengths[:-1] + lengths[1:] == usual
    equal = np.count_nonzero(lengths == usual) + is_stray.any()
    if usual >= _MIN_READINGS and equal >= _MIN_EQUAL_TAKES and 2 * equal * usual > rows:
        return _drop_strays(starts, is_stray)
    median = float(np.median(lengths))
    similar = (lengths <= median * _SIMILAR_FACTOR) & (lengths * _SIMILAR_FACTOR >= median)
    are_regular = similar.sum() >= max(_MIN_SIMILAR_TAKES, _SIMILAR_SHARE * len(lengths))
    if not are_regular or median < _MIN_READINGS:
        return []
    # Two neighbours are one take if their sum is nearer to the median than either of them.
    errors = np.abs(lengths - median)
    is_stray = np.abs(lengths[:-1] + lengths[1:] - median) < np.minimum(errors[:-1], errors[1:])
    return _drop_strays(starts, is_stray)


def _drop_strays(starts: list[int], is_stray: Array) -> list[int]:
    """Drop the stray `starts`, but never two in a row: dropping the first completes a take."""
    kept = []
    is_dropped = False
    for start, seems_stray in zip(starts, is_stray.tolist(), strict=True):
        is_dropped = seems_stray and not is_dropped
        if not is_dropped:
            kept.append(start)
    return kept
