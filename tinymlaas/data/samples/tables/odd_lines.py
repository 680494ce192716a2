"""Finds the lines of a table that hold no whole sample: totals, and lines that were cut off.

`body` is the lines below the headings, and `form` is the table's `Dialect`.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.data.samples.naming import is_label
from tinymlaas.data.samples.tables import captures
from tinymlaas.data.samples.tables.headings import (
    is_time,
)
from tinymlaas.data.samples.tables.number_notation import (
    is_number,
)
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, Table
from tinymlaas.data.samples.tables.table_dialect import (
    SPACE,
    Dialect,
    select_data_lines,
)
from tinymlaas.data.samples.tables.table_text import (
    HEAD_LINES,
)
from tinymlaas.data.samples.tables.text_roles import list_unused_columns

_MAX_NUMBER_CHARS = 200  # of a cell's end, in which its decimals are sought
# A number counts as cut off only if this many other lines agree in their decimals.
_MIN_ALIKE_LINES = 8
_TOTAL = re.compile(r"(grand )?totals?:?|sum(me)?:?|gesamt:?", re.IGNORECASE)


def without_odd_end(body: list[str], form: Dialect, *, log: bool) -> tuple[list[str], Dialect]:
    """Drop a last line that is a total or, in a `log`, cut off; add a remark to the dialect."""
    if total := _find_total_line(body, form):
        remark = f"its last line, {form.begin + total + 1}, is a total and was not read"
        body = [*body[:total], ""]
        form = replace(form, remarks=(*form.remarks, remark))
    if log and (cut := _find_truncated_line(body, form)):
        remark = f"its last line, {form.begin + cut + 1}, is cut off and was not read"
        body = body[:cut]
        form = replace(form, remarks=(*form.remarks, remark))
    return body, form


def find_odd_rows(
    table: Table, body: Sequence[str], form: Dialect, signal: ColumnSelection, *, gaps: bool
) -> list[int]:
    """Return the rows that could be parsed, but lack a cell, or have a cut one or NaN."""
    odd = [0] if _begins_within_number(body, form) else []
    odd += _find_short_rows(body, form, len(table.values))
    if table.words is not None and table.words.dtype.kind == "U":
        odd += captures.find_cut_labels(table.words)
    if not gaps and (is_missing := ~np.isfinite(table.values)).any():
        unused = list_unused_columns(form.columns, form.used, signal)
        unused += [column for column, name in enumerate(form.columns) if is_time(name)]
        odd += np.flatnonzero(is_missing[:, ~np.isin(form.used, unused)].any(axis=1)).tolist()
    return sorted(set(odd))


def _find_short_rows(body: Sequence[str], form: Dialect, rows: int) -> list[int]:
    """Return the rows that lack a cell, if they are few; some logs omit empty last cells.

    NumPy accepts them if the last columns hold text, although their numbers may have moved.
    """
    if form.used[-1] == form.width - 1 or are_all_whole(body, form, rows):
        return []
    lines = itertools.islice(select_data_lines(body, form), rows)
    short = [row for row, line in enumerate(lines) if len(form.split(line)) < form.width]
    return short if len(short) * captures.ROWS_PER_DAMAGED_LINE <= rows else []


def are_all_whole(body: Sequence[str], form: Dialect, rows: int) -> bool:
    """Return whether the count of its separators shows each of the `rows` to have all its cells."""
    if form.separator == SPACE or '"' in "".join(body):
        return False
    counts = [*map(str.count, body, itertools.repeat(form.separator))]
    whole_count = counts.count(form.width - 1)
    return whole_count >= rows and whole_count + counts.count(0) == len(body) and form.width > 1


def _begins_within_number(body: Sequence[str], form: Dialect) -> bool:
    """Return whether a capture begins with the decimals of a number, as 125 for 0.125."""
    if form.begin or form.used[0]:
        return False
    cells = (form.split(x)[0] for x in itertools.islice(select_data_lines(body, form), HEAD_LINES))
    if not (first := next(cells)).isdecimal() or first == "0":
        return False
    later = list(cells)
    decimals = {_count_decimals(cell)[0] for cell in later}
    if len(later) < _MIN_ALIKE_LINES or len(decimals) > 1:
        return False
    return len(first) <= decimals.pop()


def is_total(cell: str) -> bool:
    """Return whether a cell has a word with which spreadsheets mark a row of totals."""
    return _TOTAL.fullmatch(cell) is not None


def _find_total_line(body: Sequence[str], form: Dialect) -> int | None:
    """Return the index in `body` of the last row, if it is a spreadsheet's row of totals."""
    last = next(
        (index for index in reversed(range(len(body))) if not form.is_skipped_line(body[index])), 0
    )
    # In a column of labels, 'sum' may be a class.
    labelled = form.roles.label == 0 or (form.columns and is_label(form.columns[0]))
    return last if last and not labelled and is_total(form.split(body[last])[0]) else None


def _find_truncated_line(body: Sequence[str], form: Dialect) -> int | None:
    """Return the index in `body` of the last row, if the logger stopped in the middle of it."""
    last = next(
        (index for index in reversed(range(len(body))) if not form.is_skipped_line(body[index])), 0
    )
    if not last:
        return None
    cells = form.split(body[last])
    # Missing cells show a cut. Otherwise only a line without a line end can be cut, in its last
    # cell: that is then part of a label, or no number.
    if len(cells) < form.width:
        return last
    if last < len(body) - 1 or len(cells) > form.width:
        return None
    if form.width - 1 not in form.used:
        labelled = form.roles.label == form.width - 1
        return last if labelled and _is_truncated_label(cells[-1], body[:last], form) else None
    if not is_number(cells[-1]):
        return last
    # Without a line end, fewer decimals than in all lines before it are a sign too.
    before = [
        form.split(line)[-1]
        for line in select_data_lines(body[max(last - HEAD_LINES, 0) : last], form)
    ]
    alike = len(before) >= _MIN_ALIKE_LINES and len(set(map(_count_decimals, before))) == 1
    return last if alike and _count_decimals(cells[-1]) < _count_decimals(before[0]) else None


def _is_truncated_label(word: str, earlier: Sequence[str], form: Dialect) -> bool:
    """Return whether a log's last `word` is a truncated form of an `earlier` line's label."""
    is_prefix = False
    for line in select_data_lines(earlier[::-1], form):
        label = "".join(form.split(line)[-1:])
        if label == word:
            return False
        is_prefix = is_prefix or label.startswith(word)
    return is_prefix


def _count_decimals(cell: str) -> tuple[int, bool]:
    """Return the number of digits after the decimal mark, and whether an exponent follows."""
    match = re.search(r"[.,](\d*)([eE].*)?$", cell[-_MAX_NUMBER_CHARS:])
    return (len(match[1]), bool(match[2])) if match else (0, False)
