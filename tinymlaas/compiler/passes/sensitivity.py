"""Marks the float convolutions whose small results a later step depends on.

A direct convolution rounds each result in proportion to its own window, so a window of zeros gives
exactly zero. Winograd's method leaves noise there, from the neighbouring pixels. Most steps keep
such noise small, but a normalisation enlarges it, and a comparison turns it into another answer.

This is a backward data-flow analysis: a tensor has the `Sensitivity` of all steps that read it.
A layer that is not known to keep noise small counts as sensitive.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import float32 as f32
from tinymlaas.compiler.layers import indexing, selection
from tinymlaas.compiler.layers.banded import BandedF32Layer
from tinymlaas.compiler.layers.float32 import Sensitivity
from tinymlaas.compiler.layers.history import HistoryLayer
from tinymlaas.compiler.layers.indexing import UnquantisedLayer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.matmul import MatMulF32Layer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.tensors import DType

_AMPLIFYING = Sensitivity.ZEROS | Sensitivity.SMALL_VALUES
_FUNCTIONS = {
    **dict.fromkeys(("log", "reciprocal", "rsqrt", "sqrt"), _AMPLIFYING),
    **dict.fromkeys(("ceil", "floor", "round"), Sensitivity.ZEROS),
}
_DIVIDING_KINDS = ("div", "pow", "reciprocal", "rsqrt")
_ELEMENTWISE = f32.ActivationF32Layer | f32.BinaryF32Layer | UnquantisedLayer
_SELECTING = selection.TopKLayer | selection.NonMaxSuppressionLayer | selection.DetectionLayer
_MOVING = (
    layers.MoveLayer
    | layers.ReshapeLayer
    | layers.ResizeNearestLayer
    | layers.ScatterLayer
    | indexing.GatherLayer
    | indexing.ScatterNdLayer
    | HistoryLayer
)
KEEPING_NOISE_SMALL = (
    _MOVING
    | layers.QuantizeLayer
    | f32.PoolF32Layer
    | f32.RecurrentF32Layer
    | f32.ReduceF32Layer
    | f32.SoftmaxF32Layer
    | BandedF32Layer
    | MatMulF32Layer
)
_MAX_HARMLESS_FACTOR = 1000.0  # pixels and boxes are scaled by less
_MIN_OFFSET = 1e-4  # of a filter's largest weight; a smaller bias may drown in the noise


def mark_sensitive_convolutions(
    program: Program, of_outputs: Sensitivity = Sensitivity.NONE
) -> Program:
    """Return `program` with the `sensitivity` of each float convolution, also in its loops."""
    sensitivities = _find_sensitivities(program, of_outputs)

    def mark(step: Step) -> Step | None:
        layer = step.layer
        if isinstance(layer, LoopLayer):
            # A turn's results reach the next turn, as the loop's inputs reach the first.
            of_body = _join(sensitivities, step.inputs + step.outputs)
            body = mark_sensitive_convolutions(layer.body, of_body)
            return replace(step, layer=replace(layer, body=body))
        if isinstance(layer, f32.ConvF32Layer) and (of_result := sensitivities[step.outputs[0]]):
            return replace(step, layer=replace(layer, sensitivity=_before_bias(layer, of_result)))
        return None

    return program.rewrite_steps(mark)


def _find_sensitivities(program: Program, of_outputs: Sensitivity) -> dict[int, Sensitivity]:
    """Return the sensitivity of each tensor. Only floats have one, since integers have no noise."""
    sensitivities = defaultdict[int, Sensitivity](lambda: Sensitivity.NONE)
    sensitivities.update(dict.fromkeys(program.outputs, of_outputs))
    quotients = _find_quotients(program)
    has_changed = True
    while has_changed:  # a state carries noise to earlier steps of the next inference
        has_changed = False
        for step in reversed(program.steps):
            of_inputs = _pass_back(program, step, _join(sensitivities, step.outputs), quotients)
            for number in step.inputs:
                is_float = program.values[number].dtype is DType.FLOAT32
                if is_float and of_inputs not in sensitivities[number]:
                    sensitivities[number] |= of_inputs
                    has_changed = True
    return sensitivities


def _join(sensitivities: dict[int, Sensitivity], numbers: tuple[int, ...]) -> Sensitivity:
    union = Sensitivity.NONE
    for number in numbers:
        union |= sensitivities[number]
    return union


def _find_quotients(program: Program) -> set[int]:
    """Return the tensors that come from a division by a computed value, and so may be huge."""
    quotients = set[int]()
    for step in program.steps:
        layer = step.layer
        is_dividing = isinstance(layer, _ELEMENTWISE) and layer.kind in _DIVIDING_KINDS
        has_quotient = not quotients.isdisjoint(step.inputs)
        if (is_dividing and _rate_step(program, step, quotients)) or (
            has_quotient and isinstance(layer, _ELEMENTWISE | _MOVING)
        ):
            quotients.update(step.outputs)
    return quotients


def _pass_back(
    program: Program, step: Step, of_results: Sensitivity, quotients: set[int]
) -> Sensitivity:
    """Return the sensitivity of a step's inputs, given that of its results."""
    layer = step.layer
    if isinstance(layer, LoopLayer):
        in_body = _find_sensitivities(layer.body, of_results)
        return _join(in_body, layer.body.inputs) | of_results
    if isinstance(layer, f32.ConvolutionF32) and of_results:
        of_results = _before_bias(layer, of_results)
    return of_results | _rate_step(program, step, quotients)


