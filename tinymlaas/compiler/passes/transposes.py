"""Removes a transpose before a dense layer by permuting that layer's weights instead.

ONNX flattens images channel by channel, while they are stored pixel by pixel.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.compiler.layers import DenseLayer, MoveLayer, ReshapeLayer
from tinymlaas.compiler.layers.constant_evaluation import evaluate
from tinymlaas.compiler.layers.float32 import ConvF32Layer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.fusion import drop_unread
from tinymlaas.models.arrays import Array


def fold_transposes(
    program: Program, kind: type[DenseLayer | ConvF32Layer] = DenseLayer
) -> Program:
    """Return `program` without the transposes whose rows only dense layers of `kind` read."""
    values = dict(program.values)
    steps = list[Step]()
    writers = {number: step for step in program.steps for number in step.outputs}
    for step in program.steps:
        steps.append(step)
        layer = step.layer
        if not isinstance(layer, kind):
            continue
        # Look back through reshapes for the copy that transposes the input.
        move = writers.get(step.inputs[0])
        while move and isinstance(move.layer, ReshapeLayer):
            move = None if values[move.inputs[0]].persistent else writers.get(move.inputs[0])
        order = _row_permutation(program, move, layer.weights.shape[-1]) if move else None
        if move is None or order is None:
            continue
        # The layer now reads the untransposed elements, so its weights get the inverse permutation.
        flat = max(values) + 1
        values[flat] = replace(values[step.inputs[0]], source=None)
        weights: Array = np.ascontiguousarray(layer.weights[..., np.argsort(order)])
        steps[-1:] = [
            replace(move, layer=ReshapeLayer(values[flat].nbytes), outputs=(flat,)),
            replace(step, layer=replace(layer, weights=weights), inputs=(flat, *step.inputs[1:])),
        ]
    return drop_unread(replace(program, values=values, steps=tuple(steps)))


def _row_permutation(program: Program, step: Step, depth: int) -> Array | None:
    """Return the permutation that a copy `step` applies to every row alike; None if it does not.

    A row has `depth` elements.
    """
    move = step.layer
    if not isinstance(move, MoveLayer) or move.fill is not None or len(step.inputs) != 1:
        return None
    if prod(program.values[step.inputs[0]].shape) != move.size:
        return None
    # Run the copy on 8-byte element positions, to see where each output element comes from.
    source_positions = np.asarray(
        evaluate(replace(move, itemsize=8), [np.arange(move.size, dtype=np.int64)])
    )
    rows: Array = source_positions.reshape(-1, depth) - np.arange(0, move.size, depth)[:, None]
    alike = (rows == rows[0]).all() and (np.sort(rows[0]) == np.arange(depth)).all()
    return rows[0] if alike else None
