"""Defines what the user says about a sensor's recordings: their columns and their rate."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.front_ends.stream import Rate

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
