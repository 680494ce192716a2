"""A chain of element-wise integer layers, which one kernel computes in one pass over memory."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.layers import (
    AddLayer,
    ElementwiseLayer,
    Layer,
    LutLayer,
    ReluS16Layer,
    SigmoidS16Layer,
)
from tinymlaas.compiler.layers.constant_evaluation import as_elementwise_layer
from tinymlaas.compiler.strides import Shape, contiguous
from tinymlaas.contract.tensors import DType

Linkable = AddLayer | ElementwiseLayer | LutLayer | ReluS16Layer | SigmoidS16Layer


@dataclass(frozen=True)
class Scalar:
    """An operand that is the same quantised constant for all elements."""

    value: int


@dataclass(frozen=True)
class Link:
    """One layer of a chain. Only its arithmetic counts, not its shape.

    An operand that is a number counts through the chain's inputs, and then its links' results.
    """

    layer: Linkable
    operands: tuple[int | Scalar, ...]


@dataclass(frozen=True)
class ElementChainLayer(Layer):
    """Element-wise layers whose results are rounded as usual, but of which only the last is stored.

    Attributes:
        shape: The shape of each link's result.
        strides: Each input's strides over that shape, in elements; 0 where it is broadcast.
        links: The layers, in the order in which they are computed.
        dtype: The type of all tensors: int8 or int16.
    """

    shape: Shape
    strides: tuple[Shape, ...]
    links: tuple[Link, ...]
    dtype: DType


def as_chain(layer: ElementChainLayer | Linkable) -> ElementChainLayer:
    """Return `layer` as a chain of one link, unless it is a chain already."""
    if isinstance(layer, ElementChainLayer):
        return layer
    if isinstance(layer, AddLayer | ElementwiseLayer):
        pair = as_elementwise_layer(layer)
        return ElementChainLayer(pair.shape, pair.strides, (Link(layer, (0, 1)),), pair.dtypes[0])
    dtype = DType.INT8 if isinstance(layer, LutLayer) else DType.INT16
    shape = (layer.size,)
    return ElementChainLayer(shape, (contiguous(shape),), (Link(layer, (0,)),), dtype)
