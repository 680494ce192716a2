"""Writes the GPU kernels of LSTMs and GRUs.

An earlier kernel has multiplied the inputs of all steps by their weights. Here one block takes a
sequence through its steps. A thread computes all gates of its units, and the threads share the
hidden state.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers.float32 import ConvF32Layer, RecurrentF32Layer
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.gpu.kernels.channels import multiply_add
from tinymlaas.workers.compilers.gpu.kernels.epilogue import Epilogue
from tinymlaas.workers.compilers.gpu.kernels.fixed_point import rescale
from tinymlaas.workers.compilers.gpu.kernels.float_elements import apply_function, bound
from tinymlaas.workers.compilers.gpu.kernels.integer_elements import squash
from tinymlaas.workers.compilers.gpu.language.expressions import (
    VECTOR_WORDS,
    Condition,
    Expr,
    clamp,
    is_below,
    keep_below,
)
from tinymlaas.workers.compilers.gpu.language.kernel import (
    BLOCK,
    MAX_SHARED_WORDS,
    MAX_THREADS,
    THREAD,
    GpuKernel,
    SharedArray,
)
from tinymlaas.workers.compilers.gpu.language.tensors import GpuTensor, constant

MAX_UNITS = MAX_SHARED_WORDS // 2
"""The threads share the hidden state, and a GRU also that state after its reset gate."""
_UNROLLED_TERMS = 32
_INT16_RANGE = RANGES[DType.INT16]


def count_units(layer: RecurrentF32Layer | layers.LstmLayer) -> int:
    """Return the size of a recurrent layer's hidden state."""
    weights = (
        layer.gates[0].recurrent_weights
        if isinstance(layer, layers.LstmLayer)
        else layer.weights[1]
    )
    return int(weights.shape[1])


def split_off_input_products(program: Program) -> Program:
    """Return `program` with a dense layer before each recurrent one, for its inputs' products."""
    values = dict(program.values)
    steps = []
    for step in program.steps:
        layer = step.layer
        if not isinstance(layer, RecurrentF32Layer | layers.LstmLayer):
            steps.append(step)
            continue
        rows = layer.steps * layer.batch
        is_float = isinstance(layer, RecurrentF32Layer)
        dense = (
            _make_float_dense(layer, rows)
            if isinstance(layer, RecurrentF32Layer)
            else _make_int8_dense(layer, rows)
        )
        number = max(values) + 1
        dtype = DType.FLOAT32 if is_float else DType.INT16
        values[number] = Value("gates", (rows, len(dense.weights)), dtype)
        steps.append(Step(dense, step.inputs[:1], (number,), step.origin))
        steps.append(replace(step, inputs=(number, *step.inputs[1:])))
    return replace(program, values=values, steps=tuple(steps))


def _make_float_dense(layer: RecurrentF32Layer, rows: int) -> ConvF32Layer:
    columns, depth = layer.weights[0].shape
    return ConvF32Layer(
        input_shape=(rows, 1, 1, depth),
        output_shape=(rows, 1, 1, columns),
        weights=layer.weights[0][:, None, None],
        bias=layer.biases[0],
    )


def _make_int8_dense(layer: layers.LstmLayer, rows: int) -> layers.DenseLayer:
    multipliers, shifts = np.repeat(
        np.array([gate.input_factor for gate in layer.gates], np.int32), count_units(layer), axis=0
    ).T
    return layers.DenseLayer(
        batch=rows,
        weights=np.concatenate([gate.input_weights for gate in layer.gates]),
        bias=np.concatenate([gate.bias for gate in layer.gates]).astype(np.int32),
        quant=layers.Requantisation(0, 0, multipliers, shifts, *_INT16_RANGE),
    )


@dataclass(frozen=True)
class _Unit:
    """One of a thread's units. A surplus one repeats the last unit, and stores nothing."""

    index: Expr
    exists: Condition
    states: list[Expr]  # variables for the hidden state, and for an LSTM's cell


