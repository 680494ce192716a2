"""Finds the columns of numbers that hold a log's time stamps."""

from __future__ import annotations

from collections.abc import Collection, Sequence

import numpy as np

from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.column_patterns import is_rising, is_ticking
from tinymlaas.data.samples.tables.parsed_table import Table
from tinymlaas.models.arrays import Array


def find_time_columns(table: Table) -> list[int]:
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


def find_by_time_unit(table: Table, among: Sequence[int]) -> list[int]:
    """Return the first column with a unit of time in its heading whose values only rise or fall."""
    timed = [column for column in among if headings.has_time_unit(table.columns[column])]
    return [column for column in timed if _runs_like_time(table.values[:, column])][:1]


def _runs_like_time(values: Array) -> bool:
    steps = np.diff(values)
    if len(steps) < 2 or not steps.all():
        return False
    return bool((steps > 0).all() or (steps < 0).all() or is_ticking(values))  # it may restart


def find_unusual_times(table: Table, used_columns: Collection[int | None]) -> list[int]:
    """Find a time column that has no standard heading; return a list of at most one index.

    The column must be none of the `used_columns`, and rising. Any heading must speak of time.
    """
    spare = [column for column in range(table.values.shape[1]) if column not in used_columns]
    timed = [
        column for column in spare if not table.columns or _speaks_of_time(table.columns[column])
    ]
    columns = {column: table.values[:, column] for column in timed}
    rising = [column for column, x in columns.items() if is_rising(x) or is_ticking(x)]
    # A column that counts rows or takes may stand before the clock.
    return sorted(rising, key=lambda column: np.diff(columns[column]).max() == 1)[:1]


def _speaks_of_time(heading: str) -> bool:
    return "time" in heading.casefold() or headings.mentions_time(heading)
