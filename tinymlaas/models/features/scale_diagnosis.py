"""Compares a scaling with what the user's training code made of some readings."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_reports import TOLERANCE, FeatureChange, FeatureCheck
from tinymlaas.contract.front_ends.scale_front_end import ScaleFeatures, ScaleFrontEnd
from tinymlaas.models.arrays import Array
from tinymlaas.models.features.agreement import fit_line
from tinymlaas.models.features.alternatives import Keys
from tinymlaas.models.features.scaling import Scaler, fit_to_samples

_MIN_READINGS = 8  # of a channel; with fewer, a line fits nearly anything


def diagnose_scaling(features: ScaleFeatures, readings: Array, expected: Array) -> FeatureCheck:
    """Compare our scaled `readings` with the user's, and fit the numbers if they differ.

    Raises:
        UsageError: either array has no finite numbers, or the readings lack the channels.
    """
    front_end = fit_to_samples(features, readings)
    if expected.dtype.kind not in "fiu" or not (
        np.isfinite(expected).all() and np.isfinite(readings).all()
    ):
        raise UsageError("the readings and your scaled values must be finite numbers")
    report = FeatureCheck(
        matches=False, error=None, shape=readings.shape, their_shape=expected.shape
    )
    if expected.size != readings.size:
        return report
    expected = expected.astype(np.float64).reshape(readings.shape)

    def measure(candidate: ScaleFrontEnd) -> float:
        difference = abs(Scaler(candidate).scale(readings) - expected).max()
        return float(difference / (np.ptp(expected) or 1))

    error = measure(front_end)
    report = report.model_copy(update={"error": error, "matches": error <= TOLERANCE})
    if report.matches:
        return report
    is_first = front_end.features.layout == "channels-first"
    changes: list[Keys] = [{"layout": "channels-last" if is_first else "channels-first"}]
    for change in (*changes, *_fit_numbers(front_end, readings, expected)):
        try:
            keys = ScaleFeatures.model_validate(features.model_dump() | change)
            changed_error = measure(fit_to_samples(keys, readings))
        except (UsageError, ValueError):
            continue
        if changed_error <= TOLERANCE:
            differences = tuple(
                FeatureChange(key=key, value=value, was=getattr(features, key))
                for key, value in change.items()
                if value != getattr(features, key)
            )
            update = {"changes": differences, "changed_error": changed_error, "explained": True}
            return report.model_copy(update=update)
    return report


def _fit_numbers(front_end: ScaleFrontEnd, readings: Array, expected: Array) -> list[Keys]:
    """Return the change that fits a line through each channel, if there are enough readings."""
    raw_rows, scaled_rows = (
        values.reshape(-1, *front_end.split).swapaxes(2, 3).reshape(-1, front_end.split[1])
        for values in (readings.astype(np.float64), expected)
    )
    if len(raw_rows) < _MIN_READINGS:
        return []
    scale, offset = (
        tuple(float(f"{number:.9g}") for number in numbers)
        for numbers in fit_line(raw_rows, scaled_rows, 0)
    )
    return [{"mean": None, "std": None, "scale": scale, "offset": offset}]
