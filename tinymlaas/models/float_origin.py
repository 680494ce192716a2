"""Marks integer models that were quantised here from a float model.

The mark is in the TFLite file's description, from where it reaches the module's record. The users
of such a module expect samples in the float model's numbers.
"""

from __future__ import annotations

MARK = "quantised by tinymlaas from a float model"
INT8_WEIGHTS_MARK = "weights rounded to int8 by tinymlaas;"


def was_quantised_from_float(data: bytes) -> bool:
    """Return whether a model was quantised here, by its file or a module's bill of materials."""
    return MARK.encode() in data


def has_int8_weights(data: bytes) -> bool:
    """Return whether only a model's weights were quantised here; see `models.int8_weights`."""
    return INT8_WEIGHTS_MARK.encode() in data
