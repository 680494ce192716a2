"""Replaces a float function between two int8 tensors by a lookup table.

TFLite's converter leaves such islands where it has no int8 operator, as for NEG in Keras'
LayerNormalization. So does our conversion from ONNX, for a table that TFLite has no kernel for.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

import numpy as np

from tinymlaas.compiler.layers import DequantizeLayer, LutLayer, QuantizeLayer, ReshapeLayer
from tinymlaas.compiler.layers.constant_evaluation import evaluate
from tinymlaas.compiler.layers.float32 import ActivationF32Layer
from tinymlaas.compiler.layers.functions import apply_elementwise
from tinymlaas.compiler.layers.lookup_tables import EVERY_INT8
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.fusion import drop_unread
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array


class _Function(NamedTuple):
    """A tensor as a function of the int8 tensor `source`, with its `results` for −128 to 127.

    `first_step` is the first after the DEQUANTIZE, if there is any.
    """

    source: int
    results: Array
    first_step: Step | None = None


def tabulate_floats(program: Program, *, unary_only: bool = True) -> Program:
    """Replace each DEQUANTIZE, element-wise functions and QUANTIZE by a lookup table.

    Unless `unary_only`, the functions may also combine earlier results and scalars, as SiLU does.
    """
    functions: dict[int, _Function] = {}
    steps = list(program.steps)
    for index, step in enumerate(steps):
        layer = step.layer
        if isinstance(layer, DequantizeLayer):
            if layer.source is DType.INT8 and not program.values[step.inputs[0]].persistent:
                reals = np.asarray(evaluate(layer, [EVERY_INT8.astype(np.int8)]))
                functions[step.outputs[0]] = _Function(step.inputs[0], reals)
        elif functions.keys().isdisjoint(step.inputs):
            continue
        elif isinstance(layer, QuantizeLayer):
            steps[index] = _as_lookup_table(step, layer, functions[step.inputs[0]]) or step
        elif (isinstance(layer, ActivationF32Layer) or not unary_only) and (
            function := _apply_step(program, step, functions)
        ):
            functions[step.outputs[0]] = function
    return drop_unread(replace(program, steps=tuple(steps)))


def _apply_step(program: Program, step: Step, functions: dict[int, _Function]) -> _Function | None:
    """Return the result of `step` as a function, if it reads only scalars and `functions`."""
    parts = [functions[number] for number in step.inputs if number in functions]
    if len({part.source for part in parts}) != 1 or not step.outputs:
        return None
    operands = []
    for number in step.inputs:
        data = program.values[number].data
        if number in functions:
            operands.append(functions[number].results)
        elif data is not None and data.size == 1:
            operands.append(data.ravel())
        else:
            return None
    if isinstance(step.layer, ActivationF32Layer | ReshapeLayer):
        results = evaluate(step.layer, operands)
    else:
        results = apply_elementwise(step.layer, operands)
    if results is None:
        return None
    return _Function(parts[0].source, results, parts[0].first_step or step)


def _as_lookup_table(step: Step, layer: QuantizeLayer, function: _Function) -> Step | None:
    """Return one table for `function` and the QUANTIZE `step` that reads it, or None."""
    if layer.target is not DType.INT8 or function.first_step is None:
        return None
    # Anything beyond 512 quantisation steps saturates anyway. Clipping keeps the division finite.
    limit = 512 * np.float32(layer.scale)
    table = np.asarray(evaluate(layer, [np.nan_to_num(function.results).clip(-limit, limit)]))
    lookup = LutLayer(layer.size, table)
    return replace(
        function.first_step, layer=lookup, inputs=(function.source,), outputs=step.outputs
    )
