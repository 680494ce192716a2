"""Infers a data set's axes and sample rate from a few of its logs, when there is no model."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.samples import file_types
from tinymlaas.samples.readers.folders.log_reading import LogFile, peek_table
from tinymlaas.samples.readers.tables import headings, logs
from tinymlaas.samples.readers.tables.column_roles import (
    MIN_ROW_WINDOW,
    ColumnRoles,
    assign_column_roles,
    check_label_words,
    choose_feature_columns,
    drop_counters_and_marks,
    find_reading_columns,
    find_unusual_times,
    take_role_columns,
)
from tinymlaas.samples.readers.tables.parsed_table import ColumnSelection, Table

SURVEYED_FILES = 7
_MAX_AXES = 12  # that are looked for in a row without headings


@dataclass(frozen=True)
class Survey:
    """What a look at a data set's logs has found: the columns and the rate to read (`signal`).

    `axes` are the names of those columns, and `notes` explain the choice to the user.
    """

    signal: ColumnSelection
    axes: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    is_sound: bool = False


def survey_logs(
    files: Sequence[LogFile], signal: ColumnSelection, *, has_samples: bool = False
) -> Survey:
    """Work out which columns and rate to read from a data set's logs, by their commonest layout.

    `signal` has what the user has specified. With `has_samples` each row is a sample of its own,
    and not a reading.

    Raises:
        UsageError: a column may hold labels or not.
    """
    peeked = (
        (x.name, peek_table(x.data, replace(signal, guesses_labels=True), gaps=has_samples))
        for x in files
    )
    tables = {name: table for name, table in peeked if table is not None}
    if not tables:  # reading them says why
        return Survey(replace(signal, width=signal.width or 1))
    layout = Counter((x.columns, x.places) for x in tables.values()).most_common(1)[0][0]
    tables = {name: x for name, x in tables.items() if (x.columns, x.places) == layout}
    name, bare = next(iter(tables)), replace(signal, width=None, guesses_labels=True)
    taken = [take_role_columns(table, None, bare, name) for table in tables.values()]
    check_label_words(taken, signal, name)
    first = taken[0]
    if has_samples:
        return _survey_samples(first, signal, name)
    found = find_reading_columns(first)
    if signal.columns:
        found = assign_column_roles(first, None, signal, name)
    elif _has_row_windows(first, found):
        return _survey_row_windows(first, found, signal)
    notes, is_chosen_here = list[str](), not signal.columns
    if is_chosen_here:
        found, signal = drop_counters_and_marks(taken, found, signal, notes, name)
    rate = _measure_rate(taken, found, signal, notes)
    axes = tuple(first.name_column(at) for at in found.data)
    if signal.width not in (None, len(axes)):  # the rules for a model choose among them
        return Survey(replace(signal, rate=rate), (), tuple(notes))
    is_array = file_types.NPY.has_suffix(files[0].name)
    signal = replace(signal, width=len(axes), rate=rate, columns=None if is_array else axes)
    if is_chosen_here and not set(axes) <= set(first.columns):  # numbers fit any table
        read = peek_table(files[[x.name for x in files].index(name)].data, signal, gaps=False)
        read = take_role_columns(read or first, len(axes), signal, name)
        signal = replace(signal, layout=(read.columns, read.values.shape[1]))
    return Survey(signal, axes if first.columns else (), tuple(notes), first.is_sound)


def _survey_samples(table: Table, signal: ColumnSelection, name: str) -> Survey:
    notes = list[str]()
    if signal.columns:
        data = assign_column_roles(table, None, signal, name).data
    else:
        data = choose_feature_columns(table, notes)
    if table.words is not None and not table.columns and signal.label is None:
        spare = min(set(range(len(table.places) + 1)) - set(table.places))
        signal = replace(signal, label=str(spare + 1)) if table.are_labels_settled else signal
    columns = tuple(map(table.name_column, data))
    signal = replace(signal, width=None, rate=None, columns=columns)
    return Survey(signal, columns if table.columns else (), tuple(notes))


def _has_row_windows(table: Table, found: ColumnRoles) -> bool:
    if not table.columns:
        return len(found.data) >= MIN_ROW_WINDOW
    axes = headings.find_window_axes([table.columns[at] for at in found.data])
    return bool(axes) and len(axes[0]) >= MIN_ROW_WINDOW and not found.times and not table.clock


def _survey_row_windows(table: Table, found: ColumnRoles, signal: ColumnSelection) -> Survey:
    names = [table.columns[at] for at in found.data] if table.columns else []
    count = signal.width or len(headings.find_window_axes(names))
    if is_guessed := count < 2 and not signal.width:
        count = _count_interleaved_axes(table.values[:, found.data])
    axes = "1 axis" if count == 1 else f"{count} axes"
    note = f"each row is a window of {len(found.data) // count:,} readings of {axes}"
    note += "; if a reading has another number of values, give --axes" if is_guessed else ""
    return Survey(replace(signal, width=count), (), (note,))


def _count_interleaved_axes(windows: Array) -> int:
    """Guess how many axes are interleaved in each row: 3 for x, y, z, x, y, z and so on.

    Values of the same axis are similar. So the result is the smallest stride at which the mean
    difference between values is near its minimum.
    """
    rows, width = (
        np.nan_to_num(windows[:200].astype(np.float64), posinf=0, neginf=0),
        windows.shape[1],
    )
    counts = [each for each in range(1, _MAX_AXES + 1) if not width % each and width > 4 * each]
    steps = {each: np.abs(rows[:, each:] - rows[:, :-each]).mean() for each in counts}
    least = min(steps.values())
    return next((each for each in counts if steps[each] <= 1.5 * least), 1)


def _measure_rate(
    tables: Sequence[Table], found: ColumnRoles, signal: ColumnSelection, notes: list[str]
) -> float | None:
    """Return the sample rate in hertz: the user's, or the median by the `tables`' time stamps.

    Returns None if neither is known. If the time's unit was guessed, `notes` gets a remark.
    """
    if not found.times:
        found = replace(found, times=find_unusual_times(tables[0], found))
    measured = sorted(filter(None, (logs.find_log_rate(table, found) for table in tables)))
    if signal.rate or not measured:
        return signal.rate
    rate, guess = measured[len(measured) // 2]
    notes += [guess] if guess else []
    return float(f"{rate:.5g}" if tables[0].is_sound else f"{rate:.3g}")
