"""Replaces a table's text categories by the codes that a model takes.

A category's code is its index in its column's list. A column's `place` is its position among the
model's input columns.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice

from tinymlaas.contract.module.input_columns import UNKNOWN_CATEGORY, InputColumn
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.tables.table_text import normalise_cell
from tinymlaas.models.column_names import to_key

_MAX_HEADER_LINES = 60
_MISSING = ("", "nan", "na", "n/a", "#n/a", "null", "<na>")


class UnknownCategory(ValueError):
    """A cell holds none of its column's categories; says which, on one line."""


@dataclass(frozen=True)
class TextColumns:
    """A model's categorical or unused `columns`, and the `headings` of all columns, if known."""

    columns: Sequence[InputColumn] = ()
    headings: Sequence[str] = ()

    def get_heading(self, column: InputColumn) -> str:
        """Return the heading under which a table has `column`."""
        return self.headings[column.place] if column.place < len(self.headings) else column.name

    def encode(
        self, lines: list[str], separator: str, split: Callable[[str], list[str]], *, gaps: bool
    ) -> list[str]:
        """Return a table's `lines` with codes for categories, and 0 in columns that are not used.

        With `gaps` the model takes missing values.

        Raises:
            UnknownCategory: the model would stop with an error at one.
        """
        begin, width, columns_by_cell = self._find_columns(lines, split)
        coders = {
            position: _Coder(column, gaps=gaps) for position, column in columns_by_cell.items()
        }
        encoded = lines[:begin]
        for number, line in enumerate(lines[begin:], begin + 1):
            cells = split(line)
            is_empty = not line or (len(coders) < width and not any(map(str.strip, cells)))
            if is_empty or len(cells) < width or not coders:
                encoded.append(line)
                continue
            for cell_index, coder in coders.items():
                cells[cell_index] = coder.encode(cells[cell_index].strip(), number)
            encoded.append(separator.join(_quote(cell, separator) for cell in cells))
        return encoded

    def _find_columns(
        self, lines: list[str], split: Callable[[str], list[str]]
    ) -> tuple[int, int, dict[int, InputColumn]]:
        """Locate the text columns in a table's `lines`.

        Returns the index of the first data line, the number of cells in a row, and each text column
        by its cell index.
        """
        head = islice(
            (numbered_line for numbered_line in enumerate(lines) if numbered_line[1].strip()),
            _MAX_HEADER_LINES,
        )
        rows = [(index, [cell.strip() for cell in split(line)]) for index, line in head]
        heading_keys = {*map(to_key, (*self.headings, *map(self.get_heading, self.columns)))} - {""}
        # The line of headings is the one that has the most of the model's headings.
        counts = [
            len(heading_keys.intersection(to_key(cell) for cell in row if not _is_number(cell)))
            for _, row in rows
        ]
        if any(counts):
            line_index, row = rows[counts.index(max(counts))]
            columns_by_cell = {
                _find_heading(row, self.get_heading(column)): column for column in self.columns
            }
            by_position = {
                cell: column for cell, column in columns_by_cell.items() if cell is not None
            }
            return line_index + 1, len(row) - (not row[-1]), by_position
        # Without the model's headings, columns are taken in their order.
        for (
            line_index,
            row,
        ) in rows:
            by_position = {self._find_position(column): column for column in self.columns}
            by_position = {cell: column for cell, column in by_position.items() if cell < len(row)}
            has_category = any(
                row[cell] in column.categories for cell, column in by_position.items()
            )
            if has_category or any(map(_is_number, row)):
                later = [
                    other
                    for number, other in rows
                    if number >= line_index and len(other) == len(row)
                ]
                # Skip all-numeric columns: they may hold codes already, or be shifted by a row
                # index.
                return (
                    line_index,
                    len(row),
                    {
                        cell: column
                        for cell, column in by_position.items()
                        if any(
                            x[cell] in column.categories or not _is_number(x[cell]) for x in later
                        )
                    },
                )
        return len(lines), 0, {}

    def _find_position(self, column: InputColumn) -> int:
        heading = self.get_heading(column)  # --columns may count them, from 1
        is_counted = heading != column.name and heading.isdecimal() and len(heading) < 10
        return max(int(heading) - 1, 0) if is_counted else column.place


class _Coder:
    """Converts one column's text categories, such as "red", to the numbers that the model takes."""

    def __init__(self, column: InputColumn, *, gaps: bool) -> None:
        self._column = column
        self._gaps = gaps
        texts = [normalise_cell(category) for category in column.categories]
        # Categories that a cell cannot tell apart, since they are equal once normalised.
        self._alike = {text for text, count in Counter(texts).items() if count > 1}
        self._codes = {text: str(code) for code, text in enumerate(texts)}
        if not any(map(_is_number, texts)):  # a device's log has the codes
            codes = range(UNKNOWN_CATEGORY if column.takes_unknown else 0, len(texts))
            self._codes |= {form: str(code) for code in codes for form in (f"{code}", f"{code}.0")}

    def encode(self, cell: str, line: int) -> str:
        """Return the code for a `cell` of `line`; raise `UnknownCategory` if it has none.

        A column without categories is unused, and gives 0. One that `takes_unknown` has a code for
        all other text.
        """
        column = self._column
        if not column.categories:
            return "0"
        if cell in self._codes and cell not in self._alike:
            return self._codes[cell]
        if cell not in self._alike:
            if self._gaps and cell.casefold() in _MISSING:
                return "nan"
            if column.takes_unknown:
                return str(UNKNOWN_CATEGORY)
        location = f"column {column.name[:40]!r}" if column.name else f"column {column.place + 1}"
        start = f"line {line} holds {repr(cell[:40]) if cell else 'nothing'} in {location}"
        if cell in self._alike:
            raise UnknownCategory(
                f"{start}, where the model has several categories that differ only in spaces or in "
                "how a letter is encoded. Merge them, and fit it again"
            )
        category_list = join_names([repr(category[:40]) for category in column.categories])
        raise UnknownCategory(f"{start}, where the model knows only {category_list}")


def _find_heading(row: Sequence[str], heading: str) -> int | None:
    heading = " ".join(normalise_cell(heading).split())
    if heading in row:
        return row.index(heading)
    matches = [position for position, cell in enumerate(row) if to_key(cell) == to_key(heading)]
    return matches[0] if len(matches) == 1 else None


def _is_number(cell: str) -> bool:
    try:
        float(cell.replace(",", "."))
    except ValueError:
        return False
    return True


def _quote(cell: str, separator: str) -> str:
    return '"' + cell.replace('"', '""') + '"' if separator in cell or '"' in cell else cell
