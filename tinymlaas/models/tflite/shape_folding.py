"""Replaces the shape arithmetic of TFLite models by constants, once their shapes are static.

TFLiteConverter turns Keras' Flatten and Reshape into SHAPE → STRIDED_SLICE → PACK → RESHAPE, and
other exporters compute sizes in similar ways. Compilers then never see these operators.

`graph` is a read-only view of the file's main subgraph.
"""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from math import prod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tinymlaas.models.library_output import suppress_output
from tinymlaas.models.tflite import litert
from tinymlaas.models.tflite.editing import add_buffer, pack, unpack
from tinymlaas.models.tflite.model import (
    TfliteGraph,
    TfliteOperator,
    TfliteTensor,
    read_tflite,
)

Shape = tuple[int, ...]

_LEFT_OUT = -1  # the tensor index of an omitted optional input
# Inputs whose values determine the output's shape (TFLite's documentation); constants are fine.
SHAPED_BY_VALUES: dict[str, tuple[int, ...]] = {
    **{"RESHAPE": (1,), "TILE": (1,), "FILL": (0,), "BROADCAST_TO": (1,), "RANGE": (0, 1, 2)},
    **{"PAD": (1,), "PADV2": (1,), "MIRROR_PAD": (1,), "SLICE": (1, 2), "EXPAND_DIMS": (1,)},
    **{"STRIDED_SLICE": (1, 2, 3), "RESIZE_BILINEAR": (1,), "RESIZE_NEAREST_NEIGHBOR": (1,)},
    **{"TRANSPOSE_CONV": (0,), "TOPK_V2": (1,), "ONE_HOT": (1,), "SPLIT_V": (1,), "WHERE": (0,)},
    **{"UNIQUE": (0,), "TRANSPOSE": (1,), "SPARSE_TO_DENSE": (1,), "SCATTER_ND": (2,)},
    **{"SPACE_TO_BATCH_ND": (1, 2), "BATCH_TO_SPACE_ND": (1, 2), "CONV_3D_TRANSPOSE": (0,)},
    **dict.fromkeys(("SUM", "MEAN", "REDUCE_MAX", "REDUCE_MIN", "REDUCE_PROD"), (1,)),
    **dict.fromkeys(("REDUCE_ANY", "REDUCE_ALL", "ARG_MAX", "ARG_MIN"), (1,)),
}
_SHAPE_QUERIES = ("SHAPE", "RANK")
# Deterministic operators that sizes are computed with.
_PURE = """
    ABS ADD ARG_MAX ARG_MIN BROADCAST_ARGS BROADCAST_TO CAST CEIL CONCATENATION CUMSUM DIV EQUAL
    EXPAND_DIMS FILL FLOOR FLOOR_DIV FLOOR_MOD GATHER GATHER_ND GREATER GREATER_EQUAL LESS
    LESS_EQUAL LOGICAL_AND LOGICAL_NOT LOGICAL_OR MAXIMUM MINIMUM MUL NEG NOT_EQUAL ONE_HOT PACK PAD
    PADV2 POW RANGE REDUCE_ALL REDUCE_ANY REDUCE_MAX REDUCE_MIN REDUCE_PROD RESHAPE REVERSE_V2 ROUND
    SCATTER_ND SELECT SELECT_V2 SLICE SPLIT SPLIT_V SQRT SQUARE SQUEEZE STRIDED_SLICE SUB SUM TILE
    TRANSPOSE UNPACK WHERE ZEROS_LIKE
"""
_SIZE_TYPES = ("INT32", "INT64", "BOOL")
_NUMBER_TYPES = (*_SIZE_TYPES, "FLOAT32")
_MOVING = """
    BROADCAST_TO CONCATENATION EXPAND_DIMS FILL PACK RESHAPE SLICE SQUEEZE STRIDED_SLICE TILE
    TRANSPOSE ZEROS_LIKE
"""
"""Operators that also accept quantised values, which they only move: initial states of zeros."""
_MAX_ELEMENTS = 1024
"""Largest number of elements of a result. More are not sizes, and would only take flash."""


