"""Reads the files in which people mark events: Audacity's label tracks, and tables.

A label track has a line ``start<TAB>end<TAB>text`` for each label, in seconds, and may follow it by
a line that begins with a backslash and has frequencies. A table has headings, such as DCASE's
``filename onset offset event_label`` or Raven's ``Begin Time (s)``, or else that same order.
Encodings, separators and numbers are those of `tables`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from math import isclose, isfinite, nan
from typing import NamedTuple

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.folders.data_sets import FileNotes
from tinymlaas.data.samples.tables.clocks import CLOCK_WORDS, find_named_clock, is_stamp, read_clock
from tinymlaas.data.samples.tables.number_notation import Row, is_number
from tinymlaas.data.samples.tables.odd_lines import is_total
from tinymlaas.data.samples.tables.parsing import find_notation, read_cells
from tinymlaas.data.samples.tables.table_text import NotATable, UnclearNumber

MAX_FILE_BYTES = 16 << 20
# The headings that give a column each role, in the order of preference.
_ROLES = {  # Praat's tmin comes before t, or it would be a time in minutes
    "start": "start|begin|onset|from|time|timestamp|tmin|t|position|in",
    "end": "end|stop|offset|to|out|tmax",
    "duration": "duration|length",
    "label": "label|eventlabel|class|classname|event|word|keyword|annotation|species|tag|text|name|"
    "labels|activity|action|gesture|behaviour|behavior|category|eventtype",
    "file": "file|filename|beginfile|path|beginpath|recording|audio|wav",
}
# The seconds in each unit that a heading may name.
_UNITS = {
    **dict.fromkeys(("", "s", "sec", "secs", "second", "seconds"), 1.0),
    **dict.fromkeys(("ms", "msec", "millis", "milliseconds"), 1e-3),
    **dict.fromkeys(("min", "minutes"), 60.0),
}
_RECORDINGS = file_types.list_suffixes(file_types.SOUND, file_types.TABLE)
_SAMPLES = ("sample", "samples")
_TIMES = ("start", "end", "duration")


class NotEventFile(UsageError):
    """A supposed file of labelled events has no times, so it may be a transcript or the like."""


class MarkedEvent(NamedTuple):
    """One labelled event, read from `line` of an annotation file.

    Its times are seconds, or samples if `in_samples`. `file` names its recording, if the table has
    a column for that. `clock` is the one that the headings name; see `find_named_clock`.
    """

    start: float
    end: float
    label: str
    file: str
    line: int
    in_samples: bool = False
    clock: str = ""


@dataclass(frozen=True)
class _Layout:
    """Which columns of an event annotation table hold start, end, label and file.

    `columns` maps each role of `_ROLES` that is present to its column. `units` maps the roles that
    are times to the seconds in one of their units. With `in_samples`, the times count samples.
    """

    columns: dict[str, int]
    units: dict[str, float] = field(default_factory=dict)
    in_samples: bool = False


def read_events(data: bytes, name: str, notes: FileNotes | None = None) -> list[MarkedEvent]:
    """Return the events in the file called `name`; an empty file marks none.

    An event that is listed several times is returned once. Unread columns are added to `notes`.

    Raises:
        NotEventFile: no line has a time.
        UsageError: a line is malformed, or the headings or the numbers are not clear.
    """
    rows, separator = _read_rows(data, name)
    if not rows:
        return []
    # A row is its line number and its cells. The headings are among the first rows without a time.
    header_rows = list(takewhile(lambda row: not any(map(_is_time, row[1])), rows))
    heading_layouts = [
        (index, row_layout)
        for index, row in enumerate(header_rows)
        if (row_layout := _named_layout(row[1], name))
    ]
    layout = None
    headings = list[str]()
    if heading_layouts:  # a title may happen to name one column
        heading_index, layout = max(
            heading_layouts, key=lambda candidate: len(candidate[1].columns)
        )
        headings = rows[heading_index][1]
        rows = rows[heading_index + 1 :]
        if rows and (with_units := _with_row_of_units(layout, rows[0][1])):
            layout = with_units
            rows = rows[1:]
    elif len(header_rows) == len(rows):
        raise NotEventFile(f"{name}: has no times: give a line 'start, end, label' for each event")
    elif header_rows:
        raise UsageError(
            f"{name}: none of its headings names the start of an event: call the columns start, "
            "end and label"
        )
    # Each row as its line number, its cells and its layout; without headings, each has its own.
    laid_out = [(line, cells, layout or _infer_layout(cells)) for line, cells in rows]
    to_plain_number = _find_notation(laid_out, separator, name)
    if _ends_with_totals(laid_out, to_plain_number):
        line = laid_out.pop()[0]
        if notes is not None:
            notes.add(name, f"its last line, {line:,}, is a total and was not read")
    events = (
        _parse_event(cells, line_layout, to_plain_number, name, line)
        for line, cells, line_layout in laid_out
    )
    # Raven lists each selection once for each view. One detection matches only one event, so the
    # repeated ones would count as missed.
    distinct: dict[MarkedEvent, MarkedEvent] = {}
    for event in filter(None, events):
        distinct.setdefault(event._replace(line=0), event)
    # Tell the user of the columns that have content but no role.
    unread = {
        column
        for _, cells, line_layout in laid_out
        for column, cell in enumerate(cells)
        if cell and column not in line_layout.columns.values()
    }
    if notes is not None and unread:
        names = [
            "".join(headings[column : column + 1])[:40] or str(column + 1)
            for column in sorted(unread)
        ]
        notes.add(name, Code.COLUMNS_NOT_READ(columns=join_names(names)))
    time_columns = [layout.columns[role] for role in layout.units] if layout else []
    # A bare "timestamp" is also the usual heading of times that count from the beginning.
    clock = find_named_clock(x for x in map(headings.__getitem__, time_columns) if _is_limit(x))
    return [event._replace(clock=clock) for event in distinct.values()]


def _is_limit(heading: str) -> bool:
    return re.sub("[^a-z]", "", heading.lower()).startswith(("start", "end"))


def _read_rows(data: bytes, name: str) -> tuple[list[Row], str]:
    """Return the rows of a table or a label track, and its separator; "" stands for spaces."""
    try:
        rows, separator = read_cells(data, lambda cell: _is_time(cell) or _names_start(cell))
        # Times that spaces separate may have decimal commas, and their label may have a comma.
        if separator == "," and re.match(r"\d+([.,]\d+)? +\d", ",".join(rows[0][1])):
            rows, separator = read_cells(data, lambda _: False)
    except NotATable as error:
        raise UsageError(f"{name}: {error}") from None
    if not separator:
        rows = [(line, _split_times_and_label(text)) for line, (text,) in rows]
    return [(line, cells) for line, cells in rows if not cells[0].startswith("\\")], separator


def _find_notation(
    rows: Sequence[tuple[int, list[str], _Layout]], separator: str, name: str
) -> Callable[[str], str]:
    """Return the function that rewrites the table's times as plain numbers."""
    times = [
        (
            line,
            [
                cells[column]
                for role in _TIMES
                if (column := row_layout.columns.get(role, len(cells))) < len(cells)
            ],
        )
        for line, cells, row_layout in rows
    ]
    has_commas = any("," in cell for _, cells in times for cell in cells)
    try:
        return find_notation(times)
    except UnclearNumber as error:
        # Programs write seconds with three decimals, and a point beside commas is always decimal.
        are_seconds = all(
            not row_layout.in_samples and row_layout.units.get("start", 1) >= 1
            for *_, row_layout in rows
        )
        mark_is_decimal = not has_commas if separator == "," else are_seconds
        if mark_is_decimal:
            return lambda cell: cell.replace(",", ".")
        raise UsageError(f"{name}, {error}") from None
    except NotATable as error:
        raise UsageError(f"{name}, {error}") from None


