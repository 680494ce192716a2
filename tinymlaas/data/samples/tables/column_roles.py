"""Decides which columns of numbers are a model's inputs, its labels and the time.

`text_roles` and `number_roles` have taken out other labels and the groups before. Without a model,
`training_sets.role_rules` judges each column on all logs.

`size` is the number of values in the model's input. For `signal` see `ColumnSelection`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quoting import quote_argument
from tinymlaas.contract.requests.option_parsers import write_columns
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.naming import LABELS, is_label
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.parsed_table import (
    ColumnSelection,
    Table,
    UnexpectedColumns,
    UnfitLog,
)
from tinymlaas.data.samples.tables.table_text import normalise_cell
from tinymlaas.data.samples.tables.time_columns import find_by_time_unit, find_time_columns
from tinymlaas.models.column_names import to_key

MIN_ROW_WINDOW = 24
"""So many values in a row are a window, and not the axes of one reading."""
_MAX_EXTRA_COLUMNS = 2  # columns beside the axes; three may be another sensor


@dataclass(frozen=True)
class ColumnRoles:
    """The positions of a table's columns, by what they are used for.

    Attributes:
        data: The model's inputs, in the model's order.
        label: The column with the classes, if any.
        times: The columns with time stamps.
        by_name: Whether `data` was ordered by matching known headings.
    """

    data: list[int]
    label: int | None
    times: list[int]
    by_name: bool = False


def find_input_columns(
    table: Table, size: int | None, signal: ColumnSelection, name: str
) -> Collection[int] | None:
    """Return the indices of the columns that feed the model; None if the table does not fit it."""
    try:
        roles = assign_column_roles(table, size, signal, name)
    except UnfitLog:
        return None
    fits = len(roles.data) in (signal.width, size) or (signal.apart and not roles.by_name)
    return roles.data if fits or signal.columns or (roles.by_name and signal.named) else None


def assign_column_roles(
    table: Table, size: int | None, signal: ColumnSelection, name: str
) -> ColumnRoles:
    """Decide which of a table's columns are the model's inputs, the labels and the time stamps.

    A row is a sample of `size` values, or one time step of `signal.width` values. Columns that the
    user or the model names are used first; otherwise the headings decide.

    Raises:
        UnfitLog: the columns are not there, or their headings leave the choice open.
    """
    names = table.columns
    everything = range(table.values.shape[1])
    if signal.columns:
        if signal.layout not in (None, (names, len(everything))):
            raise UnexpectedColumns(
                f"{name}: {_compare_layouts(signal.layout, names, len(everything))}"
            )
        data = [_find_column(table, input_heading, name) for input_heading in signal.columns]
        if signal.width and len(data) % signal.width:
            raise UnfitLog(
                f"{name}: --columns names {len(data)} columns, but a reading has {signal.width}. "
                "Name one column for each value of a reading"
            )
        spare_columns = [column for column in range(len(names)) if column not in data]
        label = _find_label_column(names, spare_columns, sure=_has_axis_y(table, log=True))
        times = find_time_columns(table) or find_by_time_unit(table, spare_columns)
        return ColumnRoles(data, label, times)
    if not names:
        return ColumnRoles(list(everything), None, [])
    if not signal.width and (data := _find_named_columns(names, signal.named, name)):
        spare_columns = [column for column in everything if column not in data]
        return ColumnRoles(
            data, _find_label_column(names, spare_columns, sure=False), [], by_name=True
        )
    # Nobody named the columns. Guess in the known order, and map the result back to the table's.
    order = find_known_order(names, signal.known_headings)
    is_moved = order != list(everything)
    table = table.keep_columns(order) if is_moved else table
    roles = _guess_roles(table, size, signal, name)
    input_headings = [table.columns[column] for column in sorted(roles.data)]
    check_known_positions(input_headings, signal.known_headings, name)
    label = None if roles.label is None else order[roles.label]
    data, times = ([order[column] for column in columns] for columns in (roles.data, roles.times))
    return ColumnRoles(data, label, times, by_name=is_moved)


def _compare_layouts(layout: tuple[tuple[str, ...], int], names: Sequence[str], count: int) -> str:
    """Say how a log's `count` columns with the headings `names` differ from the usual ones."""
    own_text, usual_text = (
        f"{size} columns ({join_names([x[:40] for x in texts]) if texts else 'no headings'})"
        for texts, size in ((names, count), layout)
    )
    return f"has {own_text}, but most logs have {usual_text}: give --columns their numbers"


