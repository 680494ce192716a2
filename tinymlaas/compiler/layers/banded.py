"""The layers that multiply vectors by a banded matrix, such as a filter bank.

Each output channel keeps only its *band*: the weights from its first to its last that is not zero.
Lowering never makes these layers. They replace others late, in modules that are not updatable.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import prod
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.layers import Layer, Requantisation
from tinymlaas.compiler.layers.float32 import UNBOUNDED, Bounds, FloatLayer, Floats
from tinymlaas.compiler.strides import Shape

if TYPE_CHECKING:
    from tinymlaas.models.features.tables import SparseFilterBank


@dataclass(frozen=True)
class Vectors:
    """Where the vectors that a matrix multiplies lie, and where their results go, in elements.

    Attributes:
        counts: The nested loops that visit each vector.
        source_strides: The steps of these loops through the input.
        target_strides: Their steps through the output.
        depth: The length of a vector.
        tap_stride: The distance between two elements of a vector.
        channel_stride: The distance between two of its results.
    """

    counts: Shape
    source_strides: Shape
    target_strides: Shape
    depth: int
    tap_stride: int = 1
    channel_stride: int = 1


@dataclass(frozen=True, eq=False)
class BandedProduct(Layer):
    """The base class of products with a banded matrix."""

    vectors: Vectors
    bands: SparseFilterBank

    @property
    def channels(self) -> int:
        """The number of results for each vector."""
        return len(self.bands.counts)

    @property
    def macs(self) -> int:
        """The number of multiply-accumulates within the bands."""
        return prod(self.vectors.counts) * self.bands.weights.size


@dataclass(frozen=True, eq=False)
class BandedLayer(BandedProduct):
    """A banded product of int8. Weights that had a zero point may need int16."""

    bias: NDArray[np.int32]
    quant: Requantisation


@dataclass(frozen=True, eq=False)
class BandedF32Layer(BandedProduct, FloatLayer):
    """A banded product of floats; see `ConvolutionF32` for `residual` and `bounds`.

    With `spreads_nan`, an input that is NaN or infinite makes the results of all bands NaN that do
    not hold it, as the zeros of the full matrix would.
    """

    bias: Floats | None = None
    bounds: Bounds = UNBOUNDED
    residual: bool = False
    pairwise: bool = False
    spreads_nan: bool = True
