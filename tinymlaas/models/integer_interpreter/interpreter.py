"""Runs the operators of a model in order, and holds its tensors and variables.

A *kernel* is a function from an operator's input arrays to its results. To *prepare* an operator is
to check it and build its kernel, which is done once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.integer_interpreter import (
    activations,
    arithmetic,
    movement,
    products,
    recurrent,
    reductions,
)
from tinymlaas.models.integer_interpreter.reader import (
    DeclaredOperator,
    DeclaredTensor,
    Kernel,
    NotImplementedForm,
    Subgraph,
    read_subgraphs,
)

NAME = "tinymlaas-interpreter"
"""One word, since reports shorten a reference's name to its first."""
OPERATORS: dict[str, Callable[[DeclaredOperator], Kernel]] = {
    **activations.OPERATORS,
    **arithmetic.OPERATORS,
    **movement.OPERATORS,
    **products.OPERATORS,
    **recurrent.OPERATORS,
    **reductions.OPERATORS,
}
"""What prepares each operator's kernel, but for those that use variables or other subgraphs."""

# NumPy raises the last three for shapes or options that contradict each other.
_ERRORS = (NotImplementedForm, ValueError, IndexError, ZeroDivisionError)


class _Program:
    """Runs one TFLite subgraph, operator by operator. `values` keeps its tensors, by index."""

    def __init__(self, graph: Subgraph, prepare: Callable[[DeclaredOperator], Kernel]) -> None:
        self._graph = graph
        # The extra None at the end is what the index -1 of an omitted input finds.
        self.values: list[Any] = [*(tensor.data for tensor in graph.tensors), None]
        self._steps = [
            (node, prepare(node), [operand.index if operand else -1 for operand in node.inputs])
            for node in graph.nodes
        ]
        self._varying = _find_varying_tensors(graph)
        self.reset()

    def reset(self) -> None:
        for tensor in self._graph.tensors:
            if tensor.variable:
                self.values[tensor.index] = _make_initial_state(tensor)

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        values = self.values
        for index, array in zip(self._graph.inputs, inputs, strict=True):
            values[index] = array
        for node, kernel, operands in self._steps:
            results = kernel(*[values[index] for index in operands])
            several = results if isinstance(results, list) else [results]
            for tensor, result in zip(node.outputs, several, strict=False):
                keeps_shape = tensor.type == "resource" or tensor.index in self._varying
                values[tensor.index] = result if keeps_shape else result.reshape(tensor.shape)
        return [values[index] for index in self._graph.outputs]


def _find_varying_tensors(graph: Subgraph) -> set[int]:
    """Return the slices whose sizes may change between a loop's steps, whatever they declare."""
    varying_indices = set()
    for node in graph.nodes:
        is_cut = node.name == "SLICE" and any(node.input(n).data is None for n in (1, 2))
        if is_cut or (
            node.name in ("QUANTIZE", "DEQUANTIZE") and node.input(0).index in varying_indices
        ):
            varying_indices.add(node.output.index)
    return varying_indices


def _make_initial_state(tensor: DeclaredTensor) -> Array:
    """Return a variable's contents before the first inference: its zero point, or 0 for int16."""
    return np.full(tensor.shape, 0 if tensor.type == "int16" else tensor.zero_point, tensor.type)


class IntegerInterpreter:
    """Runs an int8 or int16 TFLite model with static shapes in NumPy, bit for bit as TFLM does."""

    def __init__(self, data: bytes) -> None:
        """Read the model, and prepare its operators.

        Raises:
            UnsupportedModel: it has an operator, or a form of one, that is not implemented.
        """
        self._graphs = read_subgraphs(data)
        self._programs: dict[int, _Program] = {}
        # The contents of the resource variables, by their handle: (container, shared name).
        self._variables: dict[Any, Array] = {}
        # The subgraphs that a CALL_ONCE has run since the last reset.
        self._called: set[int] = set()
        with np.errstate(all="ignore"):
            self._main = self._load_subgraph(0)

    def reset(self) -> None:
        """Return to the state before the first inference."""
        self._variables.clear()
        self._called.clear()
        for program in self._programs.values():
            program.reset()

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run one inference, and return the outputs.

        Raises:
            UnsupportedModel: the model cannot be computed on these inputs.
        """
        graph = self._graphs[0]
        declared = [(np.dtype(graph.tensors[n].type), graph.tensors[n].shape) for n in graph.inputs]
        if [(array.dtype, array.shape) for array in inputs] != declared:
            raise UnsupportedModel(
                f"{NAME} is given inputs of the wrong types or shapes: they are not those that "
                "the model declares"
            )
        try:
            with np.errstate(all="ignore"):
                self._main.run(inputs)
        except _ERRORS as error:
            raise UnsupportedModel(f"{NAME} cannot run the model: {error}") from error
        return self.read_tensors(graph.outputs)

    def read_tensors(self, indices: Sequence[int]) -> list[Array]:
        """Return copies of tensors of the first subgraph, as they are after the last inference."""
        return [np.array(self._main.values[index], order="C") for index in indices]

    def _load_subgraph(self, number: int) -> _Program:
        if number not in self._programs:
            self._programs[number] = _Program(self._graphs[number], self._prepare)
        return self._programs[number]

    def _prepare(self, node: DeclaredOperator) -> Kernel:
        """Return the kernel of `node`; raise `UnsupportedModel` if there is none for its form."""
        prepare = OPERATORS.get(node.name) or {
            "ASSIGN_VARIABLE": self._prepare_assign_variable,
            "CALL_ONCE": self._prepare_call_once,
            "IF": self._prepare_if,
            "READ_VARIABLE": self._prepare_read_variable,
            "VAR_HANDLE": _prepare_var_handle,
            "WHILE": self._prepare_while,
        }.get(node.name)
        if prepare is None:
            raise UnsupportedModel(f"{NAME} lacks {node.name}")
        try:
            return prepare(node)
        except _ERRORS as error:
            form = error if isinstance(error, NotImplementedForm) else "with these shapes"
            raise UnsupportedModel(f"{NAME} lacks {node.name} {form}") from error

    def _prepare_assign_variable(self, _: DeclaredOperator) -> Kernel:
        return lambda handle, values: self._variables.update({handle: values.copy()})

    def _prepare_read_variable(self, node: DeclaredOperator) -> Kernel:
        initial = _make_initial_state(node.output)
        return lambda handle: self._variables.get(handle, initial)

    def _prepare_call_once(self, node: DeclaredOperator) -> Kernel:
        number = node.option("initSubgraphIndex")
        program = self._load_subgraph(number)

        def run() -> None:
            if number not in self._called:
                self._called.add(number)
                program.run([])

        return run

    def _prepare_if(self, node: DeclaredOperator) -> Kernel:
        if_true = self._load_subgraph(node.option("thenSubgraphIndex"))
        if_false = self._load_subgraph(node.option("elseSubgraphIndex"))
        return lambda condition, *inputs: (if_true if condition.item() else if_false).run(inputs)

    def _prepare_while(self, node: DeclaredOperator) -> Kernel:
        condition = self._load_subgraph(node.option("condSubgraphIndex"))
        body = self._load_subgraph(node.option("bodySubgraphIndex"))

        def run(*inputs: Array) -> list[Array]:
            carried = list(inputs)
            while condition.run(carried)[0].item():
                carried = body.run(carried)
            return carried

        return run


def _prepare_var_handle(node: DeclaredOperator) -> Kernel:
    handle = node.option("container") or b"", node.option("sharedName")
    return lambda: handle
