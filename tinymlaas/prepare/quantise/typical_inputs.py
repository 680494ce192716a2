"""Infers typical inputs of a float model by running it, with each of its inputs varied alone.

A trained model has values of about -1 to 1 before its first activation functions. What each input
adds to those is one column of a Jacobian matrix, which is measured by finite differences. So the
model's beginning counts as one dense layer, whatever its operators are, and `input_units` applies.
An input is here one index along an axis of an input tensor, such as a channel of a window.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from math import prod

import numpy as np

from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Tensor, from_tflite
from tinymlaas.models.graph.expand_recurrent import fused_lstm_to_loop
from tinymlaas.models.graph.float_run import open_graph
from tinymlaas.models.graph.loops import LOOP, unroll_loops
from tinymlaas.models.graph.operators import CLAMPS, FUSED, OPERATORS
from tinymlaas.models.graph.while_loops import whiles_to_loops
from tinymlaas.models.layer_biases import BiasedLayer
from tinymlaas.prepare.quantise.input_units import (
    infer_deviations,
    infer_offsets,
    rms,
    weights_reveal_input_units,
)

_ACTIVATIONS = {
    *CLAMPS,
    *("ELU", "GELU", "HARD_SWISH", "LEAKY_RELU", "LOGISTIC", "LOG_SOFTMAX", "PRELU", "SOFTMAX"),
    "TANH",
}
# The most tensors before activations, and the most of their values, whose response is observed.
_MAX_TENSORS = 16
_MAX_VALUES = 1024
_MAX_AXIS_LENGTH = 2048  # each index costs a run
_STEP = 2.0**20  # so large that a bias does not round the difference away
# If doubled noise multiplies the response by less or more, the model's beginning is not linear.
_LINEAR_GAINS = (1.5, 3.0)

_Respond = Callable[[Sequence[Array]], Array]


@dataclass(frozen=True)
class InputRange:
    """Where the values of an input tensor lie. The arrays broadcast to its shape.

    Attributes:
        mean: The likeliest means.
        possible_mean: Other means that suit the model too.
        deviation: The standard deviations.
    """

    mean: Array
    possible_mean: Array
    deviation: Array


@dataclass(frozen=True)
class _AxisEffects:
    """The `columns` of the Jacobian for one axis of a tensor; `shape` is 1 on the other axes."""

    shape: tuple[int, ...]
    columns: Array

    @property
    def spread(self) -> float:
        """How many times stronger the strongest input is than the weakest that has an effect."""
        sizes = np.linalg.norm(self.columns, axis=0)
        return float(sizes.max() / sizes[sizes > 0].min()) if sizes.any() else 0.0


def infer_input_ranges(data: bytes, format: ModelFormat) -> dict[int, InputRange]:
    """Return ranges by the number of the input tensor; none unless they have units or offsets."""
    try:
        beginning, is_activated = _cut_before_activations(_read_graph(data, format))
        if not beginning.outputs:
            return {}
        size = sum(prod(tensor.shape) for tensor in beginning.outputs)
        watched = np.random.RandomState(0).permutation(size)[:_MAX_VALUES]
        with open_graph(beginning) as run, np.errstate(all="ignore"):

            def respond(sample: Sequence[Array]) -> Array:
                values = np.concatenate([output.ravel() for output in run(sample)])
                return np.asarray(values[watched], np.float64)

            return _infer_ranges(beginning.inputs, respond, is_activated)
    except (Rejection, LookupError):  # not every operator can be written again
        return {}


def _read_graph(data: bytes, format: ModelFormat) -> Graph:
    """Read a model, with each loop replaced by its first iteration."""
    if format is ModelFormat.ONNX:
        from tinymlaas.models.graph.from_onnx.reading import translate

        graph = translate(data)
    else:
        graph = whiles_to_loops(from_tflite.read(data)).apply_rule(fused_lstm_to_loop)
    operators = [
        replace(operator, options=operator.options | {"turns": 1})
        if operator.name == LOOP
        else operator
        for operator in graph.operators
    ]
    return unroll_loops(Graph.of(graph.inputs, operators, graph.outputs))


def _cut_before_activations(graph: Graph) -> tuple[Graph, bool]:
    """Return a graph whose outputs enter the first activations, and whether all of them do.

    An output that an input reaches without passing an activation stays one.
    """
    cut = Graph(graph.inputs)
    # The float tensors that an input reaches without passing an activation.
    reached = {tensor for tensor in graph.inputs if tensor.dtype == FLOAT}
    ends = list[Tensor]()
    for operator in graph.operators:
        cut.append(operator)
        if reached.isdisjoint(operator.inputs):
            continue
        if operator.name in _ACTIVATIONS:
            ends.append(operator.inputs[0])
        elif operator.option(FUSED) and operator.name in OPERATORS:
            # The value before a fused activation needs a copy of the operator without it.
            unfused = operator.options | {FUSED: 0}
            ends.append(replace(operator.outputs[0]))
            cut.append(replace(operator, outputs=ends[-1:], options=unfused))
        else:
            reached.update(tensor for tensor in operator.outputs if tensor.dtype == FLOAT)
    outputs = [tensor for tensor in graph.outputs if tensor in reached]
    floats = [tensor for tensor in dict.fromkeys(ends + outputs) if tensor.dtype == FLOAT]
    return cut.subgraph(floats[:_MAX_TENSORS]), not outputs


def _infer_ranges(
    inputs: Sequence[Tensor], respond: _Respond, is_activated: bool
) -> dict[int, InputRange]:
    """Infer the ranges of `inputs` from `respond`, which runs the model's beginning on a sample.

    `is_activated` says that all its results enter activation functions.
    """
    zeros = [np.zeros(tensor.shape, tensor.dtype) for tensor in inputs]

    def respond_to(values: dict[int, Array]) -> Array:
        """Return the response to `values`, by the number of the tensor; other inputs are zero."""
        return respond([(x + values.get(n, 0)).astype(x.dtype) for n, x in enumerate(zeros)])

    at_zero = respond_to({})

    def measure_axis(number: int, shape: tuple[int, ...]) -> _AxisEffects:
        steps = _STEP * np.eye(prod(shape), dtype=np.float32)
        responses = [respond_to({number: step.reshape(shape)}) - at_zero for step in steps]
        return _AxisEffects(shape, np.column_stack(responses) / _STEP)

    # A tensor's channels are taken to lie along the axis on which the effects differ most.
    effects = {
        number: max(
            (measure_axis(number, shape) for shape in _list_axis_shapes(tensor.shape)),
            key=lambda axis: axis.spread,
        )
        for number, tensor in enumerate(inputs)
        if tensor.dtype == FLOAT and prod(tensor.shape) > 0
    }
    effects = {number: axis for number, axis in effects.items() if axis.columns.any()}
    if not effects:
        return {}
    jacobian = np.hstack([axis.columns for axis in effects.values()])
    if not np.isfinite(jacobian).all():
        return {}
    is_responsive = jacobian.any(axis=1)
    layer = BiasedLayer(jacobian[is_responsive], at_zero[is_responsive], is_activated)

    def split(values: Array) -> dict[int, Array]:
        """Cut one number for each column of the Jacobian into an array for each tensor."""
        ends = np.cumsum([prod(axis.shape) for axis in effects.values()])
        parts = zip(effects.items(), np.split(values, ends[:-1]), strict=True)
        return {number: part.reshape(axis.shape) for (number, axis), part in parts}

    means = possible_means = split(np.zeros(jacobian.shape[1]))
    offsets = infer_offsets(layer)
    # The offsets are accepted only if the real model confirms that they halve its response to zero.
    if offsets and 2 * rms(respond_to(split(offsets.likeliest))[is_responsive]) < rms(layer.bias):
        means = split(offsets.likeliest)
        possible_means = split(offsets.possible)
    elif not weights_reveal_input_units(layer.rows):
        return {}
    deviations = split(infer_deviations(layer.rows))
    random = np.random.RandomState(0)
    # Check with noise that the response is linear, and scale the deviations to a response of 1.
    noise = {n: random.standard_normal(inputs[n].shape) * deviations[n] for n in effects}
    at_mean = respond_to(means)
    single, double = (
        rms((respond_to({n: means[n] + gain * noise[n] for n in effects}) - at_mean)[is_responsive])
        for gain in (1, 2)
    )
    if not _LINEAR_GAINS[0] * single < double < _LINEAR_GAINS[1] * single:
        return {}
    return {n: InputRange(means[n], possible_means[n], deviations[n] / single) for n in effects}


def _list_axis_shapes(shape: tuple[int, ...]) -> list[tuple[int, ...]]:
    """Return `shape` with ones on all axes but one, for each axis, beginning with the last."""
    ones = (1,) * len(shape)
    axes = [axis for axis, length in enumerate(shape) if 1 < length <= _MAX_AXIS_LENGTH]
    return [(*ones[:axis], shape[axis], *ones[axis + 1 :]) for axis in axes[::-1]] or [ones]
