"""Defines what the user says about a sensor's recordings: their columns and their rate."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from pydantic import Field, ValidationError

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.stream import Rate
from tinymlaas.contract.wire import parse_stored

SENSOR_PATH = "verify/sensor.json"
"""Where a module stores its `Sensor`. Older versions would refuse it as a manifest field."""
MAX_COLUMNS = 1024

Columns = Annotated[
    tuple[Annotated[str, Field(min_length=1, max_length=200)], ...],
    Field(min_length=1, max_length=MAX_COLUMNS),
]


class Sensor(Model):
    """The table `columns` that the model takes, in order, and their sample `rate` in hertz.

    A column is given by its heading, or by its number from 1.
    """

    columns: Columns | None = omittable(None)
    rate: Rate | None = omittable(None)


def read_module_sensor(members: Mapping[str, bytes]) -> Sensor | None:
    """Return the `Sensor` stored in a module's files, given by path; None if it has none.

    Raises:
        UsageError: the file is damaged.
    """
    if SENSOR_PATH not in members:
        return None
    try:
        return parse_stored(members[SENSOR_PATH], Sensor)
    except ValidationError:
        raise UsageError(f"the module's {SENSOR_PATH} is damaged") from None
