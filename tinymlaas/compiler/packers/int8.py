"""Builds the packers of int8 layers, with a fallback for weights that a fast kernel cannot use.

A fast kernel is exact only for usual scales and weights. For others, the same arrays hold the
layer in its general form, and the module calls a slower routine (``nn_any_weights.h``) instead.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.compiler.layers import Convolution, DenseLayer, DepthwiseLayer
from tinymlaas.compiler.packers.fold import FoldedLayer, fold_bias
from tinymlaas.compiler.packers.layouts import Int8
from tinymlaas.compiler.packers.registry import packer
from tinymlaas.models.arrays import Array

Weighted = Convolution | DenseLayer
Arrays = Mapping[str, Array]
Layout = Callable[..., Arrays | None]
NUMBERS = ("input_zero", "output_zero", "low", "high", "general")
"""The elements of the array ``numbers``. The last says whether the layer is in its general form."""


@dataclass(frozen=True)
class Int8Packer:
    """Packs an int8 layer for a fast kernel, or else for the slower general routine.

    Attributes:
        lay_out: Takes a layer whose bias includes the input's zero point. It returns the fast
            kernel's arrays by name, or None if that kernel cannot compute the layer.
        any_scale: Whether `lay_out` is also tried on layers with extreme scales or sums, which
            otherwise go straight to the general routine.
    """

    lay_out: Layout
    any_scale: bool

    def __call__(self, layer: Weighted, **parameters: object) -> Arrays:
        """Pack `layer` for the fast kernel if possible, and otherwise for the general routine.

        The extra array ``numbers`` holds the zero points, the activation's bounds, and a flag that
        selects the general routine.
        """
        folded = fold_with_constant_channels(layer)
        arrays = self.lay_out(folded, **parameters) if folded.narrow or self.any_scale else None
        numbers = folded.input_zero, folded.output_zero, folded.low, folded.high, arrays is None
        if arrays is None:
            blank_arrays = self.lay_out(blank_layer(*folded.weights.shape), **parameters)
            assert blank_arrays is not None  # noqa: S101 - every kernel takes a blank layer
            arrays = _store_general_form(folded, blank_arrays)
        return {"numbers": np.array(numbers, np.int32), **arrays}


def int8_packer(name: str, *, any_scale: bool = False) -> Callable[[Layout], Int8Packer]:
    """Return a decorator that wraps a layout function in an `Int8Packer`, registered as `name`."""
    return lambda lay_out: packer(name)(Int8Packer(lay_out, any_scale))


def rows_of(layer: Weighted) -> Int8:
    """Return a layer's weights with one row for each output channel."""
    rows = np.moveaxis(layer.weights, 3 if isinstance(layer, DepthwiseLayer) else 0, 0)
    return rows.reshape(len(rows), -1)


def blank_layer(channels: int, taps: int) -> FoldedLayer:
    """Return a dummy int8 layer that every fast kernel accepts: zero weights and typical scales."""
    weights = np.zeros((channels, taps), np.int8)
    ones = np.ones(channels, np.int32)
    # Biases of 0, multipliers of one half, right shifts of 8, zero points of 0, and no activation.
    return FoldedLayer(
        weights=weights,
        bias=0 * ones,
        multipliers=ones << 30,
        right=8 * ones,
        narrow=True,
        input_zero=0,
        output_zero=0,
        low=-128,
        high=127,
    )


def fold_with_constant_channels(layer: Weighted) -> FoldedLayer:
    """Move the input's zero point into the bias, and clear channels whose output is constant.

    Training can leave such channels with a huge bias, which no fast kernel could handle.
    """
    folded = fold_bias(rows_of(layer), layer.bias, layer.quant)
    bias = folded.bias.astype(np.int64)
    # A channel is constant if its smallest and its largest sum give the same result, and no sum
    # between them overflows. `spread` is how far a sum can lie from the bias.
    spread = folded.spread
    least, greatest = folded.requantise(np.stack([bias - spread, bias + spread]))
    constant = (least == greatest) & folded.is_monotonic
    quant = replace(
        layer.quant, input_zero_point=0, multipliers=folded.multipliers, shifts=-folded.right
    )
    # Fold again with zero weights for those channels. The zero point is in the bias already.
    refolded = fold_bias(folded.weights * ~constant[:, None], folded.bias, quant)
    return replace(refolded, input_zero=folded.input_zero)


def _store_general_form(folded: FoldedLayer, room: Arrays) -> Arrays:
    """Pack a layer for the general routine, into arrays of the same sizes as those in `room`.

    ``params`` gets each channel's bias, multiplier and shift. If `room` has no such array, these
    numbers are put before the weights.
    """
    # Without `narrow`, `params` gives the shifts in TFLite's own form.
    params = replace(folded, narrow=False).params().astype("<i4").tobytes()
    contents = {"weights": folded.weights.tobytes(), "params": params}
    if "params" not in room:
        contents = {"weights": params + contents["weights"]}
    return {
        key: np.frombuffer(contents.get(key, b"").ljust(array.nbytes, b"\0"), array.dtype)
        for key, array in room.items()
    }
