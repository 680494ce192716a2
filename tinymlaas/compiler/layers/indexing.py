"""The layers for arg-max, gather and scatter, and for unquantised integer and
boolean operations.
"""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.layers import Factor, Layer, Pair
from tinymlaas.compiler.strides import Shape
from tinymlaas.contract.tensors import DType


@dataclass(frozen=True)
class MinMaxLayer(Layer):
    """A maximum (if `largest`) or minimum reduction over the dimensions `reduced`.

    `kept` and `reduced` are (count, input element stride) of each dimension. With an `index` type
    the output is the position of the first such element instead.
    """

    kept: tuple[Pair, ...]
    reduced: tuple[Pair, ...]
    largest: bool
    dtype: DType
    index: DType | None = None


@dataclass(frozen=True)
class GatherLayer(Layer):
    """Copies blocks of `block` elements from the first input, at positions that the second holds.

    The first input is [`batch`, `outer`, *`sizes`, `block`], the second [`batch`, `count`, one
    coordinate for each of `sizes`], and the output [`batch`, `outer`, `count`, `block`]. A
    coordinate outside its dimension, which TFLite refuses, reads the nearest block.

    Attributes:
        batch: The number of parts that each have positions of their own.
        outer: The slices of a part, which all use the same positions.
        sizes: The length of each dimension that a coordinate selects in.
        count: The positions for each part.
        block: The adjacent elements that are copied for a position.
        itemsize: The bytes of an element.
        index: The type of the coordinates.
        from_end: Whether a negative coordinate counts from the end, as in ONNX.
    """

    batch: int
    outer: int
    sizes: Shape
    count: int
    block: int
    itemsize: int
    index: DType
    from_end: bool = False


@dataclass(frozen=True)
class ScatterNdLayer(Layer):
    """ONNX's ScatterND with indices that are computed at run time.

    The output is a copy of the data in which the indexed blocks are replaced. The inputs are the
    data [*`sizes`, `block`], the updates [`count`, `block`] and the indices [`count`, len(sizes)].
    A negative index counts from the end. One out of range, which ONNX refuses, is clamped.
    """

    sizes: Shape
    count: int
    block: int
    itemsize: int
    index: DType


@dataclass(frozen=True)
class UnquantisedLayer(Layer):
    """A cast, a comparison, a choice, or arithmetic on integers that are not quantised.

    `kind` is the TFLite operator in lower case. `strides` are each input's element strides over the
    output's `shape`. A comparison of quantised numbers first brings both to one scale: `rescaling`
    has each input's zero point and factor.
    """

    kind: str
    shape: Shape
    strides: tuple[Shape, ...]
    dtypes: tuple[DType, ...]
    result: DType
    rescaling: tuple[tuple[int, Factor], ...] = ()
