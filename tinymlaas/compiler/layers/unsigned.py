"""The layers for the parts of a uint8 model that the int8 kernels cannot compute."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.layers import Layer, Pair, PoolLayer, Requantisation, Shape4


@dataclass(frozen=True, eq=False)
class NineBitWeightsLayer(Layer):
    """Computes the output `channels` of an int8 convolution whose weights are `weights` + `offset`.

    Attributes:
        input_shape: The input's (images, height, width, channels).
        output_shape: The same for the output.
        channels: The indices of the output channels that it computes.
        weights: The filters of these channels alone, as OHWI.
        offset: What is added to each weight.
        bias: One number for each of these channels.
        quant: How the sums become int8.
        depthwise: Whether a filter reads a single input channel, so that I is 1.
        residual: Whether the step's second input has the results of all other channels.
        stride: The window's step, in pixels: (vertical, horizontal).
        dilation: The distance between its taps, in pixels: (vertical, horizontal).
        padding: The pixels around the input: (top, left, bottom, right).
    """

    input_shape: Shape4
    output_shape: Shape4
    channels: NDArray[np.int32]
    weights: NDArray[np.int8]
    offset: int
    bias: NDArray[np.int32]
    quant: Requantisation
    depthwise: bool
    residual: bool
    stride: Pair = (1, 1)
    dilation: Pair = (1, 1)
    padding: tuple[int, int, int, int] = (0, 0, 0, 0)


@dataclass(frozen=True)
class UnsignedAverageLayer(Layer):
    """An average pool on uint8 data stored as int8, which rounds halves up as uint8 kernels do."""

    pool: PoolLayer
