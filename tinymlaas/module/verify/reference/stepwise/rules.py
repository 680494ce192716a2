"""Defines each tensor's tolerance (its rule) and expected values, for both ONNX and TFLite.

A layer is *unseen* if the module does not expose its result as an inner tensor. A *tie* is a value
halfway between two quantisation steps.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Protocol

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.tolerance import FLOAT32_TOLERANCE

Samples = Sequence[Sequence[Array]]

NEGLIGIBLE_STEPS = 0.002
"""An error of a float that is always allowed, in steps of the quantiser that reads it."""


class Precision(IntEnum):
    """How closely a correct module's tensor must match the reference's, from exact to loose."""

    EXACT = 0
    CLOSE = 1
    """Float rounding comes before it."""
    UNLESS_TIED = 2
    """Floats were quantised unseen before it, so a value near a tie may have gone either way."""
    LOOSE = 3
    """An integer layer that may round in its own way comes unseen before it."""


@dataclass(frozen=True)
class Quantiser:
    """The scale, zero point and integer type with which a float tensor is quantised."""

    scale: float
    zero_point: int
    dtype: str

    @property
    def max_error_steps(self) -> float:
        """The allowed error in quantisation steps: 0.5, plus the float tolerance of the range."""
        limits = np.iinfo(self.dtype)
        return 0.5 + FLOAT32_TOLERANCE * (limits.max - limits.min)

    def to_steps(self, real: Array) -> Array:
        """Return ``real / scale + zero_point``, clipped to the integer range but not rounded."""
        limits = np.iinfo(self.dtype)
        steps = real.astype(np.float32) / np.float32(self.scale) + self.zero_point
        return np.asarray(np.clip(steps, limits.min, limits.max))


@dataclass(frozen=True)
class ToleranceRule:
    """How far a module's tensor may be from the reference's.

    `allowed` is in the tensor's own units. A float tensor also has the usual float tolerance.
    """

    precision: Precision
    allowed: float = 0.0


@dataclass(frozen=True)
class Expected:
    """The values that a module's tensors should have for one sample, keyed like their rules.

    Attributes:
        values: What the reference computes.
        unrounded: The same before rounding, for results of a quantiser. The rule applies to these.
        hidden: The unrounded results of those quantisers that make tensors `UNLESS_TIED`.
    """

    values: dict[int, Array]
    unrounded: dict[int, Array]
    hidden: dict[int, Array] = field(default_factory=dict)


class Stretches(Protocol):
    """A reference model that runs in segments, each starting from the module's quantised tensors.

    Attributes:
        rules: One for each tensor to compare, by its position among the module's outputs and inner
            tensors.
        ties_persist: Whether the state carries the effect of a tie into later calls.
    """

    rules: dict[int, ToleranceRule]
    ties_persist: bool

    def run(
        self, inputs: Samples, module_tensors: Samples, noise: int | None = None
    ) -> list[Expected]:
        """Return the expected tensors for consecutive `inputs`, given the `module_tensors`.

        With `noise`, floats are disturbed by the pattern of that number; see `draw_factors`.
        """
