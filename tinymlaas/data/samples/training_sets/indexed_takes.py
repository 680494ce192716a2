"""Finds the readings that each row of the index stands for, and fills in what the row leaves open.

A file without rows counts as one row that leaves everything open. So every layout ends in the same
table, and recordings are cut only by that.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.folders.data_sets import FileNotes
from tinymlaas.data.samples.folders.index_files import IndexRow
from tinymlaas.data.samples.folders.log_reading import Log
from tinymlaas.data.samples.groups import is_constant, to_names
from tinymlaas.data.samples.tables.headings import SECONDS_IN
from tinymlaas.data.samples.tables.time_stamps import measure_rate
from tinymlaas.data.samples.training_sets.list_clocks import END_TOLERANCE_SECONDS, LogSpan
from tinymlaas.models.arrays import Array

# In a list of labels, a file's only row stands for all of it if it lasts this share of its length.
_WHOLE_FILE_SHARE = 0.98


class Piece(NamedTuple):
    """A complete `row` of the index, and its readings in the log, from `first` to before `end`."""

    first: int
    end: int
    row: IndexRow


class LogIndexer:
    """Relates the rows of the index to the readings of one log."""

    def __init__(
        self,
        log: Log,
        *,
        rate: float | None = None,
        split: str = "",
        is_window: bool = False,
        has_values: bool = False,
        is_exact: bool = True,
        clocks: Mapping[str, str] | None = None,
        notes: FileNotes | None = None,
    ) -> None:
        """Prepare for a `log` at `rate` Hz in the `split` that its path gives.

        With `is_window` each of its rows is a take, and with `has_values` its labels are the
        targets of a regression. Unless `is_exact`, rows that overlap or are too long are shortened.
        `clocks` has the clock of each list of labels; see `choose_clocks`.
        """
        self._log = log
        self._count = len(log.rows)
        self._rate = rate
        self._split = split
        self._is_window = is_window
        self._has_values = has_values
        self._is_exact = is_exact
        self._clocks = clocks or {}
        self._notes = notes
        self._remarks = set[str]()

    def list_pieces(self, rows: Sequence[IndexRow], *, tells_gaps: bool = True) -> list[Piece]:
        """Return the pieces of the whole log in its order, with their takes numbered from 1.

        Raises:
            UsageError: a row lies outside the log or overlaps another, or a label is no class.
        """
        pieces = list[Piece]()
        take = 0
        previous = None
        for piece in self._cover(rows) if rows else [Piece(0, self._count, IndexRow(""))]:
            if not piece.row.is_used:
                if tells_gaps and not piece.row.location:
                    self._add_note("has readings that no row or label covers; they were not used")
                pieces.append(self._with_limits(piece, ""))
                previous = None
                continue
            for part, begins_take in self._divide(piece):
                row = part.row
                # Adjoining parts are one take while their take, group and split stay the same.
                key = (row.take or piece.first, row.group, row.split)
                take += begins_take or key != previous
                previous = key
                pieces.append(self._with_limits(part, str(take)))
        return pieces

    def _add_note(self, remark: str) -> None:
        if self._notes is not None and remark not in self._remarks:
            self._remarks.add(remark)
            self._notes.add(self._log.name, remark)

    def _cover(self, rows: Sequence[IndexRow]) -> Iterator[Piece]:
        """Yield the readings of the used `rows` in order, and unused pieces between them."""
        used = [piece for row in rows if row.is_used for piece in self._locate(row, rows)]
        used.sort(key=lambda piece: (piece.first, piece.end))
        # Each reading has the number of the row that marks it as unused, or else of `gap`.
        gap = IndexRow("", is_used=False, note="in no row of the table")
        unused = [gap, *(row for row in rows if not row.is_used)]
        reasons = np.zeros(self._count, np.int32)
        for number, row in enumerate(unused[1:], 1):
            if used and not row.has_limits:
                raise UsageError(
                    f"{row.location}: marks all of {self._log.name} as unused, but "
                    f"{used[0].row.location.rpartition(', ')[2]} uses it: remove one of the rows"
                )
            for piece in self._locate(row, rows):
                reasons[piece.first : piece.end] = number
        for piece in self._fill_gaps(used, gap):
            changes = _find_changes(reasons, piece.first, piece.end) if unused[1:] else []
            if not piece.row.is_used:  # limits must not span two machines; see `_find_lines`
                changes = sorted({*changes, *_find_changes(self._log.groups, *piece[:2])})
            elif changes or reasons[piece.first]:
                self._add_note("has unused rows inside used ones; their readings were left out")
            for first, end in pairwise([piece.first, *changes, piece.end]):
                yield Piece(first, end, unused[reasons[first]] if reasons[first] else piece.row)

    def _fill_gaps(self, used: Sequence[Piece], gap: IndexRow) -> Iterator[Piece]:
        """Yield the sorted pieces `used` without overlaps, and the row `gap` between them."""
        covered_end = 0
        previous = None
        for piece in used:
            if previous is not None and piece.first < covered_end:
                if self._is_exact:
                    raise UsageError(
                        f"{piece.row.location}: overlaps {previous.location.rpartition(', ')[2]} "
                        f"in {self._log.name}: give each reading to one row"
                    )
                self._add_note("has labels that overlap, of which the earlier one counts")
            if piece.first > covered_end:
                yield Piece(covered_end, piece.first, gap)
            if piece.end > covered_end:
                yield piece._replace(first=max(piece.first, covered_end))
                covered_end = piece.end
                previous = piece.row
        if covered_end < self._count:
            yield Piece(covered_end, self._count, gap)

    def _locate(self, row: IndexRow, rows: Sequence[IndexRow]) -> list[Piece]:
        """Return the runs of readings within the limits of a `row`, which is one of `rows`."""
        if not row.has_limits:
            return [Piece(0, self._count, row)]
        positions = self._find_times(row, rows) if row.has_times else self._find_lines(row)
        if isinstance(positions, range):
            runs = [positions] if positions else []
        else:
            parts = np.split(positions, np.flatnonzero(np.diff(positions) > 1) + 1)
            runs = [range(part[0], part[-1] + 1) for part in parts if len(part)]
        if not runs and self._is_exact and row.is_used:
            raise UsageError(
                f"{row.location}: {self._log.name} has no readings there. Correct that row's start "
                "and end"
            )
        if not runs and row.is_used:
            self._add_note("has labels where it has no readings")
        return [Piece(run.start, run.stop, row) for run in runs]

    def _find_lines(self, row: IndexRow) -> Array:
        """Return the readings in the file's lines from the first to the last of a `row`."""
        source = self._log.source
        final_line = self._count if source is None else source.final_line
        first_line = row.first_row or 1
        last_line = row.last_row or final_line
        if self._is_exact and max(first_line, last_line - 1) > final_line:
            raise UsageError(
                f"{row.location}: {self._log.name} ends with row {final_line:,}. Correct that "
                "row's start and end"
            )
        order, lines = self._sorted_lines
        inside = order[lines.searchsorted(first_line) : lines.searchsorted(last_line, "right")]
        groups = self._log.groups
        # Machines may take turns in a log. Limits within one of them mean only its rows.
        if len(inside) and groups is not None and row.first_row and row.last_row:
            group = groups[inside[0]]
            inside = inside[groups[inside] == group] if groups[inside[-1]] == group else inside
        return np.sort(inside)

    @cached_property
    def _sorted_lines(self) -> tuple[Array, Array]:
        """The readings in the order of their lines, and these lines."""
        source = self._log.source
        lines = np.arange(self._count) + 1 if source is None else source.lines
        order = np.argsort(lines, kind="stable")
        return order, lines[order]

    def _find_times(self, row: IndexRow, rows: Sequence[IndexRow]) -> range:
        """Return the readings from the start of a `row` to before its end."""
        seconds = self._clock[0]
        span = self.measure_span(row)
        _, length, period = span
        origin = span.find_origin(self._clocks.get(row.source, ""))
        start = 0.0 if row.start is None else row.start - origin
        end = length if row.end is None else row.end - origin
        if self._is_exact and end > length + max(END_TOLERANCE_SECONDS, period):
            raise UsageError(
                f"{row.location}: {self._log.name} ends after {length:.6g} seconds. Correct that "
                "row's start and end"
            )
        if not self._is_exact and len(rows) == 1 and end - start >= _WHOLE_FILE_SHARE * length:
            return range(self._count)  # the times tell where the clip was cut from a longer one
        if seconds is None:
            return range(*(round(min(max(x, 0), length) / period) for x in (start, end)))
        return range(*seconds.searchsorted([start - period / 2, end - period / 2]))

    def measure_span(self, row: IndexRow) -> LogSpan:
        """Return when the log begins and ends; raise UsageError for the `row` if nothing tells."""
        seconds, first_stamp = self._clock
        if seconds is not None:
            period = 1 / self._rate if self._rate else float(seconds[-1]) / (self._count - 1)
            return LogSpan(first_stamp, float(seconds[-1]) + period, period)
        if not self._rate:
            raise UsageError(
                f"{row.location}: has times, but the rate of {self._log.name} is not known: give "
                "--rate, or write first_row and last_row"
            )
        return LogSpan(None, self._count / self._rate, 1 / self._rate)

    @cached_property
    def _clock(self) -> tuple[Array | None, float]:
        """The seconds of each reading since the first, if the stamps tell, and the first stamp."""
        source = self._log.source
        if source is None or source.stamps is None or not (np.diff(source.stamps) >= 0).all():
            return None, 0.0
        if (measured := measure_rate(source.stamps, source.unit, self._rate)) is None:
            return None, 0.0
        seconds = source.stamps * SECONDS_IN[measured[1]]
        # Readings that share a stamp are spread evenly up to the next one.
        ticks = np.flatnonzero(np.diff(seconds, prepend=-np.inf))
        after_last = seconds[-1] + (self._count - ticks[-1]) / (self._rate or measured[0])
        even_seconds = np.interp(
            range(self._count), [*ticks, self._count], [*seconds[ticks], after_last]
        )
        return even_seconds - seconds[0], float(seconds[0])

    def _divide(self, piece: Piece) -> Iterator[tuple[Piece, bool]]:
        """Divide a piece where the log's own columns change in what its row leaves open.

        Yields each part with its class, group and split, and whether it begins a new take.
        """
        log = self._log
        first, end, row = piece
        labels = _choose_values(log.labels, row.label, is_column=log.has_row_labels)
        groups = _choose_values(log.groups, row.group, is_column=log.has_row_groups)
        if self._has_values and log.has_row_labels:
            labels = None
        # A take begins at each window, or where the log's own takes or groups change. A new label
        # begins a part, but no take.
        if self._is_window:
            take_starts = set(range(first + 1, end))
        else:
            takes = None if row.has_limits else log.takes
            take_starts = {*_find_changes(takes, first, end), *_find_changes(groups, first, end)}
        starts = [first, *sorted(take_starts.union(_find_changes(labels, first, end)))]
        if labels is not None and not self._has_values:
            _check_classes(labels[starts], log.name)
        label_names = _name_values(labels, starts, row.label)
        group_names = _name_values(groups, starts, row.group)
        split = self._split if row.split is None else row.split
        for (start, stop), label, group in zip(
            pairwise([*starts, end]), label_names, group_names, strict=True
        ):
            filled = row._replace(label=label, group=group, split=split)
            yield Piece(start, stop, filled), start in take_starts

    def _with_limits(self, piece: Piece, take: str) -> Piece:
        """Return `piece` with the file, the `take` and the limits in its row."""
        first, end, row = piece
        source = self._log.source
        first_row = first + 1
        last_row = end
        if source is not None:
            first_row, last_row = sorted((int(source.lines[first]), int(source.lines[end - 1])))
            # After resampling, one line may be the nearest for the ends of two pieces.
            is_shared = first and source.lines[first - 1] == first_row < last_row
            first_row += bool(is_shared)
        start, stop = (x / self._rate if self._rate else None for x in (first, end))
        limited = row._replace(
            file=self._log.name,
            take=take,
            first_row=first_row,
            last_row=last_row,
            start=start,
            end=stop,
        )
        return Piece(first, end, limited)


