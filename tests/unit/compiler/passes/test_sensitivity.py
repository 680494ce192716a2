"""A convolution is marked also if its result reaches a root through a state or a loop."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tinymlaas.compiler.layers.float32 import ActivationF32Layer, ConvF32Layer, Sensitivity
from tinymlaas.compiler.layers.loop import LoopLayer, with_body_layers
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.passes.sensitivity import mark_sensitive_convolutions
from tinymlaas.contract.tensors import DType

SHAPE = (1, 8, 8, 2)
VALUES = {number: Value(f"t{number}", SHAPE, DType.FLOAT32) for number in range(3)}
CONVOLUTION = ConvF32Layer(
    SHAPE, SHAPE, np.ones((2, 3, 3, 2), np.float32), np.zeros(2, np.float32), padding=(1, 1, 1, 1)
)


def make_chain(*layers) -> Program:
    steps = tuple(Step(layer, (n,), (n + 1,), "") for n, layer in enumerate(layers))
    return Program(VALUES, steps, (0,), (len(steps),))


def make_loop(*layers) -> LoopLayer:
    return LoopLayer(turns=2, body=make_chain(*layers), states=1, rows=0)


def with_state(function: ActivationF32Layer) -> Program:
    """Return a program whose `function` reads what the last inference's convolution wrote."""
    values = VALUES | {1: replace(VALUES[1], initial=np.zeros(SHAPE, np.float32))}
    steps = (Step(function, (1,), (2,), ""), Step(CONVOLUTION, (0,), (1,), ""))
    return Program(values, steps, (0,), (2,))


@pytest.mark.parametrize("kind", ["sqrt", "tanh"])
@pytest.mark.parametrize(
    "make_program",
    [
        with_state,
        lambda function: make_chain(CONVOLUTION, make_loop(function)),
        lambda function: make_chain(make_loop(CONVOLUTION), function),
        lambda function: make_chain(make_loop(function, CONVOLUTION)),
    ],
    ids=["state", "into a loop", "out of a loop", "next turn"],
)
def test_sensitivity_passes_through_state_and_loops(make_program, kind):
    program = mark_sensitive_convolutions(make_program(ActivationF32Layer(kind, 128)))
    layers = (layer for step in program.steps for layer in with_body_layers(step.layer))
    (convolution,) = (layer for layer in layers if isinstance(layer, ConvF32Layer))
    assert (Sensitivity.ZEROS in convolution.sensitivity) == (kind == "sqrt")
