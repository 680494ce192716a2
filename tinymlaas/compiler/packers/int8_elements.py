"""Packs the numbers and tables of the fast int8 kernels that have no weights.

A packer computes the constant arrays that a kernel reads from the values of its layer.
A rescaling factor is a pair of a multiplier and a shift, and means multiplier × 2^(shift − 31).
"""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache
from itertools import product

import numpy as np

from tinymlaas.compiler.layers import AddLayer, ElementwiseLayer, LutLayer, SoftmaxLayer, SvdfLayer
from tinymlaas.compiler.layers.arithmetic import doubling_high_mul
from tinymlaas.compiler.layers.constant_evaluation import as_elementwise_layer, evaluate_pair
from tinymlaas.compiler.layers.fixed_point import exp_negative
from tinymlaas.compiler.packers.registry import packer
from tinymlaas.models.arrays import Array

WEIGHTED_SUM = ("low", "high", "general", "first", "second", "offset", "shift")
"""The numbers of `pack_weighted_sum`. If `general` is 1, the layer has no such sum."""
PRODUCT = (
    *("low", "high", "general", "zero0", "zero1", "output_zero", "multiplier", "shift"),
    *("multiplier0", "shift0", "unit0", "multiplier1", "shift1", "unit1"),
)
"""The numbers of `pack_product`. The last six scale the inputs of a squared difference."""
# What the search adds to each rounded factor, in the order in which it tries them.
_FACTOR_OFFSETS = (0, -1, 1, -2, 2)
_INT8 = np.arange(-128, 128, dtype=np.int64)
_INT32 = 1 << 31


@packer("weighted-sum/1")
def pack_weighted_sum(layer: AddLayer | ElementwiseLayer) -> dict[str, Array]:
    """Pack an int8 ADD or SUB as the factors, offset and shift of one weighted sum.

    If no such sum is exact and fits 32 bits, a flag selects the general kernel.
    """
    # Without exact factors, placeholders that are too large select the general kernel.
    # `WEIGHTED_SUM[3:]` names the two factors, the offset and the shift.
    sum_numbers = weighted_sum_factors(layer) or dict.fromkeys(WEIGHTED_SUM[3:], _INT32)
    max_abs_sum = 128 * (abs(sum_numbers["first"]) + abs(sum_numbers["second"])) + abs(
        sum_numbers["offset"]
    )
    # The sum must fit 32 bits even with the half that a rounding shift adds.
    general = sum_numbers["shift"] > 30 or max_abs_sum + (1 << sum_numbers["shift"] - 1) >= _INT32
    factors = (0 if general else sum_numbers[name] for name in WEIGHTED_SUM[3:])
    numbers = layer.activation_min, layer.activation_max, general, *factors
    return {"numbers": np.array(numbers, np.int32)}


@packer("product/1")
def pack_product(layer: ElementwiseLayer) -> dict[str, Array]:
    """Pack the bounds, zero points and scales of an int8 MUL or SQUARED_DIFFERENCE.

    The fast kernel only shifts right. So an input's factor of 1/2 is stored as 1/4, and the input
    is doubled. Any other factor of 1/2 or more sets a flag that selects the general kernel.
    """
    *inputs, output = zip(layer.multipliers, layer.shifts, strict=True)
    # A factor is a multiplier and a shift, and (2^30, 0) is 1/2. An input is first multiplied by
    # its `unit`.
    unit = 1 << layer.left_shift
    scales = [(m, -1, 2 * unit) if (m, s) == (1 << 30, 0) else (m, s, unit) for m, s in inputs]
    general = any(scale[1] >= 0 for scale in (*scales, output))
    bounds_and_flag = layer.activation_min, layer.activation_max, general
    zero_points = *layer.input_zero_points, layer.output_zero_point
    return {
        "numbers": np.array([*bounds_and_flag, *zero_points, *output, *sum(scales, ())], np.int32)
    }


@packer("sum-s16/1")
def pack_sum_s16(layer: ElementwiseLayer) -> dict[str, Array]:
    """Pack the bounds, zero points and scales of an int16 ADD or SUB, in `pack_product`'s layout.

    Twice an input would overflow. So a factor of one half becomes the largest one below it, which
    rounds to the same for all int16 × 2^15.
    """
    *inputs, output = zip(layer.multipliers, layer.shifts, strict=True)
    scales = [
        (*((_INT32 - 1, -1) if factor == (1 << 30, 0) else factor), 1 << 15) for factor in inputs
    ]
    zero_points = *layer.input_zero_points, layer.output_zero_point
    suits_fast_kernel = (
        layer.left_shift == 15 and not any(zero_points) and all(s[1] < 0 for s in (*scales, output))
    )
    bounds_and_flag = layer.activation_min, layer.activation_max, not suits_fast_kernel
    return {
        "numbers": np.array([*bounds_and_flag, *zero_points, *output, *sum(scales, ())], np.int32)
    }


