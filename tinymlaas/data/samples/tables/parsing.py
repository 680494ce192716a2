"""Reads samples from text with one sample per line: CSV, TSV and exports of spreadsheets.

Encoding, separator, header and decimal mark are found from the text itself. A number that could be
read in two ways is refused, with its line: 1,250 may be 1.25 or 1250.

`body` is the lines below the headings, and `form` is the table's `Dialect`.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import numpy as np

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.naming import is_label
from tinymlaas.data.samples.tables import captures
from tinymlaas.data.samples.tables.captures import DamagedLines
from tinymlaas.data.samples.tables.clocks import (
    TimeColumn,
    is_stamp,
    read_clock,
    strip_serial_monitor,
)
from tinymlaas.data.samples.tables.column_roles import MIN_ROW_WINDOW
from tinymlaas.data.samples.tables.headings import (
    find_window_axes,
    is_subject,
    is_take,
    is_time,
    may_be_time,
)
from tinymlaas.data.samples.tables.log_repairs import repair_log
from tinymlaas.data.samples.tables.number_notation import (
    ACCOUNTING_NEGATIVE,
    PHONE_NUMBER,
    THOUSANDS_GAP,
    Row,
    infer_number_separators,
    is_number,
)
from tinymlaas.data.samples.tables.odd_lines import are_all_whole, find_odd_rows, without_odd_end
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, Table
from tinymlaas.data.samples.tables.printed_rows import rewrite_printed_rows
from tinymlaas.data.samples.tables.table_dialect import (
    EMPTY,
    MISSING,
    SEPARATORS,
    SPACE,
    Dialect,
    detect_dialect,
    detect_separator,
    find_declared_separator,
    select_data_lines,
    split_line,
    with_decimal_mark,
)
from tinymlaas.data.samples.tables.table_text import (
    CODE_PAGE_NOTE,
    HEAD_LINES,
    NotATable,
    read_text,
    split_lines,
    strip_final_semicolons,
)
from tinymlaas.data.samples.tables.takes import (
    DIVIDED,
    divide_takes,
    find_numbered_starts,
    number_takes,
    remove_take_marks,
)
from tinymlaas.data.samples.tables.text_columns import TextColumns, UnknownCategory
from tinymlaas.data.samples.tables.text_roles import are_columns_spare, list_unused_columns
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models.arrays import Array

_SPARE_LINES = 100  # extra lines to read, for headers and empty lines
_TEXT_SAMPLES = 8
_MAX_LABEL_CHARS = 200  # NumPy gives every cell the room of the longest
_COMMENT = re.compile(r"#(?!N/A|[A-Z/0]+[!?])")  # but not a spreadsheet's error, such as #DIV/0!
_LONE_DASH = re.compile(r"-(?![0-9])")
_UNNAMED = ColumnSelection()


def read_table(
    file: ExcerptReader,
    rows: int | None = None,
    *,
    gaps: bool = False,
    log: bool = False,
    signal: ColumnSelection = _UNNAMED,
) -> Table:
    """Return the table in `file`, or its first `rows`; with `gaps`, missing values are NaN.

    In a sensor's `log`, times of day are read too, and a few lines may be damaged. The
    categories of the `signal`'s text columns become their codes. Its columns of labels and groups
    may hold anything.

    Raises:
        NotATable: it is no text, or a line has anything but numbers, or an ambiguous number.
    """
    # Rewrite the text as a plain table: no stamps of a serial monitor, marks, names or categories.
    text, is_code_page = read_text(file, None if rows is None else rows + _SPARE_LINES, log=log)
    lines, stamps = strip_serial_monitor(split_lines(text))
    marks = remove_take_marks(lines) if _LONE_DASH.search(text) else []
    value_names = tuple[str, ...]()
    if log:
        lines, value_names = rewrite_printed_rows(lines, signal.columns or signal.known_headings)
    if signal.text_columns is not None:
        lines = _encode_categories(lines, signal.text_columns, gaps=gaps)
    lines = strip_final_semicolons(lines) if ";" in text else lines
    # Find the table's form, and parse its numbers. A capture gets a second try without its damage.
    dialect = detect_dialect(lines, signal, log=log, headings=value_names)
    body, dialect = without_odd_end(lines[dialect.begin :], dialect, log=log)
    first_choice = dialect
    # Leaving out a row that is a sample of its own would shift the answers after it.
    is_capture = log and not _has_row_windows(dialect)
    damage = DamagedLines()
    try:
        values, dialect = _parse_body(body, dialect, rows, signal, gaps=gaps, log=log)
    except NotATable as error:
        if not is_capture:
            raise
        damage = _find_damage(body, replace(dialect, gaps=gaps), signal, error)
        body = damage.blank_out(body, dialect)
        values, dialect = _parse_body(body, dialect, rows, signal, gaps=gaps, log=log)
    # Build the table, with the columns that are no numbers: the time, labels and groups.
    names = tuple(dialect.columns[column] for column in dialect.used) if dialect.columns else ()
    clock = _read_time_column(body, dialect, len(values), signal) if log else None
    line_numbers = _line_numbers(body, dialect, len(values))
    if log and stamps and clock is None and not _may_have_numeric_time(dialect):
        clock = read_clock("Serial Monitor", [stamps[line - 1] for line in line_numbers.tolist()])
    clock_heading = (
        clock.heading if clock is not None and np.isfinite(clock.seconds).any() else None
    )
    table = Table(
        names,
        values,
        line_numbers,
        dialect.remarks,
        file_positions=dialect.used,
        clock=clock,
        text_columns=dialect.unread,
        text_samples=_read_text_samples(lines, dialect, line_numbers),
        is_plain=dialect.used == first_choice.used
        and not damage.lost
        and bool(dialect.columns or not damage.messages)
        and bool(np.isfinite(values).all()),
    )
    table = _with_text_roles(table, body, replace(dialect, gaps=signal.label_is_value))
    if is_code_page:
        table = _with_code_page_remark(table)
    # Divide a log into takes, drop its odd rows, and repair its form.
    if log and (takes := number_takes(lines, line_numbers, marks, damage)) is not None:
        table = replace(table, takes=takes)
    if is_capture and signal.finds_takes:
        table = _divide_by_named_takes(table, body, dialect)
    if is_capture:
        odd = find_odd_rows(table, body, dialect, signal, gaps=gaps)
        table = _without_rows(table, odd, damage)
    table = _drop_index_column(table)
    has_readings = signal.width or signal.takes_row_windows or signal.is_one_sensor
    if is_capture and not gaps and has_readings:
        table = repair_log(table, partial(_read_text_column, lines, dialect, table.lines), signal)
    if unread := [name for name in table.text_columns if name != clock_heading]:
        remark = f"columns without numbers were not read: {join_names(unread)}"
        count = len(dialect.remarks)
        table = replace(table, remarks=(*table.remarks[:count], remark, *table.remarks[count:]))
    return _sort_numbered_columns(table)


def _read_text_column(
    lines: Sequence[str], form: Dialect, row_lines: Array, name: str, count: int
) -> Array | None:
    """Return the first `count` cells of the column `name`, in the rows at these line numbers."""
    column = next(x for x in range(form.width) if form.name_column(x) == name)
    own_lines = [lines[number - 1] for number in row_lines[:count].tolist()]
    return _read_cells_at(own_lines, form, count, column)


def _read_text_samples(
    lines: Sequence[str], form: Dialect, row_lines: Array
) -> tuple[tuple[str, str], ...]:
    """Return some cells of each unread column of text, after its name."""
    if not form.unread or not len(row_lines):
        return ()
    # The first rows show names that take turns, and the others names that come in blocks.
    spread = np.linspace(0, len(row_lines) - 1, _TEXT_SAMPLES).astype(int)
    numbers = np.union1d(row_lines[:_TEXT_SAMPLES], row_lines[spread])
    sampled_lines = [lines[number - 1] for number in numbers.tolist()]
    positions = {form.name_column(column): column for column in range(form.width)}
    return tuple(
        (name, cell[:_MAX_LABEL_CHARS])
        for name in form.unread
        for cell in form.read_column(sampled_lines, positions[name])
    )


def _has_row_windows(form: Dialect) -> bool:
    """Return whether each row is a whole window of readings, as under aX0, aY0, aX1, aY1."""
    if not form.columns:
        return len(form.used) >= MIN_ROW_WINDOW
    names = [heading for heading in form.columns if any(map(str.isdigit, heading))]
    return len(names) >= MIN_ROW_WINDOW and bool(find_window_axes(names))


def _parse_body(
    body: Sequence[str],
    form: Dialect,
    rows: int | None,
    signal: ColumnSelection,
    *,
    gaps: bool,
    log: bool,
) -> tuple[Array, Dialect]:
    """Return the numbers in the lines below the headings, and the dialect that has read them."""
    form = with_decimal_mark(form, body)
    try:
        return _parse(body, form, rows), form
    except NotATable:
        lenient = _without_odd_columns(form, body, signal, log=log)
        if not gaps and lenient == form:
            raise
        return _parse(body, replace(lenient, gaps=gaps), rows), lenient  # slower


def _without_odd_columns(
    form: Dialect, body: Sequence[str], signal: ColumnSelection, *, log: bool
) -> Dialect:
    """Return `form` without the columns that need not be numbers: sparse labels, and spare text.

    It also reads spaces between thousands, if there are any.
    """
    if form.separator != SPACE and any(map(THOUSANDS_GAP.search, body)):
        form = replace(form, spaced=True)
    sparse = _with_sparse_labels(form, body) if log else None
    lenient = _drop_spare_columns_with_units(sparse or form, body, signal)
    return _without_unused_text(lenient, body, signal)


def _find_damage(
    body: Sequence[str], form: Dialect, signal: ColumnSelection, error: NotATable
) -> DamagedLines:
    """Find the lines of a log that have caused `error`; raise that again if they are many."""
    damage = captures.find_broken_lines(body, form)
    intact_lines = damage.blank_out(body, form)
    lenient = _without_odd_columns(
        with_decimal_mark(form, intact_lines), intact_lines, signal, log=True
    )
    damage.lost |= dict.fromkeys(captures.find_garbled_lines(intact_lines, lenient), 1)
    count = sum(1 for _ in select_data_lines(body, form))
    if damage.is_slight(count):
        return damage
    bad = len(damage.lost) + len(damage.messages)
    if bad == count or count < captures.ROWS_PER_DAMAGED_LINE:
        raise error
    raise NotATable(f"{error}; {bad:,} of {count:,} lines are damaged, too many to leave out")


def _without_rows(table: Table, odd: Sequence[int], damage: DamagedLines) -> Table:
    """Leave out the `odd` rows if they are few, and record them and the other `damage`."""
    if not odd and damage == DamagedLines():
        return table
    if 0 < len(odd) * captures.ROWS_PER_DAMAGED_LINE <= len(table.values):
        damage = replace(damage, lost=damage.lost | {int(table.lines[row]): 1 for row in odd})
        table = table.keep_rows(np.delete(np.arange(len(table.values)), odd))
    slots = damage.number_readings(table.lines) if damage.lost else None
    return replace(table, slots=slots, remarks=(*table.remarks, *damage.describe()))


def _divide_by_named_takes(table: Table, body: Sequence[str], form: Dialect) -> Table:
    """Divide a log where a column of text such as ``take_id`` changes; remark on all takes."""
    if table.takes is not None:
        remark = f"{DIVIDED}, at empty lines, text or rows of dashes"
        table = replace(table, remarks=(*table.remarks, remark))
    for heading in filter(is_take, form.unread):
        cells = _read_cells_at(body, form, len(table.values), form.columns.index(heading))
        if cells is not None:
            starts = find_numbered_starts(cells, heading)
            table = divide_takes(table, starts, f"where '{heading[:40]}' changes")
    return table


def _with_text_roles(table: Table, body: Sequence[str], form: Dialect) -> Table:
    """Read the label and group columns from the lines `body`; return `table` with them added."""
    roles = form.roles
    rows = len(table.values)
    words, groups = (
        _read_cells_at(body, form, rows, column) for column in (roles.label, roles.group)
    )
    has_subjects = any(map(is_subject, form.columns)) and not roles.lacks_groups
    table = replace(
        table,
        groups=groups,
        lacks_labels=roles.lacks_labels,
        lacking=roles.lacking,
        has_subjects=has_subjects,
        label_column=form.name_column(roles.label),
        group_column=form.name_column(roles.group),
    )
    if roles.group is not None:
        remark = f"column {form.quote_heading(roles.group)} has the groups"
        table = replace(table, remarks=(*table.remarks, remark))
    if roles.label is None:
        return table
    table = replace(table, are_labels_settled=roles.is_label_named)
    if roles.is_label_named and words is not None:
        with suppress(ValueError):
            kinds, word_indices = np.unique(words, return_inverse=True)
            numbers = [float(form.plain_number(label)) for label in kinds.tolist()]
            return replace(table, words=np.array(numbers)[word_indices])
    reason = f"column {form.quote_heading(roles.label)} holds no numbers: number the classes from 0"
    return replace(table, words=words, unlabelled=reason)


def _with_code_page_remark(table: Table) -> Table:
    """Tell of labels beyond ASCII: the bytes do not show whether they are Czech or Italian."""
    if table.words is None or all(str(word).isascii() for word in np.unique(table.words)):
        return table
    return replace(table, remarks=(*table.remarks, CODE_PAGE_NOTE))


def read_cells(data: bytes, is_value: Callable[[str], bool]) -> tuple[list[Row], str]:
    """Return the rows of a table whose cells may be text and may be missing, and its separator.

    The separator must split off a cell for which `is_value` holds. If none does, it is "" and each
    line is one cell. Empty lines and comments are left out.

    Raises:
        NotText: it is not text.
    """
    text, _ = read_text(ExcerptReader(Excerpt.whole(data)), None)
    lines = split_lines(text)
    declared = find_declared_separator(lines)
    numbered = list(enumerate(lines, 1))[bool(declared) :]
    content_lines = [
        (number, line)
        for number, line in numbered
        if line.strip(EMPTY) and not _COMMENT.match(line)
    ]
    head = [line for _, line in content_lines[:HEAD_LINES]]

    def fits(separator: str) -> bool:
        rows = [row for line in head if len(row := split_line(line, separator)) > 1]
        return any(is_value(cell.strip()) for row in rows for cell in row)

    likely = (detect_separator(head), *SEPARATORS) if head else ()
    separator = declared or next(
        (candidate for candidate in likely if candidate != SPACE and fits(candidate)), ""
    )
    if not separator:
        return [(number, [line.strip()]) for number, line in content_lines], ""
    return [
        (number, [cell.strip() for cell in split_line(line, separator)])
        for number, line in content_lines
    ], separator


def find_notation(rows: Iterable[Row]) -> Callable[[str], str]:
    """Return the function that rewrites numbers like those in `rows` as Python writes them.

    It raises ValueError for a number in another notation.

    Raises:
        NotATable: two numbers contradict each other; or `UnclearNumber`.
    """
    decimal, grouping = infer_number_separators(rows)
    return Dialect("", 0, 0, (), (), decimal=decimal, grouping=grouping).plain_number


def _encode_categories(lines: list[str], columns: TextColumns, *, gaps: bool) -> list[str]:
    """Replace the categories in the model's text `columns` by their numeric codes."""
    head = list(itertools.islice((line for line in lines if line.strip(EMPTY)), HEAD_LINES))
    separator = find_declared_separator(lines) or (detect_separator(head) if head else SPACE)
    if separator == SPACE:  # such a table has only numbers
        return lines
    try:
        return columns.encode(lines, separator, lambda x: split_line(x, separator), gaps=gaps)
    except UnknownCategory as error:
        raise NotATable(str(error)) from None


