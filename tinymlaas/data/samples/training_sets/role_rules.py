"""Gives each column of numbers its role, by one ordered table of rules, when there is no model.

Nothing that tells only when or where a take was recorded may become an input: classes are usually
recorded one after another, so it would give them away in the test, and fail on a device.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice

import numpy as np

from tinymlaas.contract.results.data_set_summary import ColumnRole
from tinymlaas.data.samples.numbers import is_whole
from tinymlaas.data.samples.tables import column_patterns as patterns
from tinymlaas.data.samples.tables import headings, row_tags
from tinymlaas.data.samples.tables.column_roles import ColumnRoles
from tinymlaas.data.samples.tables.parsed_table import Table
from tinymlaas.data.samples.tables.takes import find_numbered_starts
from tinymlaas.data.samples.tables.time_stamps import is_unix_time
from tinymlaas.models.arrays import Array
from tinymlaas.models.column_names import to_key

_MIN_ROWS = 16  # fewer show a pattern only if many logs agree
# A test holds for a class if at most this share of its logs fail it.
_MAX_ODD_SHARE = 0.4


@dataclass(frozen=True)
class Column:
    """One column in all logs of a data set.

    Attributes:
        at: Its index in each table.
        heading: Its heading, or its number.
        classes: The tables that are long enough to judge it, by their class.
        by_heading: The roles that the headings suggest.
        is_axis: Whether it is one of a sensor's x, y and z.
        is_tag: Whether `row_tags` takes it for a tag in every table.
    """

    at: int
    heading: str
    classes: Sequence[Sequence[Table]]
    by_heading: ColumnRoles
    is_axis: bool
    is_tag: bool

    def holds(self, test: Callable[[Array], object]) -> bool:
        """Return whether `test` holds for most logs of every class.

        So one odd log changes nothing, but a sensor that only one class moves is still noticed.
        """
        return self.holds_for_tables(lambda table: test(table.values[:, self.at]))

    def holds_for_tables(self, test: Callable[[Table], object]) -> bool:
        """Return the same for a `test` that needs other columns too."""
        for tables in self.classes:
            failures = (table for table in tables if not test(table))
            # Skip the tolerated failures; one more decides, and the other logs need no test.
            if any(islice(failures, int(_MAX_ODD_SHARE * len(tables)), None)):
                return False
        return bool(self.classes)

    def holds_where_it_changes(self, test: Callable[[Array], object]) -> bool:
        """Return the same, but excuse up to half of all logs if the column is constant there."""
        if not self.holds(lambda x: not np.ptp(x) or test(x)):
            return False
        return 2 * sum(bool(np.ptp(x)) for x in self.values) >= len(self.values)

    @property
    def values(self) -> list[Array]:
        """Its values in each log."""
        return [table.values[:, self.at] for tables in self.classes for table in tables]


@dataclass(frozen=True)
class RoleRule:
    """If a column passes the `test`, it gets the `role`.

    Attributes:
        reason: Completes "columns that …".
        for_logs: Whether it applies if rows are successive readings.
        for_samples: Whether it applies if each row is a sample.
        may_be_sensor: Whether such columns are used after all if there is no other input.
    """

    role: ColumnRole
    reason: str
    test: Callable[[Column], bool]
    for_logs: bool = True
    for_samples: bool = True
    may_be_sensor: bool = False


# The tests of `RULES`. In `patterns`, a column "ticks" if it mostly rises by equal steps at equal
# distances, and is "stepwise" if it has whole numbers that seldom change.
def _is_clock(column: Column) -> bool:
    if headings.mentions_stamp(column.heading) or column.holds(is_unix_time):
        return True
    return headings.mentions_time(column.heading) and column.holds(patterns.runs_one_way)


def _numbers_takes(column: Column) -> bool:
    return headings.is_take(column.heading) and column.holds(
        lambda x: is_whole(x) and (not np.ptp(x) or len(find_numbered_starts(x, column.heading)))
    )


def _counts_takes(column: Column) -> bool:
    return column.holds_where_it_changes(lambda x: len(find_numbered_starts(x, column.heading)))


def _counts_steadily(column: Column) -> bool:
    return column.holds_where_it_changes(
        lambda x: is_whole(x) and (patterns.is_ticking(x) or patterns.is_ticking(-x))
    )


def _rises(column: Column) -> bool:
    return column.holds_where_it_changes(
        lambda x: patterns.is_rising(x) or patterns.is_ticking(x) or patterns.never_falls(x)
    )


def _follows_clock(column: Column) -> bool:
    def follows(table: Table) -> bool:
        readings = table.values[:, column.at]
        return any(
            patterns.follows_steps(readings, table.values[:, x]) for x in column.by_heading.times
        )

    return column.holds_for_tables(follows)


def _is_constant_in_each_file(column: Column) -> bool:
    levels = {float(readings[0]) for readings in column.values}
    return len(levels) > 1 and column.holds(lambda x: not np.ptp(x))


def _numbers_samples(column: Column) -> bool:
    words = to_key(column.heading).split("_")
    # "id" is also a current, and "window" alone may be a feature.
    is_named_id = words[-1] in ("id", "counter") or (words[1:] and headings.is_take(column.heading))
    if is_named_id and column.holds(lambda x: is_whole(np.nan_to_num(x))):
        return True
    # A table may be sorted by a real feature, but that repeats values or has uneven steps.
    return column.holds(
        lambda x: np.mean(np.diff(x) > 0) > 0.9 and is_whole(x) and patterns.is_ticking(x)
    )


def _is_mostly_empty(column: Column) -> bool:
    return column.holds(lambda x: np.isnan(x).mean() > 0.5)


_RISE = "only rise, as times do"
COUNTED_TAKES = RoleRule(
    "take", "count up from take to take", _counts_takes, for_samples=False, may_be_sensor=True
)
SELDOM_CHANGING = RoleRule(
    "unused",
    "seldom change",
    lambda x: x.holds(patterns.is_stepwise),
    for_samples=False,
    may_be_sensor=True,
)
READING = RoleRule("input", "vary as readings do", lambda _: True)
RULES = (
    RoleRule("label", "are headed as labels", lambda x: x.at == x.by_heading.label),
    RoleRule("time", "are headed as the time", lambda x: x.at in x.by_heading.times),
    RoleRule("unused", "are mostly empty", _is_mostly_empty, for_logs=False, may_be_sensor=True),
    RoleRule("unused", row_tags.REASON, lambda x: x.is_tag, for_logs=False),
    RoleRule("input", "are a sensor's x, y and z", lambda x: x.is_axis),
    RoleRule("time", "hold time stamps", _is_clock),
    RoleRule("take", "number the takes", _numbers_takes, for_samples=False),
    COUNTED_TAKES,
    SELDOM_CHANGING,
    RoleRule("time", "number the rows", _numbers_samples, for_logs=False),
    RoleRule("time", _RISE, _counts_steadily, for_samples=False),
    RoleRule("time", _RISE, _rises, for_samples=False, may_be_sensor=True),
    RoleRule("time", "follow the steps of the clock", _follows_clock, for_samples=False),
    RoleRule(
        "unused",
        "are constant in each file",
        _is_constant_in_each_file,
        for_samples=False,
        may_be_sensor=True,
    ),
    READING,
)
"""The first rule that a column passes decides."""


def judge_columns(
    classes: Sequence[Sequence[Table]], roles: ColumnRoles, *, has_samples: bool
) -> list[RoleRule]:
    """Return the rule for each column of tables with one layout, which are given by class."""
    first_table = classes[0][0]
    lengths = [len(table.values) for tables in classes for table in tables]
    min_rows = _MIN_ROWS
    # Short logs are judged too, down to 4 rows, if they are usual and have enough rows together.
    if sum(lengths) >= 2 * _MIN_ROWS:
        min_rows = int(np.clip(np.median(lengths), 4, _MIN_ROWS))
    judged_classes = [
        [table for table in tables if len(table.values) >= min_rows] for tables in classes
    ]
    judged_classes = [tables for tables in judged_classes if tables]
    axes = {
        position for triple in headings.find_xyz_columns(first_table.columns) for position in triple
    }
    rules = [x for x in RULES if (x.for_samples if has_samples else x.for_logs)]
    all_tables = (table for tables in classes for table in tables if has_samples)
    tags = set(range(first_table.values.shape[1])).intersection(
        *map(row_tags.find_tags, all_tables)
    )
    column_rules = []
    for index in range(first_table.values.shape[1]):
        heading = first_table.name_column(index)
        column = Column(
            index, heading, judged_classes, roles, is_axis=index in axes, is_tag=index in tags
        )
        with np.errstate(all="ignore"):
            column_rules.append(next(rule for rule in rules if rule.test(column)))
    if any(rule.role == "input" for rule in column_rules):
        return column_rules
    # No column became an input. Use those that may be a sensor's, or else go by the headings.
    fallback_inputs = [
        position for position, rule in enumerate(column_rules) if rule.may_be_sensor
    ] or roles.data
    return [
        READING if position in fallback_inputs else rule
        for position, rule in enumerate(column_rules)
    ]
