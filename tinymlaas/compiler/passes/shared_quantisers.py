"""Quantises a tensor once for all dynamically quantised layers that read it, as in attention."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.layers.float32 import QuantizeRowsLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.fusion import drop_unread


def share_quantisers(program: Program) -> Program:
    """Return `program` without the steps that quantise a tensor as an earlier one has."""
    if any(value.persistent for value in program.values.values()):
        return program  # a step in between might change the tensor
    first_steps: dict[tuple[QuantizeRowsLayer, int], Step] = {}
    earlier_results: dict[int, int] = {}
    steps = []
    for step in program.steps:
        if isinstance(step.layer, QuantizeRowsLayer):
            first = first_steps.setdefault((step.layer, step.inputs[0]), step)
            earlier_results.update(zip(step.outputs, first.outputs, strict=True))
        inputs = tuple(earlier_results.get(number, number) for number in step.inputs)
        steps.append(step if inputs == step.inputs else replace(step, inputs=inputs))
    return drop_unread(replace(program, steps=tuple(steps)))
