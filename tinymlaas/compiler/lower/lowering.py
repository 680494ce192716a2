"""Turns a graph into a program of layers, and names every operator that it cannot lower."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from tinymlaas.compiler.graph import LAYER, Graph, Model, Tensor
from tinymlaas.compiler.layers import ForeignLayer, ReshapeLayer
from tinymlaas.compiler.layers.arithmetic import UnusableScale
from tinymlaas.compiler.layers.evaluation import evaluate
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.lower import float32, loops
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.table import LOWERINGS, Lowering
from tinymlaas.compiler.lower.variables import Variables
from tinymlaas.compiler.read.tensor_checks import MALFORMED, Refusal
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.tensors import DType


def lower(
    model: Model,
    *,
    fold: bool = True,
    foreign: Mapping[int, str] | None = None,
    more: Mapping[str, Lowering] | None = None,
) -> Program:
    """Return the program of `model`'s first subgraph.

    With `fold`, operators on constants are computed now. So weights may come from such an operator.
    With `foreign`, an operator that cannot be lowered becomes a `ForeignLayer`, and so do those
    whose index it gives a reason for. `more` lowers operators for the caller's own kernels.

    Raises:
        UnsupportedModel: one reason for each operator that cannot be lowered.
    """
    variables = Variables.of(model)
    steps: list[Step] = []
    reasons: list[str] = []
    tensors = dict(model.main.tensors)
    graph = replace(model.main, tensors=tensors)
    for operator in graph.operators:
        context = Context(model, graph, operator, variables)
        reason = (foreign or {}).get(operator.index) or _lower_one(context, more or {})
        if reason is None:
            steps += _folded(context.steps, tensors) if fold else context.steps
        elif foreign is None or not operator.outputs:
            reasons.append(
                f"operator {operator.index} ({operator.label or operator.name}): {reason}"
            )
        else:
            steps.append(_foreign(context, reason))
    if reasons:
        raise UnsupportedModel(*reasons)
    values = _values(graph, steps, variables)
    steps += _constant_outputs(graph, values)
    return Program(values, tuple(steps), graph.inputs, graph.outputs)


def _lower_one(context: Context, more: Mapping[str, Lowering]) -> str | None:
    """Make the steps of one operator. Return a reason if that is impossible, else None."""
    name = context.operator.name
    lowering = _ready_made if name == LAYER else more.get(name) or LOWERINGS.get(name)
    try:
        if name in float32.LOWERINGS and _real(context):
            lowering = float32.LOWERINGS[name]
        if name == "WHILE":
            lowering = partial(loops.loop, lower=lower)
        if lowering is None:
            return "not supported"
        context.refuse_empty()
        lowering(context)
    except (Refusal, UnusableScale) as refusal:
        return str(refusal)
    except MALFORMED as error:
        return f"malformed ({type(error).__name__}: {error})"
    return None


def _ready_made(context: Context) -> None:
    if isinstance(context.options.layer, ForeignLayer):
        raise Refusal(context.options.layer.reason)
    context.add(context.options.layer, context.operator.inputs)


def _real(context: Context) -> bool:
    """Return whether the operator computes float32 from float32."""
    ends = (*context.operator.inputs[:1], *context.operator.outputs[:1])
    return [context.graph.tensors[n].dtype for n in ends if n >= 0] == [DType.FLOAT32] * 2


def _foreign(context: Context, reason: str) -> Step:
    operator = context.operator
    if operator.name == LAYER and isinstance(context.options.layer, ForeignLayer):
        context.add(context.options.layer, operator.inputs)
    else:
        read = tuple(n for n in operator.inputs if n >= 0 and context.graph.tensors[n].data is None)
        context.add(ForeignLayer(operator.index, reason, read, operator.outputs), read)
    return context.steps[-1]


def _constant_outputs(graph: Graph, values: dict[int, Value]) -> list[Step]:
    """Return steps that copy constant outputs into the arena."""
    steps = []
    for number in dict.fromkeys(graph.outputs):
        value = values[number]
        if value.data is not None:
            fresh = max(values) + 1
            values[fresh], values[number] = value, replace(value, data=None)
            steps.append(Step(ReshapeLayer(value.nbytes), (fresh,), (number,), "constant output"))
    return steps


def _folded(steps: list[Step], tensors: dict[int, Tensor]) -> list[Step]:
    """Compute steps on constants and store the results in `tensors`; return the other steps."""
    left: list[Step] = []
    for step in steps:
        data = [tensors[n].data if n in tensors else None for n in step.inputs]
        known = [array for array in data if array is not None]
        lasting = any(n not in tensors for n in step.outputs)
        foldable = len(known) == len(data) and not lasting
        result = evaluate(step.layer, known) if foldable else None
        if result is None:
            left.append(step)
            continue
        (number,) = step.outputs
        result = result.view(str(tensors[number].dtype))  # a table's int8 may stand for uint8
        tensors[number] = replace(tensors[number], data=result.reshape(tensors[number].shape))
    return left


def _values(graph: Graph, steps: list[Step], variables: Variables) -> dict[int, Value]:
    boundary = {*graph.inputs, *graph.outputs}
    values: dict[int, Value] = {}
    reasons: list[str] = []
    for number in sorted(boundary.union(*(step.inputs + step.outputs for step in steps))):
        if number in variables.values and number not in boundary:
            values[number] = variables.values[number]
            continue
        each, source = graph.tensors[number], graph.sources.get(number)
        name = f"tensor {each.name!a}"
        if each.variable and number in boundary:  # the arena keeps variables in another part
            reasons.append(f"{name} is a variable and an input or output of the model")
        elif each.dtype is None:
            reasons.append(f"{name} has the unsupported type {each.type_name.lower()}")
        elif each.sparse:
            reasons.append(f"{name} must not be stored sparse")
        elif 0 in each.shape:
            reasons.append(f"{name} of shape {each.shape} is empty")
        else:
            values[number] = Value(each.name, each.shape, each.dtype, each.data, source=source)
    if reasons:
        raise UnsupportedModel(*reasons)
    return values
