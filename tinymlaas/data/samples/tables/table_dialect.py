"""Finds how a table is written: its separator, header, kinds of columns and decimal mark.

A log may begin with boot text, which the board prints at its start. A line is "filled" if it has
content.
"""

from __future__ import annotations

import csv
import itertools
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from tinymlaas.data.samples.naming import LABELS, is_label
from tinymlaas.data.samples.tables.headings import (
    find_group_heading,
    has_usual_headings,
    is_time,
    may_be_label,
)
from tinymlaas.data.samples.tables.number_notation import (
    BOOLEANS,
    CERTAIN_LINES,
    NUMBER,
    Row,
    close_thousands_gaps,
    has_spaced_decimal_commas,
    infer_number_separators,
    is_number,
)
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection
from tinymlaas.data.samples.tables.table_text import (
    HEAD_LINES,
    NoNumbers,
    NotATable,
    normalise_cell,
)
from tinymlaas.data.samples.tables.text_roles import TextRoles, find_text_roles, list_denied_columns

SEPARATORS = ("\t", ";", "|", ",")
SPACE = " "  # any number of spaces, as written by numpy.savetxt and in tables for people
# How pandas, R, spreadsheets, databases and Weka write a missing value.
MISSING = ("", "na", "n/a", "#n/a", "null", "?")
# Values of a column that are neither numbers nor unusual spellings of them: words, names such as
# 0_NoGas and 12.png, and times.
_NO_NUMBER = re.compile(
    r"\D.*|\d[\d_]*(?:_[^\W\d_]|[-.][^\W\d_]{3}).*|.*\d:\d\d.*|\d{1,4}([-/.])\d{1,2}\1\d{1,4}(\b|T).*|",
    re.DOTALL,
)
# Text that begins with a digit, unlike a number with a unit: 1 Mar 2026, 3rd floor, 7f3a, 1.2.0.
_DIGITS_IN_TEXT = re.compile(
    r"(?!0x)\d+(?:(?:st|nd|rd|th)\b|[ /-]?[^\W\d]{3,}[ /.,-]+\d\d"
    r"|[a-f]+\d+[a-f]|\.\d{1,2}\.\d|-\w).*",
    re.IGNORECASE,
)
_QUOTED_COMMA = re.compile(r'"\s*[+-]?\d[\d.]*(?: \d{3})*,\d[^"]*"')
# A line with only these characters has no content.
EMPTY = " \t;,|\"'"
CONTINUED = "#+"
"""Stands for a line whose values were moved to an earlier one. It is skipped as a comment."""
# A cell between spaces: quoted, or with the unit that follows a heading, as in time (ms).
_SPACED_CELL = re.compile(r'"[^"]*"|\S+(?: [(\[][^\s)\]]*[)\]])?')
# A cell of boot text that reports a register or setting, such as rst:0x1 or len:1044.
_REGISTER = re.compile(r"\b0x[0-9a-f]|[a-z]:\d", re.IGNORECASE)
# What no heading has: the end of a sentence, a log's level, a register's value, a time of day.
_MESSAGE_SIGN = re.compile(
    r"^[^#]*!$|\w\.\.\.$|^\W?(warn|warning|error|info)[:\]] |[a-z]:0x| \d\d:\d\d:\d\d$",
    re.IGNORECASE,
)
_INTEGER = re.compile("-?[0-9]+")
_DIGITS_AS_ZEROS = str.maketrans("123456789", "0" * 9)
# The rows after the first line that are enough to look at, if all others have their form.
_ALIKE_ROWS = 3
_MAX_BOOT_LINES = 1000  # of the text that a board prints at its start, before any readings
_USUAL_HEADER_LINES = 5