def find_known_order(names: Sequence[str], known_headings: Sequence[str]) -> list[int]:
    """Return the column indices, reordered so that `known_headings` are in their known order.

    All other columns keep their places.
    """
    exact = {heading: position for position, heading in enumerate(known_headings)}
    loose = {to_key(heading): position for position, heading in enumerate(known_headings)}
    ranks = {
        column: exact.get(heading, loose.get(to_key(heading), -1))
        for column, heading in enumerate(names)
    }
    known_columns = [column for column, rank in ranks.items() if rank >= 0]
    if len({ranks[column] for column in known_columns}) < len(
        known_columns
    ):  # equal headings tell no order
        return list(ranks)
    in_order = iter(sorted(known_columns, key=ranks.__getitem__))
    return [column if rank < 0 else next(in_order) for column, rank in ranks.items()]


def check_known_positions(
    input_headings: Sequence[str], known_headings: Sequence[str], name: str
) -> None:
    """Refuse a table that has unknown headings, and one of `known_headings` in the wrong position.

    `known_headings` are the model's headings, and `input_headings` those of the columns to read.

    Raises:
        UnfitLog: a known column is in the wrong position.
    """
    keys = [*map(to_key, input_headings)]
    present = set(keys)
    all_known = set(map(to_key, known_headings))
    expected = [
        x
        for x in known_headings
        if to_key(x) in present or not (is_label(x) or headings.is_time(x))
    ]
    if present <= all_known or len(expected) != len(keys):
        return
    if any(key in all_known and key != to_key(x) for key, x in zip(keys, expected, strict=True)):
        missing_headings = join_names([repr(x[:40]) for x in expected if to_key(x) not in present])
        raise UnfitLog(
            f"{name}: has no column of numbers {missing_headings}, with which the module was "
            "compiled: rename one, or give --columns the headings in the model's order"
        )


def _guess_roles(table: Table, size: int | None, signal: ColumnSelection, name: str) -> ColumnRoles:
    """Guess the input, label and time columns from their headings, if nobody has named them.

    `size` is the number of values in the model's input. Raises UnfitLog if a log does not fit it.
    """
    names = table.columns
    everything = range(table.values.shape[1])
    input_count = signal.width or size
    times = find_time_columns(table) if input_count else []
    likely_times = (
        [0] if headings.begins_like_time(names[0]) else find_by_time_unit(table, everything)
    )
    # A doubtful column is the time only if the table fits the model without it, and not with it.
    if not times and input_count and likely_times:
        without_time = _assign_roles(table, likely_times, input_count, log=True)
        with_time = _assign_roles(table, [], input_count, log=True)
        times = (
            likely_times
            if len(with_time.data) != input_count and not len(without_time.data) % input_count
            else []
        )
    if signal.width:
        return _roles_for_readings(table, times, signal.width, signal.known_headings, name)
    plain = _assign_roles(table, [], size, log=False)
    if table.words is not None and len(names) == size:  # the labels are words, in another column
        plain = ColumnRoles(list(everything), None, [])
    if not times or size is None:
        return plain
    # In a table of samples the time is a feature like any other, if the model has room for it.
    timeless = _assign_roles(table, times, size, log=True)
    y_is_axis = plain.label in timeless.data and "x" in map(str.casefold, names)
    if len(plain.data) == size and not y_is_axis:
        return plain
    return timeless if timeless.data and not len(timeless.data) % size else plain


