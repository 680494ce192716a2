"""The integer SVDF and LSTM, bit for bit as TFLM computes them.

Both overwrite the variable tensors among their inputs. An SVDF (singular value decomposition
filter) multiplies its input by feature weights, keeps a history of the results, and filters that
with time weights.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.integer_interpreter.fixed_point import Multiplier, clamp, make_saturator
from tinymlaas.models.integer_interpreter.products import per_tensor_multiplier
from tinymlaas.models.integer_interpreter.reader import (
    INT8,
    QUANTISED_TYPES,
    DeclaredOperator,
    Kernel,
    require,
)
from tinymlaas.models.integer_interpreter.sigmoid_table import sigmoid_int16, tanh_int16

# The inputs of an LSTM. The gates come in the order input, forget, cell, output.
_INPUT_WEIGHTS = range(1, 5)
_RECURRENT_WEIGHTS = range(5, 9)
_BIASES = range(12, 16)
_HIDDEN = 18
_CELL = 19
_PEEPHOLES_PROJECTION_AND_NORMS = (9, 10, 11, 16, 17, 20, 21, 22, 23)
_TANH = 4  # in ActivationFunctionType of schema.fbs


def _prepare_svdf(node: DeclaredOperator) -> Kernel:
    """Prepare an SVDF; like TFLM's, it ignores its fused activation."""
    node.require_types(INT8, 0, 1)
    x, feature_weights, time_weights, state = map(node.input, (0, 1, 2, 4))
    require(state.variable and time_weights.type == state.type, "with this state")
    to_state = Multiplier.from_real(x.scale * feature_weights.scale / state.scale)
    to_output = Multiplier.from_real(state.scale * time_weights.scale / node.output.scale)
    matrix = feature_weights.constant.T.astype(np.float64)
    saturate = make_saturator(node.output)
    limits = state.limits

    def run(values: Array, _: Array, taps: Array, bias: Array | None, memory: Array) -> Any:
        # `taps` are the time weights. Each filter's history moves on by one, and gets a new value.
        history = memory.reshape(-1, *taps.shape)
        newest = to_state((x.subtract_zero_point(values) @ matrix).astype(np.int64))
        history[..., :-1] = history[..., 1:]
        history[..., -1] = clamp(newest, *limits) + state.zero_point
        sums = (state.subtract_zero_point(history) * taps).reshape(*node.output.shape, -1).sum(-1)
        return saturate(to_output((sums if bias is None else sums + bias).astype(np.int32)))

    return run


def _saturate_int16(values: Any) -> Any:
    return clamp(values, -(2**15), 2**15 - 1)


def _make_gate_product(node: DeclaredOperator, source: int, weights: range, bias: Any) -> Kernel:
    """Return a function that multiplies an LSTM's input or state by all four gates' weights.

    `source` and `weights` are indices among the node's inputs. The function adds `bias`, and gives
    int16 values in units of 2^-12.
    """
    x = node.input(source)
    tensors = [node.input(number) for number in weights]
    require(all(tensor.type == "int8" for tensor in tensors), "with weights that are not int8")
    matrices = np.stack([tensor.subtract_zero_point(tensor.constant).T for tensor in tensors])
    matrices = matrices.astype(np.float64)
    factors = [per_tensor_multiplier(x, tensor, 2**-12) for tensor in tensors]
    rescale = Multiplier(
        [[[factor.mantissa]] for factor in factors], [[[factor.exponent]] for factor in factors]
    )
    multiply = rescale.multiply_wide if x.type == "int16" else rescale

    def run(rows: Array) -> Any:
        sums = (x.subtract_zero_point(rows) @ matrices).astype(np.int64) + bias
        return _saturate_int16(multiply(sums).astype(np.int64))

    return run


def _make_lstm_step(node: DeclaredOperator) -> Callable[[Array, Array, Array], None]:
    """Return a function that takes one step's input, and updates the hidden and the cell state."""
    hidden_state = node.input(_HIDDEN)
    cell_scale = node.input(_CELL).scale
    biases = np.stack([node.input(number).constant[None] for number in _BIASES])
    from_input = _make_gate_product(node, 0, _INPUT_WEIGHTS, biases)
    from_hidden = _make_gate_product(node, _HIDDEN, _RECURRENT_WEIGHTS, 0)
    # A sigmoid or a tanh has the unit 2^-15, so the product of two has 2^-30.
    # `to_kept` rescales forget gate × cell state, and `to_added` input gate × cell gate.
    to_kept = Multiplier.from_real(2**-15)
    to_added = Multiplier.from_real(2**-30 / cell_scale)
    to_hidden = Multiplier.from_real(2**-30 / hidden_state.scale)
    saturate = make_saturator(hidden_state)
    clip = node.option("cellClip")
    limit = int(min(clip / cell_scale, 2**15 - 1))
    # The left shift that brings the cell state to units of 2^-12; negative for a right shift.
    bits = round(math.log2(cell_scale)) + 12

    def step(values: Array, hidden: Array, cell: Array) -> None:
        # The factor 3 gives the units that `sigmoid_table` takes. `gates[2]` is the cell gate.
        gates = 3 * _saturate_int16(from_input(values) + from_hidden(hidden))
        input_gate, forget_gate, _, output_gate = sigmoid_int16(gates)
        added = _saturate_int16(to_added(input_gate * tanh_int16(gates[2])))
        total = _saturate_int16(_saturate_int16(to_kept(forget_gate * cell)) + added)
        cell[...] = total = clamp(total, -limit, limit) if clip > 0 else total
        scaled = 3 * total << bits if bits >= 0 else (3 * total + (1 << -bits - 1)) >> -bits
        hidden[...] = saturate(to_hidden(tanh_int16(scaled) * output_gate))

    return step


def _prepare_lstm(node: DeclaredOperator) -> Kernel:
    """Return the kernel of a plain LSTM, which gives the hidden state of every time step."""
    node.require_types(QUANTISED_TYPES, 0, _HIDDEN)
    plain = not any(map(node.optional_input, _PEEPHOLES_PROJECTION_AND_NORMS))
    require(plain, "with peepholes, a projection or layer normalisation")
    require(node.option("fusedActivationFunction") == _TANH, "with another activation than tanh")
    require(node.input(_HIDDEN).variable and node.input(_CELL).variable, "with this state")
    step = _make_lstm_step(node)
    time_axis = 0 if node.option("timeMajor") else 1

    def run(*inputs: Array) -> Array:
        hidden = inputs[_HIDDEN]
        results = []
        for values in np.moveaxis(inputs[0], time_axis, 0):
            step(values, hidden, inputs[_CELL].reshape(hidden.shape))
            results.append(hidden.copy())
        return np.stack(results, time_axis)

    return run


OPERATORS: dict[str, Callable[[DeclaredOperator], Kernel]] = {
    "SVDF": _prepare_svdf,
    "UNIDIRECTIONAL_SEQUENCE_LSTM": _prepare_lstm,
}
