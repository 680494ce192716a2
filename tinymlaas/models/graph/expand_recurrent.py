"""Expands LSTMs and GRUs into a LOOP over a cell of ordinary operators, which can be quantised."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import ABSENT, Graph, Operator, Tensor, constant, indices
from tinymlaas.models.graph.loops import make_loop
from tinymlaas.models.graph.operators import FUSED, FUSED_TANH

_FUSED_LSTM = "UNIDIRECTIONAL_SEQUENCE_LSTM"
_ONNX_ORDER = (0, 3, 1, 2)
"""The position in TFLite's gate order of each of ONNX's gates: input, output, forget and cell."""
_UNSUPPORTED_INPUTS = (9, 10, 11, 16, 17, 20, 21, 22, 23)
"""The inputs of TFLite's LSTM for peepholes, projection and layer normalisation."""


def recurrent_to_loop(graph: Graph, operator: Operator) -> Tensor:
    """Replace a RECURRENT operator by a LOOP, and return the output sequence. This is a `Rule`.

    The operator's inputs are the sequence of shape (steps, batch, features), the input weights, the
    recurrent weights, the bias of each, and the initial states of shape (1, batch, hidden). The
    final states are written to the operator's remaining outputs. If the option ``sequence`` is
    false, nothing reads the sequence, and a placeholder of zeros is returned.
    """
    x, *operands = operator.inputs
    arrays = [np.asarray(tensor.data) for tensor in operands[:4]]
    states = operands[4:]
    _, batch, size = states[0].shape
    initial = [graph.reshape(state, (batch, size)) for state in states]
    if operator.option("backwards"):
        x = graph.add("REVERSE_V2", x, indices([0]), shape=x.shape)
    cell = _lstm_step if operator.option("kind") == "lstm" else _add_gru_step
    reset_after = bool(operator.option("reset_after"))
    keep_sequence = bool(operator.option("sequence"))
    results = _add_loop(
        graph, x, initial, lambda g: cell(g, arrays, reset_after), sequence=keep_sequence
    )
    for final, output in zip(results, operator.outputs[1:], strict=False):
        graph.append(
            Operator("RESHAPE", [final, indices(output.shape)], [output], {}, graph.origin)
        )
    if not keep_sequence:
        return constant(np.zeros(operator.outputs[0].shape))
    y = results[-1]
    if operator.option("backwards"):
        y = graph.add("REVERSE_V2", y, indices([0]), shape=y.shape)
    return graph.reshape(y, operator.outputs[0].shape)