def select_pieces(log: Log, pieces: Sequence[Piece], *, has_gaps: bool) -> Log:
    """Return the used `pieces` of a log as one, with the labels, groups and takes of their rows.

    With `has_gaps`, the readings that no row covers stay too, without a label.
    """
    pieces = [x for x in pieces if x.row.is_used or (has_gaps and not x.row.location)]
    lengths = [piece.end - piece.first for piece in pieces]
    positions = np.concatenate([np.arange(0), *(np.arange(x.first, x.end) for x in pieces)])
    selection = log.select(log.rows[positions], positions)
    labels = np.array([piece.row.label or "" for piece in pieces], str).repeat(lengths)
    groups = np.array([piece.row.group or "" for piece in pieces], str).repeat(lengths)
    if selection.labels is not None and log.has_row_labels:
        labels = np.where(labels == "", to_names(selection.labels), labels)
    takes = np.array([int(piece.row.take or 0) for piece in pieces], int).repeat(lengths)
    has_mixed_takes = ((labels[1:] != labels[:-1]) & (takes[1:] == takes[:-1])).any()
    return replace(
        selection,
        labels=labels if (labels != "").any() else None,
        groups=groups if (groups != "").any() else None,
        takes=takes,
        has_row_labels=bool(log.has_row_labels or has_gaps or has_mixed_takes),
        positions=positions,
        has_gaps=has_gaps,
    )


def _choose_values(of_log: Array | None, of_row: str | None, *, is_column: bool) -> Array | None:
    """Return the log's labels or groups if the row's cell leaves them open; see `IndexRow`."""
    return of_log if of_row is None or (is_column and not of_row) else None


def _find_changes(values: Array | None, first: int, end: int) -> list[int]:
    if values is None or is_constant(values):
        return []
    changes = np.flatnonzero(values[first + 1 : end] != values[first : end - 1]) + first + 1
    return list(changes.tolist())


def _name_values(values: Array | None, starts: list[int], of_row: str | None) -> list[str | None]:
    """Return the name at each of the `starts`; without `values`, the row's own or else None."""
    if values is None:
        return [of_row or None] * len(starts)
    if values.dtype.kind == "U":
        return list(values[starts].tolist())
    return list(to_names(values[starts]).tolist())


def _check_classes(labels: Array, file: str) -> None:
    if labels.dtype.kind == "f" and (wrong := labels[labels != np.rint(labels)]).size:
        raise UsageError(
            f"{file}: the label {wrong[0]:g} is not a class. Name the column of classes with "
            "--label-column, or the readings with --columns. To predict such values, give train "
            "--regression their column"
        )