def find_foldable(
    graph: TfliteGraph, shapes: Sequence[Shape] | None = None, *, settled: bool = False
) -> list[int]:
    """Return the indices of the TFLite operators that only do shape arithmetic on constants.

    `settled` leaves out those whose `shapes` depend on sizes that are not folded yet.
    """
    dynamic = _dynamic_shape_tensors(graph) if settled else frozenset((_LEFT_OUT,))
    sizes = shapes or [tensor.shape for tensor in graph.tensors]
    constants = constant_tensor_indices(graph)
    from_shapes = set[int]()
    pure_operators = set(_PURE.split())
    moving_operators = set(_MOVING.split())
    # The candidates are the shape queries, and the small operators that read only constants or
    # the results of other candidates.
    candidates: list[int] = []
    for operator_index, operator in enumerate(graph.operators):
        pure = (
            operator.name in pure_operators
            and operator.inputs
            and constants.issuperset(operator.inputs)
        )
        small = sum(prod(sizes[index]) for index in operator.outputs) <= _MAX_ELEMENTS
        has_foldable_type = operator.name in moving_operators or all(
            graph.tensors[index].type in _NUMBER_TYPES for index in operator.outputs
        )
        is_shape_query = operator.name in _SHAPE_QUERIES and (
            len(operator.inputs),
            len(operator.outputs),
        ) == (1, 1)
        is_shape_query = is_shape_query and operator.inputs[0] not in dynamic
        if not (is_shape_query or (pure and small and has_foldable_type)):
            continue
        candidates.append(operator_index)
        constants.update(operator.outputs)
        if is_shape_query or from_shapes.intersection(operator.inputs):
            from_shapes.update(operator.outputs)
    needed_tensors = set(from_shapes)
    foldable_operator_indices: list[int] = []
    # Fold results of other types than `_SIZE_TYPES` only if they come from a shape, or if another
    # folded operator needs them.
    for operator_index in reversed(candidates):
        operator = graph.operators[operator_index]
        kinds = {graph.tensors[index].type for index in operator.outputs}
        if needed_tensors.intersection(operator.outputs) or kinds.issubset(_SIZE_TYPES):
            foldable_operator_indices.append(operator_index)
            needed_tensors.update(operator.inputs)
    return foldable_operator_indices[::-1]


def _dynamic_shape_tensors(graph: TfliteGraph) -> frozenset[int]:
    """Return the tensors whose shapes depend on values that are no constants."""
    fixed = constant_tensor_indices(graph)
    dynamic = set[int]()
    for operator in graph.operators:
        positions = SHAPED_BY_VALUES.get(operator.name, ())
        sizes = [
            operator.inputs[position] for position in positions if position < len(operator.inputs)
        ]
        if operator.name not in _SHAPE_QUERIES and (
            dynamic.intersection(operator.inputs) or not fixed.issuperset(sizes)
        ):
            dynamic.update(operator.outputs)
    return frozenset((*dynamic, _LEFT_OUT))


def constant_tensor_indices(graph: TfliteGraph) -> set[int]:
    """Return the indices of a TFLite graph's constant tensors, and -1 for an omitted input."""
    written = {index for operator in graph.operators for index in operator.outputs}
    written.update(graph.inputs)
    return {_LEFT_OUT} | {
        index
        for index, tensor in enumerate(graph.tensors)
        if not tensor.variable
        and not tensor.sparse
        # An empty constant has no bytes.
        and (tensor.data_bytes is not None or (tensor.size == 0 and index not in written))
    }


