"""Computes a layer at compile time, for steps whose inputs are all constants."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.arithmetic import requantize, round_half_away
from tinymlaas.compiler.layers.fixed_point import divide
from tinymlaas.compiler.layers.float32 import ActivationF32Layer
from tinymlaas.compiler.layers.functions import apply_activation
from tinymlaas.compiler.layers.indexing import UnquantisedLayer
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array


def evaluate(layer: Layer, inputs: Sequence[Array]) -> Array | None:
    """Compute a layer on constant inputs; return its flat output, or None if that
    is unsupported.
    """
    flat = [data.reshape(-1) for data in inputs]
    output = None
    match layer:
        case layers.ReshapeLayer():
            output = flat[0]
        case layers.LutLayer():
            output = layer.table[flat[0].view(np.int8).astype(np.int64) + 128]
        case layers.MoveLayer():
            output = _evaluate_data_movement(layer, flat)
        case layers.AddLayer():
            output = evaluate_pair(layer, *flat).astype(np.int8)
        case layers.ElementwiseLayer():
            operands = (flat[n][strided_indices(layer.shape, layer.strides[n])] for n in (0, 1))
            output = evaluate_pair(layer, *operands).astype(flat[0].dtype)
        case ActivationF32Layer():
            output = apply_activation(layer, flat[0])
        case UnquantisedLayer(kind="cast") if layer.result is DType.FLOAT32:  # which may be weights
            output = flat[0].astype(np.float32)
        case layers.DequantizeLayer():
            output = np.float32(layer.scale) * (flat[0].astype(np.float32) - layer.zero_point)
        case layers.QuantizeLayer():
            rounding = np.rint if layer.halves_to_even else round_half_away
            quantised_values = rounding(flat[0] / np.float32(layer.scale)) + layer.zero_point
            output = np.clip(quantised_values, *RANGES[layer.target]).astype(layer.target.value)
        case layers.RequantizeLayer():
            quantised_values = flat[0].astype(np.int64) - layer.input_zero_point
            quantised_values = (
                requantize(quantised_values, layer.multiplier, layer.shift)
                + layer.output_zero_point
            )
            output = np.clip(quantised_values, *RANGES[layer.target]).astype(layer.target.value)
    return output


def strided_indices(counts: Sequence[int], strides: Sequence[int]) -> Array:
    """Return the flat indices that nested loops with these `counts` and `strides` visit,
    in order.
    """
    indices = np.zeros(1, np.int64)
    for count, stride in zip(counts, strides, strict=True):
        indices = np.add.outer(indices, np.arange(count) * stride).ravel()
    return indices


def _evaluate_data_movement(layer: layers.MoveLayer, inputs: Sequence[Array]) -> Array:
    """Run the layer's strided copies on flat `inputs`. Its `fill` is an unsigned bit pattern."""
    out = np.full(layer.size, layer.fill or 0, f"u{layer.itemsize}").view(inputs[0].dtype)
    for region in layer.regions:
        elements = inputs[region.source][
            region.source_offset + strided_indices(region.counts, region.source_strides)
        ]
        out[region.target_offset + strided_indices(region.counts, region.target_strides)] = elements
    return out


def evaluate_pair(
    layer: layers.AddLayer | layers.ElementwiseLayer, first: Array, second: Array
) -> Array:
    """Compute a quantised element-wise layer on two arrays as TFLite does, and return int64."""
    a = first.astype(np.int64) - layer.input_zero_points[0]
    b = second.astype(np.int64) - layer.input_zero_points[1]
    # A sum or a difference has three factors: one for each input, and the last for the output.
    factors = list(zip(layer.multipliers, layer.shifts, strict=True))
    match layer.kind:
        case "minimum":
            return np.where(a < b, a, b)
        case "maximum":
            return np.where(a > b, a, b)
        case "mul":
            value = requantize(a * b, *factors[0])
        case "div":
            value = np.vectorize(divide, otypes=[np.int64])(a, b, *factors[0])
        case "prelu":
            value = np.where(a >= 0, requantize(a, *factors[0]), requantize(a * b, *factors[1]))
        case _:
            scaled_a = requantize(a << layer.left_shift, *factors[0])
            scaled_b = requantize(b << layer.left_shift, *factors[1])
            value = scaled_a + scaled_b if layer.kind == "add" else scaled_a - scaled_b
            exponent = 1 + (layer.kind == "squared_difference")
            value = requantize(value**exponent, *factors[2])
    return np.clip(value + layer.output_zero_point, layer.activation_min, layer.activation_max)


def as_elementwise_layer(
    layer: layers.AddLayer | layers.ElementwiseLayer,
) -> layers.ElementwiseLayer:
    """Convert an `AddLayer` to the more general `ElementwiseLayer`, unless it is one already."""
    if isinstance(layer, layers.ElementwiseLayer):
        return layer
    fields = asdict(layer)
    return layers.ElementwiseLayer("add", (fields.pop("size"),), ((1,), (1,)), **fields)


def requantise(sums: NDArray[np.int64], quant: layers.Requantisation) -> NDArray[np.int64]:
    """Return the int8 outputs of accumulators `sums`, whose last dimension is the channel."""
    scaled = requantize(sums, quant.multipliers, quant.shifts)
    return np.clip(scaled + quant.output_zero_point, quant.activation_min, quant.activation_max)