def _with_sparse_labels(form: Dialect, body: Sequence[str]) -> Dialect | None:
    """Return `form` with its numeric column of labels read as text, if that has empty cells.

    Returns None if there is no such column.
    """
    names = [form.columns[position] if form.columns else "" for position in form.used]
    label_headings = [name for name in names if is_label(name) and name.casefold() != "y"]
    if len(label_headings) != 1 or len(names) < 2 or form.roles.label is not None:
        return None
    column = form.columns.index(label_headings[0])
    if all(form.split(line)[column : column + 1] != [""] for line in select_data_lines(body, form)):
        return None
    used = tuple(position for position in form.used if position != column)
    return replace(form, used=used, roles=replace(form.roles, label=column))


def _drop_spare_columns_with_units(
    form: Dialect, body: Sequence[str], signal: ColumnSelection
) -> Dialect:
    """Return `form` without the columns of cells such as 15% or 0x1F, unless they are needed."""
    rows = map(form.split, itertools.islice(select_data_lines(body, form), HEAD_LINES))
    full_rows = [row for row in rows if len(row) == form.width]
    doubtful = []
    for column in form.used:
        filled = [row[column] for row in full_rows if row[column].casefold() not in MISSING]
        odd = [x for x in filled if not (is_number(x) or ACCOUNTING_NEGATIVE.fullmatch(x))]
        if 2 * len(odd) > len(filled) or (filled and all(map(PHONE_NUMBER.fullmatch, filled))):
            doubtful.append(column)
    used = tuple(position for position in form.used if position not in doubtful)
    if not (doubtful and used and are_columns_spare(doubtful, form.columns, form.used, signal)):
        return form
    names = join_names([form.quote_heading(position) for position in doubtful])
    remark = (
        f"left out columns that have units or other text: {names}; to use them, write plain numbers"
    )
    return replace(form, used=used, remarks=(*form.remarks, remark))