@dataclass(frozen=True)
class Dialect:
    """How a CSV table is written.

    Attributes:
        separator: The text between two cells.
        begin: The first line of data, counted from 0.
        width: The number of columns.
        columns: The headings, if any.
        remarks: Notes for the user.
        used: The columns that hold numbers.
        roles: The label and group columns, which are read as text.
        decimal: The decimal mark.
        grouping: The thousands separator.
        words: Whether cells contain True and False.
        gaps: Whether cells may be empty.
        spaced: Whether spaces or apostrophes may separate thousands.
        unread: The names of the other columns without numbers.
    """

    separator: str
    begin: int
    width: int
    columns: tuple[str, ...]
    remarks: tuple[str, ...]
    used: tuple[int, ...] = ()
    roles: TextRoles = TextRoles()  # noqa: RUF009 - it is frozen
    decimal: str = "."
    grouping: str = ""
    words: bool = False
    gaps: bool = False
    spaced: bool = False
    unread: tuple[str, ...] = ()

    @property
    def needs_cell_rewrite(self) -> bool:
        """Whether each CSV cell must be rewritten before NumPy can parse the table."""
        return bool(self.grouping) or self.words or self.gaps or self.spaced

    def quote_heading(self, column: int) -> str:
        """Return a column's heading for a message, or else its number."""
        return f"'{self.columns[column][:40]}'" if self.columns else str(column + 1)

    def name_column(self, column: int | None) -> str:
        """Return a column's heading, or else its number; "" for None."""
        if column is None:
            return ""
        return (self.columns and self.columns[column]) or str(column + 1)

    def split(self, line: str) -> list[str]:
        """Return the cells of a line, without quotes and surrounding space."""
        if self.separator == SPACE:
            plain = '"' not in line and "(" not in line and "[" not in line
            return line.split() if plain else [x.strip('"') for x in _SPACED_CELL.findall(line)]
        row = split_line(line, self.separator)
        if len(row) == self.width + 1 and not row[-1].strip():
            row.pop()  # each line ends with a separator
        return [cell.strip() for cell in row]

    def read_column(self, lines: Iterable[str], column: int) -> list[str]:
        """Return one cell of each line, or "" if it has too few."""
        separator = self.separator
        rows = (
            self.split(x) if separator == SPACE or '"' in x else x.split(separator) for x in lines
        )
        return [row[column].strip() if column < len(row) else "" for row in rows]

    def is_skipped_line(self, line: str) -> bool:
        """Return whether to skip a line: it is empty, or a comment."""
        if not line.strip(EMPTY):
            return True
        return _is_comment(line) and len(self.split(line)) != self.width

    def plain_number(self, cell: str) -> str:
        """Normalise a CSV cell's number: a decimal point, and no thousands separators.

        Raises:
            ValueError: its notation differs from the rest of the table.
        """
        if self.gaps and cell.casefold() in MISSING:
            return "nan"
        if self.spaced:
            cell = close_thousands_gaps(cell)
        if self.words:
            cell = BOOLEANS.get(cell.casefold(), cell)
        if self.grouping and self.grouping in cell:
            integer_part, mark, fraction = cell.partition(self.decimal)
            first, *groups = integer_part.lstrip("+-").split(self.grouping)
            if not 1 <= len(first) <= 3 or any(len(group) != 3 for group in groups):
                raise ValueError(cell)
            cell = integer_part.replace(self.grouping, "") + mark + fraction
        if self.decimal == ",":
            if "." in cell:
                raise ValueError(cell)
            cell = cell.replace(",", ".")
        return cell


