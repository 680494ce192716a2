"""Decides what each column of a table is: an input, the time, the labels, the groups or unused.

Columns of text get their roles before the numbers are parsed. A column of numbers that is headed
``subject`` or ``activity`` may as well be an input, so it gets its role only if the model does not
need it. Without a model, `training_sets.role_rules` judges each column on all logs.

`size` is the number of values in the model's input. For `signal` see `ColumnSelection`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import NO_COLUMN
from tinymlaas.contract.quoting import quote_argument
from tinymlaas.contract.requests.option_parsers import write_columns
from tinymlaas.contract.text import join_names
from tinymlaas.models.arrays import Array
from tinymlaas.models.column_names import to_key
from tinymlaas.samples.naming import GROUPS, LABELS, is_label
from tinymlaas.samples.numbers import is_whole
from tinymlaas.samples.tables import headings
from tinymlaas.samples.tables.clocks import is_stamp
from tinymlaas.samples.tables.column_patterns import is_rising, is_stepwise, is_ticking
from tinymlaas.samples.tables.parsed_table import (
    ColumnSelection,
    Table,
    UnexpectedColumns,
    UnfitLog,
)

TARGETS = "targets"
MIN_ROW_WINDOW = 24
"""So many values in a row are a window, and not the axes of one reading."""
_MAX_CLASSES = 100
_NEIGHBOURS = 8  # the adjacent columns from which a column of labels must differ
_MAX_EXTRA_COLUMNS = 2  # columns beside the axes; three may be another sensor
_TARGET_HEADINGS = (r"(target|label)s?([ _.-].+|[0-9]+)", r"y[_ ]?[0-9]+")


@dataclass(frozen=True)
class TextRoles:
    """Which columns hold a table's labels and groups. These columns are read as text.

    Attributes:
        label: The index of the label column, if any.
        group: The index of the group column, if any.
        is_label_named: Whether the user named the label column.
        lacking: An error message for each column that the user named and the table lacks.
    """

    label: int | None = None
    group: int | None = None
    is_label_named: bool = False
    lacking: tuple[str, ...] = ()
    lacks_groups: bool = False  # as the user says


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


# --------------------------------------------------------------------------------- columns of text


def find_text_roles(
    names: Sequence[str], first: Sequence[str], worded: Sequence[int], selection: ColumnSelection
) -> TextRoles:
    """Find a table's label and group columns: by the user's `selection`, or else by guessing.

    `names` are the headings, if any. `first` is the first row. Only the columns in `worded`, which
    hold text, are guessed.
    """
    requests = {"--label-column": selection.label, "--group-column": selection.group}
    column_of_flag = {
        flag: _find_named(names, len(first), heading)
        for flag, heading in requests.items()
        if heading and heading != NO_COLUMN
    }
    headings_text = (
        join_names([heading[:40] for heading in names])
        if names
        else f"{len(first)} without headings"
    )
    problems = tuple(
        f"has no single column '{str(requests[flag])[:40]}' (it has {headings_text}): give "
        f"{flag} a heading, or a number from 1"
        for flag, column in column_of_flag.items()
        if column is None
    )
    label, group = (column_of_flag.get(flag) for flag in requests)
    unassigned_columns = [column for column in worded if column not in (label, group)]
    is_named = label is not None
    may_guess_label = label is None and selection.label != NO_COLUMN
    if may_guess_label and names:
        label_tests = (LABELS.__eq__, is_label, headings.may_be_label)
        label = next(
            (
                column
                for label_test in label_tests
                for column in unassigned_columns
                if label_test(names[column])
            ),
            None,
        )
    elif may_guess_label and selection.guesses_labels:
        words = [
            column for column in unassigned_columns if first[column] and not is_stamp(first[column])
        ]
        label = words[0] if len(words) == 1 else None
    if group is None and names and selection.group != NO_COLUMN:
        position = headings.find_group_heading([names[column] for column in unassigned_columns])
        group = None if position is None else unassigned_columns[position]
    return TextRoles(label, group, is_named, problems, selection.group == NO_COLUMN)


def list_denied_columns(names: Sequence[str], selection: ColumnSelection) -> list[int]:
    """Return the columns that are headed as labels or groups, if the user says there are none."""
    input_columns = {_find_named(names, len(names), x) for x in selection.columns or ()}
    return [
        column
        for column, name in enumerate(names)
        if column not in input_columns
        and (
            (selection.label == NO_COLUMN and _is_headed_as_label(name))
            or (selection.group == NO_COLUMN and headings.find_group_heading([name]) is not None)
        )
    ]


def _is_headed_as_label(name: str) -> bool:
    return (is_label(name) and name.casefold() != "y") or headings.may_be_label(name)


def list_unused_columns(
    names: Sequence[str], among: Sequence[int], signal: ColumnSelection
) -> list[int]:
    """Return the column indices in `among` that ``--columns`` omits, except labels and times."""
    if not signal.columns or signal.layout:
        return []
    needed = {_find_named(names, max(among) + 1, heading) for heading in signal.columns}
    needed |= _find_labels_and_times(names)
    return [] if None in needed else [column for column in among if column not in needed]


def are_columns_spare(
    doubtful: Collection[int], names: Sequence[str], among: Sequence[int], signal: ColumnSelection
) -> bool:
    """Return whether the inputs are complete without the `doubtful` columns `among` a table's.

    A model that reads by position spares none, since the next column would take its place.
    """
    roles = _find_labels_and_times(names)
    if roles.intersection(doubtful):
        return False
    if input_headings := signal.columns or signal.named or signal.known_headings:
        inputs = (heading for heading in input_headings if not _find_labels_and_times([heading]))
        input_columns = {_find_named(names, max(among) + 1, heading) for heading in inputs}
        if signal.columns or None not in input_columns:
            return input_columns.isdisjoint(doubtful)
    # No names decide. Then the columns x, y and z must stay, and must be all that is needed.
    axes = {column for triple in headings.find_xyz_columns(names) for column in triple}
    if axes.intersection(doubtful):
        return False
    if signal.takes_row_windows:  # there is no model yet
        return len(axes | set(among).difference(roles, doubtful)) > len(doubtful)
    return len(axes) == signal.width


def _find_labels_and_times(names: Sequence[str]) -> set[int]:
    signs = (is_label, headings.may_be_label, headings.is_time)
    return {column for column, name in enumerate(names) if any(sign(name) for sign in signs)}


def _find_named(names: Sequence[str], width: int, heading: str) -> int | None:
    if matches := headings.find_heading(names, heading):
        return matches[0] if len(matches) == 1 else None
    is_number = heading.isdecimal() and len(heading) < 10 and 0 < int(heading) <= width
    return int(heading) - 1 if is_number else None


# ------------------------------------------------- labels, groups and true values that are numbers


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


# ------------------------------------------------------------------ a model's inputs, and the time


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
                f"{name}: --columns names {len(data)} columns, but a reading has {signal.width}"
            )
        spare_columns = [column for column in range(len(names)) if column not in data]
        label = _find_label_column(names, spare_columns, sure=_has_axis_y(names, log=True))
        times = _find_time_columns(table) or _find_by_time_unit(table, spare_columns)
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
    times = _find_time_columns(table) if input_count else []
    likely_times = (
        [0] if headings.begins_like_time(names[0]) else _find_by_time_unit(table, everything)
    )
    # A doubtful column is the time only if the table fits the model without it, and not with it.
    if not times and input_count and likely_times:
        without_time = _assign_roles(names, likely_times, input_count, log=True)
        with_time = _assign_roles(names, [], input_count, log=True)
        times = (
            likely_times
            if len(with_time.data) != input_count and not len(without_time.data) % input_count
            else []
        )
    if signal.width:
        return _roles_for_readings(names, times, signal.width, signal.known_headings, name)
    plain = _assign_roles(names, [], size, log=False)
    if table.words is not None and len(names) == size:  # the labels are words, in another column
        plain = ColumnRoles(list(everything), None, [])
    if not times or size is None:
        return plain
    # In a table of samples the time is a feature like any other, if the model has room for it.
    timeless = _assign_roles(names, times, size, log=True)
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


def _assign_roles(
    names: Sequence[str], times: list[int], width: int | None, *, log: bool
) -> ColumnRoles:
    """Find the label column by the headings `names`; all others but the `times` become inputs.

    `width` is the number of inputs expected, if known. `log` says that rows are time steps.
    """
    remaining_columns = [column for column in range(len(names)) if column not in times]
    sure = _has_axis_y(names, log=log) or len(remaining_columns) == width
    label = (
        _find_label_column(names, remaining_columns, sure=sure)
        if len(remaining_columns) > 1
        else None
    )
    return ColumnRoles([column for column in remaining_columns if column != label], label, times)


def _has_axis_y(names: Sequence[str], *, log: bool) -> bool:
    """Return whether the column y is a sensor's axis, and so not a column of labels.

    In a `log` it is if there are columns x and z too. In a table of samples it must be between
    them.
    """
    axes = "".join(name for name in map(str.casefold, names) if name in ("x", "y", "z"))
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


def _find_time_columns(table: Table) -> list[int]:
    """Return the indices of a sensor log's time stamp columns."""
    if time_columns := [
        column for column, name in enumerate(table.columns) if headings.is_time(name)
    ]:
        return time_columns
    short = [column for column, name in enumerate(table.columns) if headings.may_be_time(name)]
    return [
        column
        for column in short
        if table.clock is None and _runs_like_time(table.values[:, column])
    ][:1]