def _ends_with_totals(
    rows: Sequence[tuple[int, list[str], _Layout]], plain: Callable[[str], str]
) -> bool:
    """Return whether the last row adds up the others; an event may be called 'total' too.

    It must have a word such as "total", and a start that is missing or within 1% of the sum of the
    other starts. `plain` rewrites a cell as a plain number.
    """
    if len(rows) < 2 or not any(map(is_total, rows[-1][1])):
        return False
    *starts, last = (
        _parse_time("".join(cells[row_layout.columns["start"] :][:1]), plain, 1.0)
        for _, cells, row_layout in rows
    )
    return not isfinite(last) or isclose(last, sum(filter(isfinite, starts)), rel_tol=0.01)


def _split_times_and_label(line: str) -> list[str]:
    """Split a line at spaces into its times and one label, which may contain spaces.

    A sentence that only happens to contain a number is returned as a single cell.
    """
    words = line.split()
    timed = [_is_time(word) for word in words[:3]]
    # The start and the end are the first two words, or they follow one word, such as a file's name.
    for count in (2, 3):
        if timed[count - 2 : count] == [True, True]:
            return [*words[:count], " ".join(words[count:])]
    if timed[0] and not words[0].isdecimal():
        return [words[0], " ".join(words[1:])]
    return [line] if any(_is_time(word) for word in words) else words


