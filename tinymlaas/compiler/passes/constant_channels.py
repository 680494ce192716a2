"""Finds channels (of a value's last dimension) that hold the same constant at every position.

A channel is constant if all weights that read unknown values are zero. At padded borders a
convolution reads the zero point instead of the constant. So another constant than the zero point
is passed on only if the result is the same at every position.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import prod

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.layers import (
    AddLayer,
    ConvLayer,
    DenseLayer,
    DepthwiseLayer,
    Layer,
    LutLayer,
    PoolLayer,
    ReduceLayer,
    ReshapeLayer,
)
from tinymlaas.compiler.layers.arithmetic import requantize
from tinymlaas.compiler.layers.constant_evaluation import evaluate_pair, requantise
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

Mask = NDArray[np.bool_]
Ints = NDArray[np.int64]


@dataclass(frozen=True, eq=False)
class Channels:
    """`known` marks the constant channels, `value` is their constant (any int8 for the others)."""

    known: Mask
    value: Ints


def foldable_channel_mask(layer: ConvLayer | DenseLayer, source: Channels) -> Mask:
    """Return a mask of the constant input channels that can be folded into the layer's bias."""
    padded = isinstance(layer, ConvLayer) and any(layer.padding)
    return source.known & (not padded or source.value == layer.quant.input_zero_point)


def fold_channels_into_bias(layer: ConvLayer | DenseLayer, source: Channels, which: Mask) -> Array:
    """Return the bias plus what the constant input channels `which` add to each accumulator."""
    centred_values = (source.value - layer.quant.input_zero_point)[which]
    products = layer.weights[..., which] * centred_values
    sums = products.sum(axis=tuple(range(1, products.ndim)))
    return np.asarray(layer.bias + sums).astype(np.int32)  # wraps, as on the device


def find_constant_channels(program: Program) -> dict[int, Channels]:
    """Return the constant channels of every value."""
    channels_of = {
        number: Channels(np.zeros(value.depth, np.bool_), np.zeros(value.depth, np.int64))
        for number, value in program.values.items()
    }
    for step in program.steps:
        # A variable may be assigned more than once.
        if can_trace_channels(program, step) and not program.values[step.outputs[0]].persistent:
            depth = program.values[step.outputs[0]].depth
            channels_of[step.outputs[0]] = _propagate(
                step.layer, depth, *(channels_of[n] for n in step.inputs)
            )
    return channels_of


def can_trace_channels(program: Program, step: Step) -> bool:
    """Return whether the dead-channel pass can trace channels through `step` and remove them."""
    if not step.inputs:
        return False
    source = program.values[step.inputs[0]]
    target = program.values[step.outputs[0]]
    match layer := step.layer:
        case ConvLayer() | DenseLayer():  # not in groups, and not of a flattened image
            return (layer.weights.shape[-1], len(layer.weights)) == (source.depth, target.depth)
        case ReduceLayer(dtype=DType.INT8):  # over other axes than that of the channels
            return layer.kept[-1:] == ((target.depth, 1),) and source.depth == target.depth
        case ReshapeLayer():  # its last dimension repeats the input's channels
            return target.depth % source.depth == 0
        case AddLayer() | LutLayer():  # operands that were transposed may have other shapes
            return all(program.values[number].depth == target.depth for number in step.inputs)
    return isinstance(layer, DepthwiseLayer | PoolLayer)


def _propagate(layer: Layer, depth: int, source: Channels, *other_sources: Channels) -> Channels:
    """Return the constant channels of a layer's result, given those of its inputs.

    The result has `depth` channels. `source` describes the first input.
    """
    is_constant = source.known
    value = source.value
    match layer:
        case ConvLayer() | DenseLayer():
            fold = foldable_channel_mask(layer, source)
            # An output is constant if all its non-zero weights read channels that can be folded.
            is_constant = np.asarray(~((layer.weights != 0) & ~fold).reshape(depth, -1).any(axis=1))
            value = requantise(fold_channels_into_bias(layer, source, fold), layer.quant)
        case DepthwiseLayer():
            depth_multiplier = depth // len(is_constant)
            centred_values = np.repeat(value, depth_multiplier) - layer.quant.input_zero_point
            border_outputs = requantise(
                layer.bias + _border_weight_sums(layer) * centred_values, layer.quant
            )
            is_constant = np.repeat(is_constant, depth_multiplier) | ~layer.weights.any(
                axis=(0, 1, 2)
            )
            # The result must also be the same however much of the window lies in the padding.
            is_constant = is_constant & (border_outputs == border_outputs[0]).all(axis=0)
            value = border_outputs[0]
        case AddLayer():
            is_constant = is_constant & other_sources[0].known
            value = evaluate_pair(layer, value, other_sources[0].value)
        case PoolLayer():
            value = np.clip(value, layer.activation_min, layer.activation_max)
        case ReduceLayer():
            sums = (value - layer.input_zero_point) * prod(n for n, _ in layer.reduced)
            scaled = requantize(sums, layer.multiplier, layer.shift)
            value = np.clip(scaled + layer.output_zero_point, -128, 127)
        case LutLayer():
            value = layer.table[value + 128].astype(np.int64)
        case ReshapeLayer():
            is_constant = np.resize(is_constant, depth)
            value = np.resize(value, depth)
    return Channels(is_constant, value)


def _border_weight_sums(layer: DepthwiseLayer) -> Ints:
    """Return a depthwise layer's sums of the weights outside the padding, as [border case,
    channel].
    """
    inside = []  # for both axes: [kind of position, tap]
    for axis in (0, 1):
        starts = np.arange(layer.output_shape[1 + axis]) * layer.stride[axis] - layer.padding[axis]
        taps = starts[:, None] + np.arange(layer.weights.shape[1 + axis]) * layer.dilation[axis]
        inside.append(np.unique((taps >= 0) & (taps < layer.input_shape[1 + axis]), axis=0))
    sums: Ints = np.einsum("iy,jx,yxc->ijc", *inside, layer.weights[0].astype(np.int64))
    return sums.reshape(-1, sums.shape[-1])
