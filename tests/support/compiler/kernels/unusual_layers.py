"""Layers with the weights that PyTorch's quantisers and large networks bring."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tests.support.compiler.kernels.windows import scaled
from tinymlaas.compiler.layers import ConvLayer, DenseLayer, DepthwiseLayer


def _draw_weights(rng, *shape):
    weights = rng.integers(-128, 128, shape)
    return np.where(rng.random(shape) < rng.choice([0, 0.01, 0.2]), -128, weights).astype(np.int8)


def _make_conv(rng, size, window, inputs, outputs):
    weights, pad = _draw_weights(rng, outputs, window, window, inputs), window // 2
    shapes = (1, *size, inputs), (1, *size, outputs)
    return ConvLayer(*shapes, weights, *scaled(rng, weights, outputs), padding=(pad,) * 4)


def conv(rng):
    size, window = rng.integers(2, 8, 2).tolist(), int(rng.choice([1, 3]))
    return _make_conv(rng, size, window, int(rng.integers(1, 20)), int(rng.integers(4, 12)))


def many_pixels(rng):
    return _make_conv(rng, (9, int(rng.integers(9, 14))), int(rng.choice([1, 3])), 3, 5)


def long_conv(rng):
    return _make_conv(rng, (2, 3), 3, int(rng.integers(120, 200)), int(rng.integers(4, 8)))


def _make_dense(rng, taps):
    weights = _draw_weights(rng, int(rng.choice([8, 15, 16, 22])), taps)
    return DenseLayer(1, weights, *scaled(rng, weights, len(weights)))


def dense(rng):
    return _make_dense(rng, 4 * int(rng.integers(8, 30)))


def long_dense(rng):
    return _make_dense(rng, 4 * int(rng.integers(270, 500)))


def depthwise(rng):
    channels, stride = int(rng.choice([5, 5, 513, 960])), int(rng.integers(1, 3))
    weights, width = _draw_weights(rng, 1, 3, 3, channels), int(rng.integers(3, 10))
    shapes = (1, 2, width, channels), (1, 1 // stride + 1, (width - 1) // stride + 1, channels)
    numbers = scaled(rng, weights, channels)
    return DepthwiseLayer(*shapes, weights, *numbers, (stride, stride), padding=(1,) * 4)


def _with_shifts(rng, layer, shifts):
    """Return `layer` with `shifts` for some channels, and biases near a step of their results."""
    quant, count = layer.quant, len(layer.bias)
    chosen = (rng.random(count) < 0.3) | (np.arange(count) == 1)
    shifts = np.where(chosen, rng.choice(shifts, count), quant.shifts).astype(np.int32)
    multipliers = np.broadcast_to(quant.multipliers, count).copy()
    steps = (rng.integers(-60, 60, count) + 0.5) * 2.0 ** (31 - shifts) / multipliers
    bias = np.where(chosen, steps, layer.bias).astype(np.int32)
    return replace(layer, bias=bias, quant=replace(quant, multipliers=multipliers, shifts=shifts))


def _with_large_scale(rng, layer):
    """Return `layer` with scales of 0.5 to 4, and weights with which few results saturate."""
    weights = (np.sign(layer.weights) * (rng.random(layer.weights.shape) < 0.03)).astype(np.int8)
    return _with_shifts(rng, replace(layer, weights=weights), [0, 1, 2])


def _with_dead_channel(layer):
    """Return `layer` with a channel whose huge bias and tiny scale give a constant."""
    count, quant, bias = len(layer.bias), layer.quant, layer.bias.copy()
    multipliers, shifts = (np.resize(each, count) for each in (quant.multipliers, quant.shifts))
    bias[2], multipliers[2], shifts[2] = 3 << 28, 1 << 30, -26
    return replace(layer, bias=bias, quant=replace(quant, multipliers=multipliers, shifts=shifts))


def _with_quiet_channel(layer):
    """Return `layer` with a channel whose bias is over 2^30, and just at a step of its results."""
    count, quant, bias = len(layer.bias), layer.quant, layer.bias.copy()
    multipliers, shifts = (np.resize(each, count) for each in (quant.multipliers, quant.shifts))
    bias[2], multipliers[2], shifts[2] = 41 << 25, 1 << 30, -25
    quant = replace(quant, input_zero_point=0, multipliers=multipliers, shifts=shifts)
    return replace(layer, bias=bias, quant=quant)


def list_odd_layers(rng, makers, rounds):
    """Yield the layer of each of the `makers` as it is, and with each kind of odd channel."""
    for make in makers * rounds:
        yield make(rng)
        yield _with_shifts(rng, make(rng), range(-21, -15))
        yield _with_dead_channel(make(rng))
        yield _with_quiet_channel(make(rng))
        yield _with_large_scale(rng, make(rng))
