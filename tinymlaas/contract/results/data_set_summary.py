"""Defines what `tinymlaas inspect` and `tinymlaas train` say about a data set."""

from __future__ import annotations

from typing import Literal

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.coded_model import CodedModel, Sentences
from tinymlaas.contract.module.training_report import DataPreview

ColumnRole = Literal["input", "label", "group", "take", "time", "unused"]


class ColumnUse(Model):
    """The `role` that a column was given, and the `reason`. `name` is its heading or number.

    A column that `has_text` cannot be an input.
    """

    name: str
    role: ColumnRole
    reason: str
    has_text: bool = omittable(False)


class DataSetPart(Model):
    """The share of one class in one split; either name is empty if the data set has none.

    A recording is a file, a group's rows in a table, or a row that holds a window. `readings` are
    steps of time, and 0 for pictures.
    """

    split: str
    label: str
    recordings: int
    readings: int
    groups: int


class DataSetSummary(CodedModel):
    """What was read from a data set; `notes` say how, and what was left out.

    `lengths` are the readings in the shortest, the median and the longest recording. A reading has
    `width` values, which `axes` name if they have names. `rate` is in hertz.
    `columns` has the role of each column of its tables. Only a farm's job has a `preview`.
    """

    DEFAULT_CODE = "data-set-note"

    # What the files hold.
    kind: Literal["sensor", "audio", "pictures"]
    # The number of files.
    files: int
    # The number of recordings or pictures in them.
    recordings: int
    # The names of the splits, such as train and test.
    splits: tuple[str, ...]
    # The names of the classes.
    classes: tuple[str, ...]
    # The names of the people, machines or files that the data comes from.
    groups: tuple[str, ...]
    # The readings in a second.
    rate: float | None = None
    # The values in one reading.
    width: int | None = None
    # The names of these values, if they have names.
    axes: tuple[str, ...] = ()
    # The readings in the shortest, the median and the longest recording.
    lengths: tuple[int, int, int] | None = None
    # The amount of data for each class and split.
    parts: tuple[DataSetPart, ...]
    # How the data was read, and what was left out.
    notes: Sentences = ()
    # The role of each column of its tables.
    columns: tuple[ColumnUse, ...] = omittable(())
    # Sketches of the data; only a farm's job has them.
    preview: DataPreview | None = omittable(None)
