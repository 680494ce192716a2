"""Replaces element-wise int8 operators that all start from one tensor by a lookup table.

GELU, swish and mish come as such chains, from our quantiser and from other converters. The table
is computed with the operators' own integer arithmetic, so no result changes.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers import AddLayer, ElementwiseLayer, LutLayer, ReshapeLayer
from tinymlaas.compiler.layers.constant_evaluation import evaluate_pair
from tinymlaas.compiler.layers.lookup_tables import EVERY_INT8
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.fusion import drop_unread
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

Function = tuple[int, Array]
"""The tensor that a value is a function of, and the value for each int8 of that tensor."""


def tabulate_chains(program: Program, *, by_value: bool = True) -> Program:
    """Replace each operation on two functions of the same int8 tensor by a table of that tensor.

    With `by_value`, a constant of equal elements counts as a single number.
    """
    function_of: dict[int, Function] = {}
    steps = list(program.steps)
    once = program.read_once()
    for index, step in enumerate(steps):
        arrays = (program.values[number].data for number in step.inputs)
        if not by_value and any(data is not None and data.size > 1 for data in arrays):
            continue
        if (function := find_function(program, step, function_of)) is None:
            continue
        function_of[step.outputs[0]] = function
        size = program.values[step.outputs[0]].nbytes
        computed = [n for n in step.inputs if program.values[n].data is None]
        # A table that saves no other step is larger than a small tensor's kernel.
        saves = size > len(EVERY_INT8) or any(n in function_of and n in once for n in computed)
        if len(computed) == 2 and saves:
            layer = LutLayer(size, function[1].astype(np.int8))
            steps[index] = replace(step, layer=layer, inputs=(function[0],))
    return drop_unread(replace(program, steps=tuple(steps)))


def find_function(
    program: Program, step: Step, function_of: dict[int, Function]
) -> Function | None:
    """Return the result of `step` as a function of one tensor; None if it is none."""
    layer = step.layer
    values = [program.values[n] for n in (*step.inputs, *step.outputs)]
    plain = all(value.dtype is DType.INT8 and not value.persistent for value in values)
    if not (plain and isinstance(layer, AddLayer | ElementwiseLayer | LutLayer | ReshapeLayer)):
        return None
    sources = set[int]()
    operands = list[Array]()
    # An operand is a table of a tensor as large as the result, or a constant of one value.
    for number, value in zip(step.inputs, values, strict=False):
        if value.data is None and value.nbytes == values[-1].nbytes:
            source, table = function_of.get(number, (number, EVERY_INT8))
            sources.add(source)
        elif value.data is None or len(table := np.unique(value.data)) != 1:
            return None
        operands.append(table.astype(np.int64))
    if len(sources) != 1:
        return None
    if isinstance(layer, LutLayer):
        # A table's entry for x is at index x + 128.
        return sources.pop(), layer.table[operands[0] + 128]
    if isinstance(layer, ReshapeLayer):
        return sources.pop(), operands[0]
    return sources.pop(), evaluate_pair(layer, *operands)
