"""Lowers a float32 TRANSPOSE_CONV to plain convolutions, whose outputs are then interleaved.

With stride s, row s × i + p of the full output meets only the taps p, p + s, … of the window. So
the phases p are further channels of a convolution with a smaller window. Phases with one tap fewer
have a convolution of their own, which makes up to four in all.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import product
from math import prod

import numpy as np

from tinymlaas.compiler.layers import MoveLayer, Region
from tinymlaas.compiler.layers.float32 import ConvF32Layer
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.convolution_and_dense import read_transposed_conv
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_type
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Tensor
from tinymlaas.models.graph.operators import MIN_NONZERO_WEIGHTS


@dataclass(frozen=True)
class _Axis:
    """One spatial axis, on which `cut` rows of the full output lie before the real one."""

    inputs: int
    outputs: int
    window: int
    stride: int
    cut: int

    @property
    def phases(self) -> list[range]:
        """The groups of phases that have equally many taps."""
        # The first `longer` phases have one tap more than the others.
        longer = self.window % self.stride if self.window > self.stride else 0
        return [group for group in (range(longer), range(longer, self.stride)) if group]

    @property
    def first(self) -> int:
        """The first step of `stride` rows that is computed."""
        return min(self.cut // self.stride, self.count_taps(self.phases[-1]) - 1)

    @property
    def steps(self) -> int:
        """How many steps are computed. They cover the output, and leave no input unread."""
        return max(-(-(self.cut + self.outputs) // self.stride), self.inputs) - self.first

    def count_taps(self, phases: range) -> int:
        """Return the window of the convolution for `phases`."""
        return max(-(-(self.window - phases.start) // self.stride), 1)

    def padding(self, phases: range) -> tuple[int, int]:
        """Return the padding before and after the input of the convolution for `phases`."""
        return self.count_taps(phases) - 1 - self.first, self.first + self.steps - self.inputs

    def list_taps(self, phases: range) -> Array:
        """Return the window's tap for each phase and each tap of its convolution."""
        taps: Array = np.add.outer(phases, self.stride * np.arange(self.count_taps(phases))[::-1])
        return taps


def transpose_conv(context: Context) -> None:
    """Lower a float32 TRANSPOSE_CONV."""
    context, source, target, weights, (stride, _, padding) = read_transposed_conv(context)
    require_type(context.input(1), DType.FLOAT32)
    if min(padding[:2]) < 0:
        raise CannotLower("negative padding is not supported in a float32 transposed convolution")
    # The share of channel pairs with any weight, times the share of taps with any.
    if weights.any(axis=(1, 2)).mean() * weights.any(axis=(0, 3)).mean() < MIN_NONZERO_WEIGHTS:
        raise CannotLower(
            "most taps or pairs of channels have only zero weights, as with groups or dilations; "
            "that is not supported in a float32 transposed convolution"
        )
    sizes = source[1:3], target[1:3], weights.shape[1:3], stride, padding[:2]
    y, x = (_Axis(*axis_sizes) for axis_sizes in zip(*sizes, strict=True))
    images = target[0]
    channels = target[3]
    # If the stride exceeds the window, some phases have no tap. They read these zeros.
    weights = np.pad(weights, ((0, 0), (0, y.stride), (0, x.stride), (0, 0)))
    bias = context.bias(2, channels, DType.FLOAT32)
    parts = list[Tensor]()
    regions = list[Region]()
    full_shape = images, y.steps * y.stride, x.steps * x.stride, channels
    image_elements = prod(full_shape[1:])
    row_elements = prod(full_shape[2:])
    for rows, columns in product(y.phases, x.phases):
        # The axes become: row phase, column phase, output channel, height, width, input channel.
        # The first three are then merged into the output channels.
        phase_weights = weights[:, y.list_taps(rows)][:, :, :, x.list_taps(columns)].transpose(
            1, 3, 0, 2, 4, 5
        )
        phase_weights = phase_weights.reshape(-1, *phase_weights.shape[3:])
        shape = images, y.steps, x.steps, len(phase_weights)
        (top, bottom) = y.padding(rows)
        (left, right) = x.padding(columns)
        biases = np.tile(bias, len(rows) * len(columns))
        pads = (top, left, bottom, right)
        parts.append(context.new_tensor("phases", shape, DType.FLOAT32))
        layer = ConvF32Layer(source, shape, phase_weights, biases, context.bounds(), padding=pads)
        context.add(layer, outputs=parts[-1:])
        # This strided copy interleaves the phases into the rows and columns of the full output.
        counts = images, y.steps, x.steps, len(rows), len(columns) * channels
        reads = tuple(prod(counts[axis + 1 :]) for axis in range(len(counts)))
        writes = image_elements, y.stride * row_elements, x.stride * channels, row_elements, 1
        phase_offset = rows.start * row_elements + columns.start * channels
        regions.append(Region(len(regions), counts, reads, writes, 0, phase_offset))
    uncropped = (
        context.output()
        if full_shape == target
        else context.new_tensor("full", full_shape, DType.FLOAT32)
    )
    # One step runs all those copies, on floats of 4 bytes. Another cuts off the padding, if any.
    context.add(MoveLayer(prod(full_shape), 4, tuple(regions)), parts, [uncropped])
    if full_shape != target:
        offset = (y.cut - y.first * y.stride) * row_elements + (
            x.cut - x.first * x.stride
        ) * channels
        target_strides = prod(target[1:]), prod(target[2:]), channels, 1
        crop = Region(
            0, target, (image_elements, row_elements, channels, 1), target_strides, offset
        )
        context.add(MoveLayer(prod(target), 4, (crop,)), [uncropped])
