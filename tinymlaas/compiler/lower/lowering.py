"""Turns a graph into a program of layers, and names every operator that it cannot lower."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial

from tinymlaas.compiler.layers import DelegatedLayer, ReshapeLayer
from tinymlaas.compiler.layers.arithmetic import UnusableScale
from tinymlaas.compiler.layers.constant_evaluation import evaluate
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.lower import loops, own_operators, unsigned
from tinymlaas.compiler.lower.context import LAYER, Context
from tinymlaas.compiler.lower.numbering import TensorNumbering
from tinymlaas.compiler.lower.table import LOWERINGS, LOWERINGS_BY_TYPE, Lowering
from tinymlaas.compiler.lower.tensor_checks import MALFORMED_OPERATOR_ERRORS, CannotLower
from tinymlaas.compiler.lower.variables import Variables
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import ABSENT, Graph, Origin
from tinymlaas.models.graph.composites import NotExpandable, expand_composite, is_composite
from tinymlaas.models.graph.operators import traits
from tinymlaas.models.graph.spectra import replace_complex_operators


def lower(
    graph: Graph,
    *,
    fold: bool = True,
    foreign: Mapping[int, str] | None = None,
    extra_lowerings: Mapping[str, Lowering] | None = None,
) -> Program:
    """Lower the operators of `graph` to a program of layers, without changing `graph`.

    With `fold`, operators on constants are computed now. So weights may come from such an operator.
    With `foreign`, an operator that cannot be lowered becomes a `DelegatedLayer`, and so do those
    whose index in the file it gives a reason for. `extra_lowerings` has lowerings for the caller's
    kernels.

    Raises:
        UnsupportedModel: one reason for each operator that cannot be lowered.
    """
    rewritten = unsigned.convert_uint8_to_int8(replace_complex_operators(graph))
    program = _build_program(rewritten, fold, foreign, extra_lowerings or {})
    if rewritten is graph:
        return program
    # Whoever computes a foreign layer reads the file, which lacks the tensors that were added.
    file_tensors = {x.number for x in graph.tensors()}
    layers = (step.layer for step in program.steps if isinstance(step.layer, DelegatedLayer))
    if all(file_tensors.issuperset((*layer.reads, *layer.writes)) for layer in layers):
        return program
    return _build_program(graph, fold, foreign, extra_lowerings or {})


def find_refused_operators(graph: Graph, *, fold: bool = True) -> list[Origin]:
    """Return the origins of the operators of `graph` that cannot be lowered."""
    refused: list[Origin] = []
    with suppress(UnsupportedModel):
        _build_program(unsigned.convert_uint8_to_int8(graph), fold, None, {}, refused.append)
    return refused


def _build_program(
    graph: Graph,
    fold: bool,
    foreign: Mapping[int, str] | None,
    extra_lowerings: Mapping[str, Lowering],
    on_refusal: Callable[[Origin], None] = lambda _: None,
) -> Program:
    """Lower each operator in turn; see `lower`. `on_refusal` is told of each that is refused."""
    graph = graph.with_tensors({x: replace(x) for x in graph.tensors()})  # folding gives them data
    numbering = TensorNumbering(graph)
    variables = Variables.from_graph(graph)
    for variable in variables.named.values():
        numbering.of(variable)
    steps: list[Step] = []
    reasons: list[str] = []
    for operator in graph.operators:
        context = Context(graph, operator, numbering, variables)
        # The operator's index in the model's file.
        index = operator.origin.index
        reason = (foreign or {}).get(index) or _lower_operator(context, extra_lowerings)
        if reason is None:
            steps += _fold_constant_steps(context) if fold else context.steps
        elif foreign is None or not operator.outputs:
            reasons.append(f"operator {index} ({context.operator_label}): {reason}")
            on_refusal(operator.origin)
        else:
            steps.append(_delegated_operator_step(context, reason))
    if reasons:
        raise UnsupportedModel(*reasons)
    inputs, outputs = (tuple(map(numbering.of, side)) for side in (graph.inputs, graph.outputs))
    values = _build_program_values({*inputs, *outputs}, steps, numbering, variables)
    steps += _copy_constant_outputs(outputs, values)
    return Program(values, tuple(steps), inputs, outputs)


def _lower_operator(context: Context, extra_lowerings: Mapping[str, Lowering]) -> str | None:
    """Make the steps of one operator. Return a reason if that is impossible, else None."""
    name = context.operator.name
    lowering = extra_lowerings.get(name) or LOWERINGS.get(name) or own_operators.LOWERINGS.get(name)
    if name == LAYER:
        lowering = _add_prebuilt_layer
    try:
        lowering = _lowerings_for_dtype(context).get(name, lowering)
        if name in ("LOOP", "WHILE"):
            lowering = partial(loops.loop, lower=lower)
        if is_composite(context.operator) and name not in extra_lowerings:
            lowering = partial(_lower_composite, extra_lowerings=extra_lowerings)
        if lowering is None:
            return "not supported"
        context.reject_empty_tensors()
        lowering(context)
    except (CannotLower, NotExpandable, UnusableScale) as refusal:
        return str(refusal)
    except MALFORMED_OPERATOR_ERRORS as error:
        return f"malformed ({type(error).__name__}: {error})"
    return None


def _lower_composite(context: Context, extra_lowerings: Mapping[str, Lowering]) -> None:
    """Lower a composite operator by lowering the simpler operators that it expands to."""
    steps: list[Step] = []
    for operator in expand_composite(context.operator):
        part = replace(context, operator=operator, steps=[])
        if reason := _lower_operator(part, extra_lowerings):
            raise CannotLower(f"its {operator.name}: {reason}")
        steps += _fold_constant_steps(part)
    context.steps += steps


def _add_prebuilt_layer(context: Context) -> None:
    context.add(context.options.layer, context.operator.inputs)


def _lowerings_for_dtype(context: Context) -> Mapping[str, Lowering]:
    """Return the lowering functions specific to the operator's element type, such as float32."""
    operator = context.operator
    # The data is input 0, unless an operator with weights has it elsewhere. That input and the
    # first output must both have the type.
    layout = traits(context.operator.name).weights
    source = layout.source if layout else 0
    first_types = [
        x.element_type for x in (*operator.inputs[source : source + 1], *operator.outputs[:1])
    ]
    return next(
        (table for dtype, table in LOWERINGS_BY_TYPE.items() if first_types == [dtype, dtype]), {}
    )


