"""Fuses clamps, lookup tables and residual additions into the layers that precede them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from tinymlaas.compiler.layers import (
    AddLayer,
    Convolution,
    DenseLayer,
    ElementwiseLayer,
    Layer,
    LutLayer,
    PoolLayer,
    ReshapeLayer,
    TransposeConvLayer,
)
from tinymlaas.compiler.layers.constant_evaluation import evaluate_pair
from tinymlaas.compiler.layers.float32 import (
    UNBOUNDED,
    ActivationF32Layer,
    BinaryF32Layer,
    ConvF32Layer,
    ConvolutionF32,
    PoolF32Layer,
)
from tinymlaas.compiler.layers.lookup_tables import EVERY_INT8
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.tensors import DType

# Integer layers that hold their activation bounds themselves. Those with weights use `quant`.
_LAYERS_WITH_RANGE = (AddLayer, ElementwiseLayer, PoolLayer)
_UNCLAMPED_OPERATIONS = ("minimum", "maximum")  # their C has no clamp
_WEIGHTED_LAYERS = (Convolution, DenseLayer, TransposeConvLayer)
# Float layers that clamp their result to `bounds`.
_Bounded = ActivationF32Layer | BinaryF32Layer | ConvolutionF32 | PoolF32Layer


def drop_unread(program: Program) -> Program:
    """Remove steps whose results are never read."""
    needed_tensors = set(program.outputs)
    needed_steps: list[Step] = []
    for step in reversed(program.steps):
        if any(n in needed_tensors or program.values[n].persistent for n in step.outputs):
            needed_steps.append(step)
            needed_tensors.update(step.inputs)
    return replace(program, steps=tuple(reversed(needed_steps)))


def fuse_activations(program: Program) -> Program:
    """Fuse int8 activations into the preceding step: a clamp into any layer, a table into
    a table.
    """
    return _fuse_step_pairs(program, _fuse_lookup_table).rewrite_steps(_identity_table_to_reshape)


def fuse_activations_keeping_tables(program: Program) -> Program:
    """Like `fuse_activations`, but a table that only clamps stays as one that changes nothing.

    So the steps are the same for any scales, and the kernel can skip the table at run time.
    """

    def join_tables(first: Layer, second: Layer) -> Layer | None:
        return _fuse_lookup_table(first, second) if isinstance(first, LutLayer) else None

    program = _fuse_step_pairs(program, join_tables)
    steps = list(program.steps)
    values = dict(program.values)
    single_reader_values = program.read_once()
    writers = {step.outputs[0]: index for index, step in enumerate(steps)}
    for index, step in enumerate(program.steps):
        if (
            not isinstance(step.layer, LutLayer)
            or step.inputs[0] not in single_reader_values & writers.keys()
        ):
            continue
        (between,) = step.inputs
        # This tensor may get clamped, so it must no longer be compared with the model's.
        values[between] = replace(values[between], source=None)
        first = steps[writers[between]]
        if clamped := _fuse_lookup_table(first.layer, step.layer):
            steps[writers[between]] = replace(first, layer=clamped)
            steps[index] = replace(step, layer=LutLayer(step.layer.size, EVERY_INT8.astype("i1")))
    return replace(program, steps=tuple(steps), values=values)


def fuse_float_clamps_and_adds(program: Program) -> Program:
    """Merge a clamp or a sum of two branches into the float step that computes its operand."""
    return _fuse_step_pairs(program, _fuse_float_pair)


def _fuse_step_pairs(program: Program, join: Callable[[Layer, Layer], Layer | None]) -> Program:
    """Merge pairs of steps if `join` has a layer for both, and only the second reads the first.

    The merged step runs where the second did, since steps in between may compute its other inputs.
    """
    single_reader_values = program.read_once()
    steps = dict(enumerate(program.steps))
    writers: dict[int, int] = {}
    for index, step in enumerate(program.steps):
        for producer in sorted((writers[n] for n in step.inputs if n in writers), reverse=True):
            if layer := join(steps[producer].layer, step.layer):
                first = steps.pop(producer)
                other_inputs = (n for n in step.inputs if n not in first.outputs)
                inputs = (*first.inputs, *other_inputs)
                steps[index] = replace(first, layer=layer, inputs=inputs, outputs=step.outputs)
                break
        writers.update(dict.fromkeys(single_reader_values.intersection(step.outputs), index))
    return replace(program, steps=tuple(steps.values()))


def _fuse_float_pair(first: Layer, second: Layer) -> Layer | None:
    """Return one float layer for `first` and a clamp or residual sum after it, or None."""
    if not isinstance(first, _Bounded) or first.bounds != UNBOUNDED:
        return None
    match first, second:
        case _, ActivationF32Layer(kind="clamp", bounds=bounds):
            return replace(first, bounds=bounds)
        case ConvF32Layer(residual=False, scales=None) as conv, BinaryF32Layer(kind="add") as add:
            # Equal strides mean that neither operand is broadcast.
            if add.strides[0] == add.strides[1]:
                return replace(conv, bounds=add.bounds, residual=True)
    return None


def _fuse_lookup_table(first: Layer, second: Layer) -> Layer | None:
    """Return one layer that computes `first` and then the table `second`, or None."""
    if not isinstance(second, LutLayer):
        return None
    if isinstance(first, LutLayer):
        # A table has 256 entries, and that for x is at index x + 128.
        return replace(first, table=second.table[first.table.astype(np.int64) + 128])
    if isinstance(first, _WEIGHTED_LAYERS) and (
        quant := _fold_table_into_bounds(first.quant, second)
    ):
        return replace(first, quant=quant)
    clamps = isinstance(first, _LAYERS_WITH_RANGE) and first.kind not in _UNCLAMPED_OPERATIONS
    return _fold_table_into_bounds(first, second) if clamps else None


def _fold_table_into_bounds(ranged: Any, lut: LutLayer) -> Any:
    """Fold a lookup table into a layer's activation bounds; None unless the table only clamps."""
    reached = np.arange(ranged.activation_min, ranged.activation_max + 1)
    values = lut.table[reached + 128]
    low, high = int(values.min()), int(values.max())
    clamps = (values == np.clip(reached, low, high)).all()
    return replace(ranged, activation_min=low, activation_max=high) if clamps else None


