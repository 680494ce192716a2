"""Moves the products with a loop's input out of the loop, to be computed for all turns at once.

All turns then share each load of those weights, and the loop reads fewer. The results are the same,
but the products of all turns need RAM. A *turn* is one iteration of the loop, and a *row* is the
part of a sequence that one turn reads.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.float32 import ConvF32Layer, RecurrentF32Layer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.passes.fusion import drop_unread
from tinymlaas.contract.tensors import DType

Product = layers.DenseLayer | layers.ConvS16Layer | ConvF32Layer
Loop = LoopLayer | RecurrentF32Layer
IsWorthMoving = Callable[[Product, Loop], bool]
"""Is asked for a product of one turn, and the loop that has it."""


def move_products_out_of_loops(program: Program, is_worth: IsWorthMoving) -> Program:
    """Return `program` with those products before their loops; `program` itself if none moves."""
    values = dict(program.values)
    steps: list[Step] = []
    for step in program.steps:
        if isinstance(step.layer, LoopLayer):
            steps += _split_loop(step, step.layer, values, is_worth)
        elif isinstance(step.layer, RecurrentF32Layer):
            steps += _split_recurrent(step, step.layer, values, is_worth)
        else:
            steps.append(step)
    if len(steps) == len(program.steps):
        return program
    return replace(program, values=values, steps=tuple(steps))


def _split_recurrent(
    step: Step, layer: RecurrentF32Layer, values: dict[int, Value], is_worth: IsWorthMoving
) -> list[Step]:
    """Return a dense layer and the rest of an LSTM or GRU, or only `step`; see `_split_loop`."""
    # Weights and biases are pairs: those for the input, and those for the state.
    weights = layer.weights[0]
    rows, depth = weights.shape
    product = ConvF32Layer(
        input_shape=(layer.batch, 1, 1, depth),
        output_shape=(layer.batch, 1, 1, rows),
        weights=weights[:, None, None],
        bias=layer.biases[0],
    )
    for_all_turns = _repeat(product, layer.steps)
    if for_all_turns is None or any(layer.int16_inputs) or not is_worth(product, layer):
        return [step]
    number = max(values) + 1
    values[number] = Value("products", (layer.steps, layer.batch, rows), DType.FLOAT32)
    # With input weights of no columns, the recurrent layer takes the products as its input.
    rest = replace(
        layer,
        weights=(weights[:, :0], layer.weights[1]),
        biases=(np.zeros_like(layer.biases[0]), layer.biases[1]),
    )
    return [
        replace(step, layer=for_all_turns, inputs=step.inputs[:1], outputs=(number,)),
        replace(step, layer=rest, inputs=(number, *step.inputs[1:])),
    ]


def _split_loop(
    step: Step, loop: LoopLayer, values: dict[int, Value], is_worth: IsWorthMoving
) -> list[Step]:
    """Return the steps that leave the loop, and then the loop. Add their results to `values`."""
    body = drop_unread(loop.body)
    # A loop's inputs are its states, then its sequences, and then those that no turn changes.
    first_fixed = loop.states + loop.rows
    pairs = list(zip(body.inputs, step.inputs, strict=True))
    sequences = dict(pairs[loop.states : first_fixed])  # of a value in the body, for all turns
    moving = _find_moving_steps(body, set(sequences), loop, is_worth)
    if not moving:
        return [step]
    before = []
    for inner, layer in moving.items():
        number = max(values) + 1
        row = body.values[inner.outputs[0]]
        values[number] = Value(row.name, (loop.turns, *row.shape), row.dtype)
        sequences[inner.outputs[0]] = number
        before.append(
            replace(step, layer=layer, inputs=(sequences[inner.inputs[0]],), outputs=(number,))
        )
    # The loop keeps the other steps, and only the sequences that it still reads.
    staying = tuple(body_step for body_step in body.steps if body_step not in moving)
    read = {*body.outputs, *(number for body_step in staying for number in body_step.inputs)}
    rows = [pair for pair in sequences.items() if pair[0] in read]
    inner_inputs, outer_inputs = zip(
        *pairs[: loop.states], *rows, *pairs[first_fixed:], strict=True
    )
    body = replace(body, steps=staying, inputs=inner_inputs)
    shorter = replace(loop, body=body, rows=len(rows))
    return [*before, replace(step, layer=shorter, inputs=outer_inputs)]


def _find_moving_steps(
    body: Program, rows: set[int], loop: LoopLayer, is_worth: IsWorthMoving
) -> dict[Step, Layer]:
    """Map the products of `rows`, and the steps that lead to them, to layers for all turns."""
    row_tensors = set(rows)
    movable: dict[Step, Layer] = {}
    for step in body.steps:
        has_one_row = len(step.inputs) == 1 and step.inputs[0] in row_tensors
        if has_one_row and (layer := _repeat(step.layer, loop.turns)):
            movable[step] = layer
            row_tensors.update(step.outputs)
    # Of the steps that could move, take the worthwhile products and what they depend on.
    needed = set[int]()
    moving = set[Step]()
    for step in reversed(movable):
        is_product = isinstance(step.layer, Product) and is_worth(step.layer, loop)
        if is_product or step.outputs[0] in needed:
            moving.add(step)
            needed.update(step.inputs)
    return {step: layer for step, layer in movable.items() if step in moving}


def _repeat(layer: Layer, turns: int) -> Layer | None:
    """Return the layer that computes `layer` for `turns` inputs in a row; None if there is none."""
    match layer:
        case layers.ReshapeLayer():
            return replace(layer, nbytes=turns * layer.nbytes)
        case layers.QuantizeLayer() | layers.DequantizeLayer() | layers.RequantizeLayer():
            return replace(layer, size=turns * layer.size)
        case layers.DenseLayer():
            return replace(layer, batch=turns * layer.batch)
        case layers.ConvS16Layer() | ConvF32Layer() if _is_pointwise(layer):
            # As one image, since the fast kernels take no batch.
            batch, height, width, depth = layer.input_shape
            pixels = (1, turns * batch * height, width)
            channels = len(layer.weights)
            return replace(layer, input_shape=(*pixels, depth), output_shape=(*pixels, channels))
    return None


def _is_pointwise(layer: layers.ConvS16Layer | ConvF32Layer) -> bool:
    return layer.weights.shape[1:3] == layer.stride == (1, 1) and not any(layer.padding)
