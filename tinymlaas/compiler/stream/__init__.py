"""Turns a model's program into a streaming one, fed one hop at a time.

The model's input is a *window* of a signal, and a *hop* is the new data by which that slides. A
program is *placed* if another compiler has already fixed the addresses of its tensors.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers import ReshapeLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.stream.feedback import append_state_feedback, prepend_variable_resets
from tinymlaas.compiler.stream.sliding import StreamPlan
from tinymlaas.contract.front_ends.stream import Stream
from tinymlaas.contract.tensors import DType


def make_streaming(
    program: Program, stream: Stream, *, placed: bool = False, updatable: bool = False
) -> Program:
    """Rewrite `program` to take one hop of new data per call and to keep its own state.

    Its outputs must already have buffers of their own. The steps of a `placed` program stay as they
    are: they compute the whole window in each hop, from copies of the window and the state.
    An `updatable` program must have the same steps for any trained weights.
    """
    variables = [number for number, value in program.values.items() if value.persistent]
    if placed:
        program = _add_input_copies(program, stream)
    if stream.window is not None:
        program = StreamPlan(
            program, stream.window, stream.inputs, recompute_all=placed
        ).build_program()
    if stream.overlaps:
        program = prepend_variable_resets(program, variables)
    program = append_state_feedback(program, stream, updatable=updatable)
    if not any(value.persistent for value in program.values.values()):
        # Nothing has to be kept between hops. A dummy state gives the module the setup and reset
        # functions that every stream has.
        nothing = Value("nothing", (1,), DType.INT8, initial=np.zeros(1, np.int8))
        program = replace(program, values={**program.values, max(program.values) + 1: nothing})
    # The caller sees only the inputs and outputs that are not state.
    inputs = tuple(program.inputs[position] for position in stream.input_positions)
    return replace(program, inputs=inputs, outputs=tuple(program.outputs[n] for n in stream.shown))


def _add_input_copies(program: Program, stream: Stream) -> Program:
    """Give `program` new inputs for the window and the state, which its first steps copy.

    A placed program reads its inputs at fixed addresses and may overwrite them, so they cannot
    hold anything from one hop to the next.
    """
    # `stream.state` pairs the position of each state input with that of its output.
    copied_positions = set(dict(stream.state))
    if stream.window is not None and stream.overlaps:
        copied_positions.update(stream.window.inputs)
    values = dict(program.values)
    inputs = list(program.inputs)
    copies = []
    for number, position in enumerate(sorted(copied_positions), max(values) + 1):
        original_input = inputs[position]
        inputs[position] = number
        values[number] = values[original_input]
        copies.append(
            Step(
                ReshapeLayer(values[original_input].nbytes, apart=True),
                (number,),
                (original_input,),
                "copy",
            )
        )
    return Program(values, (*copies, *program.steps), tuple(inputs), program.outputs)