def weighted_sum_factors(layer: AddLayer | ElementwiseLayer) -> dict[str, int] | None:
    """Express an int8 ADD or SUB as ``(first * x + second * y + offset) >> shift``.

    The result has these four numbers by name, or is None if no exact ones are found.
    """
    sizeless = replace(as_elementwise_layer(layer), shape=(), strides=((), ()))
    return _search_exact_factors(sizeless)  # the strips of a layer share the search


@lru_cache(maxsize=256)
def _search_exact_factors(layer: ElementwiseLayer) -> dict[str, int] | None:
    """Search for integer factors that make an int8 ADD or SUB one exact weighted sum; None if none.

    It tries factors near the real ones. Each pair of inputs bounds the offset on both sides.
    """
    exact_outputs = evaluate_pair(layer, _INT8[:, None], _INT8)
    real_scales = [
        m * 2.0 ** (s - 31) for m, s in zip(layer.multipliers, layer.shifts, strict=True)
    ]
    slopes = [
        input_factor * real_scales[2] * 2**layer.left_shift for input_factor in real_scales[:2]
    ]
    slopes[1] *= -1 if layer.kind == "sub" else 1
    above_min = exact_outputs > layer.activation_min
    below_max = exact_outputs < layer.activation_max
    # Before rounding and clamping, the output is slopes[0] * x + slopes[1] * y + centre.
    centre = layer.output_zero_point - np.dot(slopes, layer.input_zero_points)
    # The largest shift with which no sum overflows 32 bits.
    shift = int(np.log2(_INT32 / (128 * np.abs(slopes).sum() + abs(centre) + 2)))
    if shift < 1 or not (above_min.any() and below_max.any()):
        return None
    for adjustments in product(_FACTOR_OFFSETS, repeat=2):
        first, second = (round(a * 2**shift) + b for a, b in zip(slopes, adjustments, strict=True))
        # For each pair of inputs, the smallest offset that gives the wanted output. An output that
        # is clamped to the minimum sets no lower bound, and one at the maximum no upper bound.
        min_offsets = (exact_outputs << shift) - (first * _INT8[:, None] + second * _INT8)
        offset = int(min_offsets[above_min].max())
        fits = 128 * (abs(first) + abs(second)) + abs(offset) < _INT32
        if fits and offset < min_offsets[below_max].min() + (1 << shift):
            return {"first": first, "second": second, "offset": offset, "shift": shift}
    return None


@packer("table-by-byte/1")
def pack_table_by_byte(layer: LutLayer) -> dict[str, Array]:
    """Pack an int8 lookup table so that it is indexed by the input as an unsigned byte."""
    return {"t": np.roll(layer.table, 128)}


@packer("softmax-table/1")
def pack_softmax_table(layer: SoftmaxLayer) -> dict[str, Array]:
    """Store exp() in Q0.31 of each difference −255 … 0 from a row's maximum."""
    table = _build_exp_table(layer.multiplier, layer.shift, layer.diff_min)
    return {"e": np.array(table, np.uint32)}


@lru_cache(maxsize=64)
def _build_exp_table(multiplier: int, shift: int, least: int) -> tuple[int, ...]:
    """Return TFLite's fixed-point exp() of the differences −255 to 0; 0 below `least`.

    The scaled differences have 5 integer bits.
    """
    return tuple(
        exp_negative(doubling_high_mul(step << shift, multiplier), 5) if step >= least else 0
        for step in range(-255, 1)
    )


@packer("svdf-sums/1")
def pack_svdf_sums(layer: SvdfLayer) -> dict[str, Array]:
    """Pack the initial accumulators of an SVDF's features and units, with zero points folded in."""
    input_zero, state_zero, _ = layer.zero_points
    # `features` are the weights for the input, and `times` those for the remembered state.
    starts = -input_zero * layer.features.sum(1, dtype=np.int64)
    biases = layer.bias - state_zero * layer.times.reshape(len(layer.bias), -1).sum(1, np.int64)
    return {"s": starts.astype(np.int32), "b": biases.astype(np.int32)}