def _find_named_columns(
    names: Sequence[str], input_headings: Sequence[str], name: str
) -> list[int]:
    """Return the index in `names` of each of the `input_headings`; empty if none is there.

    Raises:
        UnfitLog: the table has only some of them, so that the rest might be taken in a wrong order.
    """
    exact = {heading: column for column, heading in enumerate(names)}
    keys = Counter(map(to_key, names))
    loose = {key: column for column, key in enumerate(map(to_key, names)) if keys[key] == 1}
    columns = [exact.get(heading, loose.get(to_key(heading))) for heading in input_headings]
    missing_headings = [
        repr(heading[:40])
        for heading, column in zip(input_headings, columns, strict=True)
        if column is None
    ]
    if 0 < len(missing_headings) < len(input_headings):
        raise UnfitLog(
            f"{name}: has no column of numbers {join_names(missing_headings)}, which the model "
            "takes: add it, or give --columns the headings in the model's order"
        )
    return [column for column in columns if column is not None]


def _assign_roles(table: Table, times: list[int], width: int | None, *, log: bool) -> ColumnRoles:
    """Find the label column by its heading; all others but the `times` become inputs.

    `width` is the number of inputs expected, if known. `log` says that rows are time steps.
    """
    names = table.columns
    remaining_columns = [column for column in range(len(names)) if column not in times]
    sure = _has_axis_y(table, log=log) or len(remaining_columns) == width
    # A heading such as "label" outranks y, unless a table's model has no room for y.
    is_outranked = is_label(table.label_column) and table.label_column.casefold() != "y"
    sure = sure or (is_outranked and (log or len(remaining_columns) - 1 != width))
    label = (
        _find_label_column(names, remaining_columns, sure=sure)
        if len(remaining_columns) > 1
        else None
    )
    return ColumnRoles([column for column in remaining_columns if column != label], label, times)


def _has_axis_y(table: Table, *, log: bool) -> bool:
    """Return whether the column y is a sensor's axis, and so not a column of labels.

    It is if the user says that no column has labels, or if there is a column x or z and another has
    the labels. Otherwise a `log` needs both x and z, and in a table y must be between them.
    """
    axes = "".join(name for name in map(str.casefold, table.columns) if name in ("x", "y", "z"))
    has_other_labels = table.words is not None or any(map(headings.may_be_label, table.columns))
    if table.lacks_labels or (has_other_labels and ("x" in axes or "z" in axes)):
        return True
    return set(axes) == set("xyz") if log else axes in ("xyz", "zyx")


def _find_label_column(names: Sequence[str], among: Sequence[int], *, sure: bool) -> int | None:
    """Find the one column of labels `among` a table's columns; None if none or several.

    With `sure`, a column headed y does not count as labels.
    """
    candidates = [column for column in among if is_label(names[column])]
    candidates = [column for column in candidates if names[column] == LABELS] or candidates
    certain = [column for column in candidates if names[column].casefold() != "y"]
    candidates = certain if certain or sure else candidates
    return candidates[0] if len(candidates) == 1 else None


