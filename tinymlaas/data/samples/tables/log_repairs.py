"""Brings a parsed log into the usual form: a row for each reading, and a column of labels.

Three other forms are repaired, and a remark tells the user of each:

- Each class has a column, with a mark such as "x" or 1 in the rows of that class.
- Several sensors write their rows in turn.
- The time stamps tell when a packet of readings arrived, and not when each was measured.

A "burst" looks like a packet, but the sensor really paused after it, so it is a take.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.naming import is_label
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, Table
from tinymlaas.data.samples.tables.sensor_turns import (
    is_sensor_heading,
    is_sensor_name,
    join_sensors,
)
from tinymlaas.data.samples.tables.table_text import normalise_cell
from tinymlaas.data.samples.tables.time_stamps import find_packets, spread_backlogs
from tinymlaas.models.arrays import Array

ReadCells = Callable[[str, int], Array | None]
"""Returns the first cells of a table's column of text, by its name and their count."""
_MARKS = ("", "x", "X", "*", "✓", "✔")
# As in edge-ml's label_activity_walk, where the second word names the set of classes.
_CLASS_PREFIX = re.compile(r"label_[^_]+_(?=.)|(label|class)[_ :](?!(id|name|type)$)(?=.)", re.I)
_PEEKED_ROWS = 24
_MIN_FALLING_SHARE = 0.1  # of a signal's steps
_SMOOTH_FACTOR = 2  # between a signal's spread and its mean step
_JUMP_FACTOR = 1.75  # between the steps across pauses and the others
# Stamps are even if the 90th percentile of their steps is below this multiple of the 10th.
_EVEN_STAMPS_FACTOR = 1.25
_CLOCK_SHARE = 0.95  # of the steps of a clock without a heading do not go back


def repair_log(table: Table, read_cells: ReadCells, signal: ColumnSelection) -> Table:
    """Return `table` after the repairs that it needs.

    Raises:
        NotATable: see `join_sensors`.
    """
    table = _read_class_marks(table, read_cells, signal)
    table = _join_sensors(table, read_cells)
    return _spread_packet_stamps(table, signal)


def _read_class_marks(table: Table, read_cells: ReadCells, signal: ColumnSelection) -> Table:
    """Make labels of columns that are headed by a class, and marked in the rows that have it."""
    if table.words is not None or signal.label or not table.columns:
        return table
    rows = len(table.values)
    # For each column of a class, find its marked rows: in columns of text, then of 0 and 1.
    marks = dict[str, Array]()
    for name in table.text_columns:
        first = read_cells(name, 1)
        cells = read_cells(name, rows) if first is not None and first[0] in _MARKS else None
        if cells is not None and np.isin(cells, _MARKS).all():
            marks[name] = cells != ""
    inputs = {*map(normalise_cell, (*(signal.columns or ()), *signal.known_headings))}
    for column, name in enumerate(table.columns):
        is_candidate = _CLASS_PREFIX.match(name) and name not in inputs
        if is_candidate and np.isin(table.values[:, column], (0, 1)).all():
            marks[name] = table.values[:, column] == 1
    if signal.has_class_folders:  # marks under a heading such as "button" are then only events
        marks = {name: is_marked for name, is_marked in marks.items() if _CLASS_PREFIX.match(name)}
    # A single column is a class only if it has text, and a heading such as "label_walk".
    is_unambiguous = len(marks) > 1 or any(
        x not in table.columns and _CLASS_PREFIX.match(x) for x in marks
    )
    other_columns = [column for column, name in enumerate(table.columns) if name not in marks]
    has_labels = any(is_label(x) and x.casefold() != "y" for x in table.columns)
    if (
        not is_unambiguous
        or has_labels
        or not other_columns
        or not any(map(np.any, marks.values()))
    ):
        return table
    # Each combination of marks becomes a label, such as "walk+talk".
    classes = [_CLASS_PREFIX.sub("", name, count=1) for name in marks]
    patterns, numbers = np.unique(np.column_stack([*marks.values()]), axis=0, return_inverse=True)
    names = ["+".join(np.array(classes)[pattern]) for pattern in patterns]
    remarks = [f"the marks in these columns are the labels: {join_names([*marks])}"]
    if joint_classes := [
        name for name, pattern in zip(names, patterns, strict=True) if pattern.sum() > 1
    ]:
        remarks.append(
            f"rows with several marks have a class of their own, as {joint_classes[0]!r}"
        )
    return replace(
        table.keep_columns(other_columns, *remarks),
        words=np.array(names)[numbers.reshape(-1)],
        are_labels_settled=True,
        label_column=", ".join(marks),
        text_columns=tuple(name for name in table.text_columns if name not in marks),
    )