def _is_time(cell: str) -> bool:
    return (is_number(cell) and any(map(str.isdigit, cell))) or is_stamp(cell)


def _parse_time(cell: str, plain: Callable[[str], str], unit: float) -> float:
    """Return the seconds of a number of `unit`, of ``02:01.5`` or of a date; otherwise NaN."""
    if not is_number(cell):
        return float(read_clock("", [cell]).seconds[0])
    try:
        return float(plain(cell)) * unit if _is_time(cell) else nan
    except ValueError:
        return nan


def _named_layout(cells: Sequence[str], name: str) -> _Layout | None:
    """Return the layout that the headings describe, or None if none names the start of an event."""
    headings = [re.sub("[^a-z]", "", cell.lower()) for cell in cells]
    unit_pattern = "|".join([*_UNITS, *_SAMPLES])
    columns = dict[str, int]()
    units = dict[str, str]()
    for role, words in _ROLES.items():
        is_time = role not in ("label", "file")
        for word in words.split("|"):  # an earlier word is the clearer one
            pattern = (
                f"(?:event)?{word}(?:time)?{CLOCK_WORDS}(?:in)?({unit_pattern})"
                if is_time
                else f"{word}()"
            )
            for column, heading in enumerate(headings):
                if role not in columns and (match := re.fullmatch(pattern, heading)):
                    columns[role] = column
                    units |= {role: match[1]} if is_time else {}
    if "start" not in columns:
        return None
    # A unit that only the start names is that of the end too.
    units = {role: role_unit or units["start"] for role, role_unit in units.items()}
    in_samples = {role_unit in _SAMPLES for role_unit in units.values()}
    if len(in_samples) > 1:
        raise UsageError(f"{name}: its times are partly in samples: give all in one unit")
    return _Layout(columns, {k: _UNITS.get(v, 1.0) for k, v in units.items()}, in_samples.pop())


def _names_start(heading: str) -> bool:
    return _named_layout([heading], "") is not None


def _with_row_of_units(layout: _Layout, cells: Sequence[str]) -> _Layout | None:
    """Return `layout` with the units in a row below the headings; None if it is no such row."""
    time_columns = {role: layout.columns[role] for role in layout.units}
    units = {
        role: "".join(cells[column : column + 1]).strip("()[]").lower()
        for role, column in time_columns.items()
    }
    if not all(unit and unit in _UNITS for unit in units.values()):
        return None
    return _Layout(layout.columns, {role: _UNITS[unit] for role, unit in units.items()})


def _infer_layout(cells: Sequence[str]) -> _Layout:
    """Return the layout of a line without headings: one or two times, and texts around them."""
    start = next((column for column, cell in enumerate(cells) if _is_time(cell)), 0)
    columns = {"start": start}
    next_column = start + 1
    if next_column < len(cells) and _is_time(cells[next_column]):
        columns["end"] = next_column
        next_column = next_column + 1
    if start and (next_column < len(cells) or cells[0].lower().endswith(_RECORDINGS)):
        columns["file"] = 0
    return _Layout(
        # The label stands before the times if a cell besides the file's is there, and else after.
        columns | {"label": start - 1 if start > len(columns.keys() & {"file"}) else next_column}
    )


def _parse_event(
    cells: Sequence[str], layout: _Layout, plain: Callable[[str], str], name: str, line: int
) -> MarkedEvent | None:
    """Return the event of a row; None for a row that only lists a file without events."""
    texts = {role: cells[column] for role, column in layout.columns.items() if column < len(cells)}
    if texts.get("file") and not any(map(texts.get, _TIMES)):
        return None
    if cells[0].lower().endswith(_RECORDINGS) and not any(cells[1:]):
        return None
    times = {}
    for role in _TIMES:
        if role == "start" or texts.get(role):
            text = texts.get(role, "")
            times[role] = _parse_time(text, plain, layout.units.get(role, 1.0))
            if not isfinite(times[role]):
                raise UsageError(
                    f"{name}, line {line:,}: the {role} {text[:40]!a} is not a time: write "
                    "seconds, as in 12.5 or 01:12.5"
                )
    start = times["start"]
    end = times.get("end", start + times.get("duration", 0.0))
    if end < max(start, 0):
        raise UsageError(
            f"{name}, line {line:,}: the event ends at {end:g}, before its own start or that of "
            "the recording. If the second number is a duration, add the headings start, "
            "duration, label. Otherwise correct its times"
        )
    label = texts.get("label", "")
    file = texts.get("file", "")
    return MarkedEvent(max(start, 0.0), end, label, file, line, layout.in_samples)
