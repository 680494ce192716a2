"""Recognises and runs TFLite models that have both quantised and float layers."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import QUANTISED_TYPES, ModelFormat, ModelSummary
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph.operators import traits
from tinymlaas.models.integer_interpreter.interpreter import NAME, IntegerInterpreter
from tinymlaas.models.integer_interpreter.reader import DeclaredOperator, Kernel
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import read_tflite
from tinymlaas.models.tolerance import FLOATS

_VARIABLE_OPERATORS = ("ASSIGN_VARIABLE", "CALL_ONCE", "READ_VARIABLE", "VAR_HANDLE")
_CONVERSIONS = ("CAST", "DEQUANTIZE", "QUANTIZE")

Intercept = Callable[[int, Array], Array]
"""Takes a tensor's index and computed values, and returns the values that later operators read."""


def only_moves_data(operator: str) -> bool:
    """Return whether a TFLite operator copies or stores values without computing new ones."""
    return traits(operator).moves or operator in _VARIABLE_OPERATORS


def _find_arithmetic_types(summary: ModelSummary) -> set[DType]:
    """Return the data types of the operators that compute, and do not just move or convert."""
    return {
        use.dtype
        for use in summary.operators
        if not only_moves_data(use.name) and use.name not in _CONVERSIONS
    }


def has_quantised_layers(summary: ModelSummary) -> bool:
    """Return whether any layer of a TFLite model computes a quantised output."""
    if summary.format is not ModelFormat.TFLITE:
        return False
    if summary.quantised and any(use.name in ("IF", "WHILE") for use in summary.operators):
        return True  # the summary does not list the operators inside these
    quantises = any(use.name == "QUANTIZE" for use in summary.operators)
    return quantises or not _find_arithmetic_types(summary).isdisjoint(QUANTISED_TYPES)


def is_mixed_tflite(summary: ModelSummary) -> bool:
    """Return whether a TFLite model has quantised layers, and others that compute in floats."""
    return has_quantised_layers(summary) and not _find_arithmetic_types(summary).isdisjoint(FLOATS)


def find_dequantised_steps(data: bytes) -> tuple[float | None, ...]:
    """Return the size of a step for each output of a TFLite model that is a dequantised tensor.

    Such an output may have been reshaped or sliced afterwards. Other outputs get None.
    """
    graph = read_tflite(data).graphs[0]
    steps: dict[int, float] = {}
    for operator in graph.operators:
        computed = [n for n in operator.inputs if n >= 0 and graph.tensors[n].data_bytes is None]
        if len(computed) != 1:
            continue
        scales = graph.tensors[computed[0]].quantization.scales
        if operator.name == "DEQUANTIZE" and scales:
            steps[operator.outputs[0]] = max(scales)
        elif traits(operator.name).moves and computed[0] in steps:
            steps |= dict.fromkeys(operator.outputs, steps[computed[0]])
    return tuple(map(steps.get, graph.outputs))


def choose_reference_type(summary: ModelSummary) -> DType:
    """Return the data type that selects the reference runtime: int8 or int16 if a layer has it."""
    if has_quantised_layers(summary) and summary.dtype not in QUANTISED_TYPES:
        for use in summary.operators:
            if use.dtype in (DType.INT8, DType.INT16):
                return use.dtype
    return summary.dtype


