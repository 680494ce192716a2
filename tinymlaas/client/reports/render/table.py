"""A table for the terminal that never cuts a cell short."""

from __future__ import annotations

from collections.abc import Sequence

import rich.table
from rich.console import Console, ConsoleOptions, RenderResult
from rich.measure import Measurement

_UNLIMITED = 100_000  # a width in characters at which `rich` has no reason to cut anything
_MIN_FOLDED_WIDTH = 7  # words are not broken to make a column narrower than this


class UncutTable(rich.table.Table):
    """A table that grows wider than the terminal where `rich` would end cells with "…".

    To fit, cells first wrap between words. Then the words of columns with ``overflow="fold"`` are
    broken too, but never numbers, which are aligned right. If that is not enough, each row is one
    long line, so print it with ``crop=False``.
    """

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        unlimited = options.update_width(_UNLIMITED)
        for column in self.columns:
            column.max_width = None
        excess = Measurement.get(console, unlimited, self).maximum - options.max_width
        if excess > 0:
            self._narrow_columns(console, unlimited, excess)
        return super().__rich_console__(console, unlimited)

    def _narrow_columns(self, console: Console, unlimited: ConsoleOptions, excess: int) -> None:
        """Limit the columns' widths to save `excess` characters, if that is possible."""
        # Each column's width: on one line, wrapped between words, and with words broken.
        full = []
        wrapped = []
        folded = []
        for column in self.columns:
            cells = [Measurement.get(console, unlimited, x) for x in (column.header, *column.cells)]
            full.append(max(cell.maximum for cell in cells))
            wrapped.append(full[-1] if column.no_wrap else max(cell.minimum for cell in cells))
            can_fold = column.overflow == "fold" and not column.no_wrap and column.justify == "left"
            folded.append(min(wrapped[-1], _MIN_FOLDED_WIDTH) if can_fold else wrapped[-1])
        room = sum(full) - excess
        if sum(folded) <= room:
            widths = _shrink(_shrink(full, wrapped, room), folded, room)
            for column, width in zip(self.columns, widths, strict=True):
                column.max_width = width


def label_value_table(title: str) -> UncutTable:
    """Return an empty two-column table, for a bold label and its value in each row."""
    table = UncutTable(title=title or None, title_justify="left", box=None, show_header=False)
    table.add_column(style="bold", no_wrap=True)
    table.add_column(overflow="fold")
    return table


def _shrink(widths: Sequence[int], minimums: Sequence[int], room: int) -> list[int]:
    """Narrow the widest columns until all fit into `room`, or each has its minimum."""
    new_widths = list(widths)
    while sum(new_widths) > room:
        shrinkable = [
            column for column, minimum in enumerate(minimums) if new_widths[column] > minimum
        ]
        if not shrinkable:
            break
        new_widths[max(shrinkable, key=new_widths.__getitem__)] -= 1
    return new_widths
