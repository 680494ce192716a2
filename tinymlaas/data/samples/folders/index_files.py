"""Writes and parses the index: a CSV file with a row for each take of a data set.

People correct the index in a spreadsheet, so it is read however that has saved it. Lists of labels,
such as a ``labels.csv``, are the same table with fewer columns.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import isfinite
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple, TypeVar

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.file_pattern import MAX_SENSORS
from tinymlaas.contract.text import ZEROS_CAUSE, decode_text, is_code_page, path_text
from tinymlaas.data.samples.folders.data_sets import SPLIT_NAMES
from tinymlaas.data.samples.naming import SUBJECT_HEADING
from tinymlaas.data.samples.tables.clocks import CLOCK_WORDS, find_named_clock, read_clock
from tinymlaas.data.samples.tables.number_notation import Row
from tinymlaas.data.samples.tables.table_dialect import SEPARATORS, split_line
from tinymlaas.data.samples.tables.table_text import CODE_PAGE_NOTE, HEAD_LINES
from tinymlaas.system.inputs import read_input

MAX_INDEX_BYTES = 64 << 20
# Labels repeat, so Western ones with many accents, such as "ação" and "créé", reach 0.4.
_MAX_CHAOS = 0.5
_MAX_NAME_CHARS = 200
# What may follow "start" or "end" in a heading. The group captures a unit other than seconds.
_SECONDS = f"(?:time)?{CLOCK_WORDS}(?:in)?(?:s|secs?|seconds?|(ms|samples?))?"
# The headings of each field of `IndexRow`, as lower-case letters. An earlier one is the clearer.
_HEADINGS = {
    "file": ("file", "(?:file|relative)?path", "(?:slice|audio|wav)?file(?:name)?", "fname"),
    "take": ("take",),
    "first_row": ("(?:first|start)(?:row|line)",),
    "last_row": ("(?:last|end)(?:row|line)",),
    "start": (f"(?:start|begin|onset){_SECONDS}",),
    "end": (f"(?:end|stop|offset){_SECONDS}",),
    "label": (
        "(?:class|label)(?:name)?",
        "labels|eventlabel|scenelabel|category|activity|gesture|action|word|keyword",
        "target|(?:class|label|activity)id",
    ),
    "group": ("group", SUBJECT_HEADING),
    "split": ("split", "subset|set|partition"),
    "is_used": ("used?",),
    "note": ("notes?",),
}
# Lists of labels also have these, which in other tables mean something else.
_VAGUE_FILE_HEADINGS = ("recording|audio|wav|clip|sample", "name|id")
# A column with the file of one sensor. The first is the same as the column "file".
_SENSOR_HEADING = re.compile(r"sensor ?: ?(\S.{0,99})", re.IGNORECASE)
_MISSING = ("NA", "NaN", "nan", "#N/A")  # as R, pandas and spreadsheets write an empty cell
# Values of the column "used".
# `_COPY` marks a take that repeats other readings. Spreadsheets translate TRUE and FALSE.
_COPY = "copy"
_YES = ("yes", "y", "true", "1", "x", "ja", "wahr", "oui", "vrai")
_NO = ("no", "n", "false", "0", "nein", "falsch", "non", "faux")
_MONTH = "(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*+"
# What a spreadsheet would run as a formula (OWASP, "CSV Injection"), or turn into a number, a date
# or a truth value. An apostrophe before it keeps it as text.
_NEEDS_APOSTROPHE = re.compile(
    rf"[-=+@'#\s].*|.*\s|true|false|na|nan|(?=.*\d)(?:[\d\W]|{_MONTH}|e(?=[-+\d])|[ap]m$)+",
    re.IGNORECASE | re.DOTALL,
)
# A spreadsheet with another separator also begins cells within ours, whether or not these are in
# quotes. So a formula that follows such a separator gets an apostrophe too.
_INNER_FORMULA = re.compile(r"""([;|\t\r\n])(?=[ "]*[-=+@'])""")
_INNER_APOSTROPHE = re.compile(r"""([;|\t\r\n])'(?=[ "]*[-=+@'])""")
_PLAIN_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,10}")
# A whole number as a spreadsheet may save it, such as 1,234 or 1234.0.
_ROW_NUMBER = re.compile(r"([0-9]{1,3}(?:[,. '\u00a0\u202f][0-9]{3}){1,3}|[0-9]{1,12})(?:[.,]0+)?")
_Value = TypeVar("_Value")