def _without_unused_text(form: Dialect, body: Sequence[str], signal: ColumnSelection) -> Dialect:
    """Return `form` without the columns that --columns leaves out, if they hold text."""
    unused = list_unused_columns(form.columns, form.used, signal)
    rows = map(form.split, select_data_lines(body, form) if unused else ())
    worded = {
        column
        for row in rows
        for column in unused
        if column < len(row) and not is_number(row[column])
    }
    return replace(form, used=tuple(column for column in form.used if column not in worded))


# ---------------------------------------------------------------------------------- the numbers


def _parse(body: Sequence[str], form: Dialect, rows: int | None) -> Array:
    """Parse a table's numeric columns as float64, up to `rows` rows; or raise NotATable."""
    plain = form.decimal == "." and not form.needs_cell_rewrite
    try:
        values = np.loadtxt(
            select_data_lines(body, form) if plain else _normalised_lines(body, form),
            np.float64,
            comments=None,
            delimiter=None if form.separator == SPACE else form.separator,
            quotechar='"',
            ndmin=2,
            max_rows=rows,
            usecols=form.used,
            encoding="utf-8",
        )
    except ValueError as error:
        raise NotATable(_parse_error_message(body, form) or str(error)) from None
    if line := _too_many_cells_message(body, form, len(values)):
        raise NotATable(line)
    return values


