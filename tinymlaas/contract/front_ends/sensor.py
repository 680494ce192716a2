"""Defines what the user says about a sensor's recordings, and how a module takes its readings.

A *reading* is one value for each axis at one moment. A *take* is one recording of one class, such
as a single gesture.
"""

from __future__ import annotations

import json
from typing import Annotated, Any, ClassVar

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.front_ends.stream import Rate
from tinymlaas.contract.patterns import BASE64

USUAL_LABELS = "label"
"""As the column of a regression: whatever would be the labels otherwise."""
NO_COLUMN = "none"
"""As the column of labels or groups: a table has none, whatever its headings suggest."""
MAX_COLUMNS = 1024
MAX_HEADING_CHARS = 200
RATE_TOLERANCE = 0.02  # a sensor's clock may be off by this share
_MAX_SENT_COLUMNS_BYTES = 3000

Column = Annotated[str, Field(min_length=1, max_length=MAX_HEADING_CHARS)]
_Heading = Annotated[str, Field(max_length=MAX_HEADING_CHARS)]
_Float32 = Annotated[float, Field(ge=-3.4e38, le=3.4e38)]
Columns = Annotated[tuple[Column, ...], Field(min_length=1, max_length=MAX_COLUMNS)]


class TrainedWindows(Model):
    """How recordings are cut and labelled for a model that `train` has made.

    Attributes:
        is_raw: It takes windows of [readings, axes], and has no front end to say so.
        rate: The rate of those readings in hertz, if it is known.
        min_take_share: The share of a window that a take needs; its last reading fills the rest.
        normal_class: For an anomaly detector, the user's name for the class that it has learnt.
    """

    is_raw: bool = False
    rate: Rate | None = None
    min_take_share: Annotated[float, Field(ge=0, le=1)] = 1
    normal_class: str | None = omittable(None)


class KnownRows(Model):
    """The rows of a table that have trained a model.

    Attributes:
        run_rows: The number of successive rows that one hash covers; a repeated row is skipped.
        hashes: Four bytes for each such run, in the table's order, as base64.
        tail_rows: The number of rows after the last run, which are too few for a hash.
        table_rows: The number of all rows, also of repeated ones.
        table_hash: One hash of all these rows in any order, as base64. Modules of 0.9.0 have none.
    """

    MIN_RUN_ROWS: ClassVar[int] = 16
    # So many hashes take 4,096 characters. A larger table gets longer runs.
    MAX_RUNS: ClassVar[int] = 768

    run_rows: Annotated[int, Field(ge=16, le=1 << 16)]
    hashes: Annotated[str, Field(pattern=BASE64, max_length=4096)]
    tail_rows: Annotated[int, Field(ge=0, le=1 << 16)] = omittable(0)
    table_rows: Annotated[int, Field(ge=0, le=1 << 30)] = omittable(0)
    table_hash: Annotated[str, Field(pattern=BASE64, max_length=8)] = omittable("")


class KnownRecordings(Model):
    """The recordings or rows that have trained a model, and how the training has read them.

    Attributes:
        fingerprints: Those of the recordings; of many, the lowest.
        rate: The rate in hertz.
        rows: Those of a table.
        columns: The headings of the inputs, if they are known.
        axes: The values of one reading.
        regression: The column that the model predicts.
        drops_data: Whether a job goes on without test data that repeats them, and is not rejected.
    """

    # The lowest fingerprints are a random part of all. Each takes four characters.
    MAX_FINGERPRINTS: ClassVar[int] = 8192
    MAX_SENT_FINGERPRINTS: ClassVar[int] = 1024

    fingerprints: Annotated[str, Field(pattern=BASE64, max_length=4 * 8192)] = omittable("")
    rate: Rate | None = None
    rows: KnownRows | None = omittable(None)
    columns: tuple[str, ...] = omittable(())
    axes: Annotated[int, Field(ge=1, le=1 << 16)] | None = omittable(None)
    regression: Column | None = omittable(None)
    drops_data: bool = omittable(False)

    def shorten(self) -> KnownRecordings:
        """Return as much as fits into an order, which has 16 KiB."""
        are_columns_short = len(json.dumps(self.columns)) <= _MAX_SENT_COLUMNS_BYTES
        changes = {
            "fingerprints": self.fingerprints[: 4 * self.MAX_SENT_FINGERPRINTS],
            "columns": self.columns if are_columns_short else (),
        }
        return self.model_copy(update=changes)


class Sensor(Model):
    """The table `columns` that the model takes, in order, and their sample `rate` in hertz.

    A column is given by its heading, or by its number from 1. `label` and `group` are the
    columns with each row's class, and with its person, machine or recording. `windows` is set
    if a trained model is tested on new recordings. `leaves_out_classes` and `averages_channels`
    are the options ``--leave-out-classes`` and ``--average-channels``. `ignores_labels` is set for
    calibration samples that have trained the model, which give no accuracy.
    """

    columns: Columns | None = omittable(None)
    rate: Rate | None = omittable(None)
    label: Column | None = omittable(None)
    group: Column | None = omittable(None)
    windows: TrainedWindows | None = omittable(None)
    leaves_out_classes: bool = omittable(False)
    averages_channels: bool = omittable(False)
    ignores_labels: bool = omittable(False)

    @staticmethod
    def of(
        options: Any, rate: float | None = None, windows: TrainedWindows | None = None
    ) -> Sensor | None:
        """Return the sensor settings in checked `options` or in an order, or None."""
        sensor = Sensor(
            columns=options.columns,
            rate=rate,
            label=options.label_column,
            group=options.group_column,
            windows=windows,
            leaves_out_classes=options.leave_out_classes,
            averages_channels=options.average_channels,
        )
        return None if sensor == Sensor() else sensor


class Readings(Model):
    """How a module's first input holds a sensor's readings.

    Attributes:
        axes: The values of one reading.
        count: The readings that one inference takes.
        planes: The input is laid out as [planes, count, axes / planes].
        names: The axes' headings in their order, if they are known.
        rate: The readings a second, if that is known.
        means: Each axis's mean in the recordings, for a signal that tinymlaas has trained on.
    """

    axes: Annotated[int, Field(ge=1)]
    count: Annotated[int, Field(ge=1)]
    planes: Annotated[int, Field(ge=1)] = omittable(1)
    names: Annotated[tuple[_Heading, ...], Field(max_length=MAX_COLUMNS)] = omittable(())
    rate: Rate | None = omittable(None)
    means: Annotated[tuple[_Float32, ...], Field(max_length=MAX_COLUMNS)] = omittable(())