@dataclass(frozen=True)
class IndexFile:
    """The `data` of a user's index, and its `name` for messages."""

    name: str
    data: bytes = field(repr=False)

    @classmethod
    def read(cls, path: Path) -> IndexFile:
        """Return the index at `path`; raise `UsageError` if it is unreadable or too large."""
        return cls(path_text(path.name), read_input(path, "index", MAX_INDEX_BYTES))


class IndexRow(NamedTuple):
    """One take, or a part of one that has a single class.

    Attributes:
        file: Its path inside the data set.
        take: Rows of a file that adjoin and have the same take are one recording.
        first_row: Its first line in the file, from 1; None for the file's beginning.
        last_row: Its last line; None for the file's end.
        start: The same as `first_row`, in seconds.
        end: The time just after its last reading.
        label: Its class, or the value to predict. If it is empty, the file's own column of labels
            counts. If it is None, the file's path counts too.
        group: Its person, machine or session; empty and None are as for `label`.
        split: Such as ``train`` or ``test``; None if the file's path says that.
        is_used: Whether it is read.
        is_copy: Whether it repeats other readings. A training reads it, and leaves it out as
            long as these are used.
        note: Why it is not used.
        clock: The clock of `start` and `end`, if a heading names one; see `find_named_clock`.
        location: The table and the line that it was read from, for messages.
    """

    file: str
    take: str = ""
    first_row: int | None = None
    last_row: int | None = None
    start: float | None = None
    end: float | None = None
    label: str | None = None
    group: str | None = None
    split: str | None = None
    is_used: bool = True
    is_copy: bool = False
    note: str = ""
    clock: str = ""
    location: str = ""

    @property
    def has_rows(self) -> bool:
        """Whether it has a first or a last row."""
        return self.first_row is not None or self.last_row is not None

    @property
    def has_times(self) -> bool:
        """Whether it has a start or an end."""
        return self.start is not None or self.end is not None

    @property
    def has_limits(self) -> bool:
        """Whether it stands for a part of its file."""
        return self.has_rows or self.has_times

    @property
    def source(self) -> str:
        """The name of the table that it was read from."""
        return self.location.rpartition(", line")[0]


class ParsedIndex(NamedTuple):
    """The `rows` of an index, and the headings of its columns that were `not_read`, and `notes`.

    `sensor_cells` has the file of each sensor for each row, if the index has such columns.
    """

    rows: list[IndexRow]
    not_read: list[str]
    notes: list[str]
    sensor_cells: list[dict[str, str]]


class UnknownEncoding(UsageError):
    """An index or a list is in an encoding that is not recognised."""


class NotAnIndex(UsageError):
    """A supposed index is no table with a column of files."""


def format_index(
    rows: Sequence[IndexRow],
    sensors: Mapping[str, Mapping[str, str]] = MappingProxyType({}),
    *,
    in_seconds: bool,
) -> bytes:
    """Return the CSV file of the `rows`, with their times if `in_seconds`, or else their lines.

    `sensors` has the file of each sensor for the recordings that have several.
    """
    sensor_names = [*dict.fromkeys(name for files in sensors.values() for name in files)]
    text = io.StringIO()
    writer = csv.writer(text)
    limit_headings = ("start", "end") if in_seconds else ("first_row", "last_row")
    headings = ("file", "take", *limit_headings, "class", "group", "split", "used", "note")
    writer.writerow((*headings, *(_protect(f"sensor:{name}") for name in sensor_names)))
    for row in rows:
        limits = (row.start, row.end) if in_seconds else (row.first_row, row.last_row)
        writer.writerow(
            (
                _protect(row.file),
                _protect(row.take),
                *("" if x is None else f"{x:.6f}".rstrip("0").rstrip(".") for x in limits),
                *(_protect(name or "") for name in (row.label, row.group, row.split)),
                _COPY if row.is_copy else "yes" if row.is_used else "no",
                _protect(row.note),
                *(_protect(sensors.get(row.file, {}).get(name, "")) for name in sensor_names),
            )
        )
    content = text.getvalue()
    # Without the byte order mark, Excel takes UTF-8 for a Windows code page.
    return content.encode("ascii" if content.isascii() else "utf-8-sig", "backslashreplace")


