"""Declines the layers that TFLM is known to compute wrongly with CMSIS-NN's kernels.

The faults are those of TFLM's ``kernels/cmsis_nn/`` (90b983c to 0afb624) and of CMSIS-NN before
8.1. They show only for some inputs, so verification alone might let them pass.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Operator, from_tflite
from tinymlaas.workers.compilers.source_trees.arm_tree import (
    FIXED_LSTM_CELL,
    FIXED_SOFTMAX_S16,
    MAX_SOFTMAX_S16_SIZE,
    CmsisNnTree,
)

_INSTEAD = "use --compiler native or tflm/reference"
_LSTM = "UNIDIRECTIONAL_SEQUENCE_LSTM"
# The position of the cell state among an LSTM's inputs, and its smallest scale that is safe.
_CELL_STATE_INPUT = 19
_MIN_CELL_SCALE = 2.0**-15
_INTEGERS = (DType.INT8, DType.INT16)


def decline_wrong_layers(model: bytes, tree: CmsisNnTree) -> None:
    """Check that TFLM with the kernels of `tree` computes a model's recurrent layers and softmaxes.

    Raises:
        UnsupportedModel: it does not; there is a reason for each layer.
    """
    reasons = [
        f"{operator.origin}: with Arm's kernels, TFLM {fault}; {_INSTEAD}"
        for graph in from_tflite.read(model).iter_with_subgraphs()
        for operator in graph.operators
        if (fault := _find_fault(operator, tree))
    ]
    if reasons:
        raise UnsupportedModel(*reasons)


def _find_fault(operator: Operator, tree: CmsisNnTree) -> str | None:
    """Return what TFLM would get wrong in `operator`, as part of a sentence; None if nothing.
    A tensor's `affine` holds its scale and zero point.
    """
    if not operator.outputs or operator.outputs[0].element_type not in _INTEGERS:
        return None
    if operator.name == _LSTM:
        # It also forgets its state, which the build declines unless a stream resets that.
        cell = operator.inputs[_CELL_STATE_INPUT].affine
        is_scale_too_small = cell is not None and cell.scale < _MIN_CELL_SCALE
        return (
            "does not saturate what it adds to a cell with so small a scale"
            if is_scale_too_small and not tree.source_contains(*FIXED_LSTM_CELL)
            else None
        )
    if operator.name == "SOFTMAX" and not tree.source_contains(*FIXED_SOFTMAX_S16):
        scores = operator.inputs[0]
        if scores.element_type is DType.INT16 and scores.shape[-1] > MAX_SOFTMAX_S16_SIZE:
            return f"can double an int16 row of over {MAX_SOFTMAX_S16_SIZE} elements"
    return _find_svdf_fault(operator) if operator.name == "SVDF" else None


def _find_svdf_fault(svdf: Operator) -> str | None:
    # An SVDF's inputs are data, feature weights, time weights, bias and state.
    state = svdf.inputs[4]
    if state.affine is not None and state.affine.zero_point:
        return "ignores the zero point of its state"
    if state.element_type is DType.INT8 and _can_saturate_state(svdf):
        return "lets its int8 state wrap where it should saturate"
    return None


def _can_saturate_state(svdf: Operator) -> bool:
    """Return whether some int8 input could make an SVDF layer overflow its int8 state.

    The result is also True if the layer's weights or scales are unknown.
    """
    source, weights, state = (svdf.inputs[number] for number in (0, 1, 4))
    if weights.data is None or not (source.affine and weights.affine and state.affine):
        return True
    input_extremes = np.array([-128, 127]) - source.affine.zero_point
    # Each weight takes whichever extreme input drives its filter's sum furthest up, or down.
    products = weights.data[..., None] * input_extremes
    largest_sum = max(products.max(-1).sum(-1).max(), -products.min(-1).sum(-1).min())
    factor = float(source.affine.scale) * float(weights.affine.scale) / float(state.affine.scale)
    return bool(largest_sum * factor > 127)