def _roles_for_readings(
    table: Table, times: list[int], width: int, known_headings: Sequence[str], name: str
) -> ColumnRoles:
    """Choose the `width` inputs of a log by its headings, with axes in the order x, y, z.

    The `known_headings` are preferred. Raises UnfitLog, with the file's `name`, if the headings
    show that the columns do not fit.
    """
    names = table.columns
    roles = _assign_roles(table, times, width, log=True)
    known_cells = set(map(normalise_cell, known_headings))
    familiar = [column for column in roles.data if normalise_cell(names[column]) in known_cells]
    data = familiar if len(familiar) == len(known_headings) == width else roles.data
    triples = [
        [data[position] for position in triple]
        for triple in headings.find_xyz_columns([names[column] for column in data])
    ]
    if len(data) == width:
        # The count fits. Within the columns of each sensor, put the axes in the order x, y, z.
        moved_columns = {
            column: axis
            for triple in triples
            for column, axis in zip(sorted(triple), triple, strict=True)
        }
        return replace(roles, data=[moved_columns.get(column, column) for column in data])
    axes = headings.find_window_axes([names[column] for column in data])
    has_steps = len(axes) == width and len(data) >= MIN_ROW_WINDOW  # also as in x[0]
    is_numbered = has_steps or all(headings.is_numbered(names[column]) for column in data)
    if data and is_numbered and not len(data) % width:
        # Each row is a clip. Its headings may show that one axis follows the other.
        steps = [data[column] for step in zip(*axes, strict=True) for column in step]
        return replace(roles, data=steps, by_name=True) if len(axes) == width else roles
    # The sensors' axes are just what the model takes, so a few other columns are left out.
    if 3 * len(triples) == width and len(data) <= width + _MAX_EXTRA_COLUMNS:
        return replace(roles, data=[column for triple in triples for column in triple])
    if not times and not triples:
        return roles  # the headings say nothing
    # The table does not fit. Say what it has, and suggest a choice.
    columns = "1 column" if len(data) == 1 else f"{len(data)} columns"
    columns_text = (
        f"has {columns} of readings ({join_names([names[column][:40] for column in data])})"
    )
    if roles.label is not None:
        columns_text += f" and labels in '{names[roles.label][:40]}'"
    if len(data) < width:
        time_hint = "; a time stamp is used as an input only if --columns names it" if times else ""
        raise UnfitLog(f"{name}: {columns_text}, but the model takes {width}{time_hint}")
    example = (
        [column for triple in triples for column in triple] if 3 * len(triples) > width else data
    )
    raise UnfitLog(
        f"{name}: {columns_text}, but the model takes {width}: choose them, as in --columns "
        + quote_argument(write_columns(names[column][:40] for column in example[:width][:12]))
    )


def _find_column(table: Table, heading: str, name: str) -> int:
    """Return the index of the column with this `heading`, which may also be a number from 1.

    A heading's case and unit may differ. Raises UnfitLog unless exactly one column matches.
    """
    matches = headings.find_heading(table.columns, heading)
    if len(matches) == 1:
        return matches[0]
    if matches:
        raise UnfitLog(
            f"{name}: several columns are headed '{heading[:40]}': give --columns the whole "
            "heading, or the column's number"
        )
    if heading.isdecimal() and len(heading) < 10 and int(heading) - 1 in table.file_positions:
        return table.file_positions.index(int(heading) - 1)
    headings_text = (
        join_names([column_name[:40] for column_name in table.columns])
        if table.columns
        else "no headings"
    )
    raise UnexpectedColumns(
        f"{name}: has no column of numbers '{heading[:40]}' (it has {headings_text}): give "
        "--columns their headings, or their numbers from 1"
    )


def count_reading_columns(table: Table, signal: ColumnSelection) -> int:
    """Return the number of a log's sensor columns, such as 3 for ``time,x,y,z,label``."""
    return len(signal.columns or find_reading_columns(table).data)


def find_reading_columns(table: Table) -> ColumnRoles:
    """Sort a log's columns into sensor values, label and time stamps, without knowing a model."""
    everything = range(table.values.shape[1])
    if not table.columns:
        return ColumnRoles(list(everything), None, [])
    times = find_time_columns(table) or find_by_time_unit(table, everything)
    return _assign_roles(table, times, None, log=True)


def check_label_words(tables: Sequence[Table], signal: ColumnSelection, name: str) -> None:
    """Raise UsageError if it is unclear whether the logs' paths or a column give their labels.

    That is so if logs without headings have a column of varying text, and the user named no
    columns.
    """
    if signal.guesses_labels or signal.label or signal.columns or tables[0].columns:
        return
    if any(x.words is not None and len(np.unique(x.words)) > 1 for x in tables):
        column = next(
            position
            for position in range(len(tables[0].file_positions) + 1)
            if position not in tables[0].file_positions
        )
        raise make_label_doubt(name, str(column + 1))


def make_label_doubt(name: str, column: str) -> UsageError:
    """Return the error for a `column` of the log `name` that may or may not hold its labels."""
    quoted = quote_argument(column)
    return UsageError(
        f"{name}: column {column} may hold the labels: give --label-column {quoted}, or "
        f"--group-column {quoted} if it tells recordings apart. Otherwise name the readings with "
        "--columns. If each row is a sample, train with --table"
    )
