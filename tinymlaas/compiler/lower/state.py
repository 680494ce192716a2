"""Operators on variables: VAR_HANDLE, READ_VARIABLE, ASSIGN_VARIABLE and CALL_ONCE.

A variable keeps its content between runs. CALL_ONCE assigns its initial content.
"""

from __future__ import annotations

from math import prod

from tinymlaas.compiler.layers import ReshapeLayer
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.variables import ASSIGN, cleared
from tinymlaas.compiler.read.tensor_checks import Refusal
from tinymlaas.contract.tensors import DType


def var_handle(context: Context) -> None:
    """Lower VAR_HANDLE, which only names a variable."""
    if context.operator.options is None:
        raise Refusal("its options are missing")


def read_variable(context: Context) -> None:
    """Lower READ_VARIABLE: a copy, since the variable may change before the copy is read."""
    context.arity(1)
    number = context.variables.number(context.graph, context.operator)
    value, target = context.variables.values[number], context.output()
    if prod(value.shape) != prod(target.shape) or value.dtype != target.dtype:
        raise Refusal(
            f"a variable of shape {value.shape} is read as {target.shape} of {target.type_name}"
        )
    context.add(ReshapeLayer(value.nbytes), [number], context.operator.outputs)


def assign_variable(context: Context) -> None:
    """Lower ASSIGN_VARIABLE: a copy."""
    context.arity(2, 0)
    number = context.variables.number(context.graph, context.operator)
    value, source = context.variables.values[number], context.input(1)
    if prod(value.shape) != prod(source.shape) or value.dtype != source.dtype:
        raise Refusal(
            f"{source.shape} of {source.type_name} is assigned to a variable of shape {value.shape}"
        )
    context.add(ReshapeLayer(value.nbytes), context.operator.inputs[1:], [number])


def call_once(context: Context) -> None:
    """Lower CALL_ONCE: the constants that its subgraph assigns become initial contents."""
    options = context.options
    if not 0 < options.init_subgraph_index < len(context.model.graphs):
        raise Refusal(f"subgraph {options.init_subgraph_index} does not exist")
    before = context.graph.operators[: context.operator.index]
    if any(op.name in (ASSIGN, "READ_VARIABLE") for op in before):
        raise Refusal("an operator before it uses variables")
    graph = context.model.graphs[options.init_subgraph_index]
    for operator in graph.operators:
        if operator.name == "VAR_HANDLE":
            continue
        data = graph.tensors[operator.inputs[1]].data if operator.name == ASSIGN else None
        if data is None:
            raise Refusal(f"its {operator.name} {operator.index} does not assign a constant")
        context.variables.start_with(context.variables.number(graph, operator), data)


def state(context: Context, position: int, *dtypes: DType) -> int:
    """Make the variable tensor at input `position` persist between runs; return its number."""
    tensor = context.input(position)
    if tensor.dtype not in dtypes or not tensor.variable:
        raise Refusal(f"state tensor {tensor.name!a} is not a variable of a supported type")
    number = context.operator.inputs[position]
    context.variables.values[number] = cleared(tensor, tensor.name)
    return number