def _protect(text: str) -> str:
    """Add the apostrophes that keep a spreadsheet from running or converting `text`."""
    is_safe = _PLAIN_INTEGER.fullmatch(text) or not _NEEDS_APOSTROPHE.fullmatch(text)
    text = _INNER_FORMULA.sub(r"\1'", text)
    return text if is_safe else f"'{text}"


def _unprotect(cell: str) -> str:
    """Undo `_protect`; a mark for a missing value becomes ""."""
    cell = _INNER_APOSTROPHE.sub(r"\1", cell)
    if cell.startswith("'"):
        return cell[1:]
    return "" if cell.strip() in _MISSING else cell.strip()


def parse_index(file: IndexFile, *, is_list: bool = False) -> ParsedIndex:
    """Return the rows of an index. A list of labels (`is_list`) may lack headings and real splits.

    Raises:
        NotAnIndex: it is no text, or no column has the files.
        UsageError: it is too large, or a row is malformed.
    """
    if len(file.data) > MAX_INDEX_BYTES:
        raise UsageError(
            f"{file.name}: is larger than {MAX_INDEX_BYTES >> 20} MiB, the limit for an index. "
            "List fewer recordings in it"
        )
    headings, records = _read_records(file, is_list=is_list)
    columns, units = _match_headings(headings, is_list=is_list)
    says_yes = "is_used" in columns and any(
        "".join(cells[columns["is_used"] :][:1]).strip().casefold() in _YES for _, cells in records
    )
    clock = find_named_clock(headings[columns[x]] for x in ("start", "end") if x in columns)
    sensor_columns = {} if is_list else _find_sensor_columns(headings, file.name)
    rows = []
    sensor_cells = []
    for line, cells in records:
        location = f"{file.name}, line {line:,}"
        if any(map(str.strip, cells[len(headings) :])):
            raise UsageError(
                f"{location}: has {len(cells)} cells, but there are {len(headings)} headings: put "
                "text that has a comma in quotes"
            )
        texts = _pick_cells(cells, columns)
        sensor_cells.append(_pick_cells(cells, sensor_columns))
        try:
            row = _parse_row(texts, units, location, is_list=is_list, says_yes=says_yes)
        except ValueError as error:
            raise UsageError(f"{location}: {error}") from None
        rows.append(row._replace(clock=clock) if clock else row)
    read_columns = {*columns.values(), *sensor_columns.values()}
    not_read = [x for column, x in enumerate(headings) if x and column not in read_columns]
    return ParsedIndex(rows, not_read, _check_labels_encoding(file, rows), sensor_cells)


def _pick_cells(cells: Sequence[str], columns: Mapping[str, int]) -> dict[str, str]:
    return {
        name: _unprotect(cells[column]) if column < len(cells) else ""
        for name, column in columns.items()
    }


def _find_sensor_columns(headings: Sequence[str], name: str) -> dict[str, int]:
    """Return the column of each sensor; raise UsageError if there is only one, or too many."""
    matches = enumerate(map(_SENSOR_HEADING.fullmatch, headings))
    columns = {match[1]: column for column, match in matches if match}
    if len(columns) == 1 or len(columns) > MAX_SENSORS:
        raise UsageError(
            f"{name}: an index that joins sensors needs 2 to {MAX_SENSORS} sensor columns, and "
            f"this one has {len(columns)}. Head them as in sensor:acc and sensor:gyr, or remove "
            "them all"
        )
    return columns


