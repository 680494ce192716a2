"""Finds a lower bound for the elements of a value, from the step that computes it."""

from __future__ import annotations

from math import inf

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import float32 as f32
from tinymlaas.compiler.layers.steps import Program


def lower_bound(program: Program, number: int) -> float:
    """Return a lower bound for the elements of value `number`, looking through copies.

    For a quantised value, the bound is on the stored integers, not on the real numbers.
    """
    values = program.values
    dtype = program.values[number].dtype
    untraced = {number}
    bounds = list[float]()
    for step in reversed(program.steps):
        target = step.outputs[0]
        if target not in untraced or values[target].persistent:
            continue
        untraced.remove(target)
        if _is_pure_copy(step.layer) and values[step.inputs[0]].dtype is dtype:
            untraced.update(step.inputs)
        else:
            bounds.append(_activation_lower_bound(step.layer))
    type_minimum = np.iinfo(dtype.value).min if np.dtype(dtype.value).kind in "iu" else -inf
    # A value that is still untraced is an input, a constant or state, so it may hold anything.
    return type_minimum if untraced else max(type_minimum, min(bounds))


def _is_pure_copy(layer: layers.Layer) -> bool:
    if isinstance(layer, layers.MoveLayer):
        return layer.fill is None
    return isinstance(layer, layers.ReshapeLayer)


def _activation_lower_bound(layer: layers.Layer) -> float:
    """Return the lower limit of the activation that ends `layer`."""
    match layer:
        case layers.Convolution() | layers.DenseLayer():
            return layer.quant.activation_min
        case layers.ConvolutionS16():
            return layer.scaling.activation_min
        case (
            layers.AddLayer(activation_min=low)
            | layers.PoolLayer(activation_min=low)
            | layers.ReluS16Layer(low=low)
        ):
            return low
        case layers.LutLayer(table=table):
            return int(table.min())
        case (
            f32.ConvolutionF32(bounds=bounds)
            | f32.BinaryF32Layer(bounds=bounds)
            | f32.PoolF32Layer(bounds=bounds)
            | f32.ActivationF32Layer(kind="clamp", bounds=bounds)
        ):
            return bounds[0]
    return -inf
