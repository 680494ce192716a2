"""Splits a TFLite model at the tensors that its module exposes, and derives their tolerances.

A quantised inner tensor of the module is *fed* into the reference in place of its own result. The
part of the model between such tensors is a *stretch*. A result that the module does not expose is
*hidden*, and later layers inherit its imprecision. A larger `Precision` is a looser one.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import cache

import numpy as np

from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import Tap
from tinymlaas.models.arrays import Array
from tinymlaas.models.reference import Reference
from tinymlaas.models.tflite.model import TfliteGraph, TfliteOperator, TfliteTensor, read_tflite
from tinymlaas.models.tolerance import QUANTIZED_STEPS
from tinymlaas.module.verify.layer_differences import to_module_layout, to_reference_layout
from tinymlaas.module.verify.reference.mixed_models import MixedReference, only_moves_data
from tinymlaas.module.verify.reference.noisy_models import draw_factors
from tinymlaas.module.verify.reference.stepwise.rules import (
    NEGLIGIBLE_STEPS,
    Expected,
    Precision,
    Quantiser,
    Samples,
    ToleranceRule,
)
from tinymlaas.module.verify.reference.streams import StreamReference, find_state_limit

Promises = Collection[tuple[str, str]]
"""The type and name of each operator for which a compiler promises TFLM's bits."""

_SELECTING_OPERATORS = (
    "GATHER",
    "GATHER_ND",
    "REDUCE_MAX",
    "REDUCE_MIN",
    "SELECT",
    "SELECT_V2",
    "TOPK_V2",
)
# By how many steps an integer layer may differ if the compiler does not promise TFLM's bits.
_UNPROMISED_STEPS = {
    "INT8": QUANTIZED_STEPS,
    "UINT8": QUANTIZED_STEPS,
    "INT16": QUANTIZED_STEPS << 8,
}