def detect_dialect(
    lines: Sequence[str],
    selection: ColumnSelection,
    *,
    log: bool = False,
    headings: tuple[str, ...] = (),
) -> Dialect:
    """Find a table's separator, its header, and its columns of numbers, labels and groups.

    Only the first lines are examined. `selection` has the columns that the user named. A `log` may
    begin with boot text. `headings` are those that its lines had beside their values.

    Raises:
        NotATable: there is no row or column of numbers.
    """
    # Split the first filled lines, and take the commonest count of cells for the table's width.
    declared = find_declared_separator(lines)
    start = int(bool(declared))
    filled = ((i, line) for i, line in enumerate(lines) if i >= start and _is_filled(line))
    boot_lines = _count_boot_lines(lines) if log else 0
    head = list(itertools.islice(filled, boot_lines + HEAD_LINES))
    head = head if boot_lines else _without_alike_rows(head)
    if not head:
        raise NoNumbers("it holds no numbers")
    dialect = Dialect(
        declared or detect_separator([line for _, line in head[boot_lines:]]), 0, 0, (), ()
    )
    split_lines = [
        (i, dialect.split(line.lstrip("#") if _is_comment(line) else line)) for i, line in head
    ]
    widths = Counter(len(row) for _, row in split_lines[boot_lines:])
    width = max(widths, key=lambda cell_count: (widths[cell_count], cell_count))
    if log:
        split_lines = [
            (i, [] if is_message(row, is_first=not i) else row) for i, row in split_lines
        ]
    if width > 1 and not any(row[-1] for _, row in split_lines if len(row) == width):
        # Each line ends with a separator.
        split_lines = [(i, row[: width - 1]) for i, row in split_lines]
        width -= 1
    rows = [(i, row) for i, row in split_lines if len(row) == width]
    # Rows of the commonest width before the first row of data may be headings. The rules below
    # correct that choice for logs and for R's tables.
    heading_rows: list[list[str]] = []
    while rows and not _is_data_row(rows[0][1], first=not heading_rows):
        heading_rows.append(rows.pop(0)[1])
    if not rows:
        raise NoNumbers(f"line {head[0][0] + 1} holds no numbers: {head[0][1][:60]!a}")
    begin = rows[0][0]
    above = [(i + 1, row) for i, row in split_lines if i < begin]
    if log and heading_rows[1:]:
        heading_rows = _find_nearest_headings(above, width)
    # Headings may follow some readings: opening a serial port delivers the rest of the board's last
    # output, and then resets it.
    if log and not heading_rows:
        heading_rows = [row for _, row in rows if width > 1 and _are_late_headings(row, selection)][
            :1
        ]
    if selection.layout and not selection.layout[0]:  # the data set's other logs have no headings
        heading_rows = [row for row in heading_rows if has_usual_headings(row)]
    if len(headings) == width:
        heading_rows = [list(headings)]
    if above and not heading_rows and _has_row_names(above[-1][1], rows, lines[begin]):
        heading_rows = [["", *above[-1][1]]]
    # A title, or a row that groups the columns, fills fewer cells than the headings do.
    fullest = max(heading_rows, key=lambda row: sum(map(bool, row)), default=[])
    names = tuple(next((row for row in heading_rows if _has_label_heading(row)), fullest))
    remarks = (f"lines {above[0][0]} to {above[-1][0]} were read as a header",) if above[1:] else ()
    if log and len(above) == 1 and not (names and tuple(above[0][1]) in (names, names[1:])):
        remarks = (f"left out line {above[0][0]}, which is no whole row",)
    dialect = Dialect(dialect.separator, begin, width, names, remarks)
    return _with_column_kinds(dialect, [row for _, row in rows], selection)


def _without_alike_rows(head: list[tuple[int, str]]) -> list[tuple[int, str]]:
    """Return only the first lines if the others differ from them in nothing but their digits."""
    lines = [line for _, line in head[: _ALIKE_ROWS + 1]]
    if len(lines) == len(head) or not _INTEGER.search(lines[1]):
        return head
    widths = {(separator, line.count(separator)) for separator in SEPARATORS for line in lines}
    if len(widths) > len(SEPARATORS) or not any(count for _, count in widths):
        return head
    shapes = _zero_integers("\n".join([line for _, line in head[1:]])).split("\n")
    return head[: len(lines)] if len(set(shapes)) == 1 else head


def _zero_integers(text: str) -> str:
    """Return `text` with 0 for each `_INTEGER`; the regular expression takes far longer."""
    text = text.translate(_DIGITS_AS_ZEROS)
    while "00" in text:
        text = text.replace("000", "0").replace("00", "0")
    return text.replace("-0", "0")


def _is_filled(line: str) -> bool:
    return bool(line.strip(EMPTY)) and line != CONTINUED


