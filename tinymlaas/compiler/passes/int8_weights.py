"""Finds the layers of a model with int8 weights that may multiply in integers."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.layers.float32 import ConvF32Layer, RecurrentF32Layer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.models.arrays import Array
from tinymlaas.models.int8_weights import split_rounded_rows, suits_int8


def mark_int8_weights(program: Program) -> Program:
    """Set `int16_inputs` on each float layer whose weights were quantised to int8.

    The flag lets a kernel round the layer's inputs to int16, and multiply in integers.
    Such layers are recognised by their weights' values. That still works after an importer has
    transposed, reordered or rescaled the weights.
    """
    return replace(program, steps=tuple(map(_mark_step, program.steps)))


def _mark_step(step: Step) -> Step:
    layer = step.layer
    if isinstance(layer, LoopLayer):
        layer = replace(layer, body=mark_int8_weights(layer.body))
    elif isinstance(layer, RecurrentF32Layer):
        # A recurrent layer has one matrix for its input, and one for its state.
        of_input, of_state = map(_is_rounded, layer.weights)
        layer = replace(layer, int16_inputs=(of_input, of_state))
    elif isinstance(layer, ConvF32Layer) and not layer.in_order and _is_rounded(layer.weights):
        layer = replace(layer, int8_weights=True, int16_inputs=True)
    return replace(step, layer=layer)


def _is_rounded(weights: Array) -> bool:
    """Return whether each output channel's float weights are int8 numbers times one scale."""
    rows = weights.reshape(len(weights), -1)
    return suits_int8(rows) and split_rounded_rows(rows) is not None
