"""Decides whether sensor data is in raw integer counts or in physical units."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.models.arrays import Array

# Audio gets a warning if more than this share of its samples is clipped.
_MAX_CLIPPED_SHARE = 0.01


def are_raw_counts(rows: Array, front_end: FrontEnd) -> tuple[bool, str]:
    """Return whether sensor data is in raw counts and not real units, and any clipping warning.

    Real audio lies between −1 and 1, so whole numbers beyond that are counts, as in a table.
    The last axis of motion is that of the sensor's axes.
    """
    keys = front_end.features.definition
    if rows.dtype == np.int16:
        return True, ""
    if keys.kind == "motion":
        from tinymlaas.models.features.motion import clipping_text

        return False, clipping_text(keys, rows)
    # `resolution` is the real value of one count, and 16 bits reach ±32768 counts.
    beyond = (rows > 32768 * keys.resolution) | (rows < -32768 * keys.resolution)
    if rows.dtype.kind == "i" or (beyond.any() and (rows == np.round(rows)).all()):
        return True, ""
    if beyond.mean() <= _MAX_CLIPPED_SHARE:
        return False, ""
    return False, (
        f"has {beyond.mean():.0%} of its numbers beyond ±{32768 * keys.resolution:g}, where the "
        "sensor's range ends: they were clipped"
    )
