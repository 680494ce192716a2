"""The variables of a model: values that keep their content from one inference to the next."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import prod

import numpy as np

from tinymlaas.compiler.graph import Graph, Model, Operator, Tensor
from tinymlaas.compiler.layers.steps import Value
from tinymlaas.compiler.read.tensor_checks import Refusal, require_type
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

ASSIGN = "ASSIGN_VARIABLE"
VariableName = tuple[str, str]


@dataclass
class Variables:
    """The variables of a model by the names in their handles. Their numbers follow the tensors'."""

    numbers: dict[VariableName, int] = field(default_factory=dict)
    values: dict[int, Value] = field(default_factory=dict)

    @staticmethod
    def of(model: Model) -> Variables:
        """Return all variables that some operator assigns."""
        found = Variables()
        first = max((n for graph in model.graphs for n in graph.tensors), default=0) + 1
        for graph in model.graphs:
            for operator in graph.operators:
                if operator.name != ASSIGN or len(operator.inputs) != 2:
                    continue
                key, tensor = handle(graph, operator), graph.tensors.get(operator.inputs[1])
                if key and key not in found.numbers and tensor and tensor.dtype:
                    found.numbers[key] = number = first + len(found.numbers)
                    found.values[number] = cleared(tensor, f"variable {key[1]}")
        return found

    def number(self, graph: Graph, operator: Operator) -> int:
        """Return the value number of the variable that `operator`'s first input names."""
        key = handle(graph, operator)
        if key is None or key not in self.numbers:
            raise Refusal("no operator assigns its variable")
        return self.numbers[key]

    def start_with(self, number: int, data: Array) -> None:
        """Set what the variable holds before the first run."""
        value = self.values[number]
        flat = data.reshape(-1)
        if flat.dtype != value.dtype.value or flat.size != prod(value.shape):
            raise Refusal(
                f"{flat.size} elements of {flat.dtype} do not fit a variable of shape {value.shape}"
            )
        self.values[number] = Value(value.name, value.shape, value.dtype, None, flat)


def handle(graph: Graph, operator: Operator) -> VariableName | None:
    """Return the names of the variable whose handle is the operator's first input."""
    for maker in graph.operators:
        if maker.name == "VAR_HANDLE" and maker.options and operator.inputs[0] in maker.outputs:
            return maker.options.container, maker.options.shared_name
    return None


def cleared(tensor: Tensor, name: str) -> Value:
    """Return a variable that starts with zeros, which for int8 are its zero point."""
    dtype = require_type(tensor, *DType)
    zero = tensor.affine.zero_point if tensor.affine and dtype is DType.INT8 else 0
    return Value(name, tensor.shape, dtype, initial=np.full(prod(tensor.shape), zero, dtype.value))
