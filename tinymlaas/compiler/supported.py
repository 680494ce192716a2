"""Lists the TFLite operators that our own kernels compute, for the compilers' descriptions."""

from __future__ import annotations

from tinymlaas.compiler.lower.table import (
    C_KERNEL_ONLY_OPERATORS,
    COMMON_OPERATORS,
    FLOAT_AND_LOOP_OPERATORS,
    OPERATORS_MISSING_IN_TFLM,
    SPACE_BATCH_OPERATORS,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import composites

# Their C kernels match TensorFlow Lite Micro bit for bit.
_EXACT_C_KERNEL_ONLY_OPERATORS = {DType.INT8: {"DIV"}, DType.INT16: {"ABS"}}
# These operators count under the type of their indices.
_OPERATORS_TYPED_BY_INDICES = {DType.INT32: ("EMBEDDING_LOOKUP",)}


def tflite_operators(dtype: DType) -> set[str]:
    """Return all operators that we can compute on elements of `dtype`."""
    # Each table maps an element type to the names of operators.
    tables = (
        COMMON_OPERATORS,
        FLOAT_AND_LOOP_OPERATORS,
        C_KERNEL_ONLY_OPERATORS,
        composites.REWRITES,
        _EXACT_C_KERNEL_ONLY_OPERATORS,
        _OPERATORS_TYPED_BY_INDICES,
    )
    return {name for table in tables for name in table.get(dtype, ())}


def exact_tflite_operators(dtype: DType) -> set[str]:
    """Return the operators on `dtype` that are tested to match TensorFlow Lite Micro bit
    for bit.
    """
    common = set(COMMON_OPERATORS.get(dtype, ())).difference(OPERATORS_MISSING_IN_TFLM)
    space_batch = tflite_operators(dtype).intersection(SPACE_BATCH_OPERATORS)
    return common | space_batch | _EXACT_C_KERNEL_ONLY_OPERATORS.get(dtype, set())
