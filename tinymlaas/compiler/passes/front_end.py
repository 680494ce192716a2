"""Puts the step that computes features before a network that starts at them."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers.features import FrontEndLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.contract.features import FrontEnd


def with_front_end(program: Program, front_end: FrontEnd | None) -> Program:
    """Return `program` with the sensor's samples in place of its first input."""
    if front_end is None:
        return program
    layer, spec, first = FrontEndLayer(front_end), front_end.input, max(program.values) + 1
    added = [Value(spec.name, spec.shape, spec.dtype)]
    added += [
        Value(name, (size,), dtype, initial=np.zeros(size, dtype.value))
        for name, size, dtype in layer.states
    ]
    written = (program.inputs[0], *range(first + 1, first + len(added)))
    step = Step(layer, (first,), written, f"features {front_end.features.kind}")
    return Program(
        {**program.values, **dict(enumerate(added, first))},
        (step, *program.steps),
        (first, *program.inputs[1:]),
        program.outputs,
    )
