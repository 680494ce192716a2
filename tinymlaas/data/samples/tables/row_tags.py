"""Finds columns that tag a table's rows, such as one that says which rows are augmented copies.

A tag tells how a row was made, which a device never knows. Rare classes are usually the ones that
get copies, so it would also give the class away in the test.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.numbers import is_whole
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.column_roles import (
    MIN_ROW_WINDOW,
    find_input_columns,
    find_reading_columns,
)
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, Table
from tinymlaas.models.arrays import Array

REASON = "tag the rows, as a mark of augmentation does"
_MAX_TAGS = 4  # with more columns beside it, a numbered series is only a part of the features
_MAX_TAG_VALUES = 32


def find_tags(table: Table) -> list[int]:
    """Return the tags of a table whose rows are samples."""
    window_axes, other_columns = _split_columns(table)
    by_heading = headings.find_augmentation_headings(table.columns)
    if not window_axes or len(other_columns) > _MAX_TAGS:
        return [x for x in other_columns if x in by_heading and _has_few_values(table.values[:, x])]
    # One numbered series may be a spectrum, beside which a count is a feature like any other.
    is_tag = is_whole if len(window_axes) > 1 else _has_few_values
    return [
        x for x in other_columns if x in by_heading or is_tag(np.nan_to_num(table.values[:, x]))
    ]


def drop_window_tags(table: Table, size: int | None, signal: ColumnSelection) -> Table:
    """Return a table without its tags if each row is then a window, unless a model needs them."""
    if signal.columns or len(table.columns) <= MIN_ROW_WINDOW:
        return table
    window_axes, other_columns = _split_columns(table)
    # One series beside a flag may as well be the channels of a log.
    is_clear = len(window_axes) > 1 or (
        window_axes
        and set(other_columns) <= set(headings.find_augmentation_headings(table.columns))
    )
    if not (is_clear and other_columns) or find_tags(table) != other_columns:
        return table
    if find_input_columns(table, size, signal, "") is not None:
        return table
    names = join_names([table.columns[column][:40] for column in other_columns])
    inputs = [column for column in range(len(table.columns)) if column not in other_columns]
    return table.keep_columns(inputs, f"left out columns that {REASON}: {names}")


def find_window_columns(names: Sequence[str]) -> list[list[int]]:
    """Return the columns of each axis of a window, which are headed as in ``x_0``."""
    return [x for x in headings.group_numbered_headings(names) if len(x) >= MIN_ROW_WINDOW]


def _split_columns(table: Table) -> tuple[list[list[int]], list[int]]:
    """Return the result of `find_window_columns`, and the other columns that may be inputs."""
    window_axes = find_window_columns(table.columns)
    in_window = {column for series in window_axes for column in series}
    return window_axes, [x for x in find_reading_columns(table).data if x not in in_window]


def _has_few_values(values: Array) -> bool:
    return is_whole(np.nan_to_num(values)) and len(np.unique(values)) <= _MAX_TAG_VALUES
