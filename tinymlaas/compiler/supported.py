"""Lists the TFLite operators that our own kernels compute, for the compilers' descriptions."""

from __future__ import annotations

from tinymlaas.compiler.lower.table import (
    BATCHING,
    BEYOND_INTEGERS,
    BEYOND_TFLM,
    FURTHER,
    OPERATORS,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph.composites import REWRITES

# Further operators whose C kernels match TensorFlow Lite Micro bit for bit.
_EXACT_IN_C = {DType.INT8: {"DIV"}, DType.INT16: {"ABS"}}
# These operators count under the type of their indices.
_TYPED_BY_INDICES = {DType.INT32: ("EMBEDDING_LOOKUP",)}


def tflite_operators(dtype: DType) -> set[str]:
    """Return all operators that we can compute on elements of `dtype`."""
    # Each table maps an element type to the names of operators.
    tables = (OPERATORS, BEYOND_INTEGERS, FURTHER, REWRITES, _EXACT_IN_C, _TYPED_BY_INDICES)
    return {name for table in tables for name in table.get(dtype, ())}


def exact_tflite_operators(dtype: DType) -> set[str]:
    """Return the operators on `dtype` that are tested to match TensorFlow Lite Micro bit
    for bit.
    """
    # `BEYOND_TFLM` are the operators that TensorFlow Lite Micro lacks.
    shared = set(OPERATORS.get(dtype, ())).difference(BEYOND_TFLM)
    return shared | tflite_operators(dtype).intersection(BATCHING) | _EXACT_IN_C.get(dtype, set())
