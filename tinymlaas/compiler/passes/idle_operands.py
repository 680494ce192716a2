"""Replaces an int8 operation by a table if one of its operands cannot change the result.

Keras corrects a variance by a square that is zero but for rounding. In int8 its table has one
value, so the steps that compute it can go.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers import AddLayer, ElementwiseLayer, LutLayer
from tinymlaas.compiler.layers.constant_evaluation import evaluate_pair
from tinymlaas.compiler.layers.lookup_tables import EVERY_INT8
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.fusion import drop_unread
from tinymlaas.contract.tensors import DType

_KINDS = ("add", "sub")


def drop_idle_operands(program: Program) -> Program:
    """Return `program` without the second operands of sums and differences that have no effect."""
    values = program.values
    tables = {
        step.outputs[0]: step.layer.table
        for step in program.steps
        if isinstance(step.layer, LutLayer) and not values[step.outputs[0]].persistent
    }

    def tabulate(step: Step) -> Step:
        """Return `step` as a table of its first operand, if the second changes no result."""
        layer = step.layer
        if not isinstance(layer, AddLayer | ElementwiseLayer) or layer.kind not in _KINDS:
            return step
        source, operand = step.inputs
        result = values[step.outputs[0]]
        is_int8 = {values[source].dtype, values[operand].dtype, result.dtype} == {DType.INT8}
        if operand not in tables or not is_int8 or values[source].nbytes != result.nbytes:
            return step
        # A row for each int8 of the first operand, and a column for each value of the second.
        results = evaluate_pair(layer, EVERY_INT8[:, None], np.unique(tables[operand]))
        if (results != results[:, :1]).any():
            return step
        table = LutLayer(result.nbytes, results[:, 0].astype(np.int8))
        return replace(step, layer=table, inputs=(source,))

    return drop_unread(replace(program, steps=tuple(map(tabulate, program.steps))))