def fold_shape_operators(
    data: bytes, shapes: Sequence[Shape], operator_indices: Sequence[int]
) -> bytes:
    """Give a TFLite model new tensor `shapes`, and constant-fold the listed operators.

    Raises:
        RuntimeError, ValueError: the sizes cannot be computed.
    """
    graph = read_tflite(data).graphs[0]
    tree = unpack(data)
    subgraph = tree.subgraphs[0]
    for tensor, shape, before in zip(subgraph.tensors, shapes, graph.tensors, strict=True):
        if before.data_bytes is None:
            tensor.shape = list(shape)
        tensor.shapeSignature = None
    values = _evaluate_in_litert(tree, graph, operator_indices, shapes)
    folded_operator_indices = set(operator_indices)
    remaining_operator_indices = [
        operator_index
        for operator_index in range(len(graph.operators))
        if operator_index not in folded_operator_indices
    ]
    read = {
        index
        for operator_index in remaining_operator_indices
        for index in graph.operators[operator_index].inputs
    }
    for index, value in values.items():
        if index in read or index in graph.outputs:
            subgraph.tensors[index].shape = list(value.shape)
            subgraph.tensors[index].buffer = add_buffer(tree, value.tobytes())
    subgraph.operators = [
        subgraph.operators[operator_index] for operator_index in remaining_operator_indices
    ]
    return pack(tree)


def _evaluate_in_litert(
    tree: Any, graph: TfliteGraph, operator_indices: Sequence[int], shapes: Sequence[Shape]
) -> dict[int, NDArray[Any]]:
    """Return the results of the operators at `operator_indices`, computed by LiteRT."""
    values: dict[int, NDArray[Any]] = {}
    rest: list[int] = []
    for operator_index in operator_indices:
        operator = graph.operators[operator_index]
        if operator.name in _SHAPE_QUERIES:
            index = operator.outputs[0]
            values[index] = _shape_operator_result(operator, graph.tensors[index], shapes)
        else:
            rest.append(operator_index)
    if not rest:
        return values
    part, numbers = _extract_submodel(tree, graph, rest, values)
    interpreter = litert.open_interpreter(pack(part), litert.FAST_KERNELS)
    with suppress_output():
        interpreter.invoke()
        outputs = {
            index for operator_index in rest for index in graph.operators[operator_index].outputs
        }
        computed = {index: interpreter.get_tensor(numbers[index]) for index in outputs}
    return values | {index: np.array(value) for index, value in computed.items()}


def _extract_submodel(
    tree: Any, graph: TfliteGraph, operator_indices: Sequence[int], values: dict[int, NDArray[Any]]
) -> tuple[Any, dict[int, int]]:
    """Return a model of only these operators, and the new indices of their tensors."""
    from ai_edge_litert import schema_py_generated as schema

    part = schema.ModelT()
    subgraph = schema.SubGraphT()
    part.version = tree.version
    part.subgraphs = [subgraph]
    part.buffers = [schema.BufferT()]
    part.operatorCodes = []
    subgraph.tensors = []
    subgraph.operators = []
    subgraph.inputs = []
    numbers = {_LEFT_OUT: _LEFT_OUT}
    for operator_index in operator_indices:
        operator = graph.operators[operator_index]
        operator_copy = copy(tree.subgraphs[0].operators[operator_index])
        for index in (*operator.inputs, *operator.outputs):
            if index in numbers:
                continue
            tensor = copy(tree.subgraphs[0].tensors[index])
            content = tree.buffers[tensor.buffer]
            part.buffers.append(content if index not in values else schema.BufferT())
            tensor.buffer = len(part.buffers) - 1
            if index in values:
                tensor.shape = list(values[index].shape)
                tensor.buffer = add_buffer(part, values[index].tobytes())
            numbers[index] = len(subgraph.tensors)
            subgraph.tensors.append(tensor)
        part.operatorCodes.append(tree.operatorCodes[operator_copy.opcodeIndex])
        operator_copy.opcodeIndex = len(part.operatorCodes) - 1
        operator_copy.inputs = [numbers[index] for index in operator.inputs]
        operator_copy.outputs = [numbers[index] for index in operator.outputs]
        subgraph.operators.append(operator_copy)
    written = [
        index
        for operator_index in operator_indices
        for index in graph.operators[operator_index].outputs
    ]
    subgraph.outputs = [numbers[index] for index in written]
    return part, numbers


def _shape_operator_result(
    operator: TfliteOperator, output: TfliteTensor, shapes: Sequence[Shape]
) -> NDArray[Any]:
    shape = shapes[operator.inputs[0]]
    kind = np.int64 if output.type == "INT64" else np.int32
    return np.array(shape if operator.name == "SHAPE" else len(shape), kind)
