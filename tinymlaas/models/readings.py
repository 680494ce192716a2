"""Finds out how a module's first input holds a sensor's readings.

A trained model's file has metadata with its recordings' axes and rate. So these are still known
when that file is compiled for another board.

An *axis* here is a channel of the sensor, such as an accelerometer's x.

In a `Readings`, `count` is the number of time steps in the input. `planes` is the number of
separate runs in which they are stored; with one, the axes of a time step lie together.
"""

from __future__ import annotations

import json
import re
from math import prod

from tinymlaas.contract.errors import InvalidModel
from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.front_ends.sensor import Readings, Sensor
from tinymlaas.contract.front_ends.stream import window_of
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import DType
from tinymlaas.models.class_names import JSON_STRING

REAL_READINGS = "readings_in_real_units"
"""The input of the models of `train`, for which integers are multiplied by their resolution."""

_MARK = "readings by tinymlaas: "
_MARKED = re.compile(rb"%b(%b)" % (_MARK.encode(), JSON_STRING))
_INPUT_TYPES = (DType.FLOAT32, DType.INT8, DType.UINT8, DType.INT16)


def encode_readings(readings: Readings | None) -> str:
    """Return the metadata that stores a sensor's axes and rate in a model file; empty for None."""
    return _MARK + json.dumps(readings.model_dump_json()) if readings else ""


def read_trained_readings(model: bytes) -> Readings | None:
    """Return the sensor's axes, window length and rate from a model file's metadata, or None.

    Raises:
        InvalidModel: the mark is damaged.
    """
    if (mark := _MARKED.search(model)) is None:
        return None
    try:
        return Readings.model_validate_json(json.loads(mark[1]), extra="ignore")
    except ValueError:
        raise InvalidModel(
            "the model's list of axes is damaged in the file's metadata: use an intact copy, or "
            "train the model again"
        ) from None


def find_readings(summary: ModelSummary, model: bytes, sensor: Sensor | None) -> Readings | None:
    """Describe the sensor data in a module's first input: its axes, time steps and rate.

    The result is None if nothing shows that the input is a sensor's signal.

    Raises:
        InvalidModel: the model's mark is damaged.
    """
    if not summary.inputs or summary.inputs[0].dtype not in _INPUT_TYPES:
        return None
    sensor = sensor or Sensor()
    columns = sensor.columns or ()
    trained = read_trained_readings(model)
    layout = _find_layout(summary, trained, len(columns))
    if layout is None:
        return None
    if trained is not None and trained.axes == layout.axes:
        means = trained.means if len(trained.means) == layout.axes else ()
        # The features' rate may only have been assumed, if the first training's data stated none.
        layout = layout.model_copy(
            update={"names": trained.names, "rate": trained.rate, "means": means}
        )
    are_headings = len(columns) == layout.axes and not any(map(str.isdecimal, columns))
    names = layout.names or (columns if are_headings else ())
    return layout.model_copy(update={"names": names, "rate": sensor.rate or layout.rate})


def _find_layout(summary: ModelSummary, trained: Readings | None, columns: int) -> Readings | None:
    """Work out the sensor axes, time steps and memory order of the first input; None if unknown."""
    spec = summary.inputs[0]
    if isinstance(summary.front_end, FrontEnd):
        features = summary.front_end.features.definition
        count = summary.front_end.samples
        return Readings(axes=features.axes, count=count, rate=features.sample_rate)
    if isinstance(summary.front_end, ImageFrontEnd) or not spec.size:
        return None
    # A streaming module gets only `hop` new time steps in each call, along the window's axis.
    if (window := window_of(summary.stream, None)) is not None:
        if 0 not in window.inputs:
            return None
        planes = prod(spec.shape[: window.axis])
        return Readings(axes=spec.size // window.hop, count=window.hop, planes=planes)
    if trained is not None and trained.count * trained.axes == spec.size:
        return Readings(axes=trained.axes, count=trained.count)
    return _find_layout_of_columns(summary, columns)


def _find_layout_of_columns(summary: ModelSummary, columns: int) -> Readings | None:
    """Work out how the first input holds the time steps of a sensor with `columns` axes.

    The result is None if its shape does not fit, if it is one table row, or if there are more
    inputs.
    """
    spec = summary.inputs[0]
    is_table_row = columns == spec.size and summary.stream is None
    if not columns or spec.size % columns or is_table_row or len(summary.inputs) > 1:
        return None
    sizes = [size for size in spec.shape if size > 1]
    count = spec.size // columns
    if len(sizes) < 2 or sizes[-1] == columns:
        return Readings(axes=columns, count=count)
    return Readings(axes=columns, count=count, planes=columns) if sizes[0] == columns else None