def _delegated_operator_step(context: Context, reason: str) -> Step:
    """Return a placeholder step for an operator that another compiler is to compute."""
    operator = context.operator
    # FOREIGN is an operator that the model's reader has already marked so.
    if operator.name == "FOREIGN":
        context.add(DelegatedLayer(operator.origin.index, **operator.options), operator.inputs)
    else:
        read = [x for x in operator.inputs if x is not ABSENT and x.data is None]
        layer = DelegatedLayer(
            index=operator.origin.index,
            reason=reason,
            reads=context.tensor_ids(read),
            writes=context.tensor_ids(operator.outputs),
        )
        context.add(layer, read)
    return context.steps[-1]


def _copy_constant_outputs(outputs: tuple[int, ...], values: dict[int, Value]) -> list[Step]:
    """Return steps that copy constant outputs into the arena."""
    steps = []
    for number in dict.fromkeys(outputs):
        value = values[number]
        if value.data is not None:
            fresh = max(values) + 1
            values[fresh], values[number] = value, replace(value, data=None)
            steps.append(Step(ReshapeLayer(value.nbytes), (fresh,), (number,), "constant output"))
    return steps


def _fold_constant_steps(context: Context) -> list[Step]:
    """Compute the steps that read only constants, and return the other steps.

    The tensors that they write become constants.
    """
    remaining_steps: list[Step] = []
    tensors = context.numbering.tensors
    operator_tensors = {*context.operator.inputs, *context.operator.outputs}
    for step in context.steps:
        constant_inputs = [
            x.data
            for n in step.inputs
            if (x := tensors[n]) in operator_tensors and x.data is not None
        ]
        foldable = len(constant_inputs) == len(step.inputs) and all(
            tensors[n] in operator_tensors for n in step.outputs
        )
        result = evaluate(step.layer, constant_inputs) if foldable else None
        if result is None:
            remaining_steps.append(step)
            continue
        (target,) = (tensors[n] for n in step.outputs)
        target.data = result.view(target.dtype).reshape(target.shape)  # int8 may stand for uint8
    return remaining_steps


def _build_program_values(
    boundary: set[int], steps: list[Step], numbering: TensorNumbering, variables: Variables
) -> dict[int, Value]:
    """Return a value for each tensor of the `steps` and of `boundary`, the inputs and outputs."""
    values: dict[int, Value] = {}
    reasons: list[str] = []
    for number in sorted(boundary.union(*(step.inputs + step.outputs for step in steps))):
        x = numbering.tensors[number]
        name = f"tensor {x.name!a}"
        if x.variable and number in boundary:  # the arena keeps variables in another part
            reasons.append(f"{name} is a variable and an input or output of the model")
        elif x.element_type is None:
            reasons.append(f"{name} has the unsupported type {x.type_name.lower()}")
        elif x in variables.initial:
            initial = variables.initial[x]
            values[number] = Value(x.name, x.shape, x.element_type, None, initial, source=x.source)
        elif 0 in x.shape:
            reasons.append(f"{name} of shape {x.shape} is empty")
        else:
            values[number] = Value(x.name, x.shape, x.element_type, x.data, source=x.source)
    if reasons:
        raise UnsupportedModel(*reasons)
    return values
