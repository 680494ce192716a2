"""Notices recordings in other units than those that a module was first trained on."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import hypot

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.data.samples import DataSet

_STEPS = 1 << 15  # of an int16, on each side of zero
# If these shares of an axis's readings are beyond the input's range, the data gets a note or is
# refused.
_NOTED_SHARE = 0.01
_REFUSED_SHARE = 0.1
# An axis gets a note if its RMS has changed by this factor.
_NOTED_FACTOR = 3
# A sensor is taken to have other units from this factor on. That of g and m/s² is 9.81.
_REFUSED_FACTOR = 5
_SENSOR_AXES = 3


def measure_rms(data: DataSet) -> tuple[float, ...]:
    """Return the root mean square of each sensor axis, rounded to three significant digits."""
    squares = sum(np.square(x.readings, dtype=np.float64).sum(axis=0) for x in data.recordings)
    count = sum(len(recording.readings) for recording in data.recordings)
    return tuple(float(f"{axis_rms:.3g}") for axis_rms in np.sqrt(np.atleast_1d(squares) / count))


def measure_means(data: DataSet) -> tuple[float, ...]:
    """Return the mean of each sensor axis, with the seven significant digits of a float."""
    sums = sum(recording.readings.sum(axis=0, dtype=np.float64) for recording in data.recordings)
    count = sum(len(recording.readings) for recording in data.recordings)
    return tuple(float(f"{mean:.7g}") for mean in np.nan_to_num(np.atleast_1d(sums) / count))


def restore_counts(data: DataSet, first: TrainingReport) -> DataSet:
    """Return sounds as 16-bit counts if the module's `first` training took them as counts.

    Earlier versions read Edge Impulse's JSON sound that way, and their firmware still sends counts.
    """
    if not data.is_audio or first.resolution != 1:
        return data
    scaled = [
        replace(recording, readings=recording.readings * _STEPS) for recording in data.recordings
    ]
    return replace(data, recordings=scaled, is_audio=False, resolution=1.0)


def compare_sensors(rms: Sequence[float], first: TrainingReport) -> Iterator[tuple[slice, float]]:
    """Yield each sensor's axes, and how many times as large they are as in the `first` training.

    Turning a sensor moves gravity from one axis to another. So a signal's axes are taken in threes
    if they divide into these, and the lengths of their vectors are compared.
    """
    if len(rms) != len(first.rms):
        return
    width = 1 if first.is_table or len(rms) % _SENSOR_AXES else _SENSOR_AXES
    for start in range(0, len(rms), width):
        axes = slice(start, start + width)
        current, former = hypot(*rms[axes]), hypot(*first.rms[axes])
        if current and former:
            yield axes, current / former


def check_units(
    data: DataSet, first: TrainingReport, *, accepts_magnitude: bool = False
) -> tuple[str, ...]:
    """Return a note if `data` may be in other units than those of the `first` training.

    Raises:
        UsageError: much of it is beyond the range of the module's input; or a sensor's readings
            are of quite another magnitude, and the user has not accepted that.
    """
    rms = measure_rms(data)
    keys = first.design.get("features")
    names = data.axes or [f"axis {axis}" for axis in range(len(rms))]
    notes: tuple[str, ...] = ()
    # A front end takes int16, so its resolution fixes the range. The 1.001 allows for rounding.
    if isinstance(keys, dict) and "resolution" in keys:
        ranges = np.broadcast_to(np.asarray(keys["resolution"], float) * _STEPS, len(rms))
        beyond = sum((np.abs(x.readings) > 1.001 * ranges).sum(axis=0) for x in data.recordings)
        shares = np.atleast_1d(beyond) / sum(
            len(recording.readings) for recording in data.recordings
        )
        worst_axis = int(shares.argmax())
        share = float(shares[worst_axis])
        limit = float(ranges[worst_axis])
        name = names[worst_axis]
        if share > _REFUSED_SHARE:
            raise UsageError(Code.FAR_BEYOND_KEPT_RANGE(share=share, axis=name, limit=limit))
        if share > _NOTED_SHARE:
            notes = (Code.BEYOND_KEPT_RANGE(share=share, axis=name, limit=limit),)
    # Sound has no units: it is always read as shares of the full scale.
    if not (data.is_audio or accepts_magnitude):
        for axes, factor in compare_sensors(rms, first):
            if not 1 / _REFUSED_FACTOR < factor < _REFUSED_FACTOR:
                raise UsageError(Code.OTHER_UNITS(axes=", ".join(names[axes]), factor=factor))
    if notes:
        return notes
    for name, current, former in zip(names, rms, first.rms, strict=False):
        if former and not 1 / _NOTED_FACTOR < current / former < _NOTED_FACTOR:
            return (Code.OTHER_MAGNITUDE(axis=name, factor=current / former),)
    return ()
