"""A depthwise layer of int8 or int16 as the fast kernels see it: upright, or turned on its side."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.compiler.kernels.common.code import signed_name
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.int16 import is_narrow
from tinymlaas.compiler.kernels.common.pack import Int8
from tinymlaas.compiler.kernels.common.rescale.fold import Folded, fold
from tinymlaas.compiler.kernels.depthwise.plane import shape_name
from tinymlaas.compiler.layers import DepthwiseLayer, DepthwiseS16Layer, ScalingS16


@dataclass(frozen=True, eq=False)
class Sweep:
    """`weights` are [output channel, y, x]. If `turned`, y runs along the rows of the tensors."""

    g: Geometry
    weights: Int8
    numbers: Folded | ScalingS16
    turned: bool = False

    @staticmethod
    def of(layer: DepthwiseLayer | DepthwiseS16Layer) -> Sweep | None:
        """Return the upright layer; None if its sums or scales need more than 32 bits."""
        g, weights = geometry_of(layer), np.moveaxis(layer.weights[0], 2, 0)
        rows = weights.reshape(len(weights), -1)
        if isinstance(layer, DepthwiseS16Layer):
            return Sweep(g, weights, layer.scaling) if is_narrow(rows, layer.scaling) else None
        folded = fold(rows, layer.bias, layer.quant)
        return Sweep(g, folded.weights.reshape(weights.shape), folded) if folded.narrow else None

    def turn(self) -> Sweep:
        """Return the same layer with its axes exchanged."""
        weights = self.weights.swapaxes(1, 2)
        return replace(self, g=self.g.turned(), weights=weights, turned=not self.turned)

    @property
    def itemsize(self) -> int:
        """The bytes of an input or output."""
        return 1 if isinstance(self.numbers, Folded) else 2

    @property
    def border(self) -> int:
        """The value of the padding."""
        return self.numbers.input_zero if isinstance(self.numbers, Folded) else 0

    @property
    def reads(self) -> tuple[int, int]:
        """Elements of the input from one y to the next, and from one x to the next."""
        return self._steps(self.g.height, self.g.width, self.g.channels)

    @property
    def writes(self) -> tuple[int, int]:
        """The same for the output."""
        return self._steps(self.g.out_height, self.g.out_width, self.g.out_channels)

    def _steps(self, height: int, width: int, channels: int) -> tuple[int, int]:
        return (channels, height * channels) if self.turned else (width * channels, channels)

    @property
    def name(self) -> str:
        """All that a kernel has as constants, for the names of shared functions."""
        n = self.numbers
        if isinstance(n, Folded):
            ends = [n.input_zero, n.output_zero, n.low, n.high]
        else:
            ends = [n.activation_min, n.activation_max]
        shape = shape_name(self.g, f"s{8 * self.itemsize}") + "_turned" * self.turned
        return f"{shape}_of_{self.g.channels}_{'_'.join(map(signed_name, ends))}"
