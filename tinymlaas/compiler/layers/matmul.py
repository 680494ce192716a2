"""The batched matrix multiplication layers, in which neither operand need be constant."""

from __future__ import annotations

from dataclasses import dataclass
from math import prod

from tinymlaas.compiler.layers import Factor, Layer
from tinymlaas.compiler.layers.float32 import SHORT_SUM, FloatLayer
from tinymlaas.compiler.strides import Shape
from tinymlaas.contract.tensors import DType

# A float product with more rows or columns than this is never summed pairwise.
_MAX_PAIRWISE_OUTPUT_SIDE = 16


@dataclass(frozen=True)
class MatMulLayer(Layer):
    """BATCH_MATMUL: products of matrices [rows, depth] with transposed ones [columns, depth].

    Attributes:
        outer: The output's shape without its last two axes.
        strides: Each input's strides over these axes, in matrices.
        rows: The rows of a result.
        columns: The columns of a result.
        depth: The products in one sum.
        turned: For each input, whether it has its depth first.
        dtype: The type of the elements.
        zero_points: The zero points of both inputs and the output.
        factor: The multiplier and shift from an integer sum to the output.
    """

    outer: Shape
    strides: tuple[Shape, Shape]
    rows: int
    columns: int
    depth: int
    turned: tuple[bool, bool]
    dtype: DType
    zero_points: tuple[int, int, int] = (0, 0, 0)
    factor: Factor = (0, 0)

    @property
    def macs(self) -> int:
        """The number of multiply-accumulates that the matrix multiplication performs."""
        return prod(self.outer) * self.rows * self.columns * self.depth

    def steps(self, position: int) -> tuple[int, int]:
        """Return the element strides of input `position`: of its rows or columns, and in depth."""
        return (
            (1, (self.rows, self.columns)[position]) if self.turned[position] else (self.depth, 1)
        )


@dataclass(frozen=True)
class MatMulF32Layer(MatMulLayer, FloatLayer):
    """A BATCH_MATMUL of float32 tensors."""

    # Whether terms are added one by one, as in TFLite's reference kernels.
    in_order: bool = False

    @property
    def pairwise(self) -> bool:
        """Whether the product is a few long dot products, which need pairwise summation.

        Examples are the energies or covariances of signals. Larger results, as in attention, keep
        their tiles, which are several times as fast.
        """
        few = max(self.rows, self.columns) <= _MAX_PAIRWISE_OUTPUT_SIDE
        return few and self.depth > SHORT_SUM and not self.in_order


@dataclass(frozen=True)
class BiasedMatMulLayer(Layer):
    """An int8 FULLY_CONNECTED with computed weights. Its third input has each column's bias.

    It is no `MatMulLayer`, whose kernels would ignore the bias and the clamp.
    """

    rows: int
    columns: int
    depth: int
    zero_points: tuple[int, int, int]
    factor: Factor
    activation_min: int
    activation_max: int

    @property
    def macs(self) -> int:
        """The number of multiply-accumulates that the dense layer performs."""
        return self.rows * self.columns * self.depth
