"""Converts raw features to the network's input by scaling, offsetting, clipping and quantising."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import lru_cache
from math import frexp, inf
from typing import Any

import numpy as np

from tinymlaas.contract.front_ends.feature_keys import Definition
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.models.arrays import Array


@dataclass(frozen=True)
class InputConversion:
    """Converts raw features to a network's input: clip(raw × factor + addend), as `dtype`.

    `low` and `high` are the limits of the clipping. There are three forms:

    - With a `shift`, all arithmetic is in integers, and the sum is shifted right by that many bits.
    - Without one, an integer `dtype` is made from floats by cutting the fraction off. That rounds
      down only if the value is not negative, so `addend` and the limits count from `base`, the
      lowest result, which is added last.
    - For float32, the clipped sum is the result.

    `factor`, `addend` and `shift` are numbers, or arrays with one for each feature.
    """

    dtype: DType
    factor: Any
    addend: Any
    low: float
    high: float
    shift: Any = None
    base: int = 0

    @staticmethod
    def for_input(definition: Definition, unit: float, feeds: TensorSpec | None) -> InputConversion:
        """Return the conversion of raw features, in steps of `unit`, to the network input `feeds`.

        Without `feeds`, the result is float32. The real feature is raw × `unit` × scale + offset,
        with the scale and offset of `definition`. Quantisation is merged into the same formula.
        """
        factor = float(unit * definition.scale)
        (low, high) = definition.clip or (-inf, inf)
        if feeds is None or feeds.dtype is DType.FLOAT32:
            return InputConversion(
                DType.FLOAT32, *_float32(factor, definition.offset), *_float32(low, high)
            )
        quantization = feeds.quantization or Quantization(scale=1, zero_point=0)
        limits = np.iinfo(feeds.dtype.value)
        # The limits of the clipping in quantised steps, within the range of the input's type.
        ends = np.floor(np.array([low, high]) / quantization.scale + quantization.zero_point + 0.5)
        lowest, highest = map(int, ends.clip(limits.min, limits.max))
        factor = factor / quantization.scale
        # The added half makes the later rounding down a rounding to the nearest step.
        addend = definition.offset / quantization.scale + quantization.zero_point + 0.5
        # In these two cases the raw features are floats. Otherwise they are integers.
        if definition.arithmetic == "float" or definition.log == "none":
            return InputConversion(
                feeds.dtype,
                *_float32(factor, addend - lowest),
                0.0,
                float(highest - lowest),
                base=lowest,
            )
        # The largest shift that keeps the factor within 30 bits and the addend within 60.
        shift = max(min(30 - frexp(factor)[1], 60 - frexp(addend)[1], 60), 0)
        fixed_factor = round(np.clip(factor * 2**shift, -(2**30), 2**30))
        addend = round(np.clip(addend * 2**shift, -(2**60), 2**60))
        return InputConversion(feeds.dtype, fixed_factor, addend, lowest, highest, shift)

    @property
    def by_column(self) -> bool:
        """Whether each feature has its own scale and offset."""
        return isinstance(self.factor, np.ndarray)

    @property
    def limited(self) -> bool:
        """Whether the converted features are clipped to a range."""
        return self.high < inf

    def __call__(self, raw: Array) -> Array:
        """Scale, offset and clip `raw` features, and return them in the network's input type."""
        if self.shift is not None:
            steps = raw.astype(np.int64) * self.factor + self.addend >> self.shift
            return np.asarray(steps.clip(self.low, self.high), self.dtype.value)
        values = raw.astype(np.float32) * np.float32(self.factor) + np.float32(self.addend)
        values = values.clip(self.low, self.high)
        if self.dtype is DType.FLOAT32:
            return np.asarray(values)
        return np.asarray(values.astype(np.int32) + self.base, self.dtype.value)


@lru_cache(maxsize=8)
def for_frames(
    definition: Definition, units: tuple[float, ...], feeds: TensorSpec | None
) -> InputConversion:
    """Return the conversion of raw frames to the input `feeds`, or to float32 if that is None.

    `units` has the real value of a raw 1 for each feature. The conversion also applies each
    feature's `mean` and `std`.
    """
    means, deviations = (
        np.broadcast_to(statistic, len(units)) for statistic in (definition.mean, definition.std)
    )
    columns = []
    for unit, mean, deviation in zip(units, means.tolist(), deviations.tolist(), strict=True):
        scale = definition.scale / deviation
        scaled_definition = replace(
            definition, scale=scale, offset=definition.offset - mean * scale
        )
        columns.append(InputConversion.for_input(scaled_definition, unit, feeds))
    first = columns[0]
    if len(set(columns)) == 1:
        return first
    factors = [column.factor for column in columns]
    addends = [column.addend for column in columns]
    if first.shift is None:
        return replace(first, factor=np.array(factors, "f4"), addend=np.array(addends, "f4"))
    shifts = np.array([column.shift for column in columns], np.uint8)
    return replace(
        first, factor=np.array(factors, "i4"), addend=np.array(addends, "i8"), shift=shifts
    )


def _float32(first: float, other: float) -> tuple[float, float]:
    return float(np.float32(first)), float(np.float32(other))