class _Sequence:
    """The units of a thread, and the hidden state that its block shares."""

    def __init__(self, k: GpuKernel, batch: int, size: int, states: Sequence[GpuTensor]) -> None:
        self._kernel = k
        self._batch = batch
        self.size = size
        k.blocks = batch
        turns = -(-size // MAX_THREADS)
        k.threads = -(-size // turns)
        self.units = []
        for first in range(0, size, k.threads):
            end = first + k.threads
            index = k.let(keep_below(THREAD + first, size, end))
            exists = is_below(THREAD + first, size, end)
            variables = [k.declare(state.read(BLOCK * size + index, exists)) for state in states]
            self.units.append(_Unit(index, exists, variables))
        self._hidden = k.share(self.units[0].states[0].type, size)

    def publish(self, array: SharedArray, values: Sequence[Expr]) -> None:
        """Share one value for each of the thread's units."""
        for unit, value in zip(self.units, values, strict=True):
            with self._kernel.branch(unit.exists):
                array[unit.index] = value
        self._kernel.barrier()

    def multiply(
        self, weights: Array, biases: Array, vector: SharedArray | None = None
    ) -> list[list[Expr]]:
        """Return each unit's sums of gates, for `weights` [gates × units, units] and their biases.

        They multiply the hidden state, unless another `vector` is given.
        """
        k = self._kernel
        size = self.size
        gates = len(weights) // size
        # A unit's weights for one element of the vector are one load.
        by_element = weights.reshape(gates, size, size).transpose(2, 1, 0)
        width = VECTOR_WORDS if gates > 1 else 1
        table = constant(k, np.pad(by_element, ((0, 0), (0, 0), (0, width - gates))))
        sums = [
            [k.declare(constant(k, biases)[unit.index + gate * size]) for gate in range(gates)]
            for unit in self.units
        ]
        with k.loop(size, _UNROLLED_TERMS // len(self.units)) as position:
            element = k.let((vector or self._hidden)[position])
            for unit, unit_sums in zip(self.units, sums, strict=True):
                for gate, total in enumerate(unit_sums):
                    weight = table[(position * size + unit.index) * width + gate]
                    k.assign(total, multiply_add(element, weight, total))
        return sums

    def run(
        self,
        *,
        steps: int,
        gates: int,
        backwards: bool,
        products: GpuTensor,
        outputs: Sequence[GpuTensor | None],
        advance: Callable[[list[list[Expr]]], None],
    ) -> None:
        """Loop over the steps. `advance` gets each unit's input products, and sets its states.

        The `outputs` are the hidden states of all steps, if they are needed, and the last states.
        """
        k = self._kernel
        size = self.size
        with k.loop(steps) as turn:
            row = k.let((steps - 1 - turn if backwards else turn) * self._batch + BLOCK)
            unit_products = [
                [k.let(products[(row * gates + gate) * size + unit.index]) for gate in range(gates)]
                for unit in self.units
            ]
            self.publish(self._hidden, [unit.states[0] for unit in self.units])
            advance(unit_products)
            self._store(outputs[0], row, state=0)
            k.barrier()  # the next step overwrites what this one has read
        for state, tensor in enumerate(outputs[1:]):
            self._store(tensor, BLOCK, state)

    def _store(self, tensor: GpuTensor | None, row: Expr, state: int) -> None:
        if tensor is None:
            return
        for unit in self.units:
            with self._kernel.branch(unit.exists):
                tensor.write([row * self.size + unit.index], [unit.states[state]])


def write_float_recurrence(
    k: GpuKernel, layer: RecurrentF32Layer, epilogue: Epilogue, x: GpuTensor, *states: GpuTensor
) -> None:
    """Write an LSTM or a GRU of floats, whose input `x` has the products of all gates."""
    sequence = _Sequence(k, layer.batch, count_units(layer), states)
    all_steps, *last_states = epilogue.leader_outputs
    is_lstm = layer.kind == "lstm"
    sequence.run(
        steps=layer.steps,
        gates=4 if is_lstm else 3,
        backwards=layer.backwards,
        products=x,
        outputs=[all_steps if layer.sequence else None, *last_states],
        advance=partial(_advance_lstm if is_lstm else _advance_gru, k, layer, sequence),
    )


def _limit(k: GpuKernel, value: Expr, limit: float) -> Expr:
    return bound(k, value, (-limit, limit)) if limit > 0 else k.let(value)


def _advance_lstm(
    k: GpuKernel, layer: RecurrentF32Layer, sequence: _Sequence, products: list[list[Expr]]
) -> None:
    """Take one step, by the formulas of ONNX's operator LSTM."""
    sums = sequence.multiply(layer.weights[1], layer.biases[1])

    def open_gate(gate: int, total: Expr, unit: _Unit) -> Expr:
        if layer.peepholes is not None:
            peephole = constant(k, layer.peepholes)[unit.index + gate * sequence.size]
            total += peephole * unit.states[1]
        return apply_function(k, "logistic", _limit(k, total, layer.gate_clip))

    for unit, unit_products, unit_sums in zip(sequence.units, products, sums, strict=True):
        hidden, cell = unit.states
        input_sum, output_sum, forget_sum, cell_sum = (
            product + total for product, total in zip(unit_products, unit_sums, strict=True)
        )
        update = open_gate(0, input_sum, unit) * apply_function(
            k, "tanh", _limit(k, cell_sum, layer.gate_clip)
        )
        k.assign(cell, _limit(k, open_gate(2, forget_sum, unit) * cell + update, layer.clip))
        k.assign(hidden, open_gate(1, output_sum, unit) * apply_function(k, "tanh", cell))


def _advance_gru(
    k: GpuKernel, layer: RecurrentF32Layer, sequence: _Sequence, products: list[list[Expr]]
) -> None:
    """Take one step, by the formulas of ONNX's operator GRU."""
    weights = layer.weights[1]
    biases = layer.biases[1]
    early_rows = (3 if layer.reset_after else 2) * sequence.size
    sums = sequence.multiply(weights[:early_rows], biases[:early_rows])
    updates, resets = (
        [
            apply_function(
                k, "logistic", _limit(k, unit_products[gate] + unit_sums[gate], layer.gate_clip)
            )
            for unit_products, unit_sums in zip(products, sums, strict=True)
        ]
        for gate in (0, 1)
    )
    if layer.reset_after:
        memories = [reset * unit_sums[2] for reset, unit_sums in zip(resets, sums, strict=True)]
    else:
        reset_hidden = k.share(resets[0].type, sequence.size)
        sequence.publish(
            reset_hidden,
            [reset * unit.states[0] for reset, unit in zip(resets, sequence.units, strict=True)],
        )
        late_sums = sequence.multiply(weights[early_rows:], biases[early_rows:], reset_hidden)
        memories = [total for (total,) in late_sums]
    for unit, unit_products, update, memory in zip(
        sequence.units, products, updates, memories, strict=True
    ):
        (hidden,) = unit.states
        candidate = apply_function(k, "tanh", _limit(k, unit_products[2] + memory, layer.gate_clip))
        k.assign(hidden, (1.0 - update) * candidate + update * hidden)


def write_int8_lstm(
    k: GpuKernel, layer: layers.LstmLayer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write TFLite's int8 LSTM, as ``nn_lstm_cell.h`` computes it, with its states in place."""
    outputs = epilogue.leader_outputs
    sequence = _Sequence(k, layer.batch, count_units(layer), outputs[1:])
    weights = np.concatenate([gate.recurrent_weights for gate in layer.gates])
    biases = np.concatenate([gate.recurrent_bias for gate in layer.gates]).astype(np.int32)
    # A gate's sum is Q3.12, for which the table's position is three times the sum.
    gate_curve = layers.SigmoidS16Layer("logistic", size=1, multiplier=3, shift=0)
    update_curve = replace(gate_curve, kind="tanh")
    cell_shift = -12 - layer.cell_power
    cell_curve = replace(
        update_curve, multiplier=3 << max(-cell_shift, 0), shift=max(cell_shift, 0)
    )

    def rescale_to_int16(value: Expr, factor: layers.Factor) -> Expr:
        return clamp(rescale(k, value, *factor), *_INT16_RANGE)

    def advance(products: list[list[Expr]]) -> None:
        sums = sequence.multiply(weights, biases)
        for unit, unit_products, unit_sums in zip(sequence.units, products, sums, strict=True):
            hidden, cell = unit.states
            input_sum, forget_sum, update_sum, output_sum = (
                clamp(product + rescale_to_int16(total, gate.recurrent_factor), *_INT16_RANGE)
                for product, total, gate in zip(unit_products, unit_sums, layer.gates, strict=True)
            )
            memory = rescale_to_int16(squash(k, gate_curve, forget_sum) * cell, layer.forget_factor)
            update = squash(k, gate_curve, input_sum) * squash(k, update_curve, update_sum)
            new_cell = clamp(memory + rescale_to_int16(update, layer.update_factor), *_INT16_RANGE)
            k.assign(cell, clamp(new_cell, -layer.clip, layer.clip) if layer.clip > 0 else new_cell)
            output = squash(k, cell_curve, cell) * squash(k, gate_curve, output_sum)
            output = rescale(k, output, *layer.output_factor) + layer.output_zero_point
            k.assign(hidden, clamp(output, *RANGES[DType.INT8]))

    sequence.run(
        steps=layer.steps, gates=4, backwards=False, products=x, outputs=outputs, advance=advance
    )