def is_message(cells: Sequence[str], *, is_first: bool = False) -> bool:
    """Return whether a log's line is text such as ``Ready, go!`` or boot text, and no headings.

    A file's first line gets the benefit of the doubt if it is like ``imu:1,emg:2``.
    """
    if any(map(is_number, cells)) or has_usual_headings(cells):
        return False
    if any(map(_MESSAGE_SIGN.search, cells)):
        return True
    registers = sum(_REGISTER.search(cell) is not None for cell in cells)
    return not is_first and 2 * registers >= len(cells)


def _count_boot_lines(lines: Sequence[str]) -> int:
    """Count the filled lines before three in a row with cells of numbers; 0 if they are few."""
    filled = (line.strip(EMPTY) for line in lines if _is_filled(line))
    first = 0
    for index, line in enumerate(itertools.islice(filled, _MAX_BOOT_LINES)):
        cells = re.split(f"[{EMPTY}]+", line[:200])
        has_number = any(is_number(cell.strip()) for cell in re.split("[,;|\t]", line[:200]))
        if not has_number and 2 * sum(map(is_number, cells)) < len(cells):
            first = index + 1
        elif index == first + 2:
            # `first` is the line after the last one of text, and this is the third from there.
            return first if first > _USUAL_HEADER_LINES else 0
    return 0


def _find_nearest_headings(above: Sequence[Row], width: int) -> list[list[str]]:
    """Return the last block of lines with `width` cells, such as names and their units."""
    blocks = itertools.groupby((row for _, row in above), key=len)
    return [list(block) for length, block in blocks if length == width][-1]


def _are_late_headings(cells: Sequence[str], selection: ColumnSelection) -> bool:
    """Return whether a line among readings has headings. Unknown words there are a message."""
    if not all(cell[:1].isalpha() and not is_number(cell) for cell in cells):
        return False
    expected = selection.columns or selection.known_headings
    is_expected = bool(expected) and set(map(normalise_cell, expected)) <= set(cells)
    return len(set(cells)) == len(cells) and (is_expected or has_usual_headings(cells))


def _has_row_names(header: Sequence[str], rows: Sequence[Row], first_line: str) -> bool:
    """Return whether the first column has no heading, as R's ``write.table`` leaves it out."""
    firsts = [row[0] for _, row in rows]
    if len(header) + 1 != len(rows[0][1]) or any(map(is_number, header)) or not header[1:]:
        return False
    if first_line.lstrip().startswith('"'):
        return len(set(firsts)) == len(firsts)
    counts = [int(cell) for cell in firsts if cell.isdecimal() and len(cell) < 10]
    return counts == [*range(1, len(firsts) + 1)] and not is_time(header[0])


def _with_column_kinds(
    form: Dialect, rows: Sequence[list[str]], selection: ColumnSelection
) -> Dialect:
    """Return a copy of `form` that says which columns hold numbers, labels and groups.

    This is judged from the headings, the first `rows`, and the user's `selection` of columns.
    """
    names = form.columns
    # The name of a class may begin with a digit.
    labelled = {
        position
        for position, name in enumerate(names)
        if name.casefold() == LABELS or may_be_label(name)
    }
    text_columns = [
        column
        for column in range(form.width)
        if not any(is_number(row[column]) for row in rows)
        and (column in labelled or _holds_text([row[column] for row in rows]))
    ]
    group = find_group_heading(names)
    if group is not None and group not in text_columns:  # such as 7, 8 and 9b
        cells = (row[group] for row in rows if row[group].casefold() not in MISSING)
        text_columns = (
            text_columns if all(map(is_number, cells)) else sorted([*text_columns, group])
        )
    # A column that the user has denied its role is not read, like any other text.
    denied = list_denied_columns(names, selection)
    text_columns = sorted({*text_columns, *denied})
    roles = find_text_roles(names, rows[0], text_columns, selection)
    role_columns = (roles.label, roles.group)
    used = tuple(sorted(set(range(form.width)).difference(text_columns, role_columns)))
    if not used:
        raise NotATable("it has no columns of numbers besides its labels and groups")
    unread = tuple(
        form.name_column(position) for position in text_columns if position not in role_columns
    )
    words = any(cell.casefold() in BOOLEANS for row in rows for cell in row)
    return replace(form, used=used, roles=roles, words=words, unread=unread)


