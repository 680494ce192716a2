"""Finds the parts of a float graph that have no integer form, and so stay in float.

These are the operators around an FFT, and the model's *end*: whatever has no integer form after the
last layer with weights, and all that follows it. A detector that chooses its own boxes has one.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import FLOAT, Graph, Operator, Tensor
from tinymlaas.models.graph.loops import LOOP
from tinymlaas.models.graph.operators import WEIGHTED, traits
from tinymlaas.models.graph.spectra import find_spectrum_operators
from tinymlaas.models.graph.substitutes import IN_FLOATS
from tinymlaas.models.tflite.detections import DETECTION

_SPECTRUM_REASON = "it is part of a spectrum, whose FFT has no integer form"


def find_float_parts(graph: Graph, activations: Activations) -> dict[Operator, str]:
    """Return the operators that stay in float whatever the samples show, each with the reason."""
    spectra = dict.fromkeys(find_spectrum_operators(graph), _SPECTRUM_REASON)
    return find_float_end(graph, activations) | spectra


def find_float_end(graph: Graph, activations: Activations) -> dict[Operator, str]:
    """Return the operators of the model's end, each with the reason; empty if it has none."""
    layers = [operator for operator in graph.operators if _is_layer(operator)]
    if not layers:  # nothing would gain from integers
        return {}
    body = {
        *graph.subgraph([x for layer in layers for x in layer.outputs]).operators,
        *find_spectrum_operators(graph),
    }
    rest = [operator for operator in graph.operators if operator not in body]
    causes = [
        operator
        for operator in rest
        if _explain_float_only(operator, activations) and _can_be_written(operator)
    ]
    if not causes:
        return {}
    end = _with_followers(graph, causes)
    # A detector joins its boxes and scores before it selects. What decodes them costs little.
    joined = [x for join in _find_joins_before(rest, end) for x in join.outputs]
    decoding = [operator for operator in graph.subgraph(joined).operators if operator not in body]
    end = _with_followers(graph, {*end, *decoding})
    cause = causes[0].origin.label or causes[0].name
    return dict.fromkeys(end, f"it is part of the model's end, whose {cause} has no integer form")


def reject_float_only_operators(operators: Sequence[Operator], activations: Activations) -> None:
    """Raise `UnsupportedModel` with one reason for each type of operator without integer form."""
    reasons: dict[str, str] = {}
    for operator in operators:
        if reason := _explain_float_only(operator, activations):
            reasons.setdefault(operator.name, f"{operator.origin}, cannot be quantised: {reason}")
    if reasons:
        raise UnsupportedModel(*reasons.values())


def _explain_float_only(operator: Operator, activations: Activations) -> str | None:
    """Return why `operator` cannot be quantised; None if it can."""
    name = operator.name
    float_types = {x.dtype for x in (*operator.inputs, *operator.outputs) if x.dtype.kind == "f"}
    if not float_types:
        return None
    has_constant_operands = all(x.data is not None for x in operator.inputs[1:])
    # An element-wise function (`Traits.function`) can stay in float between a DEQUANTIZE and a
    # QUANTIZE, so it suits every activation type.
    in_floats = traits(name).function or (name in IN_FLOATS and has_constant_operands)
    types = tuple(DType) if in_floats else traits(name).types
    if not types or float_types != {FLOAT}:
        return f"{name} has no integer form"
    if activations is Activations.INT16X8 and types == (DType.INT8,):
        return f"{name} has no int16 form; use --activations int8"
    if name in WEIGHTED and any(x.data is None for x in operator.inputs[WEIGHTED[name].bias :]):
        return "its bias is not a constant"
    return None


def _is_layer(operator: Operator) -> bool:
    """Return whether `operator` has weights, or is a loop or a part of an unrolled one."""
    return operator.name in WEIGHTED or operator.name == LOOP or operator.origin.turn is not None


def _can_be_written(operator: Operator) -> bool:
    """Return whether the graph holds all options of `operator`, which is so unless it is custom."""
    return operator.name == DETECTION or not operator.name.startswith(("CUSTOM.", "BUILTIN_"))


def _with_followers(graph: Graph, operators: Collection[Operator]) -> set[Operator]:
    """Return `operators`, and all operators of `graph` that depend on their results."""
    members = set(operators)
    results: set[Tensor] = set()
    for operator in graph.operators:
        if operator in members or not results.isdisjoint(operator.inputs):
            members.add(operator)
            results.update(operator.outputs)
    return members


def _find_joins_before(operators: Sequence[Operator], end: set[Operator]) -> list[Operator]:
    """Return the concatenations among `operators` whose values reach the `end` unchanged.

    As integers their inputs would share one scale, in which pixels leave no steps for scores.
    """
    joins = []
    passed_on = {x for operator in end for x in operator.inputs}
    for operator in reversed(operators):
        computes_indices = all(x.dtype != FLOAT for x in operator.outputs)
        only_selects = traits(operator.name).shares_scale or computes_indices
        if only_selects and not passed_on.isdisjoint(operator.outputs):
            passed_on.update(operator.inputs)
            if operator.name == "CONCATENATION" and not computes_indices:
                joins.append(operator)
    return joins
