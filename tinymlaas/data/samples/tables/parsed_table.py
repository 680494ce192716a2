"""Defines a parsed table, and the selection of columns to read from it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.tables.clocks import TimeColumn
from tinymlaas.data.samples.tables.text_columns import TextColumns
from tinymlaas.data.samples.tables.time_stamps import UnitGuess
from tinymlaas.models.arrays import Array, take_rows


@dataclass(frozen=True)
class Table:
    """A parsed table of numbers.

    Attributes:
        columns: The headings, if any.
        values: The numbers, as [rows, columns].
        lines: Each row's line number in the file.
        remarks: Notes for the user on how the table was read.
        unlabelled: Why the label column could not be read as numbers.
        words: The cells of the label column.
        file_positions: Each column's position in the file.
        clock: Time stamps that are not plain numbers, such as dates.
        groups: The cells of the group column.
        are_labels_settled: Whether `words` are the labels even if another column has a heading like
            "label". They may then be numbers.
        lacks_labels: Whether the user says that no column has labels.
        lacking: A message for each column that the user named and the table lacks.
        takes: Each row's take (repetition), if a log has several.
        is_sound: Whether the file declares its values to be 16-bit audio.
        has_subjects: Whether a heading, also of a column of text, names people or machines.
        slots: If lines were damaged, the index that each row would have without that.
        label_column: The heading or number of the column that `words` are from.
        group_column: The same for `groups`.
        text_columns: The same for the other columns that hold no numbers.
        text_samples: Some cells of each of those, each after its column's name.
        is_plain: Whether it is parsed the same whichever columns are inputs. It is not if cells
            had to be left out, since those of unused columns do no harm.
        unit_guess: If it was joined from several sensors, what was guessed to get its seconds.
    """

    columns: tuple[str, ...]
    values: Array
    lines: Array
    remarks: tuple[str, ...] = ()
    unlabelled: str = ""
    words: Array | None = None
    file_positions: tuple[int, ...] = ()
    clock: TimeColumn | None = None
    groups: Array | None = None
    are_labels_settled: bool = False
    lacks_labels: bool = False
    lacking: tuple[str, ...] = ()
    takes: Array | None = None
    is_sound: bool = False
    has_subjects: bool = False
    slots: Array | None = None
    label_column: str = ""
    group_column: str = ""
    text_columns: tuple[str, ...] = ()
    text_samples: tuple[tuple[str, str], ...] = ()
    is_plain: bool = True
    unit_guess: UnitGuess | None = None

    def keep_rows(self, rows: Array | slice) -> Table:
        """Return a copy of the table with only these `rows`."""
        return replace(
            self,
            values=self.values[rows],
            lines=self.lines[rows],
            words=take_rows(self.words, rows),
            groups=take_rows(self.groups, rows),
            takes=take_rows(self.takes, rows),
            slots=take_rows(self.slots, rows),
            clock=self.clock and replace(self.clock, seconds=self.clock.seconds[rows]),
        )

    def keep_columns(self, columns: Sequence[int], *remarks: str) -> Table:
        """Return the table with only these `columns`, in that order, and further `remarks`."""
        return replace(
            self,
            columns=tuple(self.columns[column] for column in columns) if self.columns else (),
            values=self.values[:, list(columns)],
            file_positions=tuple(self.file_positions[column] for column in columns),
            remarks=(*self.remarks, *remarks),
        )

    def name_column(self, column: int) -> str:
        """Return a column's heading, or its number if the heading does not tell it from others."""
        heading = self.columns[column] if self.columns else ""
        return (
            heading
            if heading and self.columns.count(heading) == 1
            else str(self.file_positions[column] + 1)
        )


class UnfitLog(UsageError):
    """A sensor's CSV log does not match the columns or the rate that the model takes."""


class UnexpectedColumns(UnfitLog):
    """A log has other columns than expected. Its reason says how --columns can choose them."""


@dataclass(frozen=True)
class ColumnSelection:
    """Says which columns to read from a table, and how.

    Attributes:
        width: The number of values in a reading. None if rows are independent samples.
        rate: The sample rate in hertz, if it is known.
        columns: The input columns that the user named.
        named: The model's own names for its columns.
        apart: Whether each of the `named` columns is a separate input of the model.
        known_headings: If no columns are named, those with these headings are read in this order.
        tells_position: Whether to add a remark if columns are read by position.
        text_columns: The columns that hold categories, or that the model does not use.
        label: The label column that the user named.
        group: The group column that the user named.
        guesses_labels: Whether a spare column of a table without headings may be taken as labels.
        takes_row_windows: Whether a row may be a whole window of any length.
        layout: The headings and the column count of the table that `columns` were chosen for.
        label_is_value: Whether the `label` column holds regression targets, which may be missing.
        min_take_share: The share of a window that a take must fill; see `ModelTensors`.
        finds_takes: Whether a log's clock and spare columns may divide it into takes, which are
            continuous recordings such as the repetitions of a gesture.
        are_roles_shown: Whether the caller shows each column's role, so that no remark need do so.
        has_class_folders: Whether the logs lie in the folders of several classes.
        compares_clock: Whether a log's time stamps are compared with an even playback.
        is_one_sensor: Whether it is a log that will be joined with those of other sensors.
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
    min_take_share: float = 1
    finds_takes: bool = False
    are_roles_shown: bool = False
    has_class_folders: bool = False
    compares_clock: bool = False
    is_one_sensor: bool = False
