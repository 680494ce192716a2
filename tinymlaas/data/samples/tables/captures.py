"""Finds what a serial line has done to a log: cut and merged lines, and messages between readings.

A damaged line is left out whole and never mended, so no value gets into another column.

`body` is the lines below the headings. `form` is the table's dialect: it splits a line into its
`width` cells, of which those at the indices `used` are read as numbers. `form.begin` is the number
of lines above the body.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np

from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.tables.number_notation import is_number
from tinymlaas.data.samples.tables.table_dialect import Dialect, is_message
from tinymlaas.data.samples.tables.table_text import NOISE, NotATable
from tinymlaas.models.arrays import Array

# Damaged lines are left out only if the log has at least this many rows for each.
ROWS_PER_DAMAGED_LINE = 20
# What marks a line as text: two letters, a rule such as "---", or noise on the line.
_WORD = re.compile(rf"[^\W\d]{{2}}|[-=*]{{3}}|{NOISE}")
_MAX_EQUAL_CUTS = 2  # a label that occurs more often is a class


@dataclass
class DamagedLines:
    """The lines of a log that hold no reading, by their numbers from 1.

    Attributes:
        lost: For each damaged line, how many readings it stood for.
        messages: The lines of text that the board printed between readings.
        restarts: The lines that repeat the headings.
    """

    lost: dict[int, int] = field(default_factory=dict)
    messages: list[int] = field(default_factory=list)
    restarts: list[int] = field(default_factory=list)

    def blank_out(self, body: Sequence[str], form: Dialect) -> list[str]:
        """Return the lines below the headings, with an empty one for each that is left out."""
        gone = {*self.lost, *self.messages, *self.restarts}
        return ["" if number in gone else line for number, line in enumerate(body, form.begin + 1)]

    def is_slight(self, lines: int) -> bool:
        """Return whether so few of a log's `lines` are left out that the others can be trusted."""
        rows = lines - len(self.messages) - len(self.restarts)
        return rows >= max(ROWS_PER_DAMAGED_LINE * max(len(self.lost), 1), len(self.messages))

    def number_readings(self, row_lines: Array) -> Array:
        """Return the index that each row would have if no reading had been lost."""
        lines = sorted(self.lost)
        lost_so_far = np.cumsum([0, *(self.lost[line] for line in lines)])
        return np.asarray(
            np.arange(len(row_lines)) + lost_so_far[np.searchsorted(lines, row_lines)]
        )

    def describe(self) -> list[str]:
        """Return the remarks that name the lines."""
        kinds = {
            "damaged lines": sorted(self.lost),
            "lines of text": self.messages,
            "repeated headings": self.restarts,
        }
        return [
            f"left out {kind}: line {join_names([str(line) for line in lines])}"
            for kind, lines in kinds.items()
            if lines
        ]


def find_broken_lines(body: Sequence[str], form: Dialect) -> DamagedLines:
    """Find the lines that have too many or too few cells, or only text.

    Raises:
        NotATable: the headings come again in another order.
    """
    damage = DamagedLines()
    for number, line in enumerate(body, form.begin + 1):
        if form.is_skipped_line(line):
            continue
        cells = form.split(line)
        has_numbers = any(map(is_number, cells))
        is_whole = len(cells) == form.width
        if tuple(cells) == form.columns:
            damage.restarts.append(number)
        elif is_whole and not has_numbers and _has_moved_heading(cells, form.columns):
            raise NotATable(f"line {number} has the headings in another order: split the file")
        elif not has_numbers and _WORD.search(line) and not _is_failed_reading(cells, form):
            damage.messages.append(number)
        elif not form.used[-1] < len(cells) <= form.width:
            # Too few cells mean a cut line, and too many mean that several lines were merged.
            damage.lost[number] = math.ceil(len(cells) / form.width)
    return damage


def _is_failed_reading(cells: Sequence[str], form: Dialect) -> bool:
    """Return whether a row of text stands for a reading, as ``ovf,ovf,ovf`` does."""
    if len(cells) != form.width:
        return False
    return len({cells[column] for column in form.used}) == 1 and not is_message(cells)


def _has_moved_heading(cells: Sequence[str], names: Sequence[str]) -> bool:
    return any(
        cell and cell != name and cell in names for cell, name in zip(cells, names, strict=False)
    )


def find_garbled_lines(body: Sequence[str], form: Dialect) -> list[int]:
    """Return the numbers of the lines in which a column of numbers holds something else."""
    garbled = []
    for number, line in enumerate(body, form.begin + 1):
        if form.is_skipped_line(line):
            continue
        cells = form.split(line)
        try:
            for column in form.used:
                float(form.plain_number(cells[column]))
        except ValueError:
            garbled.append(number)
    return garbled


def find_cut_labels(words: Array) -> list[int]:
    """Return the single rows whose rare label is only the start or the end of a neighbour's."""
    changes = np.concatenate([[True], words[1:] != words[:-1], [True]])
    lone = np.flatnonzero(changes[:-1] & changes[1:]).tolist()
    counts = Counter(words.tolist() if lone else ())
    return [
        row
        for row in lone
        if words[row]
        and counts[words[row]] <= _MAX_EQUAL_CUTS
        and any(
            counts[other] >= ROWS_PER_DAMAGED_LINE
            and (other.startswith(words[row]) or other.endswith(words[row]))
            for other in words[max(row - 1, 0) : row + 2].tolist()
        )
    ]
