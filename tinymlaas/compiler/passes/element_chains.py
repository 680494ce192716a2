"""Fuses element-wise integer layers into chains, such as swish, or a gate and its residual sum.

A chain grows backwards from its last step. It takes in a step whose result has the chain's size,
and is read by nothing outside the chain. The chain runs where its last step did.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.compiler.layers.element_chains import (
    ElementChainLayer,
    Link,
    Linkable,
    Scalar,
    as_chain,
)
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.strides import Shape, contiguous

_MAX_LINKS = 8


def fuse_element_chains(
    program: Program, is_faster: Callable[[ElementChainLayer], bool]
) -> Program:
    """Return `program` with each chain that `is_faster` than its steps as one step."""
    steps = program.steps
    readers = defaultdict[int, set[int]](set)
    for index, step in enumerate(steps):
        for number in step.inputs:
            readers[number].add(index)
    remaining = dict(enumerate(steps))
    for last in reversed(range(len(steps))):
        if last not in remaining or not isinstance(steps[last].layer, Linkable):
            continue
        members = [last]
        for index in reversed(range(last)):
            step = steps[index]
            if len(members) == _MAX_LINKS or not isinstance(step.layer, Linkable):
                continue
            result_readers = readers[step.outputs[0]]
            if not (result_readers and result_readers <= {*members}):
                continue
            longer = [index, *members]
            if not _can_join(program, longer):
                continue
            fused = _build_step(program, [steps[member] for member in longer])
            if fused and isinstance(fused.layer, ElementChainLayer) and is_faster(fused.layer):
                members = longer
                remaining[last] = fused
                del remaining[index]
    if len(remaining) == len(steps):
        return program
    return replace(program, steps=tuple(remaining.values()))


def _can_join(program: Program, members: Sequence[int]) -> bool:
    """Return whether the first of the steps `members` may run as a part of the last."""
    first = program.steps[members[0]]
    last = program.steps[members[-1]]
    result = program.values[first.outputs[0]]
    if result.persistent or first.outputs[0] in program.outputs:
        return False
    if result.nbytes != program.values[last.outputs[0]].nbytes:
        return False
    between = [program.steps[i] for i in range(members[0], members[-1]) if i not in members]
    if any(number in first.inputs for step in (*between, last) for number in step.outputs):
        return False  # a state that it reads is updated
    # Across the steps between, the inputs are kept in place of the result. That must cost no RAM.
    inputs = (program.values[number] for number in {*first.inputs})
    large_inputs = [x for x in inputs if x.data is None and x.nbytes == result.nbytes]
    return len(large_inputs) == 1 or all(isinstance(step.layer, Linkable) for step in between)


def _build_step(program: Program, members: Sequence[Step]) -> Step | None:
    """Return one step for `members`; None if their types differ, or their broadcasts' shapes."""
    last = members[-1]
    output = program.values[last.outputs[0]]
    results = [step.outputs[0] for step in members]
    # An operand is a constant, a link's result by its tensor, or an input with its strides. Those
    # are None if it is not broadcast.
    inputs: list[tuple[int, Shape | None]] = []
    shapes = set[Shape]()
    operand_lists = []
    for step in members:
        assert isinstance(step.layer, Linkable)  # noqa: S101 - only such steps are members
        single = as_chain(step.layer)
        operands: list[Scalar | tuple[int, Shape | None]] = []
        for number, strides in zip(step.inputs, single.strides, strict=True):
            value = program.values[number]
            if value.dtype is not output.dtype:
                return None
            if value.data is not None and len(elements := np.unique(value.data)) == 1:
                operands.append(Scalar(int(elements[0])))
                continue
            is_broadcast = not _is_contiguous(single.shape, strides)
            if is_broadcast:
                shapes.add(single.shape)
            operand = (number, strides if is_broadcast else None)
            if number in results and is_broadcast:
                return None
            if number not in results and operand not in inputs:
                inputs.append(operand)
            operands.append(operand)
        operand_lists.append((step.layer, operands))
    if len(shapes) > 1 or not inputs:
        return None
    shape = shapes.pop() if shapes else (prod(output.shape),)
    sources = [*inputs, *((number, None) for number in results)]
    links = tuple(
        Link(layer, tuple(x if isinstance(x, Scalar) else sources.index(x) for x in operands))
        for layer, operands in operand_lists
    )
    input_strides = tuple(strides or contiguous(shape) for _, strides in inputs)
    return replace(
        last,
        layer=ElementChainLayer(shape, input_strides, links, output.dtype),
        inputs=tuple(number for number, _ in inputs),
        origin=f"{members[0].origin} to {last.origin}",
    )


def _is_contiguous(shape: Shape, strides: Shape) -> bool:
    axes = zip(shape, strides, contiguous(shape), strict=True)
    return all(count == 1 or stride == dense_stride for count, stride, dense_stride in axes)