class MixedReference(IntegerInterpreter):
    """Our interpreter of integer models, with LiteRT for each operator that it lacks.

    `delegated` has LiteRT's interpreters, by the index of their operator.
    """

    name = f"{NAME} with LiteRT"
    exact = True

    def __init__(self, data: bytes, intercept: Intercept = lambda _, values: values) -> None:
        """Load a static, checked model.

        Raises:
            UnsupportedModel: LiteRT lacks an operator too.
        """
        self.delegated: dict[int, TfliteReference] = {}
        self._tree = unpack(data)  # the file as editable objects
        self._declared = read_tflite(data).graphs
        self._intercept = intercept
        # The index of each operator of the main graph, by the id() of its node. `_prepare` fills
        # it.
        self._layers: dict[int, int] = {}
        super().__init__(data)

    def reset(self) -> None:
        """Return to the state before the first inference."""
        super().reset()
        for layer, reference in self.delegated.items():
            if any(tensor and tensor.variable for tensor in self._graphs[0].nodes[layer].inputs):
                reference.reset()

    def _prepare(self, node: DeclaredOperator) -> Kernel:
        """Return the function that runs `node`, with its results passed through the intercept."""
        if not self._layers:
            self._layers = {id(graph_node): n for n, graph_node in enumerate(self._graphs[0].nodes)}
        if id(node) not in self._layers:  # a loop is delegated whole, or not at all
            return super()._prepare(node)
        try:
            kernel = super()._prepare(node)
        except UnsupportedModel:
            kernel = self._delegate(self._layers[id(node)])
        if node.name == "VAR_HANDLE":
            return kernel

        def run(*operands: Array) -> list[Array]:
            results = kernel(*operands)
            several = results if isinstance(results, list) else [results]
            return [
                self._intercept(tensor.index, np.reshape(values, tensor.shape))
                for tensor, values in zip(node.outputs, several, strict=False)
            ]

        return run

    def _delegate(self, layer: int) -> Kernel:
        """Return a function that runs the operator at index `layer` alone in LiteRT."""
        graph = self._declared[0]
        operator = graph.operators[layer]
        called = (
            inner_operator.name
            for n in operator.subgraphs
            for inner_operator in self._declared[n].operators
        )
        if any(name in _VARIABLE_OPERATORS for name in called):
            raise UnsupportedModel(
                f"{self.name} lacks {operator.name} with variables: it cannot run a subgraph that "
                "reads or writes one"
            )
        # For each input that is neither constant nor a variable, its position among the operands.
        positions = {
            index: position
            for position, index in enumerate(operator.inputs)
            if index >= 0
            and graph.tensors[index].data_bytes is None
            and not graph.tensors[index].variable
        }
        model = _extract_operator(self._tree, layer, [*positions], calls=bool(operator.subgraphs))
        reference = TfliteReference(model)
        self.delegated[layer] = reference
        return lambda *operands: reference.run(
            [np.asarray(operands[position], order="C") for position in positions.values()]
        )


def _extract_operator(tree: Any, layer: int, inputs: Sequence[int], *, calls: bool) -> bytes:
    """Return a TFLite file with only the operator at index `layer` of the unpacked model `tree`.

    The tensors `inputs` become its inputs. Other subgraphs are kept only if the operator `calls`
    any.
    """
    # This maps old tensor indices to new ones, in the order of their first use.
    numbers: dict[int, int] = {}

    def renumber(indices: Sequence[int] | None) -> list[int]:
        old_indices = () if indices is None else map(int, indices)
        return [
            numbers.setdefault(index, len(numbers)) if index >= 0 else -1 for index in old_indices
        ]

    graph = copy(tree.subgraphs[0])
    operator = copy(graph.operators[layer])
    operator.inputs = renumber(operator.inputs)
    operator.outputs = renumber(operator.outputs)
    operator.intermediates = renumber(operator.intermediates)
    graph.operators = [operator]
    graph.inputs = renumber(inputs)
    graph.outputs = operator.outputs
    graph.tensors = [graph.tensors[index] for index in numbers]

    model = type(tree)()
    model.version = tree.version
    if calls:
        model.subgraphs = [graph, *map(copy, tree.subgraphs[1:])]
        model.operatorCodes = tree.operatorCodes
    else:
        model.subgraphs = [graph]
        model.operatorCodes = [tree.operatorCodes[operator.opcodeIndex]]
        operator.opcodeIndex = 0
    # This maps old buffer numbers to new ones. In TFLite, buffer 0 is always the empty one.
    buffers = {0: 0}
    for subgraph in model.subgraphs:
        subgraph.tensors = [*map(copy, subgraph.tensors or ())]
        for tensor in subgraph.tensors:
            tensor.buffer = buffers.setdefault(tensor.buffer, len(buffers))
    model.buffers = [tree.buffers[index] for index in buffers]
    return pack(model)
