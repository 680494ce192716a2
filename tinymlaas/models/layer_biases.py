"""Reads and changes the biases of a float model's dense, recurrent and pointwise layers."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.tflite import weight_matrices as tflite_matrices
from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import read_tflite

_RECURRENT = ("GRU", "LSTM", "RNN", "UNIDIRECTIONAL_SEQUENCE_LSTM")
# Parts of operator names in lower case: "elu" also matches ReLU and GELU.
_ACTIVATIONS = ("elu", "erf", "logistic", "sigmoid", "softmax", "swish", "tanh")
_LSTM_GATES = 4
_LSTM_BIAS_DISTANCE = 11  # among a TFLite LSTM's inputs, from a gate's weights to its bias


@dataclass(frozen=True)
class BiasedLayer:
    """A layer that computes ``rows @ x + bias``.

    `is_activated` says that an activation function follows. A large bias then makes sense only if
    it cancels an offset in x.
    """

    rows: Array
    bias: Array
    is_activated: bool


Shift = Callable[[BiasedLayer], Array | None]
"""Returns what to add to a layer's bias, or None to leave it as it is."""


def list_biased_layers(data: bytes, format: ModelFormat) -> list[BiasedLayer]:
    """Return the dense, recurrent and pointwise layers of a static model, outside its loops."""
    layers: list[BiasedLayer] = []
    shift_biases(data, format, layers.append)
    return layers


def shift_biases(data: bytes, format: ModelFormat, shift: Shift) -> bytes:
    """Return the model with the result of `shift` added to each layer's bias.

    A layer without a bias is shown with zeros, and gets none: the operators stay the same.
    """
    return _shift_onnx(data, shift) if format is ModelFormat.ONNX else _shift_tflite(data, shift)


class _Wiring:
    """Says what follows an operator, in a graph of either format."""

    def __init__(self, operators: list[tuple[str, Any, Any]]) -> None:
        """Take each operator as its type, its inputs and its outputs."""
        self._operators = operators
        self._readers = defaultdict(list)
        for index, (_, reads, _) in enumerate(operators):
            for name in reads:
                self._readers[name].append(index)

    def list_added_operands(self, index: int) -> Iterator[tuple[int, int]]:
        """Yield the operator and position of what is added to operator `index`'s result, if any."""
        _, _, writes = self._operators[index]
        result = writes[0]
        if len(readers := self._readers[result]) == 1:
            kind, reads, _ = self._operators[readers[0]]
            if kind.lower() == "add":
                # The other operand is input 1 if the result is input 0, and otherwise input 0.
                yield readers[0], int(reads[0] == result)

    def is_activated(self, index: int) -> bool:
        """Return whether operator `index` is recurrent, or an activation reads its result."""
        kind, _, writes = self._operators[index]
        reader_types = " ".join(self._operators[n][0].lower() for n in self._readers[writes[0]])
        return kind in _RECURRENT or any(activation in reader_types for activation in _ACTIVATIONS)


