"""Decides whether sensor data is in raw integer counts or in physical units."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.models.arrays import Array

_NOTABLE = 0.01  # of the numbers


def are_raw_counts(rows: Array, front_end: FrontEnd) -> tuple[bool, str]:
    """Return whether sensor data is in raw counts and not real units, and any clipping warning.

    Real audio lies between −1 and 1, so whole numbers beyond that are steps, as in a table.
    The last axis of motion is that of the sensor's axes.
    """
    found = front_end.features.definition
    if rows.dtype == np.int16:
        return True, ""
    if found.kind == "motion":
        from tinymlaas.samples.features.motion import clipping_text

        return False, clipping_text(found, rows)
    beyond = (rows > 32768 * found.resolution) | (rows < -32768 * found.resolution)
    if rows.dtype.kind == "i" or (beyond.any() and (rows == np.round(rows)).all()):
        return True, ""
    if beyond.mean() <= _NOTABLE:
        return False, ""
    return False, (
        f"has {beyond.mean():.0%} of its numbers beyond ±{32768 * found.resolution:g}, where the "
        "sensor's range ends: they were clipped"
    )
