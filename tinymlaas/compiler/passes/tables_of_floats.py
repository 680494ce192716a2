"""Replaces a float function between two int8 tensors by a lookup table.

TFLite's converter leaves such islands where it has no int8 operator, as for NEG in Keras'
LayerNormalization.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import numpy as np

from tinymlaas.compiler.layers import DequantizeLayer, LutLayer, QuantizeLayer
from tinymlaas.compiler.layers.constant_evaluation import evaluate
from tinymlaas.compiler.layers.float32 import ActivationF32Layer
from tinymlaas.compiler.layers.lookup_tables import EVERY_INT8
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.fusion import drop_unread
from tinymlaas.contract.tensors import DType


def tabulate_floats(program: Program) -> Program:
    """Replace each sequence of DEQUANTIZE, element-wise functions and QUANTIZE by a
    lookup table.
    """
    return drop_unread(program.rewrite_steps(partial(_as_lookup_table, program)))


def _as_lookup_table(program: Program, step: Step) -> Step | None:
    """Return one table for the sequence that ends in the QUANTIZE `step`; None if there is none."""
    last = step.layer
    if not isinstance(last, QuantizeLayer) or last.target is not DType.INT8:
        return None
    between = list[Step]()
    first = program.find_producer(step.inputs[0])
    while first and isinstance(first.layer, ActivationF32Layer):
        between.insert(0, first)
        first = program.find_producer(first.inputs[0])
    if not (between and first and isinstance(first.layer, DequantizeLayer)):
        return None
    if first.layer.source is not DType.INT8 or program.values[first.inputs[0]].persistent:
        return None
    # Run the sequence on all 256 inputs.
    values = EVERY_INT8.astype(np.int8)
    for chain_step in (first, *between):
        values = np.asarray(evaluate(chain_step.layer, [values]))
    # Anything beyond 512 quantisation steps saturates anyway. Clipping keeps the division finite.
    limit = 512 * np.float32(last.scale)
    table = np.asarray(evaluate(last, [np.nan_to_num(values).clip(-limit, limit)]))
    layer = LutLayer(last.size, table)
    return replace(between[0], layer=layer, inputs=first.inputs, outputs=step.outputs)
