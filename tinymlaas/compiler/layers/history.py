"""The layer that buffers the latest time steps of a streamed tensor, and its initialisation."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.steps import Program


@dataclass(frozen=True)
class HistoryLayer(Layer):
    """A sliding buffer: shifts `fresh` new bytes into each of `rows` persistent rows of `length`.

    If `primed` is set, setup fills the buffer as if the stream had always been idle. Otherwise the
    buffer is a state of the model itself, and starts with that state's initial value.
    """

    rows: int
    length: int
    fresh: int
    primed: bool = True


def history_init_steps(program: Program) -> list[int]:
    """Return the steps that setup must run once to fill a stream's history buffers for idle input.

    While nothing arrives, every step of time in a tensor is the same. So these steps have to run
    only once for all histories to be known.
    """
    step_indices = []
    needed_tensors = set[int]()
    for index, step in reversed(list(enumerate(program.steps))):
        primed = isinstance(step.layer, HistoryLayer) and step.layer.primed
        if primed or not needed_tensors.isdisjoint(step.outputs):
            step_indices.append(index)
            # An input with an `idle` byte is taken to be full of it, so no step has to compute it.
            needed_tensors.update(n for n in step.inputs if program.values[n].idle is None)
    return step_indices[::-1]