def _check_labels_encoding(file: IndexFile, rows: list[IndexRow]) -> list[str]:
    """Refuse a code page that evidently garbles labels, and return a note if it may."""
    if all((row.label or "").isascii() for row in rows):  # in comments it does no harm
        return []
    try:
        text = decode_text(file.data, max_chaos=_MAX_CHAOS)
    except UnicodeError as error:
        raise UnknownEncoding(f'{file.name}: {error}: save it as "CSV UTF-8"') from None
    return [f"{file.name}: {CODE_PAGE_NOTE}"] if is_code_page(file.data, text) else []


def _read_records(file: IndexFile, *, is_list: bool) -> tuple[list[str], list[Row]]:
    """Return a table's headings and the rows below them; a title above them is skipped."""
    if file.data.startswith(b"PK\x03\x04"):  # a ZIP file, such as an Excel workbook
        raise NotAnIndex(f"{file.name}: is not text: save the sheet as CSV")
    text = decode_text(file.data, any_bytes=True)  # `_check_labels_encoding` is stricter
    if "\0" in text:
        raise UnknownEncoding(f"{file.name}: is not text: {ZEROS_CAUSE}; save the sheet as CSV")
    head = re.split(r"\r\n?|\n", text, maxsplit=HEAD_LINES)[:HEAD_LINES]
    # A title may happen to be a heading, so the line that has the most headings counts.
    # The line's number is negated, so that `max` takes the earliest of equally good lines.
    candidates = [
        (len(columns), -number, separator)
        for number, line in enumerate(head, 1)
        for separator in SEPARATORS
        if "file" in (columns := _match_headings(_split_whole(line, separator), is_list=is_list)[0])
    ]
    # A list without headings must have two columns: the file and its class.
    if not candidates and is_list:
        separator = next((x for x in SEPARATORS if x in head[0]), " ")
        records = list(_iter_records(text, separator, file.name))
        if records and all(len(cells) == 2 for _, cells in records):
            return ["file", "class"], records
    if not candidates:
        raise NotAnIndex(
            f"{file.name}: has no column 'file': begin with the headings file,class,group,split, "
            "or let `inspect --index FILE` write the index"
        )
    _, negative_line, separator = max(candidates)
    records = [x for x in _iter_records(text, separator, file.name) if x[0] >= -negative_line]
    if not any(records[0][1][1:]):  # a spreadsheet with another separator has one cell for a line
        records = [(line, split_line(cells[0], separator)) for line, cells in records]
    headings = records[0][1]
    return [*map(str.strip, headings)], [x for x in records[1:] if x[1] != headings]


def _split_whole(line: str, separator: str) -> list[str]:
    """Split a line into cells, also if it is quoted as a whole."""
    cells = split_line(line, separator)
    return split_line(cells[0], separator) if len(cells) == 1 else cells


def _iter_records(text: str, separator: str, name: str) -> Iterator[Row]:
    """Yield the rows that are neither empty nor comments, each with its first line."""
    reader = csv.reader(io.StringIO(text, newline=""), delimiter=separator, skipinitialspace=True)
    line = 1
    try:
        for cells in reader:
            is_comment = cells and cells[0].startswith("#") and not any(cells[1:])
            if any(map(str.strip, cells)) and not is_comment:
                yield line, cells
            line = reader.line_num + 1
    except csv.Error as error:
        raise UsageError(f"{name}, line {line:,}: {error}: look for a lone quote") from None


