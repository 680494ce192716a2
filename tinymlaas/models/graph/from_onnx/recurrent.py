"""Reads ONNX LSTM and GRU nodes with constant weights, as one RECURRENT operator per direction."""

from __future__ import annotations

import numpy as np

from tinymlaas.models.graph import Shape, Tensor, constant, indices
from tinymlaas.models.graph.from_onnx.values import Refusal, Values, identity_order
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

# The positions of these operands among the inputs of an ONNX LSTM or GRU.
_BIAS = 3
_LENGTHS = 4
_STATES = 5
_PEEPHOLES = 7


def recurrent(values: Values, node: Node) -> None:
    """Read LSTM or GRU."""
    attrs = attributes(node)
    state_count = 2 if node.op_type == "LSTM" else 1
    weights = [values.require_constant(name, "weights") for name in node.input[1:3]]
    # The recurrent weights have `size` columns, one for each unit, and as many rows for each gate.
    (directions, rows, size) = weights[1].shape
    (steps, batch, _) = values.shape(node.input[0])
    _check_supported(values, node, directions, steps)
    biases = np.zeros((directions, 2 * rows))
    if input_at(node, _BIAS):
        biases = values.require_constant(node.input[_BIAS], "biases")
    peepholes = np.zeros((directions, 0))
    if input_at(node, _PEEPHOLES):
        peepholes = values.require_constant(node.input[_PEEPHOLES], "peepholes")
        if peepholes.shape != (directions, 3 * size):
            raise Refusal(f"peepholes of shape {peepholes.shape} do not match {size} units")
    is_output_read = list(map(values.is_read, node.output))
    x = values.get_operand(node.input[0], identity_order(3), None)
    state = (1, batch, size)
    results = []
    for direction in range(directions):
        arrays = (weights[0][direction], weights[1][direction], *np.split(biases[direction], 2))
        states = [
            _initial_state(values, input_at(node, _STATES + n), direction, state)
            for n in range(state_count)
        ]
        # The outputs are the sequence and the final states. An unread sequence is a placeholder.
        shapes = [(steps, *state) if is_output_read[0] else (1,), *[state] * state_count]
        results.append([Tensor(shape) for shape in shapes])
        values.append_operator(
            "RECURRENT",
            [x, *map(constant, arrays), *states],
            results[-1],
            kind=node.op_type.lower(),
            backwards=direction == 1 or attrs.get("direction") == "reverse",
            reset_after=bool(attrs.get("linear_before_reset")),
            sequence=is_output_read[0],
            gate_clip=attrs.get("clip", 0.0),
            peepholes=tuple(peepholes[direction].tolist()),
        )
    # Join the directions. In every output, their axis is the third from the end.
    for position in np.flatnonzero(is_output_read):
        name = node.output[position]
        parts = [outputs[position] for outputs in results]
        shape = values.shape(name)
        values.put(
            name, values.graph.add("CONCATENATION", *parts, shape=shape, axis=len(shape) - 3)
        )


def _check_supported(values: Values, node: Node, directions: int, steps: int) -> None:
    """Raise `Refusal` unless the gates are standard, and all sequences are `steps` long."""
    attrs = attributes(node)
    default_activations = ["Sigmoid", "Tanh", "Tanh"][
        : 3 if node.op_type == "LSTM" else 2
    ] * directions
    special = any(attrs.get(name) for name in ("input_forget", "layout"))
    if values.for_tflite:  # the LOOP that it is expanded to supports neither clip nor peepholes
        special = special or bool(attrs.get("clip") or input_at(node, _PEEPHOLES))
    if (
        special
        or attrs.get("clip", 0) < 0
        or attrs.get("activations", default_activations) != default_activations
    ):
        raise Refusal(
            "only the usual gates are supported, with the time axis first: use the default "
            "activations and layout, without input_forget"
        )
    lengths = input_at(node, _LENGTHS)
    if lengths and (values.require_constant(lengths, "lengths") != steps).any():
        raise Refusal("all sequences must have the full length")


def _initial_state(values: Values, name: str, way: int, shape: Shape) -> Tensor:
    """Return the initial hidden or cell state of a recurrent layer's direction `way`."""
    if not name:
        return constant(np.zeros(shape))
    both = values.get_operand(name, identity_order(3), None)
    return values.graph.add("SLICE", both, indices([way, 0, 0]), indices(shape), shape=shape)
