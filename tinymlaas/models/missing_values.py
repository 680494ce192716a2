"""Knows whether a model handles missing values, so that its samples may hold NaN.

An imputer asks its input whether it is NaN, and trees may have a side for missing values. A
module's archive does not hold the model, so its record has the answer.
"""

from __future__ import annotations

from tinymlaas.contract.models.model import ModelSummary


def model_accepts_nan(summary: ModelSummary) -> bool:
    """Return whether the model handles missing values."""
    if summary.trees is not None and summary.trees.missing_values:
        return True
    return any(use.name == "IsNaN" for use in summary.operators)
