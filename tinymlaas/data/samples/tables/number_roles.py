"""Takes columns of numbers as a table's labels, groups or true values.

A column that is headed ``subject`` or ``activity`` may as well be an input, so it gets its role
only if the model does not need it. `size` is the number of values in the model's input.
For `signal` see `ColumnSelection`.
"""

from __future__ import annotations

import re
from dataclasses import replace

import numpy as np

from tinymlaas.data.samples.naming import GROUPS, LABELS, is_label
from tinymlaas.data.samples.numbers import is_whole
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.column_patterns import is_stepwise
from tinymlaas.data.samples.tables.column_roles import (
    MIN_ROW_WINDOW,
    count_reading_columns,
    find_input_columns,
)
from tinymlaas.data.samples.tables.parsed_table import (
    ColumnSelection,
    Table,
    UnfitLog,
)
from tinymlaas.models.arrays import Array
from tinymlaas.models.column_names import to_key

TARGETS = "targets"
_MAX_CLASSES = 100
_NEIGHBOURS = 8  # the adjacent columns from which a column of labels must differ
_TARGET_HEADINGS = (r"(target|label)s?([ _.-].+|[0-9]+)", r"y[_ ]?[0-9]+")


def take_role_columns(table: Table, size: int | None, signal: ColumnSelection, name: str) -> Table:
    """Turn numeric columns such as ``activity`` or ``subject`` into a table's labels and groups.

    A column is taken only if the model does not need it as an input. `size` is the number of values
    in the model's input, and `name` the file's name for messages.

    Raises:
        UnfitLog: it lacks a column that the user named, and does not suit the model as it is.
    """
    if table.lacking and find_input_columns(table, size, signal, name) is None:
        raise UnfitLog(f"{name}: {table.lacking[0]}")
    if table.lacking:
        table = replace(table, remarks=(*table.remarks, *table.lacking))
    if not table.columns:
        return _take_label_at_end(table, size, signal)
    roles = _find_roles_by_heading(table)
    if not roles or len(roles) == len(table.columns):
        return table
    if (needed := find_input_columns(table, size, signal, name)) is not None:
        return _move_to_roles(
            table, {role: column for role, column in roles.items() if column not in needed}
        )
    # The table does not fit as it is. Try it without all these columns, and then without each one.
    tried = [
        _move_to_roles(table, subset)
        for subset in (roles, *({role: roles[role]} for role in roles))
    ]
    return next(
        (x for x in tried if find_input_columns(x, size, signal, name) is not None), tried[0]
    )


def split_target_columns(table: Table, size: int | None) -> tuple[Table, Array | None]:
    """Split the target columns off a table; return the remaining table and the targets.

    They are only taken out if the model's `size` inputs do not need them, since y1 and y2 may as
    well be coordinates.
    """
    for heading in (re.compile(pattern, re.IGNORECASE) for pattern in _TARGET_HEADINGS):
        targets = [
            column for column, name in enumerate(table.columns) if heading.fullmatch(name.strip())
        ]
        input_columns = [column for column in range(len(table.columns)) if column not in targets]
        if targets and size is not None and len(input_columns) == size:
            return table.keep_columns(input_columns), table.values[:, targets]
    return table, None


def _find_label_end(values: Array) -> int | None:
    """Return the index of the first or last column if it looks like labels; None if both do.

    The result is also None if neither does.
    """
    last = values.shape[1] - 1
    sides = {0: values[:, 1 : 1 + _NEIGHBOURS], last: values[:, -1 - _NEIGHBOURS : -1]}
    label_ends = [
        column
        for column, neighbours in sides.items()
        if last and _has_classes(values[:, column], neighbours)
    ]
    return label_ends[0] if len(label_ends) == 1 else None


def _has_classes(column: Array, neighbours: Array) -> bool:
    """Return whether `column` has a few whole numbers, unlike its `neighbours`."""
    distinct_count = len(np.unique(column))
    if not is_whole(column) or not 2 <= distinct_count <= min(_MAX_CLASSES, len(column) // 2):
        return False
    return all(
        not is_whole(neighbour) or len(np.unique(neighbour)) > 3 * distinct_count
        for neighbour in neighbours.T
    )


def _find_roles_by_heading(table: Table) -> dict[str, int]:
    """Return the columns whose headings suggest groups or labels, if the table lacks these."""
    groups = headings.find_group_heading(table.columns)
    labels = [
        column for column, heading in enumerate(table.columns) if headings.may_be_label(heading)
    ]
    certain = [
        heading for heading in table.columns if is_label(heading) and heading.casefold() != "y"
    ]
    roles = {} if groups is None or table.groups is not None else {GROUPS: groups}
    if len(labels) == 1 and table.words is None and not certain:
        roles[LABELS] = labels[0]
    return roles


def has_spare_columns(table: Table, size: int, signal: ColumnSelection) -> bool:
    """Return whether a log has more columns than a model takes, and no heading tells which."""
    known_headings = {*map(to_key, (*signal.known_headings, *signal.named))}
    if signal.columns or table.lacking or not known_headings.isdisjoint(map(to_key, table.columns)):
        return False
    table = take_role_columns(table, signal.width, signal, "")
    has_more = count_reading_columns(table, signal) > (signal.width or size)
    return has_more and find_input_columns(table, size, signal, "") is None


def _take_label_at_end(table: Table, size: int | None, signal: ColumnSelection) -> Table:
    """Move a spare first or last column of a headerless table to its labels, if it has classes."""
    rows, width = table.values.shape
    if table.words is not None or signal.columns or not signal.guesses_labels:
        return table
    label_column = None
    # In a log, labels are whole numbers that seldom change. In a table of samples they change
    # freely, so they must have far fewer distinct values than the columns beside them.
    if signal.width == width - 1:
        ends = [column for column in (0, width - 1) if is_stepwise(table.values[:, column])]
        label_column = ends[0] if len(ends) == 1 and np.ptp(table.values[:, ends[0]]) else None
    elif size == width - 1 or (size in (None, signal.width) and width > MIN_ROW_WINDOW):
        is_open = size == width - 1 or signal.takes_row_windows
        label_column = _find_label_end(table.values) if is_open and rows else None
    return table if label_column is None else _move_to_roles(table, {LABELS: label_column})


def _move_to_roles(table: Table, roles: dict[str, int]) -> Table:
    """Return `table` with the columns in `roles` moved from its values to its labels or groups."""
    if not roles:
        return table
    input_columns = [
        column for column in range(table.values.shape[1]) if column not in roles.values()
    ]
    for role, role_column in roles.items():
        column_name = (
            f"'{table.columns[role_column][:40]}'"
            if table.columns
            else table.file_positions[role_column] + 1
        )
        table = replace(table, remarks=(*table.remarks, f"column {column_name} has the {role}"))
        cells = table.values[:, role_column].copy()
        if role == GROUPS:
            table = replace(table, groups=cells, group_column=table.name_column(role_column))
        else:
            table = replace(
                table,
                words=cells,
                are_labels_settled=True,
                label_column=table.name_column(role_column),
            )
    return table.keep_columns(input_columns)