def _find_by_time_unit(table: Table, among: Sequence[int]) -> list[int]:
    """Return the first column with a unit of time in its heading whose values only rise or fall."""
    timed = [column for column in among if headings.has_time_unit(table.columns[column])]
    return [column for column in timed if _runs_like_time(table.values[:, column])][:1]


def _runs_like_time(values: Array) -> bool:
    steps = np.diff(values)
    restarts = steps.all() and is_ticking(values)
    return len(steps) > 1 and bool((steps > 0).all() or (steps < 0).all() or restarts)


def _roles_for_readings(
    names: Sequence[str], times: list[int], width: int, known_headings: Sequence[str], name: str
) -> ColumnRoles:
    """Choose the `width` inputs of a log by its headings `names`, with axes in the order x, y, z.

    The `known_headings` are preferred. Raises UnfitLog, with the file's `name`, if the headings
    show that the columns do not fit.
    """
    roles = _assign_roles(names, times, width, log=True)
    familiar = [column for column in roles.data if names[column] in known_headings]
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


# --------------------------------------------------------------------------------- without a model


def count_reading_columns(table: Table, signal: ColumnSelection) -> int:
    """Return the number of a log's sensor columns, such as 3 for ``time,x,y,z,label``."""
    return len(signal.columns or find_reading_columns(table).data)