def _line_numbers(body: Sequence[str], form: Dialect, rows: int) -> Array:
    """Return the line of each row, counted from 1."""
    # No line was skipped, apart from the empty one after the last line end.
    if len(body) - (not body[-1]) == rows:
        return np.arange(rows) + form.begin + 1
    row_lines = (
        number for number, line in enumerate(body, form.begin + 1) if not form.is_skipped_line(line)
    )
    return np.fromiter(itertools.islice(row_lines, rows), np.int64)


def _read_cells_at(
    body: Sequence[str], form: Dialect, rows: int, column: int | None
) -> Array | None:
    """Return the cells of a `column` of labels or groups; None if a label is too long."""
    if column is None:
        return None
    lines = itertools.islice(select_data_lines(body, form), rows)
    cells = form.read_column(lines, column)
    if column == form.roles.group:
        cells = [_hash_long_group_name(group) for group in cells]
    return np.array(cells) if max(map(len, cells), default=0) <= _MAX_LABEL_CHARS else None


def _hash_long_group_name(name: str) -> str:
    """Replace a very long name by its digest: groups only have to differ from each other."""
    return name if len(name) <= _MAX_LABEL_CHARS else sha256(name.encode())


def _read_time_column(
    body: Sequence[str], form: Dialect, rows: int, signal: ColumnSelection
) -> TimeColumn | None:
    """Return the first `rows` of a column of dates or times, found by its heading or its cells.

    Returns None if there is no such column, or if another column has the time as numbers.
    One sensor's dates are read even then, since they may be all that it shares with the others.
    """
    times = [position for position, name in enumerate(form.columns) if is_time(name)]
    has_numbers = any(position in form.used for position in times)
    if is_spare := has_numbers or (not times and _may_have_numeric_time(form)):
        if not signal.is_one_sensor:
            return None
        times = []
    first = form.split(next(select_data_lines(body, form), ""))
    stamped = [
        position
        for position, cell in enumerate(first)
        if position not in form.used and is_stamp(cell)
    ]
    if not times and not stamped:
        return None
    # If date and time of day are in separate columns, prefer the time of day.
    column = min(
        {*times, *stamped},
        key=lambda candidate: (":" not in "".join(first[candidate : candidate + 1]), candidate),
    )
    lines = itertools.islice(select_data_lines(body, form), rows)
    cells = form.read_column(lines, column)
    clock = read_clock(form.columns[column] if form.columns else str(column + 1), cells)
    return replace(clock, is_spare=is_spare)