def _match_headings(
    headings: Iterable[str], *, is_list: bool
) -> tuple[dict[str, int], dict[str, str]]:
    """Return the column of each field of `IndexRow`, and the units of times that are no seconds."""
    keys = [
        "" if _SENSOR_HEADING.fullmatch(x) else re.sub("[^a-z]", "", x[:_MAX_NAME_CHARS].lower())
        for x in headings
    ]
    columns = dict[str, int]()
    units = dict[str, str]()
    for name, patterns in _HEADINGS.items():
        for pattern in (*patterns, *(_VAGUE_FILE_HEADINGS if is_list and name == "file" else ())):
            for column, key in enumerate(keys):
                if key and name not in columns and (match := re.fullmatch(pattern, key)):
                    columns[name] = column
                    units |= {name: match[1]} if match.lastindex else {}
    return columns, units


def _parse_row(
    texts: dict[str, str], units: dict[str, str], location: str, *, is_list: bool, says_yes: bool
) -> IndexRow:
    """Return the row with these `texts` for its fields; raise ValueError with the reason.

    `units` has the unit of each time that is not in seconds, and `location` names the table and
    line. `says_yes` is whether any row of the table says yes in its column "used".
    """

    def parse(name: str, parser: Callable[[str], _Value | None], form: str) -> _Value | None:
        if not (text := texts.get(name, "")):
            return None
        if (value := parser(text)) is None:
            raise ValueError(f"{name} is {text[:40]!r}: write {form}")
        return value

    if not texts["file"]:
        raise ValueError("names no file: write its path inside the data set")
    if any(len(texts.get(name, "")) > _MAX_NAME_CHARS for name in ("label", "group", "take")):
        raise ValueError(f"has a name of over {_MAX_NAME_CHARS} characters: look for a lone quote")
    first_row, last_row = (
        parse(name, _parse_row_number, "a whole number from 1")
        for name in ("first_row", "last_row")
    )
    start, end = (parse(name, _parse_time, "seconds, as in 12.5") for name in ("start", "end"))
    unit = units.get("start") or units.get("end")
    if unit == "ms":
        start, end = (None if x is None else x / 1000 for x in (start, end))
    elif unit:  # samples, from 0
        first_row = None if start is None else int(start) + 1
        last_row = None if end is None else int(end)
        start = None
        end = None
    row = IndexRow(
        file=texts["file"],
        take=texts.get("take", ""),
        first_row=first_row,
        last_row=last_row,
        start=start,
        end=end,
        label=texts.get("label"),
        group=texts.get("group"),
        split=_parse_split(texts.get("split"), is_list=is_list),
        is_used=_parse_use(texts.get("is_used", ""), says_yes=says_yes),
        is_copy=texts.get("is_used", "").casefold() == _COPY,
        note=texts.get("note", ""),
        location=location,
    )
    if row.has_rows and row.has_times:
        raise ValueError("has both rows and times: keep one of them")
    if (last_row or float("inf")) < (first_row or 1) or (end is not None and end < (start or 0)):
        raise ValueError("ends before it begins: swap its limits")
    return row


def _parse_row_number(text: str) -> int | None:
    match = _ROW_NUMBER.fullmatch(text)
    return (int(re.sub(r"\D", "", match[1])) or None) if match else None


def _parse_time(text: str) -> float | None:
    try:
        seconds = float(text.replace(",", "."))
    except ValueError:
        seconds = float(read_clock("", [text]).seconds[0])
    return seconds if isfinite(seconds) and seconds >= 0 else None


def _parse_split(text: str | None, *, is_list: bool) -> str | None:
    """Return the split that a cell names. An unknown name is an error, except in a list."""
    if not text or text.casefold() in SPLIT_NAMES:
        return text
    if is_list:
        return "test" if text.casefold() in ("dev", "eval", "evaluation") else None
    raise ValueError(f"split is {text[:40]!r}: write train, validation, test or nothing")


def _parse_use(text: str, *, says_yes: bool) -> bool:
    """Return whether a row is used. An empty cell is unclear if another row `says_yes`."""
    if text.casefold() in (*_YES, *_NO, _COPY) or not (text or says_yes):
        return text.casefold() not in _NO
    raise ValueError(f"used is {repr(text[:40]) if text else 'empty'}: write yes or no")
