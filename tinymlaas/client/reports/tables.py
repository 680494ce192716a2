"""Holds a table of texts, which a terminal, a notebook and a page each lay out in their way."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tinymlaas.client.reports.report_text import sanitise


class ReportTable(NamedTuple):
    """A table of `rows` under `headings`. The first `name_columns` hold names, the rest numbers."""

    title: str
    headings: Sequence[str]
    rows: Sequence[Sequence[str]]
    name_columns: int = 1

    def to_lines(self) -> list[str]:
        """Return the table as aligned lines of text."""
        rows = [self.headings, *self.rows]
        rows = [[*map(sanitise, row)] for row in rows]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        pads = [
            str.ljust if index < self.name_columns else str.rjust for index in range(len(widths))
        ]
        cells = (zip(pads, row, widths, strict=True) for row in rows)
        lines = ["  ".join(pad(cell, width) for pad, cell, width in row) for row in cells]
        return [self.title, *lines] if self.title else lines
