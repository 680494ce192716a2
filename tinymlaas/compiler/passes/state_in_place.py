"""Updates a model's state in place, instead of computing it elsewhere and copying it back.

This matters for the key and value caches of attention, which are most of such a model's RAM.

A state is a `persistent` tensor, and a `ReshapeLayer` that writes one is a copy. A `HistoryLayer`
shifts `fresh` new bytes into each of its `rows` of `length` bytes, in place.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.compiler.layers import MoveLayer, ReshapeLayer, ScatterLayer
from tinymlaas.compiler.layers.constant_evaluation import evaluate
from tinymlaas.compiler.layers.float32 import BinaryF32Layer, RecurrentF32Layer
from tinymlaas.compiler.layers.history import HistoryLayer, history_init_steps
from tinymlaas.compiler.layers.indexing import ScatterNdLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.fusion import drop_unread
from tinymlaas.models.arrays import Array

# `keep_concat` makes a state one entry longer. With fewer entries, copying is cheap enough.
_MIN_HISTORY_ENTRIES = 16


def update_state_in_place(program: Program) -> Program:
    """Return `program` without the copies into its state that can be avoided."""
    for number in [n for n, value in program.values.items() if value.persistent]:
        if update := _StateUpdate.find(program, number):
            program = (
                update.rewrite_as_shift()
                or update.keep_concat()
                or update.write_directly()
                or program
            )
    return program


def read_state_in_place(program: Program) -> Program:
    """Let each LSTM and GRU read its state directly, since reshaping a state would copy it."""
    state_of: dict[int, int] = {}  # for each reshape that still equals a state
    steps = list(program.steps)
    changed = False
    for index, step in enumerate(program.steps):
        if isinstance(step.layer, RecurrentF32Layer) and state_of.keys() & step.inputs[1:]:
            states = (state_of.get(number, number) for number in step.inputs[1:])
            steps[index] = replace(step, inputs=(step.inputs[0], *states))
            changed = True
        elif _is_view(program, step):
            source = state_of.get(step.inputs[0], step.inputs[0])
            if program.values[source].persistent:
                state_of[step.outputs[0]] = source
        state_of = {view: state for view, state in state_of.items() if state not in step.outputs}
    return drop_unread(replace(program, steps=tuple(steps))) if changed else program


class _StateUpdate:
    """The update of one state: step `writer` computes the next content, and step `copy` stores it.

    `old` and `new` are the value numbers of the present and the next content, including reshapes.
    `rewrite_as_shift`, `keep_concat` and `write_directly` each return a program without the copy,
    or None if their pattern does not match.
    """

    def __init__(self, program: Program, state: int, writer: int, copy: int) -> None:
        self.program = program
        self.state = state
        self.writer = writer
        self.copy = copy
        self.step = program.steps[writer]
        self.old, self.new = _views(program, state), _views(program, self.step.outputs[0])
        self.readers = _reading_steps(program, self.old)

    @classmethod
    def find(cls, program: Program, state: int) -> _StateUpdate | None:
        """Return the update of `state`, or None if it is not one step followed by one copy."""
        copies = [index for index, step in enumerate(program.steps) if state in step.outputs]
        if len(copies) != 1 or not isinstance(program.steps[copies[0]].layer, ReshapeLayer):
            return None
        writer = _find_producer(program, program.steps[copies[0]].inputs[0])
        if writer is None or len(program.steps[writer].outputs) != 1:
            return None
        update = cls(program, state, writer, copies[0])
        return update if update._is_safe_in_place() else None

    def _is_safe_in_place(self) -> bool:
        """Return whether the state can be updated in place without that being visible.

        Neither content may be a model output, or be computed when setup first fills (primes) a
        stream's histories. Both must have one type, and no step may read the state after the copy.
        """
        program = self.program
        views = self.old | self.new
        primed = {n for index in history_init_steps(program) for n in program.steps[index].outputs}
        visible_tensors = (*program.outputs, *primed)
        read_later = any(self.state in step.inputs for step in program.steps[self.copy :])
        same_type = len({program.values[number].dtype for number in views}) == 1
        return same_type and not read_later and views.isdisjoint(visible_tensors)

    def rewrite_as_shift(self) -> Program | None:
        """Replace ``state = concat(state[1:], entry)``, on any axis, by an in-place shift."""
        if not _is_move(self.step, inputs=2):
            return None
        cut = _find_producer(self.program, self.step.inputs[0])
        if cut is None or not self._reads_state(self.program.steps[cut], inputs=1):
            return None
        # Run both copies on element positions, to see whether together they are a shift.
        entry = self.step.inputs[1]
        kept_positions = _origins(self.program.steps[cut], self._element_indices(self.state))
        history = self._match_history(
            _origins(self.step, kept_positions, ~self._element_indices(entry)), entry
        )
        if history is None:
            return None
        # Delay the update until the old content's last reader, unless the new one is read sooner.
        update_index = max(self.writer, *self.readers)
        waiting = [
            reader for reader in _reading_steps(self.program, self.new) if reader <= update_index
        ]
        if waiting or (update_index > self.writer and self.program.values[entry].persistent):
            return None
        return self._insert_update(
            update_index, replace(self.step, layer=history, inputs=(entry,)), self.new
        )

    def keep_concat(self) -> Program | None:
        """Rewrite ``whole = concat(state, entry); state = whole[1:]`` to keep `whole` as state."""
        program = self.program
        join_index = (
            _find_producer(program, self.step.inputs[0]) if _is_move(self.step, inputs=1) else None
        )
        if (
            join_index is None
            or self.readers != [join_index]
            or _reading_steps(program, self.new) != [self.copy]
        ):
            return None
        join = program.steps[join_index]
        if not self._reads_state(join, inputs=2) or join.inputs[1] in self.old:
            return None
        # Run both copies on element positions. The concatenation must append to each row.
        concat_views = _views(program, join.outputs[0])
        parts = (self._element_indices(self.state), ~self._element_indices(join.inputs[1]))
        positions = _origins(join, *parts)
        history = self._match_history(_origins(self.step, positions), join.inputs[1])
        if history is None or history.length < _MIN_HISTORY_ENTRIES * history.fresh:
            return None
        value = program.values[self.state]
        rows = history.rows
        appended = np.hstack([part.reshape(rows, -1) for part in parts]).ravel()
        if not np.array_equal(positions, appended) or not concat_views.isdisjoint(program.outputs):
            return None
        # Each row grows by one entry at its start, which the first shift drops.
        initial = np.asarray(value.initial).reshape(rows, -1)
        initial = np.pad(initial, [(0, 0), (history.fresh // value.dtype.itemsize, 0)], "edge")
        source = program.values[join.outputs[0]].source
        longer = replace(value, shape=initial.shape, initial=initial.ravel(), source=source)
        self.program = replace(program, values={**program.values, self.state: longer})
        history = replace(history, length=history.length + history.fresh)
        return self._insert_update(
            join_index, replace(join, layer=history, inputs=join.inputs[1:]), concat_views
        )

    def write_directly(self) -> Program | None:
        """Let the writer store its result in the state, if the old content is not needed after."""
        last = max(self.readers, default=-1)
        if last > self.writer or (last == self.writer and not self._works_in_place()):
            return None
        return self._insert_update(self.writer, self.step, self.new)

    def _works_in_place(self) -> bool:
        """Return whether the writer's kernel may write over the state while it reads it."""
        layer = self.step.layer
        if isinstance(layer, ScatterLayer | ScatterNdLayer):
            return self.old.isdisjoint(self.step.inputs[1:])
        return isinstance(layer, BinaryF32Layer)

    def _reads_state(self, step: Step, *, inputs: int) -> bool:
        return _is_move(step, inputs=inputs) and step.inputs[0] in self.old

    def _element_indices(self, number: int) -> Array:
        return np.arange(prod(self.program.values[number].shape), dtype=np.int64)

    def _match_history(self, origins: Array, entry: int) -> HistoryLayer | None:
        """Return a `HistoryLayer` that moves elements as `origins` says; None if none does.

        For each element of the next state, `origins` has its position in the present state, or the
        complement (``~``) of its position in the value `entry`, all of which must be kept.
        """
        # In a shift by n elements, the first comes from position n. The first negative origin
        # marks where a row's new elements begin.
        fresh = int(origins[0])
        kept_count = int(np.argmax(origins < 0))
        if fresh <= 0 or origins.size % (kept_count + fresh):
            return None
        old = self._element_indices(self.state).reshape(-1, kept_count + fresh)
        new = ~self._element_indices(entry)
        if new.size != len(old) * fresh:
            return None
        if not np.array_equal(origins, np.hstack([old[:, fresh:], new.reshape(-1, fresh)]).ravel()):
            return None
        size = self.program.values[self.state].dtype.itemsize
        return HistoryLayer(len(old), (kept_count + fresh) * size, fresh * size, primed=False)

    def _insert_update(self, after_index: int, update: Step, results: set[int]) -> Program:
        """Return the program with `update` inserted after step `after_index`, writing to the state.

        The steps that computed `results` are removed, and their readers read the state instead.
        """
        renamed = self.old | results
        steps = []
        for index, step in enumerate(self.program.steps):
            if renamed.isdisjoint(step.outputs):
                steps.append(step)
            if index == after_index:
                steps.append(replace(update, outputs=(self.state,)))
        steps = [
            replace(step, inputs=tuple(self.state if n in renamed else n for n in step.inputs))
            for step in steps
        ]
        return drop_unread(replace(self.program, steps=tuple(steps)))


