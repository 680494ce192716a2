"""Rewrites of RNN, GRU and LSTM: unrolls them over their static sequence length.

Every step adds the same operators on the same shapes, so all steps share their kernels. Products
with the inputs are computed for all steps at once. Formulas and the order of gates are those of the
ONNX operator documentation.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_float,
    reshape,
    split,
    stack,
    unstack,
)
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

# ONNX calls them f, g and h. The `number` of an activation is its index in such a list.
_DEFAULT_ACTIVATIONS = {
    "RNN": ["Tanh"],
    "GRU": ["Sigmoid", "Tanh"],
    "LSTM": ["Sigmoid", "Tanh", "Tanh"],
}
# The activations, with the parameters that each takes.
_PARAMETERS = {
    **dict.fromkeys(("Tanh", "Sigmoid", "Relu", "Softsign", "Softplus"), ()),
    **dict.fromkeys(("LeakyRelu", "ThresholdedRelu", "Elu"), ("alpha",)),
    **dict.fromkeys(("HardSigmoid", "Affine", "ScaledTanh"), ("alpha", "beta")),
}


def unroll(node: Node, rewriter: Rewriter) -> None:
    """Unroll an ONNX RNN, GRU or LSTM over its time steps.

    Y is [steps, directions, batch, hidden], and states are [directions, batch, hidden]. With layout
    1 the batch comes first.
    """
    x = node.input[0]
    batch_first = attributes(node).get("layout", 0)
    if batch_first:
        x = rewriter.add_op("Transpose", x, perm=[1, 0, 2])
    lengths = (
        rewriter.constant(node.input[4]) if input_at(node, 4) else np.array(rewriter.shape(x)[0])
    )
    if lengths is None:
        raise UnsupportedModel(f"{node.op_type}: sequence_lens must be a constant")
    directions = range(rewriter.shape(node.input[1])[0])
    rows, *final_states = zip(
        *(_Direction(node, rewriter, direction).run(x, lengths) for direction in directions),
        strict=True,
    )
    if node.output[0]:
        y = stack(rewriter, [stack(rewriter, step, 0) for step in zip(*rows, strict=True)], 0)
        order = [2, 0, 1, 3] if batch_first else [0, 1, 2, 3]
        rewriter.add_op("Transpose", y, outputs=node.output[:1], perm=order)
    for name, states in zip(node.output[1:], final_states, strict=False):
        if name:
            order = [1, 0, 2] if batch_first else [0, 1, 2]
            rewriter.add_op("Transpose", stack(rewriter, states, 0), outputs=[name], perm=order)


class _Direction:
    """One direction of a recurrent layer: its weights, activations, and one step of each cell."""

    def __init__(self, node: Node, rewriter: Rewriter, way: int) -> None:
        self.node = node
        self.rewriter = rewriter
        # `way` is the index of the direction: 1 for the backward half of a bidirectional layer.
        self.way = way
        self.attrs = attributes(node)
        # `hidden` is the number of units, and `width` is that times the number of gates.
        _, width, self.hidden = rewriter.shape(node.input[2])
        # ONNX's inputs are X, W, R, B, sequence_lens, initial_h, initial_c and P (the peepholes).
        self.weights = rewriter.add_op("Transpose", self.input(1), perm=[1, 0])
        self.recurrent = rewriter.add_op("Transpose", self.input(2), perm=[1, 0])
        self.bias, self.recurrent_bias = self.split_last_axis(self.input(3), [width] * 2)
        self.peepholes = self.split_last_axis(self.input(7), [self.hidden] * 3)
        defaults = _DEFAULT_ACTIVATIONS[node.op_type]
        # `activations` holds (name, parameters) for f, g and h, from this direction's on. ONNX
        # lists an alpha or a beta only for a function that takes it, so they are used up in order.
        unused = {key: list(self.attrs.get(f"activation_{key}", ())) for key in ("alpha", "beta")}
        self.activations = [
            (name, {key: unused[key].pop(0) for key in _PARAMETERS.get(name, ()) if unused[key]})
            for name in self.attrs.get("activations") or defaults * 2
        ][way * len(defaults) :]

    def input(self, index: int, axis: int = 0) -> str:
        """Return the RNN input `index` for this direction (forward or reverse); "" if omitted."""
        name = input_at(self.node, index)
        return name and unstack(self.rewriter, name, axis)[self.way]

    def split_last_axis(self, x: str, sizes: list[int]) -> list[str]:
        """Split a tensor's last axis into `sizes`; an omitted tensor gives empty names."""
        return (
            split(self.rewriter, x, sizes, len(self.rewriter.shape(x)) - 1)
            if x
            else [""] * len(sizes)
        )

    def add(self, *terms: str) -> str:
        """Add ONNX nodes that sum the tensors `terms`, skipping omitted (empty) ones."""
        return functools.reduce(lambda a, b: self.rewriter.add_op("Add", a, b), filter(None, terms))

    def gate(self, number: int, *terms: str) -> str:
        """Compute an RNN gate: sum `terms`, apply the layer's ``clip``, then the activation."""
        x = self.add(*terms)
        rewriter = self.rewriter
        if limit := self.attrs.get("clip"):
            x = rewriter.add_op("Clip", x, add_float(rewriter, -limit), add_float(rewriter, limit))
        return self.apply_activation(number, x)

    def apply_activation(self, number: int, x: str) -> str:
        (name, parameters) = self.activations[number]
        rewriter = self.rewriter
        if name not in _PARAMETERS:
            raise UnsupportedModel(
                f"activation {name} of a recurrent layer is not supported. "
                "Use the default activations"
            )
        if name not in ("Affine", "ScaledTanh"):
            return rewriter.add_op(name, x, **parameters)
        if len(parameters) < 2:
            raise UnsupportedModel(
                f"activation {name} of a recurrent layer needs alpha, beta. "
                "Use the default activations"
            )
        alpha = add_float(rewriter, parameters["alpha"])
        beta = add_float(rewriter, parameters["beta"])
        if name == "Affine":
            return self.add(rewriter.add_op("Mul", x, alpha), beta)
        return rewriter.add_op(
            "Mul", rewriter.add_op("Tanh", rewriter.add_op("Mul", x, beta)), alpha
        )

    # In the three steps below, `x` is already the product X·Wᵀ + Wb, and `h` is the hidden state.
    def rnn_step(self, x: str, h: str) -> list[str]:
        """Add one step of a plain RNN cell: H = f(X·Wᵀ + H·Rᵀ + Wb + Rb)."""
        return [
            self.gate(0, x, self.rewriter.add_op("MatMul", h, self.recurrent), self.recurrent_bias)
        ]

    def gru_step(self, x: str, h: str) -> list[str]:
        """Add one step of a GRU cell and return the new hidden state. Gates: z, r, h."""
        op = self.rewriter.add_op
        width = self.hidden
        xz, xr, xh = self.split_last_axis(x, [width] * 3)
        gate_weights, candidate_weights = self.split_last_axis(self.recurrent, [2 * width, width])
        gate_bias, candidate_bias = self.split_last_axis(self.recurrent_bias, [2 * width, width])
        hz, hr = self.split_last_axis(
            self.add(op("MatMul", h, gate_weights), gate_bias), [width, width]
        )
        z = self.gate(0, xz, hz)
        r = self.gate(0, xr, hr)
        if self.attrs.get("linear_before_reset", 0):
            inner = op("Mul", r, self.add(op("MatMul", h, candidate_weights), candidate_bias))
        else:
            inner = self.add(op("MatMul", op("Mul", r, h), candidate_weights), candidate_bias)
        candidate = self.gate(1, xh, inner)
        rest = op("Sub", add_float(self.rewriter, 1.0), z)
        return [self.add(op("Mul", rest, candidate), op("Mul", z, h))]

    def lstm_step(self, x: str, h: str, c: str) -> list[str]:
        """Add one step of an LSTM cell; return hidden and cell state. Gates: i, o, f, c."""
        op = self.rewriter.add_op
        total = self.add(x, op("MatMul", h, self.recurrent), self.recurrent_bias)
        sums = self.split_last_axis(total, [self.hidden] * 4)

        def peeping(gate: int, state: str) -> str:
            """Compute a gate, which also reads the cell `state` if the layer has peepholes."""
            peephole = self.peepholes[gate]
            return self.gate(0, sums[gate], peephole and op("Mul", peephole, state))

        i = peeping(0, c)
        coupled = self.attrs.get("input_forget", 0)
        forget = op("Sub", add_float(self.rewriter, 1.0), i) if coupled else peeping(2, c)
        candidate = self.gate(1, sums[3])
        cell = self.add(op("Mul", forget, c), op("Mul", i, candidate))
        return [op("Mul", peeping(1, cell), self.apply_activation(2, cell)), cell]

    def run(self, x: str, lengths: Array) -> tuple[Any, ...]:
        """Unroll one direction of an RNN; return each step's hidden state and the last states.

        The hidden state is zero for steps after the end of a sequence.
        """
        rewriter = self.rewriter
        (steps, batch, size) = self.rewriter.shape(x)
        cells: dict[str, Callable[..., list[str]]]
        cells = {"RNN": self.rnn_step, "GRU": self.gru_step, "LSTM": self.lstm_step}
        zero = rewriter.const(np.zeros((batch, self.hidden), dtype=np.float32))
        # These are the positions of initial_h and initial_c.
        initial_state_inputs = (5, 6) if self.node.op_type == "LSTM" else (5,)
        states = [
            self.input(index, self.attrs.get("layout", 0)) or zero for index in initial_state_inputs
        ]
        flat = rewriter.add_op("MatMul", reshape(rewriter, x, [steps * batch, size]), self.weights)
        products = unstack(
            rewriter, reshape(rewriter, self.add(flat, self.bias), [steps, batch, -1]), 0
        )
        hidden_states = [""] * steps
        backward = self.way or self.attrs.get("direction") == "reverse"
        for t in reversed(range(steps)) if backward else range(steps):
            new = cells[self.node.op_type](products[t], *states)
            if (is_within_length := t < lengths).all():
                states = new
                hidden_states[t] = new[0]
            else:
                mask = rewriter.const(is_within_length.reshape(batch, 1))
                states = [
                    rewriter.add_op("Where", mask, a, b) for a, b in zip(new, states, strict=True)
                ]
                hidden_states[t] = rewriter.add_op("Where", mask, new[0], zero)
        return hidden_states, *states
