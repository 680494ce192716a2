"""The layers that normalise each row of a tensor, other than SOFTMAX."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.layers import ElementwiseLayer, Factor, Layer, ReduceLayer
from tinymlaas.compiler.layers.float32 import SHORT_REDUCTION, FloatLayer
from tinymlaas.models.arrays import Array


@dataclass(frozen=True)
class LogSoftmaxLayer(Layer):
    """LOG_SOFTMAX over rows of `size` elements, with an output scale of 1/16 and zero point 127.

    `forward` turns a difference from the row's maximum into Q5.26, and `backward` undoes that.
    Differences below `diff_min` add nothing to the sum.
    """

    rows: int
    size: int
    forward: Factor
    backward: Factor
    diff_min: int


@dataclass(frozen=True)
class L2NormalisationLayer(Layer):
    """L2_NORMALIZATION over rows of `size` elements, with an output scale of 1/128."""

    rows: int
    size: int
    zero_point: int


@dataclass(frozen=True, eq=False)
class LayerNormLayer(Layer):
    """Standardises rows of `size` int8, with the roundings of the layers that it is made of.

    Attributes:
        mean: Gives the mean of a row.
        difference: Subtracts that from each element.
        squares: The table that gives the square of a difference d at d + 128.
        variance: Gives the mean of those.
        factors: The table that likewise gives the inverse deviation for a variance.
        product: Multiplies each difference, its first operand, by that.
    """

    rows: int
    size: int
    mean: ReduceLayer
    difference: ElementwiseLayer
    squares: Array
    variance: ReduceLayer
    factors: Array
    product: ElementwiseLayer


@dataclass(frozen=True, eq=False)
class KerasLayerNormLayer(Layer):
    """Computes ``x * f + (offset - mean * f)`` in int8, with the roundings of Keras's layers.

    The factor f is a column's gain over a row's deviation. The rows have `size` elements.

    Attributes:
        mean: Gives the mean of a row.
        squares: Gives the squared difference of each element from that.
        variance: Gives the mean of those.
        inverses: The table that gives the inverse deviation for a variance v at v + 128.
        factor: Multiplies that by a gain, which gives f.
        gains: The gain of each column.
        product: Multiplies an element by f.
        signed_means: The table that likewise gives the mean, or its negative.
        mean_product: Multiplies that by f.
        shifting: Adds that to a column's offset, or subtracts it; None without offsets.
        offsets: The offset of each column, if any.
        total: Combines the two terms.
    """

    rows: int
    size: int
    mean: ReduceLayer
    squares: ElementwiseLayer
    variance: ReduceLayer
    inverses: Array
    factor: ElementwiseLayer
    gains: Array
    product: ElementwiseLayer
    signed_means: Array
    mean_product: ElementwiseLayer
    shifting: ElementwiseLayer | None
    offsets: Array | None
    total: ElementwiseLayer


@dataclass(frozen=True, eq=False)
class LayerNormF32Layer(FloatLayer):
    """Standardises rows of `size` floats, and then applies each column's gain and offset."""

    rows: int
    size: int
    epsilon: float
    gains: Array | None
    offsets: Array | None

    @property
    def pairwise(self) -> bool:
        """Whether a row is so long that its sums need pairwise summation."""
        return self.size > SHORT_REDUCTION
