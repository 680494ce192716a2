"""Defines the element types of a quantised model's activations.

This is a separate module so that ``--help`` can list them without slow imports.
"""

from __future__ import annotations

from enum import StrEnum


class Activations(StrEnum):
    """Element type of activations, inputs and outputs; weights are int8 per channel in both."""

    INT8 = "int8"
    INT16X8 = "int16x8"