def _may_have_numeric_time(form: Dialect) -> bool:
    names = [form.columns[column] for column in form.used] if form.columns else []
    return any(is_time(name) or may_be_time(name) for name in names)


def _normalised_lines(body: Sequence[str], form: Dialect) -> Iterator[str]:
    """Yield the rows with their numbers in the notation that NumPy reads."""
    used = frozenset(form.used)
    for line in select_data_lines(body, form):
        if form.separator != "," and "." not in line and not form.needs_cell_rewrite:
            yield line.replace(",", ".")
        else:
            cells = enumerate(form.split(line))
            yield form.separator.join(form.plain_number(c) if i in used else "0" for i, c in cells)


def _too_many_cells_message(body: Sequence[str], form: Dialect, rows: int) -> str:
    """Return the error for a line with more cells than the others: NumPy skips these."""
    if are_all_whole(body, form, rows):
        return ""
    for line in itertools.islice(select_data_lines(body, form), rows):
        separators = (
            len(line.split()) - 1 if form.separator == SPACE else line.count(form.separator)
        )
        if separators > form.width - 1 and len(form.split(line)) > form.width:
            return _parse_error_message(body, form)
    return ""


def _parse_error_message(body: Sequence[str], form: Dialect) -> str:
    """Return an error message that names the first CSV line and cell that cannot be parsed."""
    for index, line in enumerate(body):
        if form.is_skipped_line(line):
            continue
        cells = form.split(line)
        if len(cells) != form.width:
            return f"line {form.begin + index + 1} has {len(cells)} columns, not {form.width}"
        for column in form.used:
            cell = cells[column]
            try:
                float(form.plain_number(cell))
            except ValueError:
                name = form.columns[column] if form.columns else ""
                content = f"{cell[:40]!a}, not a number" if cell else "nothing"
                location = f"in column {column + 1}" + (f" '{name[:40]}'" if name else "")
                axis = name.casefold() == "y" and "z" in map(str.casefold, form.columns)
                hint = ": number the classes from 0" if cell and is_label(name) and not axis else ""
                return f"line {form.begin + index + 1} holds {content}, {location}{hint}"
    return ""


