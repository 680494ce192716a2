"""Finds the tensors that a TFLM module with variables must test for NaN and infinity.

The rules are those of `compiler.layers.finite_checks`. They are applied to the file's operators,
because TFLM also takes models that our compiler cannot lower.

A NaN that enters a state which feeds back into itself would stay for ever. So float inputs and such
states are tested, except those in which the model itself expects non-finite values.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

import numpy as np

from tinymlaas.models.tflite.model import TfliteGraph, TfliteOperator, open_root, read_tflite
from tinymlaas.workers.compilers.tflm.cpp_source import FiniteChecks, FloatState

# Operators that only move elements, without computing new values.
_COPIES = {
    *("BROADCAST_TO", "CONCATENATION", "DYNAMIC_UPDATE_SLICE", "EXPAND_DIMS", "GATHER", "PACK"),
    *("PAD", "RESHAPE", "SLICE", "SPLIT", "SPLIT_V", "SQUEEZE", "STRIDED_SLICE", "TRANSPOSE"),
    "UNPACK",
}
_ELEMENT_WISE = _COPIES | {"ABS", "ADD", "DIV", "MAXIMUM", "MINIMUM", "MUL", "SELECT_V2", "SUB"}


def find_finite_checks(data: bytes) -> FiniteChecks:
    """Return what to test in the main graph of a TFLite model that has variables."""
    graph, *subgraphs = read_tflite(data).graphs
    infinite_constants = _find_infinite_constants(data, graph)
    inputs = tuple(
        position
        for position, number in enumerate(graph.inputs)
        if graph.tensors[number].type == "FLOAT32"
        and not _may_be_non_finite(graph, number, infinite_constants)
    )
    # A subgraph may give a state an infinite first value, so then no state is tested.
    if any(_find_infinite_constants(data, subgraph) for subgraph in subgraphs):
        return FiniteChecks(inputs)
    may_be_infinite = _follow(graph, infinite_constants, _ELEMENT_WISE)
    states = tuple(
        FloatState(number, graph.tensors[number].size, handle)
        for number, handle in _find_recurrent_states(graph)
        if graph.tensors[number].type == "FLOAT32" and number not in may_be_infinite
    )
    return FiniteChecks(inputs, states)


def _find_recurrent_states(graph: TfliteGraph) -> list[tuple[int, int | None]]:
    """Return the tensor of each state that is computed from itself, and any resource's handle."""
    states: list[tuple[int, int | None]] = []
    for operator in graph.operators:
        if operator.name == "UNIDIRECTIONAL_SEQUENCE_LSTM":
            states += [(n, None) for n in operator.inputs if n >= 0 and graph.tensors[n].variable]
        elif operator.name == "ASSIGN_VARIABLE":
            handle, value = operator.inputs
            # The state is recurrent if its new value depends on arithmetic with its old one.
            readers = _find_readers(graph, _follow(graph, [handle]) - {handle})
            computed = [
                n for reader in readers if reader.name not in _COPIES for n in reader.outputs
            ]
            if value in _follow(graph, computed):
                states.append((value, handle))
    return states


def _may_be_non_finite(graph: TfliteGraph, number: int, infinite: set[int]) -> bool:
    """Return whether the model looks for missing values in an input, or takes it as a mask."""
    readers = _find_readers(graph, _follow(graph, [number], _ELEMENT_WISE))
    # A comparison of a tensor with itself tests for NaN; one with an infinite constant, for that.
    compared = (set(reader.inputs) for reader in readers if reader.name in ("EQUAL", "NOT_EQUAL"))
    if any(len(operands) == 1 or operands & infinite for operands in compared):
        return True
    # A mask, with -inf for what it hides, is a further input that reaches only softmaxes.
    return {reader.name for reader in readers} - _ELEMENT_WISE == {"SOFTMAX"} and len(
        graph.inputs
    ) > 1


def _find_infinite_constants(data: bytes, graph: TfliteGraph) -> set[int]:
    model = open_root(data)
    return {
        number
        for number, tensor in enumerate(graph.tensors)
        if tensor.type == "FLOAT32"
        and tensor.data_bytes
        and np.isinf(model.Buffers(tensor.buffer).DataAsNumpy().view("<f4")).any()
    }


def _find_readers(graph: TfliteGraph, numbers: set[int]) -> list[TfliteOperator]:
    return [operator for operator in graph.operators if not numbers.isdisjoint(operator.inputs)]


def _follow(
    graph: TfliteGraph, numbers: Iterable[int], through: Collection[str] | None = None
) -> set[int]:
    """Return these tensors, and what any operators, or only those named, compute from them."""
    reached = set(numbers)
    for operator in graph.operators:
        if (through is None or operator.name in through) and not reached.isdisjoint(
            operator.inputs
        ):
            reached.update(operator.outputs)
    return reached