def find_reading_columns(table: Table) -> ColumnRoles:
    """Sort a log's columns into sensor values, label and time stamps, without knowing a model."""
    everything = range(table.values.shape[1])
    if not table.columns:
        return ColumnRoles(list(everything), None, [])
    times = _find_time_columns(table) or _find_by_time_unit(table, everything)
    return _assign_roles(table.columns, times, None, log=True)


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
        f"--group-column {quoted} if it tells recordings apart, or name the readings with --columns"
        "; if each row is a sample, train with --table"
    )


def find_unusual_times(table: Table, roles: ColumnRoles) -> list[int]:
    """Find a time column that has no standard heading; return a list of at most one index.

    The column must be unused and rising. If there are headings, its heading must speak of time.
    """
    spare = [
        column
        for column in range(table.values.shape[1])
        if column not in (*roles.data, roles.label)
    ]
    timed = [
        column for column in spare if not table.columns or _speaks_of_time(table.columns[column])
    ]
    columns = {column: table.values[:, column] for column in timed}
    rising = [column for column, x in columns.items() if is_rising(x) or is_ticking(x)]
    # A column that counts rows or takes may stand before the clock.
    return sorted(rising, key=lambda column: np.diff(columns[column]).max() == 1)[:1]


def _speaks_of_time(heading: str) -> bool:
    return "time" in heading.casefold() or headings.mentions_time(heading)
