"""Finds the tensors that a module with state must test for NaN and infinity."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import numpy as np

from tinymlaas.compiler.layers import MoveLayer, ReshapeLayer, ScatterLayer
from tinymlaas.compiler.layers.banded import BandedF32Layer
from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.compiler.layers.float32 import (
    ActivationF32Layer,
    BinaryF32Layer,
    ConvolutionF32,
    SoftmaxF32Layer,
)
from tinymlaas.compiler.layers.history import HistoryLayer
from tinymlaas.compiler.layers.indexing import GatherLayer, ScatterNdLayer, UnquantisedLayer
from tinymlaas.compiler.layers.loop import with_body_layers
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.tensors import DType
from tinymlaas.models.float_limits import FLOAT_MAX, has_huge_values

NO_ANSWER_BYTES = {DType.FLOAT32: 0xFF, DType.INT32: 0, DType.INT64: 0, DType.BOOL: 0}
"""What an inference without an answer leaves in its outputs: NaN, and label 0. Others stay."""
_COPIES = (ReshapeLayer, MoveLayer, HistoryLayer, GatherLayer, ScatterLayer, ScatterNdLayer)
_Bounded = BinaryF32Layer | ConvolutionF32 | BandedF32Layer


def find_checked_inputs(program: Program) -> list[int]:
    """Return the float inputs whose NaN or infinity would spoil the program's state.

    An input is left out if the model gives such values a meaning: as missing, or as a mask.
    """
    if not _find_states(program):
        return []
    floats = (n for n in program.inputs if program.values[n].dtype is DType.FLOAT32)
    return [number for number in floats if not _may_be_non_finite(program, number)]


def find_checked_states(program: Program) -> list[int]:
    """Return the float states that are computed from themselves, and so keep an overflow for ever.

    Windows and caches only hold copies, which later ones replace. A state that starts at infinity,
    as a running minimum does, may stay there.
    """
    if not (states := _find_states(program)):
        return []
    # A state that an infinite constant reaches element by element may rightly be infinite.
    infinite = [n for n in program.values if _is_infinite_constant(program, n)]
    steps = find_dependent_steps(program, infinite, _keeps_elements_apart)
    may_be_infinite = {n for step in filter(_keeps_elements_apart, steps) for n in step.outputs}
    checked_states = []
    for number in (n for n in states if n not in may_be_infinite):
        value = program.values[number]
        if value.dtype is DType.FLOAT32 and np.isfinite(np.asarray(value.initial)).all():
            # Follow the state through at least one step that computes, and see whether it returns.
            readers = find_dependent_steps(program, [number], lambda _: True)
            computed = [n for x in readers if not isinstance(x.layer, _COPIES) for n in x.outputs]
            later = find_dependent_steps(program, computed, lambda _: True)
            if number in computed or any(number in step.outputs for step in later):
                checked_states.append(number)
    return checked_states


def find_saturating_states(program: Program) -> set[int]:
    """Return the checked states that an overflow leaves huge but finite; see `graph.saturation`.

    A state that starts at a huge constant, as a running minimum may, is left out.
    """
    if not (states := set(find_checked_states(program))):
        return states
    # The results of saturating steps, and all that is computed from them.
    reached = {n for step in filter(_saturates, program.steps) for n in step.outputs}
    reached |= {
        n for x in find_dependent_steps(program, reached, lambda _: True) for n in x.outputs
    }
    # The tensors that start with huge numbers, and what is made of them element by element.
    huge = {
        number
        for number, value in program.values.items()
        if any(x is not None and has_huge_values(x) for x in (value.data, value.initial))
    }
    readers = find_dependent_steps(program, huge, _keeps_elements_apart)
    huge |= {n for step in filter(_keeps_elements_apart, readers) for n in step.outputs}
    return (states & reached) - huge


def _saturates(step: Step) -> bool:
    """Return whether a step clamps its results to the largest finite float."""
    layers = (x for x in with_body_layers(step.layer) if isinstance(x, _Bounded))
    return any(layer.bounds[1] == FLOAT_MAX for layer in layers)


def _find_states(program: Program) -> list[int]:
    """Return the tensors that persist between inferences, but for weights in RAM (`resident`)."""
    used = sorted({n for step in program.steps for n in (*step.inputs, *step.outputs)})
    return [n for n in used if program.values[n].persistent and not program.values[n].resident]


def _keeps_elements_apart(step: Step) -> bool:
    """Return whether a step only copies, or works element by element."""
    return isinstance(step.layer, (*_COPIES, BinaryF32Layer, ActivationF32Layer, UnquantisedLayer))


def _is_infinite_constant(program: Program, number: int) -> bool:
    data = program.values[number].data
    return data is not None and bool(np.isinf(data).any())


def find_dependent_steps(
    program: Program, numbers: Iterable[int], passes: Callable[[Step], bool]
) -> set[Step]:
    """Return the steps that read these values, directly or through steps that `passes` accepts."""
    reached = set(numbers)
    steps: set[Step] = set()
    count = -1
    while count < len(steps):  # a state leads back to earlier steps
        count = len(steps)
        for step in program.steps:
            if not reached.isdisjoint(step.inputs):
                steps.add(step)
                reached.update(step.outputs if passes(step) else ())
    return steps


def _may_be_non_finite(program: Program, number: int) -> bool:
    """Return whether the model gives NaN or infinity in input `number` a meaning."""
    if program.values[number].takes_missing:
        return True
    readers = find_dependent_steps(program, [number], _keeps_elements_apart)
    if any(_tests_for_missing_values(program, step) for step in readers):
        return True
    # An attention mask has -infinity, and goes only into softmaxes.
    mixing_layers = {type(x.layer) for x in readers if not _keeps_elements_apart(x)}
    is_stored = any(program.values[n].persistent for step in readers for n in step.outputs)
    return mixing_layers == {SoftmaxF32Layer} and len(program.inputs) > 1 and not is_stored


def _tests_for_missing_values(program: Program, step: Step) -> bool:
    """Return whether `step` tests for NaN or infinity. Trees take NaN as a missing value."""
    if not isinstance(step.layer, UnquantisedLayer):
        return isinstance(step.layer, TreesLayer)
    if step.layer.kind not in ("equal", "not_equal"):
        return step.layer.kind == "is_nan"
    has_infinity = any(_is_infinite_constant(program, number) for number in step.inputs)
    # Comparing a tensor with itself is a test for NaN.
    return has_infinity or len(set(step.inputs)) == 1