def _shift_onnx(data: bytes, shift: Shift) -> bytes:
    """Apply `shift` to the layers of an ONNX file; see `shift_biases`."""
    from onnx import numpy_helper

    from tinymlaas.models.onnx.graph import parse_onnx
    from tinymlaas.models.onnx.node_fields import attributes, input_at
    from tinymlaas.models.onnx.weight_matrices import find_input_axis, find_weights

    model = parse_onnx(data)
    nodes = model.graph.node
    wiring = _Wiring([(layer.op_type, layer.input, layer.output) for layer in nodes])
    indices = {tuple(node.output): index for index, node in enumerate(nodes)}
    stored = {initializer.name: initializer for initializer in model.graph.initializer}
    for node in nodes:
        if node.op_type == "Constant" and [attr.name for attr in node.attribute] == ["value"]:
            stored[node.output[0]] = node.attribute[0].t
    is_changed = False
    for node, position, weights in list(find_weights(model.graph, {}, model.opset_import)):
        axis = find_input_axis(node, weights.shape)
        index = indices.get(tuple(node.output))
        if position != 1 or axis is None or index is None or not weights.size:
            continue
        rows = np.moveaxis(weights, axis, -1).reshape(-1, weights.shape[axis])
        is_recurrent = node.op_type in _RECURRENT
        # The bias is input number `input_index` of node `owner`: the layer, or an Add after it.
        owner = index
        # ONNX's recurrent operators have the inputs X, W, R, B. Gemm and Conv have the bias third.
        input_index = 3 if is_recurrent else 2
        if not input_at(node, input_index) and not is_recurrent:
            owner, input_index = next(wiring.list_added_operands(index), (owner, input_index))
        tensor = stored.get(input_at(nodes[owner], input_index))
        all_biases = numpy_helper.to_array(tensor).copy() if tensor else np.zeros((0, 0))
        # A recurrent layer has the input's biases first, then the state's. `bias` is a view, so
        # changing it changes `all_biases`.
        bias = all_biases[:, : all_biases.shape[1] // 2] if is_recurrent else all_biases
        is_plain = all(attributes(node).get(name, 1) == 1 for name in ("alpha", "beta"))
        if bias.size != len(rows) or not is_plain:
            shift(BiasedLayer(rows, np.zeros(len(rows)), is_activated=False))
            continue
        change = shift(BiasedLayer(rows, bias.flatten(), wiring.is_activated(owner)))
        if change is not None:
            bias += change.reshape(bias.shape)
            name = (
                f"{nodes[owner].input[input_index]}_shifted_{index}"  # others may read the old one
            )
            nodes[owner].input[input_index] = name
            model.graph.initializer.append(numpy_helper.from_array(all_biases, name))
            is_changed = True
    return bytes(model.SerializeToString(deterministic=True)) if is_changed else data


def _shift_tflite(data: bytes, shift: Shift) -> bytes:
    """Apply `shift` to the layers of a TFLite file's main subgraph; see `shift_biases`."""
    # `tree` is the editable form of the file, and `graph` a read-only view of the same operators.
    tree = unpack(data)
    graph = read_tflite(data).graphs[0]
    edited = tree.subgraphs[0]
    wiring = _Wiring([(x.name, x.inputs, x.outputs) for x in graph.operators])
    # The weights, by operator index and then by input position.
    matrices: dict[int, dict[int, Array]] = defaultdict(dict)
    for index, position, weights in tflite_matrices.find_weights(graph, tree):
        # An LSTM's inputs 1 to 4 are the gates' weights on x. Those on the state follow.
        if position <= _LSTM_GATES:
            matrices[index][position] = weights
    is_changed = False
    for index, parts in matrices.items():
        operator = graph.operators[index]
        distance = _LSTM_BIAS_DISTANCE if operator.name in _RECURRENT else 1
        # Where the biases are, as (operator, input position). Without its own, an ADD may follow.
        bias_inputs = [(index, position + distance) for position in parts]
        if max(operator.inputs[2:], default=-1) < 0:
            bias_inputs = list(wiring.list_added_operands(index))
        numbers = [graph.operators[owner].inputs[input_index] for owner, input_index in bias_inputs]
        biases = [tflite_matrices.read_floats(graph, tree, number) for number in numbers]
        rows = np.concatenate([*parts.values()])
        bias = np.concatenate(
            [np.zeros(0), *(gate_bias for gate_bias in biases if gate_bias is not None)]
        )
        if bias.size != len(rows):
            shift(BiasedLayer(rows, np.zeros(len(rows)), is_activated=False))
            continue
        owner = bias_inputs[0][0]
        fused = getattr(edited.operators[owner].builtinOptions, "fusedActivationFunction", 0)
        change = shift(BiasedLayer(rows, bias, bool(fused) or wiring.is_activated(owner)))
        if change is not None:
            inputs = [*map(int, edited.operators[owner].inputs)]
            for (_, input_index), part in zip(
                bias_inputs, np.split(bias + change, len(bias_inputs)), strict=True
            ):
                shape = graph.tensors[inputs[input_index]].shape
                inputs[input_index] = Appender(tree, edited).add_constant(part.reshape(shape))
            edited.operators[owner].inputs = inputs
            is_changed = True
    return pack(tree) if is_changed else data
