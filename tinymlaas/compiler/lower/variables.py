"""The variables of a model: tensors that keep their content from one inference to the next."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from math import prod

import numpy as np

from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_type
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Graph, Operator, Tensor

ASSIGN = "ASSIGN_VARIABLE"
VariableName = tuple[str, str]


@dataclass
class Variables:
    """A model's resource variables by name, and each variable's content before the
    first inference.
    """

    named: dict[VariableName, Tensor] = field(default_factory=dict)
    initial: dict[Tensor, Array] = field(default_factory=dict)

    @staticmethod
    def from_graph(main: Graph) -> Variables:
        """Return all variables that an operator of `main` or of its subgraphs assigns."""
        variables = Variables()
        for graph in main.iter_with_subgraphs():
            for operator in graph.operators:
                if operator.name != ASSIGN or len(operator.inputs) != 2:
                    continue
                key = referenced_variable_name(graph, operator)
                content = operator.inputs[1]
                if key and key not in variables.named and content.element_type:
                    name = f"variable {key[1]}"
                    variables.named[key] = replace(content, name=name, data=None, number=None)
                    variables.init_with_zeros(variables.named[key])
        return variables

    def init_with_zeros(self, variable: Tensor) -> None:
        """Let `variable` start with zeros, which for int8 are its zero point."""
        dtype = require_type(variable, *DType)
        zero = variable.affine.zero_point if variable.affine and dtype is DType.INT8 else 0
        self.initial[variable] = np.full(prod(variable.shape), zero, variable.dtype)

    def used_by(self, graph: Graph, operator: Operator) -> Tensor:
        """Return the variable that the first input of `operator` names."""
        key = referenced_variable_name(graph, operator)
        if key is None or key not in self.named:
            raise CannotLower("no operator assigns its variable")
        return self.named[key]

    def set_initial_value(self, variable: Tensor, data: Array) -> None:
        """Set the initial content of `variable`, which it holds before the first inference."""
        flat = data.reshape(-1)
        if flat.dtype != variable.dtype or flat.size != prod(variable.shape):
            raise CannotLower(
                f"{flat.size} elements of {flat.dtype} do not fit a variable of shape "
                f"{variable.shape}"
            )
        self.initial[variable] = flat


def referenced_variable_name(graph: Graph, operator: Operator) -> VariableName | None:
    """Return the (container, shared name) of the variable that the operator's first input refers
    to.
    """
    maker = graph.find_producer(operator.inputs[0], "VAR_HANDLE")
    if maker is None or not maker.options:
        return None
    return maker.option("container"), maker.option("shared_name")
