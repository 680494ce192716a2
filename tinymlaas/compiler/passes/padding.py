"""Merges a PAD into the convolution or pool that reads it, so that the padded image is not stored.

Converters write a PAD wherever a layer's padding is not TFLite's SAME, as in models from PyTorch.

A PAD merges:

- into a convolution, if it pads with zero;
- into a max pool, if its value is never the maximum, as with minus infinity, or with zero after a
  ReLU;
- into an int8 average pool of up to 49 pixels, which becomes a depthwise convolution with the same
  results.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from math import prod
from typing import TypeVar

import numpy as np

from tinymlaas.compiler.layers import (
    Convolution,
    ConvS16Layer,
    DepthwiseLayer,
    DepthwiseS16Layer,
    Layer,
    MoveLayer,
    PoolLayer,
    PoolS16Layer,
    Requantisation,
    Shape4,
)
from tinymlaas.compiler.layers.arithmetic import quantize_multiplier, requantize
from tinymlaas.compiler.layers.float32 import ConvolutionF32, PoolF32Layer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.layers.value_range import lower_bound
from tinymlaas.compiler.passes.fusion import drop_unread

_Convolution = Convolution | ConvS16Layer | DepthwiseS16Layer | ConvolutionF32
_Pool = PoolLayer | PoolF32Layer
_Sliding = TypeVar("_Sliding", bound=_Convolution | _Pool)

# An average is computed with this weight in place of 1. The extra bits keep the two roundings of
# a convolution from differing from the single rounding of a pool.
_AVERAGE_WEIGHT = 64
_MAX_AVERAGE_WINDOW_PIXELS = 49  # pixels in a window; each costs a weight for every channel


@dataclass(frozen=True)
class _Pad:
    """A PAD of the value `source`, whose NHWC `shape` is that before padding.

    `sides` are the pixels added at (top, left, bottom, right), and `fill` is their stored value.
    """

    source: int
    shape: Shape4
    sides: tuple[int, int, int, int]
    fill: float


def fuse_padding(program: Program, *, by_value: bool = True) -> Program:
    """Fold each PAD into the padding of the layers that read it, if their results stay equal.

    Without `by_value`, the steps must not depend on trained values. An int8 max pool then keeps
    its PAD, since whether that can merge depends on a zero point.
    """
    return drop_unread(program.rewrite_steps(partial(_fuse_pad_into_step, program, by_value)))


def _fuse_pad_into_step(program: Program, by_value: bool, step: Step) -> Step | None:
    """Return `step` with the PAD before it merged in; None if there is none that can merge."""
    layer = step.layer.pool if isinstance(step.layer, PoolS16Layer) else step.layer
    if not isinstance(layer, _Convolution | _Pool):
        return None
    pad = _find_producing_pad(program, step.inputs[0], layer.input_shape)
    if pad is None:
        return None
    merged: Layer | None = None
    if not isinstance(layer, _Pool):
        zero = layer.quant.input_zero_point if isinstance(layer, Convolution) else 0
        merged = _absorb_padding(layer, pad) if pad.fill == zero else None
    elif layer.kind == "max":
        allowed = by_value or not isinstance(step.layer, PoolLayer)
        merged = _fuse_pad_into_max_pool(program, layer, pad) if allowed else None
    elif isinstance(step.layer, PoolLayer):
        merged = _average_as_convolution(step.layer, pad)
    if isinstance(step.layer, PoolS16Layer) and isinstance(merged, PoolLayer):
        merged = PoolS16Layer(merged)
    return replace(step, layer=merged, inputs=(pad.source,)) if merged else None


def _find_producing_pad(program: Program, number: int, outer: Shape4) -> _Pad | None:
    """Return the PAD that writes image `number`, if it pads only the height and the width."""
    step = program.find_producer(number)
    value = program.values[number]
    if step is None or not isinstance(step.layer, MoveLayer) or step.layer.fill is None:
        return None  # only a PAD has a fill
    (region,) = step.layer.regions
    if value.shape != outer or (region.counts[0], region.counts[3]) != (outer[0], outer[3]):
        return None
    batch, height, width, depth = region.counts
    # The PAD copies the image into a larger one of shape `outer`; the offset tells where.
    top, left = divmod(region.target_offset // depth, outer[2])
    sides = top, left, outer[1] - height - top, outer[2] - width - left
    # The layer stores its fill as an unsigned bit pattern.
    fill = np.array(step.layer.fill, f"u{step.layer.itemsize}").view(value.dtype.value).item()
    return _Pad(step.inputs[0], (batch, height, width, depth), sides, fill)


def _absorb_padding(layer: _Sliding, pad: _Pad) -> _Sliding:
    """Return `layer` with the PAD's input, and with the PAD's sides added to its own padding."""
    top, left, bottom, right = (a + b for a, b in zip(layer.padding, pad.sides, strict=True))
    return replace(layer, input_shape=pad.shape, padding=(top, left, bottom, right))


def _fuse_pad_into_max_pool(program: Program, layer: _Pool, pad: _Pad) -> _Pool | None:
    """Return the merged pool, which ignores its padding; None if the padding could be a maximum."""
    merged = _absorb_padding(layer, pad)
    # A window that lies wholly in the padding would have no pixel left.
    narrow = all(size < layer.window[side % 2] for side, size in enumerate(merged.padding))
    return merged if narrow and pad.fill <= lower_bound(program, pad.source) else None


def _average_as_convolution(layer: PoolLayer, pad: _Pad) -> DepthwiseLayer | None:
    """Return a depthwise convolution with the same results as an int8 average over `pad`.

    The pixels of a PAD count in the average, while a pool's own padding does not.
    """
    count = prod(layer.window)
    depth = pad.shape[3]
    fill = int(pad.fill)
    if any(layer.padding) or count > _MAX_AVERAGE_WINDOW_PIXELS:
        return None
    multiplier, shift = quantize_multiplier(1 / (count * _AVERAGE_WEIGHT))
    # Check every possible sum against the pool's rounding, which takes halves away from zero.
    sums = np.arange(-128 * count, 127 * count + 1)
    averages = np.sign(sums) * ((np.abs(sums) + count // 2) // count)
    if not np.array_equal(requantize(sums * _AVERAGE_WEIGHT, multiplier, shift), averages):
        return None
    multipliers = np.full(depth, multiplier, np.int32)
    shifts = np.full(depth, shift, np.int32)
    return DepthwiseLayer(
        input_shape=pad.shape,
        output_shape=layer.output_shape,
        weights=np.full((1, *layer.window, depth), _AVERAGE_WEIGHT, np.int8),
        bias=np.full(depth, fill * count * _AVERAGE_WEIGHT, np.int32),
        quant=Requantisation(
            fill, 0, multipliers, shifts, layer.activation_min, layer.activation_max
        ),
        stride=layer.stride,
        padding=pad.sides,
    )
