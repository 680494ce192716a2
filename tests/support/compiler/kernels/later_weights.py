"""The weights that later trainings may give to a layer of an updatable module."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tests.support.compiler.kernels import random_layers, windows
from tests.support.compiler.kernels import unusual_layers as unusual
from tinymlaas.compiler.layers import DepthwiseLayer, PoolLayer
from tinymlaas.compiler.layers.arithmetic import quantize_multiplier
from tinymlaas.compiler.layers.matmul import MatMulLayer


def _channel_axis(layer):
    return 3 if isinstance(layer, DepthwiseLayer) else 0


def trained(rng, layer):
    """Return `layer` with bell-shaped weights, and any zero points and bounds."""
    weights = rng.normal(0, 40, layer.weights.shape).clip(-127, 127).astype(np.int8)
    bias, quant = windows.scaled(rng, weights, len(layer.bias))
    factors = (
        np.resize(each, len(bias)) for each in (quant.multipliers, quant.shifts.clip(max=-1))
    )
    quant = replace(quant, **dict(zip(("multipliers", "shifts"), factors, strict=True)))
    return replace(layer, weights=weights, bias=bias, quant=quant)


def with_some_minus_128(rng, layer):
    """Return `layer` as PyTorch quantises it, with a weight of -128 in many channels."""
    layer = trained(rng, layer)
    layer.weights.flat[rng.integers(layer.weights.size, size=len(layer.bias))] = -128
    return layer


def with_tiny_scales(rng, layer):
    """Return `layer` with channels that hardly depend on their input, beside a large bias."""
    layer = unusual._with_shifts(rng, trained(rng, layer), range(-22, -14))
    layer.bias[0], layer.quant.shifts[0] = rng.choice([-1, 1]) * (7 << 28), -rng.integers(25, 32)
    return layer


def with_large_scales(rng, layer):
    return unusual._with_large_scale(rng, trained(rng, layer))


def with_extreme_weights(rng, layer):
    weights = rng.choice([-128, -128, 127][: rng.integers(2, 4)], layer.weights.shape)
    bias, quant = windows.scaled(rng, weights, len(layer.bias))
    return replace(layer, weights=weights.astype(np.int8), bias=bias, quant=quant)


def with_any_numbers(rng, layer):
    count = len(layer.bias)
    weights = random_layers._weights(rng, layer.weights.shape, _channel_axis(layer))
    quant = random_layers._quant(rng, count, uniform=False)
    return replace(layer, weights=weights, bias=random_layers._bias(rng, count), quant=quant)


USUAL = (trained, with_some_minus_128, with_tiny_scales)
TRAININGS = (*USUAL, with_large_scales, with_extreme_weights, with_any_numbers)


def depthwise_3x3(rng):
    while (layer := unusual.depthwise(rng)).weights.size > 100:
        pass
    return layer


def rescaled(rng, layer):
    """Return a layer with other numbers. Often its scales are equal, or its factor is large."""
    if hasattr(layer, "weights"):
        return TRAININGS[rng.integers(len(TRAININGS))](rng, layer)
    low, high = random_layers._activation(rng)
    if isinstance(layer, PoolLayer):
        return replace(layer, activation_min=low, activation_max=high)
    zeros, large = tuple(rng.integers(-128, 128, 3).tolist()), rng.random() < 0.3
    factor = quantize_multiplier(rng.uniform(0.5, 3) if large else rng.uniform(0.001, 0.01))
    if isinstance(layer, MatMulLayer):
        return replace(layer, zero_points=zeros, factor=factor)
    factors = [factor]
    if layer.kind != "mul":
        scales = rng.choice([1.0, 2.0], 3) if large else rng.uniform(1, 4, 3)
        twice, squared = 2 * max(scales[:2]), layer.kind == "squared_difference"
        last = twice / scales[2] / 2 ** (layer.left_shift * (1 + squared) + 6 * squared)
        factors = [quantize_multiplier(n) for n in (*scales[:2] / twice, last)]
    numbers = dict(zip(("multipliers", "shifts"), zip(*factors, strict=True), strict=True))
    numbers |= {"input_zero_points": zeros[:2], "output_zero_point": zeros[2]}
    return replace(layer, activation_min=low, activation_max=high, **numbers)
