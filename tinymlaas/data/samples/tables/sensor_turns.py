"""Joins the rows of sensors that take turns in one log, as ``accel,…`` and ``gyro,…`` do."""

from __future__ import annotations

import re
from dataclasses import replace

import numpy as np

from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.naming import is_label
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.parsed_table import Table
from tinymlaas.data.samples.tables.table_text import NotATable
from tinymlaas.models.arrays import Array

_SENSOR_HEADING = re.compile(r"sensor[ _]?(type|name|id)?", re.IGNORECASE)
_SENSOR_NAME = re.compile(
    r"(?<![a-z])(acc(el\w*)?|gyro?(scope)?|mag(n\w*)?)(?![a-z])", re.IGNORECASE
)
_MAX_SENSORS = 8
_MIN_TURNS = 4  # the rows that each sensor must have
# The sensors keep an order if this share of the rows has the sensor that the order predicts.
_STRICT_SHARE = 0.9
# They are interleaved if this share of the rows has another sensor than the row before.
_MIXED_SHARE = 0.2


def is_sensor_heading(heading: str) -> bool:
    """Return whether a column with this heading tells which sensor a row is from."""
    return _SENSOR_HEADING.fullmatch(heading) is not None


def is_sensor_name(cell: str) -> bool:
    """Return whether a cell names a motion sensor."""
    return _SENSOR_NAME.search(cell) is not None


def join_sensors(table: Table, cells: Array, heading: str) -> Table | None:
    """Return `table` with all sensors in each row; None if the `cells` of a column name none.

    The sensor with the most readings sets the rate. The others give the reading that follows.

    Raises:
        NotATable: the sensors' readings cannot be paired.
    """
    sensors, sensor_of_row = np.unique(cells, return_inverse=True)
    if not 1 < len(sensors) <= _MAX_SENSORS or np.bincount(sensor_of_row).min() < _MIN_TURNS:
        return None
    names = [f"{kind:g}" if isinstance(kind, float) else kind[:40] for kind in sensors.tolist()]
    change_share = np.mean(sensor_of_row[1:] != sensor_of_row[:-1])
    keeps_order = (
        np.mean(sensor_of_row[len(sensors) :] == sensor_of_row[: -len(sensors)]) >= _STRICT_SHARE
    )
    are_named = sum(map(is_sensor_name, names)) > 1
    is_mixed = change_share >= _MIXED_SHARE
    # Numbers under the bare heading may be readings, which have few levels at rest.
    may_be_readings = heading in table.columns and heading.casefold() == "sensor"
    is_announced = is_sensor_heading(heading) and not may_be_readings
    if not (are_named or (is_mixed and (keeps_order or is_announced))):
        return None
    # Shared columns, such as the time, are kept once. The others are repeated for each sensor.
    shared = [column for column, name in enumerate(table.columns) if is_shared_heading(name)]
    own_columns = [x for x in range(table.values.shape[1]) if x not in shared]
    if heading in table.columns:
        own_columns.remove(table.columns.index(heading))
    if not own_columns:
        return None
    rows = [np.flatnonzero(sensor_of_row == number) for number in range(len(sensors))]
    counts = [len(sensor_rows) for sensor_rows in rows]
    frequent = [
        sensor_rows for sensor_rows in rows if len(sensor_rows) >= _STRICT_SHARE * max(counts)
    ]
    # Of the sensors with about the most rows, the one that comes first sets the joined rows.
    lead_rows = min(frequent, key=lambda sensor_rows: sensor_rows[0])
    # Interleaved sensors give their next row after each lead row. Sensors in separate blocks are
    # paired by position, and so need equal counts.
    if is_mixed:
        rows = [
            sensor_rows[sensor_rows.searchsorted(lead_rows).clip(max=len(sensor_rows) - 1)]
            for sensor_rows in rows
        ]
    elif len(set(counts)) > 1:
        raise NotATable(
            f"it has readings of the sensors {join_names(names)}, which cannot be paired: sort "
            "its rows by time, or keep those of one sensor"
        )
    joined = table.keep_rows(lead_rows)
    blocks = [
        joined.values[:, shared],
        *(table.values[sensor_rows][:, own_columns] for sensor_rows in rows),
    ]
    values = np.hstack(blocks)
    columns = [table.columns[column] for column in shared]
    columns += (
        f"{x} {table.columns[column]}" for x in names for column in own_columns if table.columns
    )
    remark = f"the rows of the sensors {join_names(names)} were joined into one for each reading"
    return replace(
        joined,
        columns=tuple(columns),
        values=values,
        file_positions=tuple(range(values.shape[1])),
        slots=None,
        text_columns=tuple(name for name in table.text_columns if name != heading),
        remarks=(*table.remarks, remark),
    )


def is_shared_heading(heading: str) -> bool:
    """Return whether a column says something about the whole reading, as the time does."""
    heading_tests = (
        headings.mentions_time,
        headings.may_be_time,
        headings.is_take,
        headings.may_be_label,
    )
    is_group = headings.find_group_heading([heading]) is not None
    is_truth = is_label(heading) and heading.casefold() != "y"
    return is_group or is_truth or any(test(heading) for test in heading_tests)