def fused_lstm_to_loop(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace TFLite's fused float LSTM by a LOOP that starts from zeros. This is a `Rule`.

    The fused operator keeps its state between inferences. The LOOP does not, and so matches the
    Keras layer from which the operator was converted. An LSTM with peepholes, projection, layer
    normalisation or an activation other than tanh is kept as it is.
    """
    if operator.name != _FUSED_LSTM or operator.option(FUSED) != FUSED_TANH:
        return None
    inputs = operator.inputs
    if any(x is not ABSENT for position, x in enumerate(inputs) if position in _UNSUPPORTED_INPUTS):
        return None
    # The four gates' input weights begin at input 1, their recurrent weights at 5, and their biases
    # at 12. Input 18 is the hidden state.
    weights, recurrent, bias = (
        np.concatenate([np.asarray(inputs[first + n].data) for n in _ONNX_ORDER])
        for first in (1, 5, 12)
    )
    order = (0, 1, 2) if operator.option("time_major") else (1, 0, 2)
    x = graph.transpose(inputs[0], order)
    zeros = constant(np.zeros(inputs[18].shape))
    arrays = [weights, recurrent, bias, np.zeros_like(bias)]
    y = _add_loop(graph, x, [zeros, zeros], lambda g: _lstm_step(g, arrays, False), sequence=True)[
        -1
    ]
    return graph.transpose(y, order)


def _add_loop(
    graph: Graph,
    x: Tensor,
    states: Sequence[Tensor],
    cell: Callable[[Graph], list[Tensor]],
    *,
    sequence: bool,
) -> list[Tensor]:
    """Add a LOOP over the first axis of `x`, starting from `states`.

    `cell` adds one time step to the body, whose inputs are the states and then one row of `x`. It
    returns the new states, the hidden state first.

    Return the final states. With `sequence`, they are followed by the hidden states of all time
    steps, stacked along a new first axis.
    """
    body = Graph([*(Tensor(state.shape) for state in states), Tensor(x.shape[1:])])
    body.origin = graph.origin
    body.outputs = cell(body)
    results = [Tensor(state.shape) for state in states]
    if sequence:
        body.outputs.append(body.outputs[0])
        results.append(Tensor((x.shape[0], *states[0].shape)))
    # There is one iteration for each row of `x`, which is the only input sequence.
    loop = make_loop(body, [*states, x], results, x.shape[0], (len(states), 1))
    graph.append(replace(loop, origin=graph.origin))
    return results


def _lstm_step(cell: Graph, arrays: Sequence[Array], _: bool) -> list[Tensor]:
    """Add one LSTM time step as ONNX defines it, and return the new hidden and cell states.

    `arrays` are the input weights, the recurrent weights, and the bias of each. The last argument
    is unused: it gives this function the signature of `_add_gru_step`.
    """
    (hidden, memory, x) = cell.inputs
    (weights, recurrent, bias, recurrent_bias) = arrays
    size = hidden.shape[1]
    sums = _add_dense(cell, x, weights, bias + recurrent_bias), _add_dense(cell, hidden, recurrent)
    total = cell.add("ADD", *sums)
    gates = cell.add("LOGISTIC", _columns(cell, total, 0, 3 * size))
    input_gate, output_gate, forget_gate = (
        _columns(cell, gates, n * size, (n + 1) * size) for n in range(3)
    )
    candidate = cell.add("TANH", _columns(cell, total, 3 * size, 4 * size))
    memory = cell.add(
        "ADD", cell.add("MUL", forget_gate, memory), cell.add("MUL", input_gate, candidate)
    )
    return [cell.add("MUL", output_gate, cell.add("TANH", memory)), memory]


def _add_gru_step(cell: Graph, arrays: Sequence[Array], reset_after: bool) -> list[Tensor]:
    """Add one GRU time step as ONNX defines it, and return the new hidden state.

    `reset_after` is ONNX's ``linear_before_reset``: the reset gate is applied after the recurrent
    weights instead of before them.
    """
    (hidden, x) = cell.inputs
    (weights, recurrent, bias, recurrent_bias) = arrays
    size = hidden.shape[1]
    gate_rows = slice(2 * size)
    sums = (
        _add_dense(cell, x, weights[gate_rows], bias[gate_rows] + recurrent_bias[gate_rows]),
        _add_dense(cell, hidden, recurrent[gate_rows]),
    )
    gates = cell.add("LOGISTIC", cell.add("ADD", *sums))
    update = _columns(cell, gates, 0, size)
    reset = _columns(cell, gates, size, 2 * size)
    candidate_weights = recurrent[2 * size :]
    candidate_bias = recurrent_bias[2 * size :]
    if reset_after:
        from_hidden = cell.add(
            "MUL", reset, _add_dense(cell, hidden, candidate_weights, candidate_bias)
        )
    else:
        from_hidden = _add_dense(
            cell, cell.add("MUL", reset, hidden), candidate_weights, candidate_bias
        )
    from_input = _add_dense(cell, x, weights[2 * size :], bias[2 * size :])
    candidate = cell.add("TANH", cell.add("ADD", from_input, from_hidden))
    # This is (1 − update) × candidate + update × hidden, with one multiplication fewer.
    return [cell.add("ADD", candidate, cell.add("MUL", update, cell.add("SUB", hidden, candidate)))]


def _add_dense(cell: Graph, x: Tensor, weights: Array, bias: Array | None = None) -> Tensor:
    constants = [constant(array) for array in (weights, bias) if array is not None]
    return cell.add("FULLY_CONNECTED", x, *constants, shape=(x.shape[0], len(weights)))


def _columns(cell: Graph, x: Tensor, start: int, stop: int) -> Tensor:
    return cell.slice(x, [range(x.shape[0]), range(start, stop)])