def _rate_step(program: Program, step: Step, quotients: set[int]) -> Sensitivity:
    """Return what the step itself needs of its inputs."""
    layer = step.layer
    constants = [data for n in step.inputs if (data := program.values[n].data) is not None]
    last_operand = program.values[step.inputs[-1]].data if step.inputs else None
    match layer:
        case f32.ActivationF32Layer(kind=kind) if kind in _FUNCTIONS:
            return _FUNCTIONS[kind]
        case f32.ActivationF32Layer(parameters=parameters):
            is_safe = all(abs(number) <= _MAX_HARMLESS_FACTOR for number in parameters)
        case _ if isinstance(layer, f32.ConvolutionF32):  # which may hold a folded factor
            is_safe = np.abs(layer.weights).max(initial=0) <= _MAX_HARMLESS_FACTOR
        case f32.BinaryF32Layer(kind="div"):
            is_safe = last_operand is not None and (
                np.abs(last_operand).min() >= 1 / _MAX_HARMLESS_FACTOR
            )
        case f32.BinaryF32Layer(kind="mul"):
            is_safe = quotients.isdisjoint(step.inputs) and all(
                np.abs(factors).max() <= _MAX_HARMLESS_FACTOR for factors in constants
            )
        case UnquantisedLayer(kind="pow"):
            is_safe = last_operand is not None and last_operand.min() >= 1
        case (
            f32.BinaryF32Layer()
            | UnquantisedLayer(kind="select")
            | indexing.MinMaxLayer(index=None)
        ):
            is_safe = True
        case _ if isinstance(layer, UnquantisedLayer | indexing.MinMaxLayer | _SELECTING):
            return Sensitivity.ZEROS
        case _:
            is_safe = isinstance(layer, KEEPING_NOISE_SMALL)
    return Sensitivity.NONE if is_safe else _AMPLIFYING


def _before_bias(layer: f32.ConvolutionF32, of_result: Sensitivity) -> Sensitivity:
    """Return the sensitivity of a layer's sums, given that of the sums plus their biases."""
    if isinstance(layer, f32.DepthwiseF32Layer):
        largest_weights = np.abs(layer.weights).max(axis=(0, 1, 2))
    else:
        largest_weights = np.abs(layer.weights).max(axis=(1, 2, 3))
    min_offsets = _MIN_OFFSET * largest_weights
    if (np.abs(layer.bias) < min_offsets).any():
        return of_result
    # An empty window now gives the biases. Equal ones still tie, or cancel in a normalisation.
    if len(layer.bias) > 1 and np.ptp(layer.bias) <= min_offsets.max():
        return Sensitivity.SMALL_VALUES
    # A single result for the whole image, as in a classifier's head, has no dark part.
    if layer.output_shape[:3] == (1, 1, 1):
        return Sensitivity.NONE
    return of_result & Sensitivity.SMALL_VALUES
