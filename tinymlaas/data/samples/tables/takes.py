"""Finds the takes in a log: repetitions of a gesture, between which the logger has paused.

TensorFlow's magic wand prints ``-,-,-`` before each take, and Arduino's IMU_Capture prints an empty
line after each. People leave empty lines by accident too, so those count only if they are regular.
Other loggers number their takes in a column, or only their clock or their signal shows them.

`starts` are the rows at which a new take begins. A spare column is neither an input, the time nor
the labels. A slot is the index that a row would have if no damaged line had been left out.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.data.samples.groups import number_recordings
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.captures import DamagedLines
from tinymlaas.data.samples.tables.column_patterns import is_ticking
from tinymlaas.data.samples.tables.column_roles import ColumnRoles
from tinymlaas.data.samples.tables.joined_takes import find_joined_takes
from tinymlaas.data.samples.tables.parsed_table import Table
from tinymlaas.data.samples.tables.table_dialect import EMPTY
from tinymlaas.data.samples.tables.time_columns import find_unusual_times
from tinymlaas.data.samples.tables.time_stamps import find_interruptions, runs_backwards
from tinymlaas.models.arrays import Array

DIVIDED = "was divided into takes (separate recordings)"
_MIN_READINGS = 8  # of a take; some programs write an empty line after every row
_MIN_UNNAMED_READINGS = 16  # a column that counts faster numbers packets
_MIN_EQUAL_TAKES = 3
_MIN_SIMILAR_TAKES = 5
_SIMILAR_FACTOR = 1.5  # between a take's length and the median
_SIMILAR_SHARE = 0.8  # of the takes


def remove_take_marks(lines: list[str]) -> list[int]:
    """Blank the separator lines such as ``-,-,-`` in place; return their numbers, from 1."""
    dashed = (index for index, line in enumerate(lines) if line.rstrip(EMPTY).endswith("-"))
    marks = [index for index in dashed if _is_mark(lines[index])]
    for mark in marks:
        lines[mark] = ""
    return [index + 1 for index in marks]


def _is_mark(line: str) -> bool:
    cells = re.split(f"[{EMPTY}]+", line.strip(EMPTY))
    return len(cells) > 1 and set(cells) == {"-"}


def number_takes(
    lines: Sequence[str], row_lines: Array, marks: Sequence[int], damage: DamagedLines
) -> Array | None:
    """Return which repetition of a gesture each row belongs to; None if the log has only one.

    `row_lines` are the line numbers of the rows, and `marks` those of separators such as ``-,-,-``.
    """
    if not marks and len(row_lines) and row_lines[-1] - row_lines[0] < len(row_lines):
        return None  # no line stands between the rows
    if marks:
        takes = np.searchsorted(marks, row_lines)
    else:
        messages = set(damage.messages)
        slots = damage.number_readings(row_lines)
        # For each reading that follows empty lines or messages, their texts without digits and
        # punctuation.
        texts = dict[int, set[str]]()
        for row in (np.flatnonzero(np.diff(row_lines) > 1) + 1).tolist():
            between = range(row_lines[row - 1] + 1, row_lines[row])
            if breaks := [x for x in between if x in messages or not lines[x - 1].strip(EMPTY)]:
                lost = sum(damage.lost.get(x, 0) for x in between if x > breaks[0])
                texts[int(slots[row]) - lost] = {
                    re.sub(r"[\W\d]", "", lines[x - 1]) for x in breaks
                }
        starts = _drop_lone_messages(texts)
        starts = _keep_regular_starts(starts, len(row_lines) + sum(damage.lost.values()))
        takes = np.searchsorted(starts, slots, "right")
    # A repeated line of headings begins a new take too.
    takes = takes + np.searchsorted(damage.restarts, row_lines)
    return takes if len(takes) and takes[0] != takes[-1] else None


def _drop_lone_messages(texts: Mapping[int, set[str]]) -> list[int]:
    """Return the rows of `texts`; if most follow a text that recurs, return only those.

    A logger prints the same words before each take, but a warning at any time.
    """
    counts = Counter(text for row_texts in texts.values() for text in row_texts)
    recurring_starts = [
        row for row, row_texts in texts.items() if any(counts[text] > 1 for text in row_texts)
    ]
    return recurring_starts if 2 * len(recurring_starts) > len(texts) else list(texts)


def divide_by_columns(table: Table, roles: ColumnRoles, rate: float | None) -> Table:
    """Divide a log where a spare column numbers a new take, and where its clock is interrupted."""
    used = (*roles.data, *roles.times, roles.label)
    spare = [column for column in range(table.values.shape[1]) if column not in used]
    for spare_column in spare:
        heading = table.name_column(spare_column)
        starts = find_numbered_starts(table.values[:, spare_column], heading)
        table = divide_takes(table, starts, f"where '{heading[:40]}' changes")
    # Choose a clock: time stamps, or else a column that counts the rows.
    counters = [column for column in spare if _counts_rows(table.values[:, column])]
    if table.clock is not None and not roles.times:
        heading = table.clock.heading
        stamps = table.clock.seconds
        unit = None if table.clock.may_be_hours else "s"
    elif clocks := roles.times or find_unusual_times(table, (*roles.data, roles.label)) or counters:
        heading = table.name_column(clocks[0])
        stamps = table.values[:, clocks[0]]
        unit = headings.time_unit(heading)
    else:
        return table
    starts = find_interruptions(stamps, unit, rate)
    if not len(starts) or not _are_long_enough(starts, len(stamps)):
        return table
    if (recording_numbers := number_recordings(table.groups, table.takes)) is not None:
        inside_count = np.count_nonzero(recording_numbers[starts] == recording_numbers[starts - 1])
        if 2 * inside_count < len(
            starts
        ):  # the takes are known, so the others are stalls of the link
            starts = starts[:0]
    divided = divide_takes(table, starts, f"where '{heading[:40]}' pauses or starts anew")
    if divided.takes is not None and runs_backwards(stamps):
        # The newest take is first in the file, so the takes are numbered from its end.
        return replace(divided, takes=divided.takes.max() - divided.takes)
    return divided


def divide_by_jumps(table: Table, roles: ColumnRoles) -> Table:
    """Divide a log without a clock or other takes where its signal jumps at regular intervals."""
    has_clock = (
        table.clock is not None
        or roles.times
        or find_unusual_times(table, (*roles.data, roles.label))
    )
    if has_clock or table.takes is not None:
        return table
    starts = find_joined_takes(table.values[:, roles.data])
    labels = table.words if roles.label is None else table.values[:, roles.label]
    if not len(starts) or (labels is not None and (labels[starts] != labels[starts - 1]).all()):
        return table  # a new class explains a jump
    location = (
        f"since its signal jumps after each {starts[0]:,} readings; if it is one recording, "
        "correct the table that `inspect --index FILE` writes"
    )
    return divide_takes(table, starts, location)


def _counts_rows(values: Array) -> bool:
    return bool(2 * np.count_nonzero(np.diff(values)) > len(values)) and is_ticking(values)


def find_numbered_starts(cells: Array, heading: str) -> Array:
    """Return the rows at which a column numbers a new take; none if it is no such column.

    Unless its heading says so, it must count takes of similar lengths from about 0.
    """
    starts = np.flatnonzero(cells[1:] != cells[:-1]) + 1
    if not _are_long_enough(starts, len(cells)) or headings.mentions_time(heading):
        return starts[:0]
    if headings.is_take(heading):
        return starts
    if len(cells) < _MIN_UNNAMED_READINGS * len(starts):
        return starts[:0]
    steps = (cells[starts] - cells[starts - 1])[cells[starts] > 1]  # each class may begin anew
    # People delete the takes that went wrong.
    # So the numbers must rise, but only most of them by 1.
    is_counting = (
        cells[0] in (0, 1, 2) and (steps > 0).all() and 2 * (steps == 1).sum() > len(steps)
    )
    return (
        starts if is_counting and _keep_regular_starts(starts.tolist(), len(cells)) else starts[:0]
    )


def _are_long_enough(starts: Array, rows: int) -> bool:
    """Return whether most of the `rows` would lie in takes of at least `_MIN_READINGS`."""
    lengths = np.diff(starts, prepend=0, append=rows)
    return bool(lengths[lengths >= _MIN_READINGS].sum() >= _SIMILAR_SHARE * rows)


def divide_takes(table: Table, starts: Array, location: str) -> Table:
    """Return `table` with a new take at each of the rows `starts`, and a remark on `location`."""
    # Drop the starts at which a take or a group begins already.
    for divisions in (table.takes, table.groups):
        starts = starts if divisions is None else starts[divisions[starts] == divisions[starts - 1]]
    if not len(starts):
        return table
    takes = np.searchsorted(starts, np.arange(len(table.values)), "right")
    takes = takes if table.takes is None else takes + table.takes
    return replace(table, takes=takes, remarks=(*table.remarks, f"{DIVIDED}, {location}"))


def _keep_regular_starts(starts: list[int], rows: int) -> list[int]:
    """Return the row indices in `starts` that cut a log into repetitions of similar length.

    `starts` are the rows that follow an empty line, and `rows` is the log's length. The result is
    empty if their spacing is irregular.
    """
    if not starts:
        return []
    lengths = np.diff([0, *starts, rows])
    # The length that covers the most rows. A start is stray if it cuts a take of that length in
    # two.
    usual_length = int(np.bincount(lengths, lengths).argmax())
    is_stray = lengths[:-1] + lengths[1:] == usual_length
    equal_count = np.count_nonzero(lengths == usual_length) + is_stray.any()
    if (
        usual_length >= _MIN_READINGS
        and equal_count >= _MIN_EQUAL_TAKES
        and 2 * equal_count * usual_length > rows
    ):
        return _drop_strays(starts, is_stray)
    # The takes are not equally long. They still count if most are near the median.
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
    true_starts = []
    is_dropped = False
    for start, seems_stray in zip(starts, is_stray.tolist(), strict=True):
        is_dropped = seems_stray and not is_dropped
        if not is_dropped:
            true_starts.append(start)
    return true_starts
