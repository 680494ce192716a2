"""Packs PRELU, MUL, ADD and SUB of int8 as straight lines in one operand, for a fixed other one.

With the other operand fixed, the result is ``(x × slope + offset) >> shift``, saturated to int8.
One line holds below the zero point of x, and another from there on. A kernel derives both from the
fixed operand b and a few numbers. A search finds numbers that give TFLite's result for all 65,536
pairs of x and b.

- For a product, the slope is ``c × whole + ((c × fraction + 2^15) >> 16)``, where c is b less its
  zero point. TFLite rounds away from zero, so positive and negative products have their own offset.
- For the upper side of a PRELU, the line does not depend on b.
- For a sum, both lines are the same, and b times `whole` is added to the offset.
"""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache

import numpy as np

from tinymlaas.compiler.layers import ElementwiseLayer
from tinymlaas.compiler.layers.constant_evaluation import evaluate_pair
from tinymlaas.compiler.packers.int8_elements import weighted_sum_factors
from tinymlaas.compiler.packers.registry import packer
from tinymlaas.models.arrays import Array

LINES = (
    "low",
    "high",
    "general",
    "shift",
    "zero",
    "other_zero",
    "whole",
    "fraction",
    "positive_offset",
    "negative_offset",
    "slope",
    "offset",
)
"""The numbers of `pack_lines`. If `general` is 1, the layer has no such lines."""
_INT8 = np.arange(-128, 128, dtype=np.int64)
_FRACTION_BITS = 16
_MIN_SHIFT = 18  # the ESP32-S3's digits hold no steeper line
# What the search adds to a rounded factor and to a rounded slope, the smallest changes first.
_NEAR_FRACTIONS = sorted(range(-1024, 1025, 32), key=abs)
_NEAR_SLOPES = sorted(range(-4, 5), key=abs)


@packer("lines/1")
def pack_lines(layer: ElementwiseLayer, *, fixed: int) -> dict[str, Array]:
    """Pack the numbers that `LINES` names. `fixed` is the position of the operand b.

    The lines only saturate. Narrower bounds, `low` and `high`, are left to a second pass.
    """
    # Layers that differ only in their shape or bounds share the search.
    plain = replace(layer, shape=(), strides=((), ()), activation_min=-128, activation_max=127)
    search = _find_sum if layer.kind in ("add", "sub") else _find_product
    line_numbers = search(plain, fixed)
    numbers = {
        "low": layer.activation_min,
        "high": layer.activation_max,
        "general": not line_numbers,
    }
    numbers |= line_numbers
    return {"numbers": np.array([numbers.get(name, 0) for name in LINES], np.int32)}


def _find_sum(layer: ElementwiseLayer, fixed: int) -> dict[str, int]:
    """Return the numbers of an ADD or SUB by name; none if it is no exact weighted sum."""
    sum_numbers = weighted_sum_factors(layer)
    if sum_numbers is None:
        return {}
    factors = sum_numbers["first"], sum_numbers["second"]
    return {
        "shift": sum_numbers["shift"],
        "whole": factors[fixed],
        "slope": factors[1 - fixed],
        "offset": sum_numbers["offset"],
    }


@lru_cache(maxsize=256)
def _find_product(layer: ElementwiseLayer, fixed: int) -> dict[str, int]:
    """Return the numbers of a MUL or PRELU by name; none if the search fails."""
    prelu = layer.kind == "prelu"
    zero = layer.input_zero_points[1 - fixed]
    other_zero = layer.input_zero_points[fixed]
    # All values of both operands, less their zero points: x in rows, and b in columns.
    x = _INT8[:, None] - zero
    b = _INT8 - other_zero
    real_scales = [
        m * 2.0 ** (s - 31) for m, s in zip(layer.multipliers, layer.shifts, strict=True)
    ]
    steepest = max(real_scales[-1] * abs(b).max(), real_scales[0] * prelu)
    # The largest shift with which the steepest line, with its offset, stays within 32 bits.
    shift = int(np.log2(2**31 / (256 * steepest + 130)))
    if shift < _MIN_SHIFT:
        return {}
    exact_outputs = evaluate_pair(layer, _INT8[:, None], _INT8)
    # The table of exact outputs is transposed, if needed, so that b is in its columns.
    fit = _OffsetFit(exact_outputs if fixed else exact_outputs.T, layer.output_zero_point, shift)
    numbers = {"shift": shift, "zero": zero, "other_zero": other_zero}
    is_below_zero = x < 0
    if prelu:
        # Search for the upper line, near its real slope.
        slopes = (round(real_scales[0] * 2**shift) + step for step in _NEAR_SLOPES)
        lines = ((slope, fit.find_offset(x * slope, ~is_below_zero)) for slope in slopes)
        slope, offset = next((line for line in lines if line[1] is not None), (0, None))
        if offset is None:
            return {}
        numbers |= {"slope": slope, "offset": offset}
    # Search for the product's factor, near the real one. `multiplied` marks the pairs to which the
    # product applies, and `negative` those for which it is below zero.
    multiplied = is_below_zero | (not prelu)
    negative = is_below_zero == (b > 0)
    for step in _NEAR_FRACTIONS:
        factor = round(real_scales[-1] * 2 ** (shift + _FRACTION_BITS)) + step
        products = x * ((b * factor + (1 << _FRACTION_BITS - 1)) >> _FRACTION_BITS)
        positive_offset = fit.find_offset(products, multiplied & ~negative)
        negative_offset = fit.find_offset(products, multiplied & negative)
        if positive_offset is not None and negative_offset is not None:
            integer_part, fraction = divmod(factor, 1 << _FRACTION_BITS)
            offsets = {"positive_offset": positive_offset, "negative_offset": negative_offset}
            return numbers | offsets | {"whole": integer_part, "fraction": fraction}
    return {}


class _OffsetFit:
    """Finds offsets that turn products, shifted right and saturated, into the exact outputs."""

    def __init__(self, exact_outputs: Array, zero_point: int, shift: int) -> None:
        # Each output is right for the sums from `_least` up to, but not including, `_beyond`.
        infinity = 1 << 40  # a saturated result bounds its sum on one side only
        self._least = np.where(exact_outputs > -128, exact_outputs << shift, -infinity)
        self._beyond = np.where(exact_outputs < 127, exact_outputs + 1 << shift, infinity)
        # A product of 0 must always give the output's zero point.
        self._least_of_zero = zero_point << shift
        self._beyond_of_zero = zero_point + 1 << shift

    def find_offset(self, products: Array, mask: Array) -> int | None:
        """Return the least offset that suits the `products` in these places; None if none does."""
        least = np.max(self._least - products, where=mask, initial=self._least_of_zero)
        beyond = np.min(self._beyond - products, where=mask, initial=self._beyond_of_zero)
        return int(least) if least < beyond else None