class TfliteStretches:
    """Computes the expected tensors of a quantised or mixed TFLite model, and their tolerances.

    Integer layers use TFLM's arithmetic, and float layers LiteRT. The run continues from each of
    the module's quantised tensors, so errors do not accumulate.
    """

    def __init__(
        self, data: bytes, summary: ModelSummary, inner_tensors: Sequence[Tap], promises: Promises
    ) -> None:
        """Load a static model, to check a module's outputs and `inner_tensors`."""
        self._graphs = read_tflite(data).graphs
        self._graph = self._graphs[0]
        self._summary = summary
        self._promises = promises
        self._interpreter = MixedReference(data, self._intercept)
        self._noise: int | None = None  # the number of the current run's pattern of noise
        self._draw_factors = cache(draw_factors)
        self._shown: Sequence[Array] = ()  # the module's outputs and inner tensors for this sample
        self._computed: dict[int, Array] = {}  # the reference's own results, by tensor index

        graph = self._graph
        # By the index of a QUANTIZE's result: the index of its float input, and its parameters.
        self._quantisers = {
            operator.outputs[0]: (
                operator.inputs[0],
                _read_quantiser(graph.tensors[operator.outputs[0]]),
            )
            for operator in graph.operators
            if operator.name == "QUANTIZE" and graph.tensors[operator.inputs[0]].type == "FLOAT32"
        }
        # The float tensors that are quantised, each with its quantiser. A stretch ends there.
        float_ends = dict(self._quantisers.values())
        exposed = summary.stream.shown if summary.stream else range(len(graph.outputs))
        # The tensor index of each output and inner tensor that is compared, by its position.
        self._indices = dict(enumerate(graph.outputs[number] for number in exposed))
        self._inner_tensors = dict(enumerate(inner_tensors, len(self._indices)))
        # A position is an index into the module's outputs followed by its inner tensors. These are
        # the positions of the inner tensors that the reference continues from, by their tensor
        # index.
        self._fed: dict[int, int] = {}
        for position, inner_tensor in self._inner_tensors.items():
            index = graph.operators[inner_tensor.layer].outputs[inner_tensor.output]
            if _is_quantised(graph.tensors[index]):
                self._fed[index] = position
            if index in self._fed or index in float_ends:
                self._indices[position] = index

        self._hidden: set[int] = set()  # quantisers' hidden results, in which ties are looked for
        # The state carries its imprecision into the next call, so repeat until it gets no worse.
        rules, state = self._derive_rules(Precision.EXACT)
        before = Precision.EXACT
        while state > before:
            before = state
            rules, state = self._derive_rules(before)
        self.ties_persist = state >= Precision.UNLESS_TIED
        for index in float_ends.keys() & rules.keys():
            rules[index] = ToleranceRule(
                rules[index].precision, NEGLIGIBLE_STEPS * float_ends[index].scale
            )
        self.rules = {
            position: rules.get(index, ToleranceRule(state))
            for position, index in self._indices.items()
        }

    def _derive_rules(self, state: Precision) -> tuple[dict[int, ToleranceRule], Precision]:
        """Return each tensor's tolerance rule, and the precision of the state after one call.

        `state` is the state's precision before that call.
        """
        graph = self._graph
        pairs = self._summary.stream.state if self._summary.stream else ()
        # This is each tensor's precision as later layers read it. A fed tensor is exact again.
        as_read = {graph.inputs[state_input]: state for state_input, _ in pairs}
        rules: dict[int, ToleranceRule] = {}
        state_precisions = [state]
        for layer, operator in enumerate(graph.operators):
            input_precisions = [as_read.get(index, Precision.EXACT) for index in operator.inputs]
            before = max(input_precisions, default=Precision.EXACT)
            if operator.name == "READ_VARIABLE":
                before = state
            if operator.name == "ASSIGN_VARIABLE" or _keeps_state(operator, graph):
                state_precisions.append(before)
            rule, if_hidden = self._rate_layer(layer, before)
            for index in operator.outputs:
                rules[index] = rule
                as_read[index] = Precision.EXACT if index in self._fed else if_hidden
                if index in self._quantisers and as_read[index] is Precision.UNLESS_TIED:
                    self._hidden.add(index)
        state_precisions += [as_read.get(graph.outputs[computed], state) for _, computed in pairs]
        return rules, max(state_precisions)

    def _rate_layer(self, layer: int, before: Precision) -> tuple[ToleranceRule, Precision]:
        """Return the tolerance for a layer's outputs, and the precision that later layers inherit.

        They inherit it only if the module does not expose these outputs. `before` is the worst
        precision among the layer's inputs.
        """
        graph = self._graph
        operator = graph.operators[layer]
        # A delegated layer is one that our interpreter leaves to LiteRT.
        exact = layer not in self._interpreter.delegated and self._is_promised(operator, graph)
        close = max(before, Precision.CLOSE)
        loose = ToleranceRule(Precision.LOOSE), Precision.LOOSE
        quantises = not self._quantisers.keys().isdisjoint(operator.outputs)
        if before > Precision.EXACT and (quantises or self._calls(operator, "FLOAT32")):
            exact = False
        if exact or _keeps_values(operator, graph):
            return ToleranceRule(before), before
        if quantises:
            _, quantiser = self._quantisers[operator.outputs[0]]
            # A compiler that promises nothing may not round here at all.
            if_hidden = Precision.UNLESS_TIED if self._promises else Precision.LOOSE
            return ToleranceRule(close, quantiser.max_error_steps), max(before, if_hidden)
        reads_integers = self._calls(operator, *_UNPROMISED_STEPS) or any(
            _is_quantised(graph.tensors[index]) for index in operator.inputs if index >= 0
        )
        if operator.name == "DEQUANTIZE" or not reads_integers:
            return ToleranceRule(close), close
        if operator.subgraphs or _keeps_state(operator, graph):  # it rounds many times
            return loose
        if _is_quantised(result := graph.tensors[operator.outputs[0]]):
            return ToleranceRule(before, _UNPROMISED_STEPS[result.type]), Precision.LOOSE
        # What remains decides on integers, or is a dynamic-range layer, which rounds its input.
        rounds_floats = result.type == "FLOAT32" and before > Precision.EXACT
        return loose if rounds_floats or not self._promises else (ToleranceRule(close), close)

    def _calls(self, operator: TfliteOperator, *types: str) -> bool:
        """Return whether an `operator` like WHILE calls a subgraph that uses any of `types`."""
        called = (self._graphs[number] for number in operator.subgraphs)
        return any(tensor.type in types for graph in called for tensor in graph.tensors)

    def _is_promised(self, operator: TfliteOperator, graph: TfliteGraph) -> bool:
        """Return whether the compiler promises TFLM's bits for `operator`, or for all it calls."""
        if operator.subgraphs:
            return all(
                self._is_promised(body_operator, body) or _keeps_values(body_operator, body)
                for body in (self._graphs[number] for number in operator.subgraphs)
                for body_operator in body.operators
                if any(_is_quantised(body.tensors[index]) for index in body_operator.outputs)
            )
        inputs = (graph.tensors[index] for index in operator.inputs if index >= 0)
        dtype = next((tensor.type.lower() for tensor in inputs if tensor.data_bytes is None), "")
        return (dtype, operator.name) in self._promises

    def run(
        self, inputs: Samples, module_tensors: Samples, noise: int | None = None
    ) -> list[Expected]:
        """Return the expected tensors for consecutive `inputs`, given the `module_tensors`.

        The run starts from the initial state. `noise` selects a pattern of rounding noise to add.
        """
        reference: Reference = self._interpreter
        if (stream := self._summary.stream) is not None:
            variables = self._summary.unstreamed().stateful
            limit = find_state_limit(self._summary)
            reference = StreamReference(reference, stream, variables=variables, limit=limit)
        reference.reset()
        self._noise = noise
        expectations = []
        for sample, tensors in zip(inputs, module_tensors, strict=True):
            self._shown = tensors
            # A tensor's index seeds its noise, so the inputs get seeds beyond all indices.
            seeds = enumerate(sample, len(self._graph.tensors))
            reference.run([self._add_noise(seed, values) for seed, values in seeds])
            expectations.append(self._collect_tensors())
        return expectations

    def _intercept(self, index: int, values: Array) -> Array:
        """Record a tensor that the reference has computed; return what later layers are to read."""
        self._computed[index] = values
        if (position := self._fed.get(index)) is not None:
            return to_reference_layout(self._inner_tensors[position], self._shown[position], values)
        return self._add_noise(index, values)

    def _add_noise(self, seed: int, values: Array) -> Array:
        if self._noise is None or values.dtype != np.float32:
            return values
        return np.asarray(values * self._draw_factors(values.shape, self._noise, seed))

    def _collect_tensors(self) -> Expected:
        """Return the expected values of the compared tensors, after one sample has run."""
        expected = Expected({}, {}, {index: self._read_unrounded(index) for index in self._hidden})
        for position, index in self._indices.items():
            if (values := self._computed.get(index)) is None:  # an input or a constant
                (values,) = self._interpreter.read_tensors([index])
            inner_tensor = self._inner_tensors.get(position)
            expected.values[position] = np.array(
                to_module_layout(inner_tensor, values) if inner_tensor else values
            )
            if index in self._quantisers and self.rules[position].allowed:
                steps = self._read_unrounded(index)
                expected.unrounded[position] = (
                    to_module_layout(inner_tensor, steps, values) if inner_tensor else steps
                )
        return expected

    def _read_unrounded(self, index: int) -> Array:
        source, quantiser = self._quantisers[index]
        return quantiser.to_steps(self._interpreter.read_tensors([source])[0])


def _is_quantised(tensor: TfliteTensor) -> bool:
    return tensor.type in _UNPROMISED_STEPS and bool(tensor.quantization.scales)


def _read_quantiser(tensor: TfliteTensor) -> Quantiser:
    zero_point = next(iter(tensor.quantization.zero_points), 0)
    return Quantiser(tensor.quantization.scales[0], zero_point, tensor.type.lower())


def _keeps_state(operator: TfliteOperator, graph: TfliteGraph) -> bool:
    return any(index >= 0 and graph.tensors[index].variable for index in operator.inputs)


def _keeps_values(operator: TfliteOperator, graph: TfliteGraph) -> bool:
    """Return whether an operator only moves or selects values, and rescales none."""
    tensors = (graph.tensors[n] for n in (*operator.inputs, *operator.outputs) if n >= 0)
    scales = {tensor.quantization for tensor in tensors if _is_quantised(tensor)}
    return len(scales) <= 1 and (
        only_moves_data(operator.name) or operator.name in _SELECTING_OPERATORS
    )
