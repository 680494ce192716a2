"""Describes an int8 or int16 depthwise layer for the fast kernels, optionally transposed.

A `StandIn` is the folded layer of an updatable module, whose numbers are read at run time.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.compiler.kernels.common.any_weights import StandIn, fold_layer, output_arguments
from tinymlaas.compiler.kernels.common.code import signed_name
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.int16 import is_narrow, usual_scaling
from tinymlaas.compiler.kernels.depthwise.plane import shape_suffix
from tinymlaas.compiler.layers import DepthwiseLayer, DepthwiseS16Layer, ScalingS16
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.layouts import Int8


@dataclass(frozen=True, eq=False)
class DepthwiseView:
    """A depthwise layer with `weights` [output channel, y, x]; `turned` swaps height and width.

    `numbers` has the biases and scales: a `FoldedLayer` for int8, and a `ScalingS16` for int16.
    """

    g: Geometry
    weights: Int8
    numbers: FoldedLayer | ScalingS16
    turned: bool = False
    layer: DepthwiseS16Layer | None = None  # if it is of int16

    @staticmethod
    def from_layer(
        layer: DepthwiseLayer | DepthwiseS16Layer, context: KernelContext
    ) -> DepthwiseView | None:
        """Describe a depthwise layer, untransposed; None if its sums need over 32 bits."""
        g = geometry_of(layer)
        weights = np.moveaxis(layer.weights[0], 2, 0)
        if isinstance(layer, DepthwiseS16Layer):
            view = DepthwiseView(g, weights, usual_scaling(layer, context), layer=layer)
            if is_narrow(layer, context):
                return view
            context.decline("its sums need more than 32 bits")
            return None
        folded = fold_layer(layer, context)
        return DepthwiseView(g, folded.weights.reshape(weights.shape), folded)

    def transpose(self) -> DepthwiseView:
        """Return the same depthwise layer with its height and width exchanged."""
        weights = self.weights.swapaxes(1, 2)
        return replace(self, g=self.g.turned(), weights=weights, turned=not self.turned)

    @property
    def turned_rows(self) -> int:
        """The height of the layer's own window if the view is turned, else 0; for its packer."""
        return self.g.window_width if self.turned else 0

    @property
    def runtime_numbers(self) -> tuple[str, ...]:
        """The names of the numbers that an updatable module passes to the layer's routine."""
        n = self.numbers
        return ("input_zero", *output_arguments(n)) if isinstance(n, StandIn) else ()

    @property
    def itemsize(self) -> int:
        """The size in bytes of one input or output element: 1 for int8, 2 for int16."""
        return 1 if isinstance(self.numbers, FoldedLayer) else 2

    @property
    def border(self) -> int:
        """The value that pads the layer's input: the zero point for int8, and 0 for int16."""
        return self.numbers.input_zero if isinstance(self.numbers, FoldedLayer) else 0

    @property
    def reads(self) -> tuple[int, int]:
        """The element strides of the layer's input tensor along y and along x."""
        return self._element_strides(self.g.height, self.g.width, self.g.channels)

    @property
    def writes(self) -> tuple[int, int]:
        """The element strides of the layer's output tensor along y and along x."""
        return self._element_strides(self.g.out_height, self.g.out_width, self.g.out_channels)

    def _element_strides(self, height: int, width: int, channels: int) -> tuple[int, int]:
        return (channels, height * channels) if self.turned else (width * channels, channels)

    @property
    def name(self) -> str:
        """A C name suffix that encodes all shapes and constants that the depthwise kernel
        hard-codes.
        """
        n = self.numbers
        if isinstance(n, StandIn):
            numbers = ["any"]
        elif isinstance(n, FoldedLayer):
            numbers = [*map(signed_name, (n.input_zero, n.output_zero, n.low, n.high))]
            numbers += ["wide"] * (not n.narrow) + ["large"] * n.has_large_scale
        else:
            numbers = [*map(signed_name, (n.activation_min, n.activation_max))]
        shape = shape_suffix(self.g, f"s{8 * self.itemsize}") + ("_turned" if self.turned else "")
        return f"{shape}_of_{self.g.channels}_{'_'.join(numbers)}"
