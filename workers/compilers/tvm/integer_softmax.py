"""TensorFlow Lite Micro's int8 softmax, as a tensor expression of TVM.

Qn.m stands for a value as the integer value × 2^m. The steps and constants are gemmlowp's, as in
`tinymlaas.compiler.layers.fixed_point`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
from tvm import te, tirx

from tinymlaas.compiler.layers import SoftmaxLayer, arithmetic, fixed_point
from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.tvm.fixed_point import (
    doubling_high_mul,
    shift_right_halves_up,
    to_int32,
)
from tinymlaas.workers.compilers.tvm.schedule.terms import Expr
from tinymlaas.workers.compilers.tvm.schedule.tir_loops import for_loop, make_sequence

_DIFFERENCE_BITS = 5  # the integer bits of a scaled difference from the row's maximum
_SUM_BITS = 12  # the integer bits of a sum of exponentials
_NEWTON_STEPS = 3
_INT32_MAX = (1 << 31) - 1


def list_exponentials(layer: SoftmaxLayer) -> Array:
    """Return exp in Q0.31 for each distance from a row's maximum, up to the first that gives 0."""
    exponentials = [
        fixed_point.exp_negative(
            arithmetic.doubling_high_mul(-distance << layer.shift, layer.multiplier),
            _DIFFERENCE_BITS,
        )
        for distance in range(min(-layer.diff_min, 255) + 1)
    ]
    return np.array([*np.trim_zeros(exponentials), 0], np.int32)


def compute(rows: Any, exponentials: Any) -> Any:
    """Return the softmax of int8 `rows`, in steps of 1/256 above -128.

    It is written as a loop over the rows, so that what belongs to one row needs no tensor.
    """

    def loop(inputs: Any, outputs: Any) -> Any:
        return _repeat(int(rows.shape[0]), lambda n: _compute_row(n, *inputs, *outputs))

    return te.extern(rows.shape, [rows, exponentials], loop, name="softmax", dtype="int8")


def _compute_row(n: Expr, rows: Any, exponentials: Any, results: Any) -> list[Any]:
    """Return the statements that compute row `n` of the `results`."""
    size = int(rows.shape[1])
    last = int(exponentials.shape[0]) - 1
    largest, total, exponent, inverse = variables = [
        _Variable(name) for name in ("largest", "total", "exponent", "inverse")
    ]

    def exponential(i: Expr) -> Expr:
        return exponentials[tirx.min(largest.value - to_int32(rows[n, i]), last)]

    def find_largest(i: Expr) -> list[Any]:
        return [largest.set(tirx.max(largest.value, to_int32(rows[n, i])))]

    def add_up(i: Expr) -> list[Any]:
        return [total.set(total.value + shift_right_halves_up(exponential(i), _SUM_BITS - 1))]

    def store(i: Expr) -> list[Any]:
        share = doubling_high_mul(inverse.value, exponential(i))
        # A share is below 2^31, so it rounds to 0 if it is shifted by more than 31 bits.
        steps = shift_right_halves_up(share, tirx.min(exponent.value + 22, 31))
        return [tirx.BufferStore(results, (tirx.min(steps, 255) - 128).astype("int8"), [n, i])]

    return [
        *(tirx.AllocBuffer(variable.buffer) for variable in variables),
        largest.set(-128),
        _repeat(size, find_largest),
        total.set(0),
        _repeat(size, add_up),
        *_invert(total, exponent, inverse),
        _repeat(size, store),
    ]


def _invert(total: _Variable, exponent: _Variable, inverse: _Variable) -> list[Any]:
    """Return statements that find 1 / total = `inverse` / 2^`exponent`, with `inverse` in Q0.31.

    The `total` is in Q12.19 and at least 1. It is overwritten by half of its mantissa, in Q0.31.
    """
    double_total = [total.set(total.value * 2), exponent.set(exponent.value - 1)]
    slope = doubling_high_mul(total.value, to_int32(fixed_point.MINUS_32_OVER_17))
    # Newton's method in Q2.29: x += x × (1 − d × x).
    error = (1 << 29) - doubling_high_mul(total.value, inverse.value)
    improve = inverse.set(inverse.value + doubling_high_mul(inverse.value, error) * 4)
    doubled = tirx.if_then_else(inverse.value >= 1 << 30, to_int32(_INT32_MAX), inverse.value * 2)
    return [
        exponent.set(_SUM_BITS - 1),
        tirx.While(total.value < 1 << 30, tirx.SeqStmt(double_total)),
        inverse.set(slope + fixed_point.FORTY_EIGHT_OVER_17),
        _repeat(_NEWTON_STEPS, lambda _: [improve]),
        inverse.set(doubled),
    ]


class _Variable:
    """A local int32 of a loop function."""

    def __init__(self, name: str) -> None:
        self.buffer = tirx.decl_buffer((1,), "int32", name=name, scope="local")
        self.value = self.buffer[0]

    def set(self, value: Expr | int) -> Any:
        """Return the statement that gives it this `value`."""
        return tirx.BufferStore(self.buffer, to_int32(value), [0])


def _repeat(count: int, body: Callable[[Expr], list[Any]]) -> Any:
    """Return a loop that runs the statements of `body` for each index below `count`."""
    index = tirx.Var("i", "int32")
    return for_loop(index, to_int32(0), to_int32(count), make_sequence(body(index)))
