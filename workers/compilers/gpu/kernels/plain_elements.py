"""The formulas of comparisons, choices, casts and arithmetic on numbers that are not quantised."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from tinymlaas.compiler.layers.indexing import UnquantisedLayer
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.gpu.kernels.fixed_point import rescale
from tinymlaas.workers.compilers.gpu.language.expressions import (
    BOOL,
    FLOAT,
    Expr,
    call,
    select,
    to_float,
    to_int,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel

OPERATIONS: dict[str, Callable[..., Expr]] = {
    "add": lambda a, b: a + b,
    "cast": lambda a: a,
    "equal": lambda a, b: a.equals(b),
    "greater": lambda a, b: a > b,
    "greater_equal": lambda a, b: a >= b,
    "less": lambda a, b: a < b,
    "less_equal": lambda a, b: a <= b,
    "logical_and": lambda a, b: ~(a.equals(0) | b.equals(0)),
    "logical_not": lambda a: a.equals(0),
    "logical_or": lambda a, b: ~(a | b).equals(0),
    "maximum": lambda a, b: call("max", a, b),
    "minimum": lambda a, b: call("min", a, b),
    "mul": lambda a, b: a * b,
    "not_equal": lambda a, b: ~a.equals(b),
    "pow": lambda a, b: call("nn_pow", a, b),
    "select": lambda condition, a, b: select(condition.equals(0), b, a),
    "sub": lambda a, b: a - b,
}


def compute(k: GpuKernel, layer: UnquantisedLayer, *operands: Expr) -> Expr:
    """Return one of the `OPERATIONS`, in the layer's type of result."""
    if layer.rescaling:
        operands = tuple(
            rescale(k, (operand - zero_point) << 8, *factor)
            for operand, (zero_point, factor) in zip(operands, layer.rescaling, strict=True)
        )
    return _convert(k.let(OPERATIONS[layer.kind](*operands)), layer.result)


def _convert(value: Expr, dtype: DType) -> Expr:
    if value.type == BOOL:
        return to_int(value)
    if dtype is DType.BOOL:
        return to_int(~value.equals(0.0 if value.type == FLOAT else 0))
    if dtype is DType.FLOAT32:
        return value if value.type == FLOAT else to_float(value)
    limits = np.iinfo(dtype.value)
    if value.type == FLOAT:  # it saturates, and NaN gives 0
        lower_value = select(value < 0.0, int(limits.min), 0)
        value_in_range = select(value > float(limits.min), to_int(value), lower_value)
        return select(value >= float(limits.max), int(limits.max), value_in_range)
    spare_bits = max(32 - limits.bits, 0)  # an integer wraps
    return (value << spare_bits) >> spare_bits
