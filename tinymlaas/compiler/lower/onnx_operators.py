"""Lists the ONNX operators that have kernels, from what the reader makes of each of them."""

from __future__ import annotations

from collections.abc import Collection

from tinymlaas.compiler.lower import float32, own_operators
from tinymlaas.compiler.lower.table import (
    C_KERNEL_ONLY_OPERATORS,
    COMMON_OPERATORS,
    DATA_MOVEMENT_OPERATORS,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph.from_onnx.decompositions.table import (
    DECOMPOSITIONS,
    KERNEL_DECOMPOSITIONS,
    QLINEAR,
)
from tinymlaas.models.graph.from_onnx.table import FOLDED_OPERATORS, READERS, TABULATED_OPERATORS


def onnx_names_for(operators: Collection[str]) -> set[str]:
    """Return the ONNX operators that the reader translates to one of the graph `operators`."""
    return {name for name, row in READERS.items() if row.operator in operators}


# The operators that only move data, and those that the reader folds away.
_MOVES = {*FOLDED_OPERATORS, *onnx_names_for(DATA_MOVEMENT_OPERATORS)}
# The operators on 8 bits also include those that become lookup tables, and ONNX's QLinear ones.
_QUANTISED_OPERATORS = {
    *(*FOLDED_OPERATORS, *TABULATED_OPERATORS, *QLINEAR),
    *onnx_names_for((*COMMON_OPERATORS[DType.INT8], *own_operators.INT8_OPERATORS)),
}

INTEGER_OPERATORS: dict[DType, tuple[str, ...]] = {
    **dict.fromkeys((DType.INT8, DType.UINT8), tuple(sorted(_QUANTISED_OPERATORS))),
    DType.INT32: tuple(sorted((*_MOVES, "DequantizeLinear"))),
    DType.INT64: tuple(sorted(_MOVES)),
    DType.FLOAT32: tuple(sorted((*_MOVES, "DequantizeLinear", "QuantizeLinear"))),
}
"""The ONNX operators of a model that computes on integers, by the element type in its summary.

There an operator between DequantizeLinear and QuantizeLinear has the type of the integers.
"""
FLOAT_OPERATORS = tuple(
    sorted(onnx_names_for((*float32.LOWERINGS, *own_operators.FLOAT_OPERATORS)))
)
"""The ONNX operators that compute floats."""
# Folded, since a model with static shapes can have them only on constants or shapes.
_CONSTANT_ONLY_OPERATORS = (
    *("BlackmanWindow", "HammingWindow", "HannWindow", "MelWeightMatrix", "NonZero", "Range"),
    "Size",
)
USUALLY_DECOMPOSED = frozenset(
    (
        *DECOMPOSITIONS.keys() - READERS.keys() - KERNEL_DECOMPOSITIONS.keys(),
        "LogSoftmax",
        "LpNormalization",
        "Resize",
    )
)
"""The ONNX operators without any float kernel. They are decomposed unless TVM supplies them."""


def onnx_operators(dtype: DType) -> set[str]:
    """Return all ONNX operators that we compute on `dtype`, by kernels or by decompositions."""
    if dtype is DType.FLOAT16:
        return set()
    supported_names = {*INTEGER_OPERATORS.get(dtype, ()), *_MOVES, *_CONSTANT_ONLY_OPERATORS}
    supported_names |= onnx_names_for(
        (*C_KERNEL_ONLY_OPERATORS[dtype], *own_operators.ANY_TYPE_OPERATORS)
    )
    if dtype in (DType.FLOAT32, DType.INT8, DType.UINT8):  # dequantised, if there is no other way
        c_kernel_only = onnx_names_for(
            (*C_KERNEL_ONLY_OPERATORS[DType.FLOAT32], *own_operators.C_KERNEL_ONLY_OPERATORS)
        )
        supported_names |= {*FLOAT_OPERATORS, *c_kernel_only, *DECOMPOSITIONS, "Mod"}
    if dtype in (DType.INT8, DType.UINT8):  # read together with a DynamicQuantizeLinear
        supported_names |= {"ConvInteger", "MatMulInteger"}
    return supported_names
