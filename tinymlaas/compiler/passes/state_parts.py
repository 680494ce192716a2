"""Splits a state into the parts that its layers use, each stored in the order that they read.

Exporters stack the caches of all layers in one tensor. The model cuts it up, and assembles the next
one from the new caches, so that the state lies in RAM three times. Firmware never sees a state, so
each cache can be a state of its own, which `state_in_place` then updates where it lies.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field, replace
from math import prod

import numpy as np

from tinymlaas.compiler.layers import Layer, LutLayer, ReshapeLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.passes.copies import CopyTracer, list_positions, make_selection
from tinymlaas.compiler.passes.fusion import drop_unread
from tinymlaas.models.arrays import Array

_MIN_MEAN_PART_BYTES = 64  # each part is aligned, and has a step of its own


@dataclass
class _Part:
    """A slice of a model's state tensor that becomes a state tensor of its own.

    Attributes:
        value: The new state tensor.
        source: The tensor that holds its content for the next inference.
        update: The layer that copies that content from `source`.
        views: The tensors that are copied from it, each with the layer that copies it.
    """

    value: Value
    source: int
    update: Layer
    views: dict[int, Layer] = field(default_factory=dict)


def split_states(program: Program) -> Program:
    """Split each state tensor into the parts that its layers read, where that is possible."""
    # A TFLite variable has a source. It stays whole, to be compared with the reference.
    states = [n for n, value in program.values.items() if value.persistent and not value.source]
    for state in states:
        store = _find_store(program, state)
        if store is not None and (parts := _find_parts(program, store)):
            program = _replace_state(program, store, parts)
    return program


def _find_store(program: Program, state: int) -> Step | None:
    """Return the step that saves the next content of the state tensor number `state`, or None.

    It must be the tensor's only writer, come after all its readers, and copy a temporary tensor.
    """
    writers = [index for index, step in enumerate(program.steps) if state in step.outputs]
    if len(writers) != 1 or any(state in step.inputs for step in program.steps[writers[0] :]):
        return None
    store = program.steps[writers[0]]
    # A reshape is a plain copy, and a lookup table is a copy that rescales.
    is_plain = isinstance(store.layer, ReshapeLayer | LutLayer)
    return store if is_plain and not program.values[store.inputs[0]].persistent else None


def _find_parts(program: Program, store: Step) -> list[_Part] | None:
    """Plan how to split the state tensor that the step `store` writes; None to keep it whole."""
    tracer = CopyTracer(program)
    state = program.values[store.outputs[0]]
    views = _find_views(program, tracer, store)
    if store.outputs[0] in views:
        return None
    parts: list[_Part] = []
    owners = np.full(prod(state.shape), -1)  # for each element of the state: its part
    positions_in_part = np.zeros_like(owners)  # and its position in that part
    # Largest first: a view of unclaimed elements becomes a part, and any other must lie within one.
    for number, positions in sorted(
        views.items(), key=lambda numbered_view: (-len(numbered_view[1]), numbered_view[0])
    ):
        if (owners[positions] < 0).all():
            source, source_positions = _trace_next_content(program, tracer, store, positions)
            if (update := make_selection(program.values[source], source_positions)) is None:
                return None
            initial = np.asarray(state.initial).ravel()[positions]
            value = replace(state, shape=program.values[number].shape, initial=initial)
            owners[positions] = len(parts)
            positions_in_part[positions] = list_positions(value)
            parts.append(_Part(value, source, update))
        part = parts[owners[positions[0]]]
        view = make_selection(part.value, positions_in_part[positions])
        if view is None or np.ptp(owners[positions]):  # it overlaps another part
            return None
        part.views[number] = view
    # A single part in the state's own order would gain nothing.
    is_same_order = len(parts) == 1 and (np.diff(positions_in_part[owners == 0]) > 0).all()
    return None if is_same_order or state.nbytes < _MIN_MEAN_PART_BYTES * len(parts) else parts


def _find_views(program: Program, tracer: CopyTracer, store: Step) -> dict[int, Array]:
    """Map each tensor that is only a copy of state elements to their positions in the state.

    Tensors that only serve to slice the state or to assemble the next state are left out.
    """
    state = store.outputs[0]
    # The state, and the tensors that are copied from it, directly or not.
    copied = {state}
    for number, step in tracer.copies.items():
        if not copied.isdisjoint(step.inputs):
            copied.add(number)
    sources: dict[int, list[int]] = defaultdict(list)
    for step in program.steps:
        for number in step.outputs:
            sources[number] += step.inputs
    # Walk back from the outputs and the other states. A view ends the walk if it has no element
    # twice; the walk then goes on from the tensor with those elements' next content.
    other_states = (n for n, value in program.values.items() if value.persistent and n != state)
    pending = [*program.outputs, *other_states]
    visited: set[int] = set()
    views: dict[int, Array] = {}
    while pending:
        if (number := pending.pop()) in visited:
            continue
        visited.add(number)
        if number in copied:
            *_, (origin, positions) = tracer.trace(number, list_positions(program.values[number]))
            if origin == state and np.bincount(positions).max() == 1:
                views[number] = positions
                pending.append(_trace_next_content(program, tracer, store, positions)[0])
                continue
        pending += sources[number]
    return views


def _trace_next_content(
    program: Program, tracer: CopyTracer, store: Step, positions: Array
) -> tuple[int, Array]:
    """Trace the new state's elements at `positions` back through copies to their first tensor.

    Returns the number of that temporary tensor, and the elements' positions in it.
    """
    origins = tracer.trace(store.inputs[0], positions)
    return [origin for origin in origins if not program.values[origin[0]].persistent][-1]


def _replace_state(program: Program, store: Step, parts: list[_Part]) -> Program:
    """Return `program` with a state for each of `parts`, which is updated as early as possible."""
    values = dict(program.values)
    steps = [step for step in program.steps if step is not store]
    for part in parts:
        state = max(values) + 1
        next_content = state + 1
        values[state] = part.value
        values[next_content] = replace(part.value, initial=None, uniform=False)
        for index, step in enumerate(steps):
            if (view := part.views.get(step.outputs[0])) is not None:
                steps[index] = replace(step, layer=view, inputs=(state,))
        copy: Layer = ReshapeLayer(part.value.nbytes)
        if isinstance(store.layer, LutLayer):
            copy = replace(store.layer, size=part.value.nbytes)
        steps.append(
            replace(store, layer=part.update, inputs=(part.source,), outputs=(next_content,))
        )
        steps.append(replace(store, layer=copy, inputs=(next_content,), outputs=(state,)))
    needed = drop_unread(replace(program, values=values, steps=tuple(steps))).steps
    # The last steps are the updates, two for each part. Move each pair to just after the last step
    # that computes its source or uses one of its views.
    steps = list(needed[: -2 * len(parts)])
    updates = needed[len(steps) :]
    for number, part in enumerate(parts):
        uses = [
            position
            for position, step in enumerate(steps)
            if part.source in step.outputs or part.views.keys() & {*step.inputs, *step.outputs}
        ]
        after = max(uses, default=-1) + 1
        steps[after:after] = updates[2 * number : 2 * number + 2]
    del values[store.outputs[0]]
    return replace(program, values=values, steps=tuple(steps))
