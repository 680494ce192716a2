"""Scales readings for a network, to the bit as ``features/scale.c.j2`` does.

`feeds` is the network's input tensor that a front end fills.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.scale_front_end import (
    ScaleFeatures,
    ScaleFrontEnd,
    scale_front_end,
)
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.models.arrays import Array

_MAX_CONSTANT = 1e37  # within float32


class ScalePlan:
    """The float32 constants of ``(reading − centre) × factor + addend``, for each channel.

    The centre is the reading that is scaled to 0. Subtracting it first keeps the digits of readings
    that vary little around a large value, such as air pressure. The addend makes up for its
    rounding.

    The result is kept within `limits`. For an integer input it counts steps from `base`, the
    lowest integer, and half a step more, so that cutting off its fraction rounds it. NaN then
    becomes `zero`, the integer that is nearest to a real 0.
    """

    def __init__(self, front_end: ScaleFrontEnd) -> None:
        """Compute the constants of a scaling."""
        features = front_end.features
        feeds = front_end.feeds
        mean, std, scale, offset = (
            np.broadcast_to(default if numbers is None else numbers, features.channels)
            for numbers, default in (
                (features.mean, 0.0),
                (features.std, 1.0),
                (features.scale, 1.0),
                (features.offset, 0.0),
            )
        )
        factors = scale / std
        has_zero = abs(offset) < _MAX_CONSTANT * abs(factors)
        self.centres = _to_float32(mean - offset * has_zero / np.where(has_zero, factors, 1))
        addends = (self.centres - mean) * factors + offset
        limits = np.array(features.clip or (-inf, inf))
        self.base = self.zero = 0
        if feeds.dtype is not DType.FLOAT32:
            steps = feeds.quantization or Quantization(scale=1, zero_point=0)
            integers = np.iinfo(feeds.dtype.value)
            limits = np.floor(limits / steps.scale + steps.zero_point + 0.5)
            lowest, highest = map(int, limits.clip(integers.min, integers.max))
            self.base = lowest
            self.zero = min(max(steps.zero_point, lowest), highest)
            limits = np.array([0, highest - lowest])
            factors = factors / steps.scale
            addends = addends / steps.scale + steps.zero_point + 0.5 - lowest
        self.factors = _to_float32(factors)
        self.addends = _to_float32(addends)
        self.limits = limits.astype(np.float32)


def _to_float32(values: Array) -> Array:
    return np.asarray(values.clip(-_MAX_CONSTANT, _MAX_CONSTANT), np.float32)


class Scaler:
    """The NumPy equivalent of a module's scaling."""

    def __init__(self, front_end: ScaleFrontEnd) -> None:
        """Prepare the scaling `front_end`."""
        self._front_end = front_end
        self._plan = ScalePlan(front_end)

    def reset(self) -> None:
        """Do nothing, as scaling has no state."""

    def __call__(self, inputs: Sequence[Array]) -> list[Array]:
        """Return the network's inputs for those of one call of the module."""
        return [self.scale(inputs[0]), *inputs[1:]]

    def scale(self, readings: Array) -> Array:
        """Return one or several inputs of the module as the network's."""
        plan = self._plan
        dtype = self._front_end.feeds.dtype
        with np.errstate(over="ignore", invalid="ignore"):
            values: Array = readings.astype(np.float32).reshape(-1, *self._front_end.split)
            values = (values - plan.centres[:, None]) * plan.factors[:, None]
            values = (values + plan.addends[:, None]).clip(*plan.limits).reshape(readings.shape)
            if dtype is DType.FLOAT32:
                return np.asarray(values)
            steps = np.where(np.isnan(values), plan.zero, values.astype(np.int32) + plan.base)
        return steps.astype(dtype.value)


def scale_to_reals(front_end: ScaleFrontEnd, readings: Array) -> Array:
    """Return inputs of a module as the real numbers for its network, without quantising them."""
    return Scaler(front_end.unquantised).scale(readings)


def fit_to_samples(features: ScaleFeatures, samples: Array) -> ScaleFrontEnd:
    """Return the scaling for an array whose first axis counts samples, unless it is the only one.

    Raises:
        UsageError: they are no numbers, or do not have the channels of the `features`.
    """
    if samples.dtype.kind not in "biuf" or not samples.size:
        raise UsageError(f"features: give readings, not {samples.size} values of {samples.dtype}")
    shape = samples.shape[1:] or samples.shape
    feeds = TensorSpec(name="readings", shape=shape, dtype=DType.FLOAT32)
    return scale_front_end(features, feeds, "a sample (the array's first axis counts them)")
