"""The layer that loops over time steps, as Keras 3 exports its recurrent layers."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.float32 import FloatLayer
from tinymlaas.compiler.layers.steps import Program


@dataclass(frozen=True, eq=False)
class LoopLayer(FloatLayer):
    """Runs the program `body` for `turns` iterations; its inputs and outputs match the step's.

    The first `states` of both are carried from turn to turn: the step reads them as they are at the
    start, and writes them as they are at the end. The next `rows` inputs and all further outputs
    are sequences, with a row for each turn. Further inputs stay as they are.
    """

    turns: int
    body: Program
    states: int
    rows: int


def with_body_layers(layer: Layer) -> list[Layer]:
    """Return `layer`, and the layers of its body if it is a loop."""
    steps = layer.body.steps if isinstance(layer, LoopLayer) else ()
    return [layer, *(inner_layer for step in steps for inner_layer in with_body_layers(step.layer))]
