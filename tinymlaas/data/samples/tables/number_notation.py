"""Recognises numbers in a table's cells, and finds their decimal mark and thousands separator."""

from __future__ import annotations

import re
from collections.abc import Iterable

from tinymlaas.data.samples.tables.table_text import NotATable, UnclearNumber

CERTAIN_LINES = 1000  # lines after which a decimal mark that was found is certain
NUMBER = re.compile(
    r"[+-]?(?:\d[\d.,]*|[.,]\d+)(?:[eE][+-]?\d+)?|[+-]?(?:nan|inf|infinity)", re.IGNORECASE
)
_SPACED_NUMBER = re.compile(r"[+-]?[1-9]\d{0,2}(?:[ '\u2019]\d{3})+(?:[.,]\d+)?")
THOUSANDS_GAP = re.compile(r"(?<=\d)[ '\u2019](?=\d{3})")
"""A space or an apostrophe between thousands, as in 1 450,3."""
PHONE_NUMBER = re.compile(r"\d{3}(?: \d{3}){2,}|\+\d{1,3}(?: \d{3}){3,}")
"""A column with only such cells holds no amounts, whose first group would vary in length."""
ACCOUNTING_NEGATIVE = re.compile(r"\([\d., ]+\)|[\d., ]+-")
_DOTTED_DATE = re.compile(r"\d{1,4}\.\d\d?\.\d{1,4}")
BOOLEANS = {"true": "1", "false": "0"}
Row = tuple[int, list[str]]
"""The number of a line, from 1, and its cells."""


def is_number(cell: str) -> bool:
    """Return whether a cell holds a number, in any notation, or True or False."""
    if NUMBER.fullmatch(cell):
        return not _DOTTED_DATE.fullmatch(cell)
    return cell.casefold() in BOOLEANS or _SPACED_NUMBER.fullmatch(cell) is not None


def close_thousands_gaps(cell: str) -> str:
    """Return a number such as 1 450,3 without its spaces, and any other cell as it is."""
    return THOUSANDS_GAP.sub("", cell) if _SPACED_NUMBER.fullmatch(cell) else cell


def infer_number_separators(rows: Iterable[Row]) -> tuple[str, str]:
    """Infer a CSV table's decimal mark and thousands separator from its unambiguous numbers.

    Raises:
        NotATable: two numbers contradict each other, or no number is unambiguous.
    """
    examples: dict[str, tuple[int, str]] = {}  # by decimal mark: an example and its line
    ambiguous: tuple[int, str] | None = None
    marks_seen: set[str] = set()
    for count, (line, cells) in enumerate(rows):
        for cell in cells:
            if ("." not in cell and "," not in cell) or not is_number(cell):
                continue
            marks_seen |= {mark for mark in ".," if mark in cell}
            mark = _decimal_mark_of(cell)
            if mark:
                examples.setdefault(mark, (line, cell))
            elif ambiguous is None:
                ambiguous = (line, cell)
        # Later contradictions are found when the numbers are read.
        if examples and count > CERTAIN_LINES:
            break
    if len(examples) > 1:
        (first, first_cell), (second, other) = sorted(examples.values())
        locations = f"{_locate(first, first_cell)} and {_locate(second, other)}"
        raise NotATable(f"{locations} have different decimal marks")
    if not examples and ambiguous is not None:
        raise UnclearNumber(
            f"{_locate(*ambiguous)} may have a decimal mark or a thousands separator: remove the "
            "separator, or add a decimal digit"
        )
    decimal = next(iter(examples), ".")
    grouping = "." if decimal == "," else ","
    return decimal, grouping if grouping in marks_seen else ""


def _decimal_mark_of(cell: str) -> str:
    """Return the decimal mark of the number in a CSV cell, or "" if it is ambiguous."""
    digits = re.sub(r"[eE].*", "", cell.lstrip("+-"))
    last = max(digits.rfind("."), digits.rfind(","))
    mark = digits[last]
    other_mark = "," if digits[last] == "." else "."
    if other_mark in digits:
        return mark if digits.count(mark) == 1 else other_mark
    if digits.count(mark) > 1:
        return other_mark  # 1.234.567: a repeated mark separates thousands
    integer_part, fraction = digits.split(mark)
    # 1,234 may be either. 0,123, 1234,567 and 1,234e5 cannot have a thousands separator.
    may_be_grouped = (
        len(fraction) == 3 and 1 <= len(integer_part) <= 3 and not integer_part.startswith("0")
    )
    return "" if may_be_grouped and digits == cell.lstrip("+-") else mark


def _locate(line: int, cell: str) -> str:
    return f"line {line}: {cell[:40]!a}"


def has_spaced_decimal_commas(line: str) -> bool:
    """Return whether a line is like ``0,5 1,25``: each comma lies within a number of its own."""
    cells = [cell for cell in line.split() if "," in cell]
    return len(cells) > 1 and all(re.fullmatch(r"[+-]?\d+,\d+([eE][+-]?\d+)?", x) for x in cells)