def _identity_table_to_reshape(step: Step) -> Step | None:
    """Replace a lookup table that maps each value to itself by a reshape, which needs no code."""
    if isinstance(step.layer, LutLayer) and (step.layer.table == EVERY_INT8).all():
        return replace(step, layer=ReshapeLayer(step.layer.size))
    return None


def scalar_ops_to_lookup_tables(program: Program, *, by_value: bool = True) -> Program:
    """Replace an int8 binary operation by a lookup table if one operand is a single constant.

    With `by_value`, an array of equal elements counts as one.
    """
    return program.rewrite_steps(partial(_scalar_op_to_lookup_table, program, by_value))


def _scalar_op_to_lookup_table(program: Program, by_value: bool, step: Step) -> Step | None:
    """Return `step` as a table of its results for all 256 inputs; None if it cannot be one."""
    layer = step.layer
    target = program.values[step.outputs[0]]
    if not isinstance(layer, AddLayer | ElementwiseLayer) or target.dtype is not DType.INT8:
        return None
    for position in (0, 1):
        data = program.values[step.inputs[position]].data
        other = step.inputs[1 - position]
        fits = program.values[other].nbytes == target.nbytes > 256  # else the table is larger
        if (
            data is not None
            and fits
            and len(scalar := np.unique(data) if by_value else data.ravel()) == 1
        ):
            operands = (EVERY_INT8, scalar) if position else (scalar, EVERY_INT8)
            table = evaluate_pair(layer, *operands).astype(np.int8)
            return replace(step, layer=LutLayer(target.nbytes, table), inputs=(other,))
    return None
