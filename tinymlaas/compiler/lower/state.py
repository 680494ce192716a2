"""Operators on variables: VAR_HANDLE, READ_VARIABLE, ASSIGN_VARIABLE and CALL_ONCE.

A variable keeps its content between runs. CALL_ONCE assigns its initial content.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod

from tinymlaas.compiler.layers import ReshapeLayer
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower
from tinymlaas.compiler.lower.variables import ASSIGN
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Tensor


def var_handle(context: Context) -> None:
    """Lower VAR_HANDLE, which only names a variable."""
    if not context.operator.options:
        raise CannotLower("its options are missing")


def read_variable(context: Context) -> None:
    """Lower READ_VARIABLE: a copy, since the variable may change before the copy is read."""
    context.check_arity(1)
    variable = context.variables.used_by(context.graph, context.operator)
    target = context.output()
    if prod(variable.shape) != prod(target.shape) or variable.dtype != target.dtype:
        raise CannotLower(
            f"a variable of shape {variable.shape} is read as {target.shape} of {target.type_name}"
        )
    context.add(ReshapeLayer(variable.nbytes), [variable], [target])


def assign_variable(context: Context) -> None:
    """Lower ASSIGN_VARIABLE: a copy."""
    context.check_arity(2, 0)
    variable = context.variables.used_by(context.graph, context.operator)
    source = context.input(1)
    if prod(variable.shape) != prod(source.shape) or variable.dtype != source.dtype:
        raise CannotLower(
            f"{source.shape} of {source.type_name} is assigned to a variable of shape "
            f"{variable.shape}"
        )
    # `.source` names the tensor of the user's file that a tensor is compared with. After an
    # inference, a variable holds the last tensor that was assigned to it.
    variable.source = source.source
    context.add(ReshapeLayer(variable.nbytes), [source], [variable])


def call_once(context: Context) -> None:
    """Lower CALL_ONCE: the constants that its subgraph assigns become initial contents."""
    if not context.operator.subgraphs:
        raise CannotLower(f"subgraph {context.options.init_subgraph_index} does not exist")
    before = context.graph.operators[: context.graph.operators.index(context.operator)]
    if any(op.name in (ASSIGN, "READ_VARIABLE") for op in before):
        raise CannotLower("it initialises variables that an earlier operator already uses")
    (graph,) = context.operator.subgraphs
    for operator in graph.operators:
        if operator.name == "VAR_HANDLE":
            continue
        data = operator.inputs[1].data if operator.name == ASSIGN else None
        if data is None:
            raise CannotLower(
                f"its {operator.name} {operator.origin.index} does not assign a constant"
            )
        context.variables.set_initial_value(context.variables.used_by(graph, operator), data)


def mark_state(context: Context, position: int, *dtypes: DType) -> Tensor:
    """Mark the operator's input `position` as state that persists between inferences; return it."""
    tensor = context.input(position)
    if tensor.element_type not in dtypes or not tensor.variable:
        raise CannotLower(f"state tensor {tensor.name!a} is not a variable of a supported type")
    context.variables.init_with_zeros(tensor)
    operator = context.operator
    # A state counts as a further output of its operator, after the real outputs.
    number = len(operator.outputs) + sum(operand.variable for operand in operator.inputs[:position])
    computed = operator.outputs[0].source
    tensor.source = computed and replace(computed, output=number)
    return tensor
