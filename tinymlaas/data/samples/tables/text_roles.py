"""Decides which columns of text hold labels and groups, before the numbers of a table are parsed.

For `signal` see `ColumnSelection`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from tinymlaas.contract.front_ends.sensor import NO_COLUMN
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.naming import LABELS, is_label
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.clocks import is_stamp
from tinymlaas.data.samples.tables.parsed_table import (
    ColumnSelection,
)


@dataclass(frozen=True)
class TextRoles:
    """Which columns hold a table's labels and groups. These columns are read as text.

    Attributes:
        label: The index of the label column, if any.
        group: The index of the group column, if any.
        is_label_named: Whether the user named the label column.
        lacking: An error message for each column that the user named and the table lacks.
        lacks_labels: Whether the user says that no column has labels.
        lacks_groups: The same for groups.
    """

    label: int | None = None
    group: int | None = None
    is_label_named: bool = False
    lacking: tuple[str, ...] = ()
    lacks_labels: bool = False
    lacks_groups: bool = False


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
    return TextRoles(
        label,
        group,
        is_named,
        problems,
        lacks_labels=selection.label == NO_COLUMN,
        lacks_groups=selection.group == NO_COLUMN,
    )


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