def _holds_text(cells: Sequence[str]) -> bool:
    """Return whether a column without a number has text, and not numbers that are oddly written."""
    return all(map(_NO_NUMBER.fullmatch, cells)) or any(map(_DIGITS_IN_TEXT.fullmatch, cells))


def find_declared_separator(lines: Sequence[str]) -> str:
    """Return the separator that the first line names as a hint for Excel, or ""."""
    match = re.fullmatch(r'"?sep=(.)"?[,;]*', lines[0].strip("\n ")) if lines else None
    return match[1] if match else ""


def _is_comment(line: str) -> bool:
    return line.lstrip().startswith("#")


def split_line(line: str, separator: str) -> list[str]:
    """Return the cells of a line, which may be quoted."""
    if '"' not in line:
        return line.split(separator)
    try:
        return next(csv.reader([line], delimiter=separator, skipinitialspace=True), [])
    except csv.Error:  # a cell over 128 KiB: this separator does not fit
        return [line]


def detect_separator(lines: Sequence[str]) -> str:
    """Return the separator that splits most lines into the same number of cells."""
    for separator in SEPARATORS:
        if separator == "," and has_spaced_decimal_commas(lines[-1]):
            break
        widths = Counter(len(split_line(line, separator)) for line in lines[-40:])
        width, count = widths.most_common(1)[0]
        if width > 1 and 2 * count > min(len(lines), 40):
            return separator
    # No separator fits the last 40 lines. Try spaces; otherwise the table has one column.
    parts = [_SPACED_CELL.findall(line.lstrip("# ")) for line in lines[-40:]]
    if len(parts[-1]) > 1 and all(map(NUMBER.fullmatch, parts[-1])):
        return SPACE
    # With words among them, the numbers must stand in the same places in most lines.
    kinds = Counter(tuple(map(is_number, cells)) for cells in parts)
    numeric, count = kinds.most_common(1)[0]
    is_regular = count > 1 and 2 * count > len(parts)
    return SPACE if is_regular and len(numeric) > 1 and 2 * sum(numeric) >= len(numeric) else ","


def _is_data_row(row: Sequence[str], *, first: bool) -> bool:
    """Return whether a CSV row is data. A first row of 0, 1, 2, … is pandas' header."""
    names = [cell for cell in row if cell and not is_label(cell)]
    if first and len(names) > 2 and names == [str(i) for i in range(len(names))]:
        return False
    return any(map(is_number, row))


def _has_label_heading(row: Sequence[str]) -> bool:
    return any(map(is_label, row))


def with_decimal_mark(form: Dialect, body: Sequence[str]) -> Dialect:
    """Return `form` with the decimal mark and thousands separator used in the lines of `body`.

    The mark is normally a point if commas or spaces separate the cells. Raises NotATable if the
    numbers are ambiguous or contradict each other.
    """
    plain = form.separator == "," and not any(map(_QUOTED_COMMA.search, body))
    if plain or (
        form.separator == SPACE and not any(map(has_spaced_decimal_commas, body[:CERTAIN_LINES]))
    ):
        return form
    marked = (
        (number, line)
        for number, line in enumerate(body, form.begin + 1)
        if "." in line or "," in line
    )
    decimal, grouping = infer_number_separators(
        (number, form.split(line)) for number, line in marked
    )
    return replace(form, decimal=decimal, grouping=grouping)


def select_data_lines(body: Sequence[str], form: Dialect) -> Iterator[str]:
    """Return the lines of `body` that are neither empty nor comments."""
    # Most lines are no comments, and a call for each would take a quarter of the time.
    return (x for x in body if x.strip(EMPTY) and not ("#" in x and form.is_skipped_line(x)))
