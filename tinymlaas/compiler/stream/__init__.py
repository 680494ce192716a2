"""Turns the program of a model into that of a stream: see `contract.stream`."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers.steps import Program, Value
from tinymlaas.compiler.stream.feedback import fed_back, restarted
from tinymlaas.compiler.stream.sliding import Plan
from tinymlaas.contract.stream import Stream
from tinymlaas.contract.tensors import DType


def streamed(program: Program, stream: Stream) -> Program:
    """Return `program` with the inputs and outputs of the module; its outputs must be apart."""
    variables = [number for number, value in program.values.items() if value.persistent]
    if stream.window is not None:
        program = Plan(program, stream.window, stream.inputs).rewritten()
    if stream.overlaps:
        program = restarted(program, variables)
    program = fed_back(program, stream)
    if not any(value.persistent for value in program.values.values()):
        # Each hop brings all that is needed. A stream has its setup and reset all the same.
        nothing = Value("nothing", (1,), DType.INT8, initial=np.zeros(1, np.int8))
        program = replace(program, values={**program.values, max(program.values) + 1: nothing})
    inputs = tuple(program.inputs[at] for at in stream.given)
    return replace(program, inputs=inputs, outputs=tuple(program.outputs[n] for n in stream.shown))