def _join_sensors(table: Table, read_cells: ReadCells) -> Table:
    """Join the rows of several sensors, if a column of numbers or text names each row's sensor."""
    for column, name in enumerate(table.columns):
        if is_sensor_heading(name) and (
            joined := join_sensors(table, table.values[:, column], name)
        ):
            return joined
    # Without headings, the only column of words has been taken for the labels.
    is_guess = table.label_column and not (table.columns or table.are_labels_settled)
    for name in (*table.text_columns, *([table.label_column] if is_guess else [])):
        first = read_cells(name, _PEEKED_ROWS)
        if first is None or not _may_name_sensors(first.tolist()):
            continue
        cells = read_cells(name, len(table.values))
        if cells is not None and (joined := join_sensors(table, cells, name)):
            is_label_column = name == table.label_column
            return (
                replace(joined, words=None, label_column="", unlabelled="")
                if is_label_column
                else joined
            )
    return table


def _may_name_sensors(cells: Sequence[str]) -> bool:
    # Unknown names count if there are several, which occur three times each on average.
    return is_sensor_name(cells[0]) or 1 < len(set(cells)) <= len(cells) / 3


def _spread_packet_stamps(table: Table, signal: ColumnSelection) -> Table:
    """Space the stamps evenly, if readings were stamped as their packets were unpacked.

    The rate then follows from the count of readings, and the pauses divide no takes.
    """
    # Find the columns of time: by their headings, or else because they hardly ever go back.
    if table.columns:
        signs = (headings.is_time, headings.may_be_time, headings.has_time_unit)
        clocks = [
            position for position, name in enumerate(table.columns) if any(x(name) for x in signs)
        ]
    else:
        forward_steps = (table.values[1:] >= table.values[:-1]).sum(axis=0)
        clocks = np.flatnonzero(forward_steps > _CLOCK_SHARE * len(table.values)).tolist()
    for column in clocks:
        name = table.name_column(column)
        stamps = table.values[:, column]
        table, even_stamps = _choose_stamps(table, name, stamps, headings.time_unit(name), signal)
        if even_stamps is not stamps:
            table = replace(table, values=table.values.copy())
            table.values[:, column] = even_stamps
    if (clock := table.clock) is not None:
        table, seconds = _choose_stamps(table, clock.heading, clock.seconds, "s", signal)
        table = replace(table, clock=replace(clock, seconds=seconds))
    return table


def _choose_stamps(
    table: Table, heading: str, stamps: Array, unit: str | None, signal: ColumnSelection
) -> tuple[Table, Array]:
    """Return `table` with a remark on any packets, and the stamps that it is to be read by."""
    if (even_stamps := spread_backlogs(stamps, unit, signal.rate)) is not None:
        remark = f"'{heading[:40]}' shows a stalled link that then caught up, which is no pause"
        table = replace(table, remarks=(*table.remarks, remark))
        stamps = even_stamps
    if (packets := find_packets(stamps, unit, signal.rate)) is None:
        return table, stamps
    are_bursts = packets.are_bursts
    if are_bursts is None:
        are_bursts = _look_like_bursts(table.values, stamps, packets.firsts)
        # The rate of the whole data set overrules this, so the log is parsed again with that.
        table = replace(table, is_plain=False)
    if are_bursts:
        remark = (
            f"'{heading[:40]}' seems to show bursts of {packets.size:,} readings, so each is a "
            "take. If they are packets of a steady sensor, give --rate "
            f"{float(f'{packets.steady_rate:.3g}'):g}"
        )
    else:
        remark = (
            f"'{heading[:40]}' seems to tell when packets of {packets.size:,} readings arrived, so "
            "the rate is that of their count. If they are bursts of a faster sensor, give its "
            "--rate"
        )
    table = replace(table, remarks=(*table.remarks, remark))
    if are_bursts:
        return table, stamps
    # A packet arrives with its last reading. That delay matters only beside another sensor.
    step = np.median(np.diff(packets.even_stamps)) if signal.is_one_sensor else 0
    return table, packets.even_stamps - step * (packets.size - 1)


def _look_like_bursts(values: Array, stamps: Array, firsts: Array) -> bool:
    """Return whether the sensor slept before each of the rows `firsts`.

    A smooth signal tells: it jumps across a sleep, and runs on from packet to packet. For noise,
    only the stamps are left: a sensor's are evenly spaced, and a receiver's seldom are.
    """
    steps = np.diff(values, axis=0)
    is_inner = np.ones(len(steps), bool)
    is_inner[firsts - 1] = False
    inner_sizes = np.abs(steps[is_inner]).mean(axis=0)
    # Clocks and counters mostly rise, and labels seldom change.
    is_signal = (steps < 0).mean(axis=0) > _MIN_FALLING_SHARE
    is_smooth = is_signal & (values.std(axis=0) > _SMOOTH_FACTOR * inner_sizes)
    if is_smooth.any():
        outer_sizes = np.median(np.abs(steps[~is_inner]), axis=0)
        return bool(np.median(outer_sizes[is_smooth] / inner_sizes[is_smooth]) > _JUMP_FACTOR)
    low, high = np.quantile(np.diff(stamps)[is_inner], (0.1, 0.9))
    return bool(0 < high < _EVEN_STAMPS_FACTOR * low)