def _is_view(program: Program, step: Step) -> bool:
    """Return whether `step` only gives another shape to a tensor."""
    if not isinstance(step.layer, ReshapeLayer) or step.layer.apart:
        return False
    return not program.values[step.outputs[0]].persistent


def _views(program: Program, number: int) -> set[int]:
    """Return value `number` and its reshapes."""
    views = {number}
    for step in program.steps:
        if _is_view(program, step) and step.inputs[0] in views:
            views.add(step.outputs[0])
    return views


def _reading_steps(program: Program, numbers: set[int]) -> list[int]:
    """Return the indices of the steps that read any of `numbers`, except for reshapes."""
    return [
        index
        for index, step in enumerate(program.steps)
        if not numbers.isdisjoint(step.inputs) and not _is_view(program, step)
    ]


def _find_producer(program: Program, number: int) -> int | None:
    """Return the index of the step that computes a temporary value, looking through reshapes."""
    for index, step in reversed(list(enumerate(program.steps))):
        if program.values[number].persistent:
            break
        if number in step.outputs:
            if not _is_view(program, step):
                return index
            number = step.inputs[0]
    return None


def _is_move(step: Step, *, inputs: int) -> bool:
    layer = step.layer
    return isinstance(layer, MoveLayer) and layer.fill is None and len(step.inputs) == inputs


def _origins(step: Step, *inputs: Array) -> Array:
    """Run a `MoveLayer` step on int64 positions, to see where each output element comes from."""
    assert isinstance(step.layer, MoveLayer)  # noqa: S101 - for the type checker
    return np.asarray(evaluate(replace(step.layer, itemsize=8), inputs))
