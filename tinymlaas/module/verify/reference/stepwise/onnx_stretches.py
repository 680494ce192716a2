"""Splits a quantised ONNX model at the tensors that its module exposes, and derives tolerances.

ONNX defines its quantised layers in floats, so there are no exact bits for an integer kernel.

A quantised inner tensor of the module is *fed* into the reference in place of its own result. The
part of the model between such tensors is a *stretch*. A tensor is *loose* if it depends on a
rounding whose result the module does not expose.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import Tap
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.graph import names_read_by, runtime_inputs
from tinymlaas.models.onnx.quantised import ROUNDING, STATIC_ROUNDING
from tinymlaas.models.reference import OnnxReference, Reference, TensorId
from tinymlaas.module.verify.layer_differences import to_module_layout, to_reference_layout
from tinymlaas.module.verify.reference.noisy_models import add_onnx_noise
from tinymlaas.module.verify.reference.stepwise.rules import (
    NEGLIGIBLE_STEPS,
    Expected,
    Precision,
    Quantiser,
    Samples,
    ToleranceRule,
)
from tinymlaas.module.verify.reference.streams import StreamReference

_ONE_STEP = 1.5  # one step from the rounded value is up to 1.5 from the unrounded one
# Operators that sum products, that only move or select values, and that onnxruntime approximates.
_PRODUCTS = ("Conv", "Gemm", "MatMul")
_SELECTING_OPERATORS = (
    "Flatten",
    "MaxPool",
    "Relu",
    "Reshape",
    "Slice",
    "Squeeze",
    "Transpose",
    "Unsqueeze",
)
_APPROXIMATED_OPERATORS = ("Erf", "GRU", "LSTM", "Sigmoid", "Tanh")
_APPROXIMATION_ERROR = 1e-6  # of those functions in onnxruntime, also for results near 0


class OnnxStretches:
    """Computes the expected tensors of a quantised ONNX model, and their tolerances.

    onnxruntime continues from each of the module's quantised tensors, so errors do not accumulate.
    """

    # Whether the state carries on the effect of a value that lay halfway between two steps. No
    # rule that is derived here depends on such ties.
    ties_persist = False

    def __init__(
        self,
        data: bytes,
        summary: ModelSummary,
        inner_tensors: Sequence[Tap],
        sample: Sequence[Array],
    ) -> None:
        """Load a static model, to check a module's outputs and `inner_tensors`.

        A valid `sample` is run to find the types and shapes of the model's tensors.
        """
        import onnx

        model = onnx.load_from_string(data)
        graph = model.graph
        self._stream = summary.stream
        self._output_count = len(graph.output)
        self._writers = {name: node for node in graph.node for name in node.output}
        self._constants = {initializer.name: initializer for initializer in graph.initializer}
        self._inner_tensors = dict(enumerate(inner_tensors, len(summary.outputs)))
        # A position is an index into the module's outputs followed by its inner tensors. These are
        # the positions of the inner tensors that the reference continues from, by the index of
        # their node. An inner tensor with `channels` holds only some of the channels, and is not
        # fed.
        self._fed = {
            inner_tensor.layer: position
            for position, inner_tensor in self._inner_tensors.items()
            # These operators quantise with a given scale, which they do not compute from the data.
            if graph.node[inner_tensor.layer].op_type in STATIC_ROUNDING
            and not inner_tensor.channels
        }
        uncut = _CutModel(data, self._output_count, [(layer, 0) for layer in self._fed])
        self._with_state(uncut).run(sample)
        self._example_tensors = dict(zip(self._fed.values(), uncut.tensors, strict=True))
        self._names: dict[int, str] = {}  # of the compared inner tensors in the cut model
        # By a fed tensor's position: the name of the float tensor that is quantised, and how.
        self._quantisers: dict[int, tuple[str, Quantiser]] = {}
        self.rules: dict[int, ToleranceRule] = {}
        self._cut_graph(graph)
        self._derive_rules(graph)
        sources = [name for name, _ in self._quantisers.values()]
        # The names of the tensors that become extra outputs of the graph, in that order.
        self._kept = [*dict.fromkeys([*self._names.values(), *sources])]
        for number, name in enumerate(self._kept):
            output_name = f"tinymlaas_kept_{number}"
            graph.node.append(onnx.helper.make_node("Identity", [name], [output_name]))
            graph.output.append(onnx.helper.make_empty_tensor_value_info(output_name))
        self._data = bytes(model.SerializeToString())

    def _cut_graph(self, graph: Any) -> None:
        """Edit `graph` so that later nodes read the compiled module's intermediate tensors.

        Each such tensor becomes a graph input. The node that computed it writes to a new name, so
        that the two values can be compared.
        """
        from onnx import helper

        for layer, position in self._fed.items():
            node = graph.node[layer]
            like = self._example_tensors[position]
            kind = helper.np_dtype_to_tensor_dtype(like.dtype)
            graph.input.append(helper.make_tensor_value_info(node.output[0], kind, like.shape))
            node.output[0] = f"tinymlaas_stepwise_{layer}"
            self._names[position] = node.output[0]

    def _derive_rules(self, graph: Any) -> None:
        """Fill `rules` with a tolerance for each output, fed tensor and quantiser's float input.

        A tolerance is a real number for a float tensor, and a count of steps for a quantised one.
        """
        inputs = [value.name for value in runtime_inputs(graph)]
        outputs = [value.name for value in graph.output]
        loose = _tensors_after_hidden_rounding(graph, set(self._fed), set())
        state_pairs = self._stream.state if self._stream else ()
        # Each pair is an input and the output that feeds it. A loose state makes its inputs loose.
        if any(outputs[computed] in loose for _, computed in state_pairs):
            states = {inputs[state_input] for state_input, _ in state_pairs}
            loose = _tensors_after_hidden_rounding(graph, set(self._fed), states)

        def make_rule(name: str, allowed: float) -> ToleranceRule:
            return ToleranceRule(Precision.LOOSE if name in loose else Precision.CLOSE, allowed)

        approximates = any(node.op_type in _APPROXIMATED_OPERATORS for node in graph.node)
        approximation_error = _APPROXIMATION_ERROR if approximates else 0.0
        # The outputs. A streaming module shows only those that are not its state.
        exposed = self._stream.shown if self._stream else range(len(outputs))
        for position, number in enumerate(exposed):
            self.rules[position] = make_rule(outputs[number], approximation_error)
        float_positions = {
            # The position of each inner tensor of floats, by its name.
            graph.node[inner_tensor.layer].output[inner_tensor.output]: position
            for position, inner_tensor in self._inner_tensors.items()
            if inner_tensor.tensor.spec.dtype is DType.FLOAT32
        }
        for layer, position in self._fed.items():
            node = graph.node[layer]
            source = node.input[0]
            allowed = 1.0  # in quantisation steps, here and below
            if quantiser := self._read_quantiser(node, self._example_tensors[position]):
                self._quantisers[position] = source, quantiser
                allowed = quantiser.max_error_steps + approximation_error / quantiser.scale
                if source in float_positions:
                    self._names[float_positions[source]] = source
                    error = approximation_error + NEGLIGIBLE_STEPS * quantiser.scale
                    self.rules[float_positions[source]] = make_rule(source, error)
                elif source not in inputs and not self._only_selects(source, quantiser):
                    # An integer kernel rounds the bias and the scaled sum before its last shift.
                    allowed += 2 * self._find_sum_scale(source) / quantiser.scale
                    allowed = min(allowed, _ONE_STEP)
            self.rules[position] = make_rule(node.output[0], allowed)

    def _read_constant(self, name: str) -> Array | None:
        from onnx.numpy_helper import to_array

        return to_array(self._constants[name]) if name in self._constants else None

    def _read_quantiser(self, node: Any, result: Array) -> Quantiser | None:
        """Return the parameters of a QuantizeLinear with one constant scale; else None."""
        if node.op_type != "QuantizeLinear":
            return None
        scale = self._read_constant(node.input[1])
        zero = self._read_constant(node.input[2]) if any(node.input[2:]) else np.zeros(())
        if scale is None or zero is None or scale.size != 1 or scale.dtype != np.float32:
            return None
        quantiser = Quantiser(scale.item(), int(zero.item()), result.dtype.name)
        return quantiser if quantiser.scale > 0 else None

    def _only_selects(self, name: str, quantiser: Quantiser) -> bool:
        """Return whether tensor `name` comes from a DequantizeLinear with `quantiser`'s scale.

        Nodes in between may only move or select values, so quantising them again needs no rounding.
        """
        node = self._writers.get(name)
        while node is not None and node.op_type in _SELECTING_OPERATORS:
            node = self._writers.get(node.input[0])
        if node is None or node.op_type != "DequantizeLinear":
            return False
        scales = self._read_constant(node.input[1])
        return scales is not None and bool((scales == quantiser.scale).all())

    def _find_sum_scale(self, name: str) -> float:
        """Return the largest accumulator scale of the quantised product that computes `name`.

        That is the input's scale times the weights' scale. It is infinity for any other tensor.
        """
        node = self._writers.get(name)
        if node is not None and node.op_type in ("Clip", "Relu"):
            node = self._writers.get(node.input[0])
        if node is None or node.op_type not in _PRODUCTS:
            return np.inf
        sum_scale: float = next(
            (abs(attribute.f) for attribute in node.attribute if attribute.name == "alpha"), 1.0
        )
        for operand in map(self._writers.get, node.input[:2]):
            if operand is None or operand.op_type != "DequantizeLinear":
                return np.inf
            scales = self._read_constant(operand.input[1])
            sum_scale *= np.inf if scales is None else float(np.abs(scales).max())
        return sum_scale

    def _with_state(self, model: Reference) -> Reference:
        return StreamReference(model, self._stream, variables=False) if self._stream else model

    def run(
        self, inputs: Samples, module_tensors: Samples, noise: int | None = None
    ) -> list[Expected]:
        """Return the expected tensors for consecutive `inputs`, given the `module_tensors`.

        The run starts from the initial state. `noise` selects a pattern of rounding noise to add.
        """
        data = self._data if noise is None else add_onnx_noise(self._data, noise)
        model = _CutModel(data, self._output_count)
        reference = self._with_state(model)
        inner_tensors = self._inner_tensors
        expectations = []
        for sample, tensors in zip(inputs, module_tensors, strict=True):
            model.fed = [
                to_reference_layout(inner_tensors[n], tensors[n], x)
                for n, x in self._example_tensors.items()
            ]
            values = dict(enumerate(reference.run(sample)))
            tensor_of = dict(zip(self._kept, model.tensors, strict=True))
            values |= {
                n: to_module_layout(inner_tensors[n], tensor_of[name])
                for n, name in self._names.items()
            }
            unrounded = {
                n: to_module_layout(
                    inner_tensors[n], quantiser.to_steps(tensor_of[name]), self._example_tensors[n]
                )
                for n, (name, quantiser) in self._quantisers.items()
            }
            expectations.append(Expected(values, unrounded))
        return expectations


class _CutModel(OnnxReference):
    """Runs an ONNX model in which intermediate tensors were made extra inputs and outputs.

    Before `run`, set `fed` to the values of the extra inputs. Afterwards, `tensors` holds the extra
    outputs. So `run` itself takes and returns only what the original model does.
    """

    def __init__(self, data: bytes, output_count: int, keep: Sequence[TensorId] = ()) -> None:
        super().__init__(data, keep)
        self._output_count = output_count
        self.fed: list[Array] = []
        self.tensors: list[Array] = []

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run one inference, and return the model's own outputs."""
        results = super().run([*inputs, *self.fed])
        self.tensors = results[self._output_count :]
        return results[: self._output_count]


def _tensors_after_hidden_rounding(
    graph: Any, checked_nodes: set[int], inputs: set[str]
) -> set[str]:
    """Return the names of the tensors that an unchecked rounding may have changed.

    They are `inputs`, the results of quantising nodes whose index is not in `checked_nodes`, and
    all that is computed from these.
    """
    computed = {value.name for value in runtime_inputs(graph)}
    loose = set(inputs)
    for index, node in enumerate(graph.node):
        names = set(names_read_by(node))
        if names & computed:
            computed.update(filter(None, node.output))
            # `ROUNDING` has all quantising operators, also DynamicQuantizeLinear.
            if names & loose or (node.op_type in ROUNDING and index not in checked_nodes):
                loose.update(filter(None, node.output))
    return loose
