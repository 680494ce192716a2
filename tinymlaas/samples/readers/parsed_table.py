"""Defines a table whose numbers have been parsed, and what a model or a user wants of it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from tinymlaas.contract.errors import UsageError
from tinymlaas.models.arrays import Array
from tinymlaas.samples.readers.clocks import Clock
from tinymlaas.samples.readers.text_columns import TextColumns


@dataclass(frozen=True)
class Table:
    """Rows of numbers, and the `lines` that they are in; `columns` are the headings, if any.

    `unlabelled` says why a column of labels has no numbers; `words` are its cells. `places` are
    the positions of the columns in the file. `clock` has the time stamps that are not plain
    numbers. If `are_labels_settled`, the `words` may be numbers, and come before any column that is
    headed like labels. `groups` are the cells of a column of groups. `lacking` has a message for
    each column that the user named and that is not there. `takes` numbers the take of each row, if
    a log has several. `is_sound` says that the file declares its values to be 16-bit sound.
    """

    columns: tuple[str, ...]
    values: Array
    lines: Array
    remarks: tuple[str, ...] = ()
    unlabelled: str = ""
    words: Array | None = None
    places: tuple[int, ...] = ()
    clock: Clock | None = None
    groups: Array | None = None
    are_labels_settled: bool = False
    lacking: tuple[str, ...] = ()
    takes: Array | None = None
    is_sound: bool = False

    def keep_columns(self, kept: Sequence[int], *remarks: str) -> Table:
        """Return the table with only the columns `kept`, in that order, and further `remarks`."""
        return replace(
            self,
            columns=tuple(self.columns[at] for at in kept) if self.columns else (),
            values=self.values[:, list(kept)],
            places=tuple(self.places[at] for at in kept),
            remarks=(*self.remarks, *remarks),
        )

    def name_column(self, at: int) -> str:
        """Return a column's heading, or its number if the heading does not tell it from others."""
        heading = self.columns[at] if self.columns else ""
        return heading if heading and self.columns.count(heading) == 1 else str(self.places[at] + 1)


class UnfitLog(UsageError):
    """A sensor's CSV log does not match the columns or the rate that the model takes."""


@dataclass(frozen=True)
class ColumnSelection:
    """What a model takes from a table: the user's `columns`, and `width` values for each reading.

    Without a `width` the rows are samples of their own, which do not follow each other in time.
    `named` are the model's own names for its columns; with `apart` each is an input of its own.
    Without those, columns that have `known_headings` are read as if they stood in that order.
    With `tells_position`, a remark says if the headings have played no part. `text_columns` are
    those that hold categories, or that the model does not use. `label` and `group` are the user's
    columns for these. With `guesses_labels`, a table without headings may have a spare column of
    labels. With `takes_row_windows`, a row may be a window of any length. `layout` has the
    headings and the number of columns that a table must have for `columns` to mean the same.
    With `label_is_value`, the column `label` has measured values, of which some may be missing.
    """

    width: int | None = None
    rate: float | None = None
    columns: tuple[str, ...] | None = None
    named: tuple[str, ...] = ()
    apart: bool = False
    known_headings: tuple[str, ...] = ()
    tells_position: bool = False
    text_columns: TextColumns | None = None
    label: str | None = None
    group: str | None = None
    guesses_labels: bool = True
    takes_row_windows: bool = False
    layout: tuple[tuple[str, ...], int] | None = None
    label_is_value: bool = False
