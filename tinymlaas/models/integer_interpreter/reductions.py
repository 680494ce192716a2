"""Pools, reductions along axes, and the softmax, bit for bit as TFLM computes them.

Qn is a 32-bit fixed-point number with n bits before the binary point.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.integer_interpreter import fixed_point as fixed
from tinymlaas.models.integer_interpreter.fixed_point import Multiplier, make_saturator
from tinymlaas.models.integer_interpreter.reader import (
    INT8,
    QUANTISED_TYPES,
    DeclaredOperator,
    Kernel,
    require,
)
from tinymlaas.models.integer_interpreter.windows import InputWindows

_WINDOW_AXES = (3, 4)  # the axes of `InputWindows.view` that run within one window
_TABLE_STEPS = 512  # the segments of a lookup table of the int16 softmax


def _prepare_pool(node: DeclaredOperator, *, average: bool) -> Kernel:
    """Return the kernel of an `average` or a max pool. Like TFLM's, it does not rescale."""
    node.require_types(QUANTISED_TYPES, 0)
    size = node.option("filterHeight"), node.option("filterWidth")
    limits = fixed.activation_limits(node.output, node.option("fusedActivationFunction"))
    windows = InputWindows(node, size, node.output.type, 0 if average else node.output.limits[0])
    # For an average, count the elements of each window that are not padding.
    windows.inside[...] = 1
    counts = windows.view[..., :1].sum(_WINDOW_AXES, np.int64)

    def run(values: Array) -> Any:
        windows.inside[...] = values
        if average:
            sums = windows.view.sum(_WINDOW_AXES, np.int64)
            # Divide, with halves rounded away from zero.
            pooled = np.sign(sums) * ((np.abs(sums) + counts // 2) // counts)
        else:
            pooled = windows.view.max(_WINDOW_AXES)
        return fixed.clamp(pooled, *limits).astype(values.dtype)

    return run


def _read_axes(node: DeclaredOperator) -> tuple[int, ...]:
    rank = len(node.input(0).shape)
    return tuple({int(axis) % rank for axis in node.input(1).constant.ravel()} if rank else ())


def _prepare_sum(node: DeclaredOperator, *, mean: bool) -> Kernel:
    """Return the kernel of a SUM or, with `mean`, of a MEAN."""
    node.require_types(QUANTISED_TYPES, 0)
    x = node.input(0)
    axes = _read_axes(node)
    saturate = make_saturator(node.output)
    count = math.prod(x.shape[axis] for axis in axes)
    rescale = Multiplier.from_real(x.scale / node.output.scale)
    if mean:
        # Fold the division by `count` into the multiplier, with as many bits as it can hold.
        bits = min(count.bit_length() - 1, 32, 31 + int(rescale.exponent))
        rescale = Multiplier((int(rescale.mantissa) << bits) // count, rescale.exponent - bits)
    return lambda values, _: saturate(rescale(values.sum(axes, np.int64) - x.zero_point * count))


def _prepare_extreme(choose: np.ufunc, node: DeclaredOperator) -> Kernel:
    node.require_types(INT8, 0)
    x = node.input(0)
    y = node.output
    axes = _read_axes(node)
    require((x.scale, x.zero_point) == (y.scale, y.zero_point), "that changes the quantisation")
    return lambda values, _: choose.reduce(values, axes)


def _prepare_index_of(find: Callable[..., Any], node: DeclaredOperator) -> Kernel:
    require(node.input(0).type in INT8, f"in {node.input(0).type}")
    return lambda values, axis: find(values, axis.item()).astype(node.output.type)


def _prepare_softmax(node: DeclaredOperator) -> Kernel:
    """Return the kernel of a SOFTMAX. The output's quantisation must span 0 to 1."""
    x, y = node.input(0), node.output
    require(x.type in QUANTISED_TYPES and y.type in (x.type, "int16"), f"in {x.type}")
    low, high = (0, 2**15 - 1) if x.type == "int16" else y.limits
    spans_0_to_1 = y.zero_point == low and abs(y.scale * (high - low + 1) - 1) < 1e-3
    require(spans_0_to_1, "with this quantisation of its output")
    factor = x.scale * float(node.option("beta"))
    require(factor > 2**-26, "with so small a scale")
    return _make_softmax_int16(factor) if x.type == "int16" else _make_softmax_int8(node, factor)


def _make_softmax_int8(node: DeclaredOperator, factor: float) -> Kernel:
    """Return TFLM's softmax of int8. `factor` is the input's scale times beta.

    The exponentials come from a table, indexed by the distance below the row's largest value.
    Distances too large for Q5 count as 0. The exponentials are summed in Q12.
    """
    rescale = Multiplier.from_real(min(factor * 2**26, fixed.ONE))
    below_largest = np.arange(256)
    is_in_range = below_largest <= math.floor(31 * 2.0 ** (26 - int(rescale.exponent)))
    table = fixed.exp_of_negative(rescale(-below_largest * is_in_range), 5) * is_in_range
    terms = fixed.shift_right(table, 12)
    saturate = make_saturator(node.output)
    output_bits = np.iinfo(node.output.type).bits

    def run(values: Array) -> Any:
        distances = np.subtract(values.max(-1, keepdims=True), values, dtype=np.int64)
        total = terms[distances].sum(-1, keepdims=True)
        digits = fixed.bit_length(total)
        # Write the sum as (1 + fraction) × 2^(digits − 20), with the fraction in Q0.
        fraction = np.ldexp(total, (32 - digits).astype(np.int32)).astype(np.int64) - 2**31
        reciprocal = fixed.shift_left(fixed.two_over_one_plus(fraction), 1)
        shares = fixed.multiply_high(reciprocal, table[distances])
        # Divide by that power of two, and go from 31 fraction bits to the output's.
        return saturate(fixed.shift_right(shares, digits + 11 - output_bits))

    return run


def _make_softmax_int16(factor: float) -> Kernel:
    """Return TFLM's softmax of int16. `factor` is the input's scale times beta.

    It interpolates in two tables: e^x for x from -10 to 0, and 1 / (1 + x) for x from 0 to 1.
    """
    rescale = Multiplier.from_real(factor / (10 / 65535))
    exponentials = _tabulate(lambda x: np.exp(x, dtype=np.float64), span=10, zero_point=2**15 - 1)
    reciprocals = _tabulate(lambda x: 1 / (1 + x), span=1, zero_point=-(2**15))

    def run(values: Array) -> Any:
        differences = np.subtract(values, values.max(-1, keepdims=True), dtype=np.int64)
        terms = _look_up(exponentials, rescale(differences) + 2**15 - 1)
        total = terms.sum(-1, keepdims=True)
        digits = fixed.bit_length(total)
        # Scale the sum into [1, 2) with 16 fraction bits; subtract 1 and the table's offset.
        reciprocal = _look_up(reciprocals, (((total << 31 - digits) + 2**13) >> 14) - 3 * 2**15)
        # Multiply, and undo the scaling of the sum by a rounding shift.
        shares = (terms * reciprocal + (1 << digits - 2)) >> digits - 1
        return fixed.clamp(shares, 0, 2**15 - 1).astype(np.int16)

    return run


def _tabulate(function: Callable[[Array], Any], span: int, zero_point: int) -> Array:
    """Build the int16 lookup table of `function`, computed in float32 as TFLM does.

    Each entry is offset by half the interpolation error at the middle of its segment. The int16
    inputs cover a real range of width `span`, in which `zero_point` stands for 0.
    """
    ends = np.array([-(2**15), 2**15 - 1], np.float32)
    levels = np.float32(65535)
    first, last = np.float32(span) / levels * (ends - np.float32(zero_point))
    lowest, highest = np.float32(2) / levels * ends
    step = (last - first) / np.float32(_TABLE_STEPS)
    # `gain` turns a real result between -1 and 1 into int16 steps.
    gain = np.float32(65536) / (highest - lowest)

    def sample(points: Array) -> Any:
        return function(points).astype(np.float32) * gain

    points = first + np.arange(_TABLE_STEPS + 1, dtype=np.float32) * step
    samples = fixed.round_half_away(sample(points)).astype(np.float32)
    samples[-1:] = fixed.round_half_away(sample(np.array([last])))
    interpolated = fixed.round_half_away((sample(points[1:]) + samples[:-1]) / 2)
    middles = fixed.round_half_away(sample(points[:-1] + step / np.float32(2)))
    samples[:-1] -= fixed.round_half_away((interpolated - middles) / 2)
    return np.asarray(fixed.clamp(samples, *ends), np.int64)


def _look_up(table: Array, values: Array) -> Any:
    """Interpolate linearly in a table of `_tabulate`, which has an entry for every 128 inputs."""
    rows, fractions = np.divmod(fixed.clamp(values, -(2**15), 2**15 - 1) + 2**15, 128)
    return table[rows] + (((table[rows + 1] - table[rows]) * fractions + 64) >> 7)


OPERATORS: dict[str, Callable[[DeclaredOperator], Kernel]] = {
    "ARG_MAX": partial(_prepare_index_of, np.argmax),
    "ARG_MIN": partial(_prepare_index_of, np.argmin),
    "AVERAGE_POOL_2D": partial(_prepare_pool, average=True),
    "MAX_POOL_2D": partial(_prepare_pool, average=False),
    "MEAN": partial(_prepare_sum, mean=True),
    "REDUCE_MAX": partial(_prepare_extreme, np.maximum),
    "REDUCE_MIN": partial(_prepare_extreme, np.minimum),
    "SOFTMAX": _prepare_softmax,
    "SUM": partial(_prepare_sum, mean=False),
}