def _drop_index_column(table: Table) -> Table:
    """Remove the column with pandas' row numbers."""
    first = table.columns[0].casefold() if table.columns else "-"
    if first not in ("", "unnamed: 0", "index") or table.values.shape[1] < 2:
        return table
    numbers = table.values[:, 0]
    # The rows may have been shuffled, filtered or joined. A column 'index' may also be a feature.
    repeats = first == "index" and len(np.unique(numbers)) < len(numbers)
    if repeats or (numbers != np.floor(numbers)).any():
        return table
    remark = "the first column is a row index and was ignored"
    return table.keep_columns(range(1, len(table.columns)), remark)


def _sort_numbered_columns(table: Table) -> Table:
    """Sort columns with numbered names (p0, p1, …) by their numbers."""
    input_columns = [i for i, name in enumerate(table.columns) if not is_label(name)]
    parts = [re.fullmatch(r"(.*?)([0-9]{1,9})", table.columns[i]) for i in input_columns]
    if len(input_columns) < 2 or len({part and part[1] for part in parts}) != 1 or None in parts:
        return table
    numbers = [int(part[2]) for part in parts if part]
    first = min(numbers)
    if sorted(numbers) != list(range(first, first + len(numbers))) or numbers == sorted(numbers):
        return table
    order = [column for _, column in sorted(zip(numbers, input_columns, strict=True))]
    order += [i for i in range(len(table.columns)) if i not in input_columns]
    return table.keep_columns(order, "columns were sorted by the numbers in their names")
