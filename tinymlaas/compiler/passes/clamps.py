"""Moves clamps of floats, such as a ReLU, to where they cost least."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from math import prod

from tinymlaas.compiler.layers import Layer, ReshapeLayer
from tinymlaas.compiler.layers.float32 import (
    UNBOUNDED,
    ActivationF32Layer,
    BinaryF32Layer,
    ConvolutionF32,
    PoolF32Layer,
)
from tinymlaas.compiler.layers.steps import Program

_Bounded = ActivationF32Layer | BinaryF32Layer | ConvolutionF32 | PoolF32Layer
_Rule = Callable[[Layer, Layer], tuple[Layer, Layer] | None]


def move_clamps(program: Program) -> Program:
    """Fuse float clamps into their producers across reshapes, and delay them past max pools.

    Clamping commutes with the maximum, and a pool's output has fewer elements to clamp.
    """
    return _rewrite_step_pairs(_rewrite_step_pairs(program, _fuse_clamp), _move_clamp_after_pool)


def _rewrite_step_pairs(program: Program, rule: _Rule) -> Program:
    """Apply `rule` to each producer and its only consumer, looking through reshapes.

    The rule returns replacements for the two layers, or None to leave them unchanged.
    """
    steps = list(program.steps)
    values = dict(program.values)
    single_reader_values = program.read_once()
    # Maps each value with one reader to its producing step and the values that hold its content.
    origins: dict[int, tuple[int, tuple[int, ...]]] = {}
    for index, step in enumerate(program.steps):
        producer = index
        between = tuple[int, ...]()
        if len(step.inputs) == 1 and step.inputs[0] in origins:
            producer, between = origins[step.inputs[0]]
            if pair := rule(steps[producer].layer, step.layer):
                steps[producer] = replace(steps[producer], layer=pair[0])
                steps[index] = replace(step, layer=pair[1])
                # These no longer equal the model's tensors, so they must not be compared with them.
                values |= {number: replace(values[number], source=None) for number in between}
        if not isinstance(steps[index].layer, ReshapeLayer):
            producer = index
            between = ()
        if len(step.outputs) == 1 and step.outputs[0] in single_reader_values:
            origins[step.outputs[0]] = producer, (*between, step.outputs[0])
    return replace(program, steps=tuple(steps), values=values)


def _fuse_clamp(first: Layer, second: Layer) -> tuple[Layer, Layer] | None:
    """Move the clamp `second` into `first`, and leave a reshape of its 4-byte floats behind."""
    if not (isinstance(second, ActivationF32Layer) and second.kind == "clamp"):
        return None
    if not isinstance(first, _Bounded) or first.bounds != UNBOUNDED:
        return None
    return replace(first, bounds=second.bounds), ReshapeLayer(4 * second.size)


def _move_clamp_after_pool(first: Layer, pool: Layer) -> tuple[Layer, Layer] | None:
    """Move the bounds of the convolution `first` to the max pool that reads it."""
    if not (isinstance(pool, PoolF32Layer) and pool.kind == "max" and pool.bounds == UNBOUNDED):
        return None
    if not isinstance(first, ConvolutionF32) or first.bounds == UNBOUNDED:
        return None
    # A window that lies wholly in the padding would give another result once the clamp is moved.
    # `window * 2` repeats (height, width) to match the padding: top, left, bottom, right.
    may_be_empty = any(pad >= size for pad, size in zip(pool.padding, pool.window * 2, strict=True))
    if may_be_empty or prod(pool.output_shape) >= prod(pool.input_shape):
        return None
    return replace(first, bounds=UNBOUNDED), replace(pool, bounds=first.bounds)
