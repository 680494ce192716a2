"""The graph under construction, and the mapping from ONNX values to its tensors.

A value stays in the form in which it was produced, and is converted only when a consumer needs
another. The stored form can differ from ONNX's in three ways:

* Its axes may be in another order, so that consecutive convolutions need no transposes.
* A float value may be stored as the int8 tensor that it is dequantised from.
* A uint8 value may be stored as int8, with 128 subtracted.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np

from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Affine, Graph, Operator, Shape, Tensor, constant
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node

INT8 = np.dtype(np.int8)
UINT8 = np.dtype(np.uint8)


class Refusal(Exception):
    """A node cannot be translated. The message says why, and follows the node's name."""


class StoredValue(NamedTuple):
    """The stored form of an ONNX value: axis i of `tensor` is axis `order[i]` of the value."""

    tensor: Tensor
    order: Shape


Formula = Callable[..., Tensor]
"""Builds a node from graph operators, and returns the result.

It is called with the graph, the operands, and the node's attributes as keyword arguments.
"""


class ElementwiseNode(NamedTuple):
    """An element-wise `node` that was read as `formula` of `operands`, which hold the `names`."""

    node: Node
    names: Sequence[str]
    operands: Sequence[Tensor]
    formula: Formula


Reader = Callable[["Values", Node], None]
"""Translates one node: adds its operators to the graph, and records where its outputs are held."""


def identity_order(rank: int) -> Shape:
    """Return the identity permutation, which stores a value in ONNX's own axis order."""
    return tuple(range(rank))


def channels_last(rank: int) -> Shape:
    """Return the axis order that moves the channels to the end, such as NCHW to NHWC."""
    return (0, *range(2, rank), 1)


def move_axis_last(order: Shape, axis: int) -> Shape:
    """Return `order` with `axis` moved to its end."""
    axis %= len(order)
    return (*(other_axis for other_axis in order if other_axis != axis), axis)


def permute(items: Sequence[int], order: Sequence[int]) -> Shape:
    """Return `items`, which has one entry for each axis of a value, rearranged into `order`."""
    return tuple(items[axis] for axis in order)


class Values:
    """The state that the readers share while a model is translated.

    Values are identified by their ONNX names.

    Attributes:
        rewriter: The ONNX model, with its constants and shapes.
        shape: Returns the shape of a value, in ONNX's axis order.
        integers: Whether quantised operators are computed on int8 rather than float32.
        for_tflite: Whether the graph will be expanded into TFLite operators. All floats are then
            computed as float32.
        updatable: Whether another training of the model must give the same operators.
        bound_sums: Whether int8 layers are kept from overflowing their 32-bit sums.
        affines: The quantisation that each (De)QuantizeLinear states, by its result.
        outputs: The values that must be computed even if no node reads them.
        graph: The graph built so far.
        held: The stored form of each input, and of each value translated so far.
        weights: The dequantised constants, each as (integers, scales) whose product is the value.
        filters: Weight tensors that were already built, so that convolutions can share them.
        readers: The nodes that read each value.
        elementwise_nodes: The element-wise nodes that are not computed on int8, by their results.
        has_spectrum: Whether a Fourier transform has been read.
    """

    def __init__(
        self,
        rewriter: Rewriter,
        outputs: Sequence[str],
        *,
        integers: bool = True,
        for_tflite: bool = False,
        updatable: bool = False,
        bound_sums: bool = True,
    ) -> None:
        self.rewriter = rewriter
        self.shape = rewriter.shape
        self.integers = integers
        self.for_tflite = for_tflite
        self.updatable = updatable
        self.bound_sums = bound_sums
        self.affines: dict[str, Affine] = {}
        self.outputs = frozenset(outputs)
        self.graph = Graph([])
        self.held: dict[str, StoredValue] = {}
        self.weights: dict[str, tuple[Array, Array]] = {}
        self.filters: dict[tuple[str, int], Tensor] = {}
        self.readers: dict[str, list[Node]] = defaultdict(list)
        self.elementwise_nodes: dict[Tensor, ElementwiseNode] = {}
        self.has_spectrum = False
        self._constants: dict[str, StoredValue] = {}
        self._transposed: dict[tuple[Tensor, Shape], Tensor] = {}
        for node in rewriter.nodes:
            for name in node.input:
                self.readers[name].append(node)

    # Queries about the ONNX model.

    def dtype(self, name: str) -> np.dtype[Any]:
        """Return the element type in which `name` is computed."""
        declared = self.rewriter.dtype(name)
        return FLOAT if self.for_tflite and declared.kind == "f" else declared

    def only_reader(self, name: str) -> Node | None:
        """Return the only node that reads `name`, or None if anything else needs the value."""
        readers = self.readers[name]
        return readers[0] if len(readers) == 1 and name not in self.outputs else None

    def is_read(self, name: str) -> bool:
        """Return whether the optional output `name` is read by a node or is a model output."""
        return bool(name and (self.readers[name] or name in self.outputs))

    def constant_value(self, name: str) -> Array | None:
        """Return the value of the constant `name`, or None. Dequantised weights are float64."""
        if name not in self.weights:
            return self.rewriter.constant(name)
        steps, scales = self.weights[name]
        return np.asarray(steps * scales.astype(np.float64))

    def require_constant(self, name: str, operand: str) -> Array:
        """Return the value of the constant `name`.

        Raises:
            Refusal: it is not constant. `operand` names it in the message, such as "axes".
        """
        data = self.constant_value(name)
        if data is None:
            raise Refusal(f"its {operand} must be constant")
        return data

    # Adding operators.

    def add(
        self,
        name: str,
        *inputs: Tensor,
        shape: Sequence[int],
        affine: Affine | None,
        **options: Any,
    ) -> Tensor:
        """Add an operator and return its result: int8 if `affine` is given, else float32."""
        result = Tensor(tuple(shape), INT8 if affine else FLOAT, affine=affine)
        self.append_operator(name, inputs, [result], **options)
        return result

    def append_operator(
        self, name: str, inputs: Sequence[Tensor], outputs: Sequence[Tensor], **options: Any
    ) -> None:
        """Add an operator that writes the tensors `outputs`."""
        self.graph.append(Operator(name, list(inputs), list(outputs), options, self.graph.origin))

    def put(self, name: str, x: Tensor, order: Sequence[int] | None = None) -> None:
        """Record that `x` holds the value `name`, with its axes in `order` (by default ONNX's).

        `x` is reshaped to the value's shape in that order, so only its element order has to match.
        """
        shape = self.shape(name)
        axes = identity_order(len(shape)) if order is None else tuple(order)
        self.held[name] = StoredValue(self.graph.reshape(x, permute(shape, axes)), axes)

    def declare_tensor(self, name: str) -> Tensor:
        """Create, record and return a tensor for `name`, in ONNX's axis order and element type."""
        tensor = self._check_type(Tensor(self.shape(name), self.rewriter.dtype(name), name=name))
        self.put(name, tensor)
        return tensor

    def _check_type(self, x: Tensor) -> Tensor:
        """Refuse element types that modules lack, and give int8 and uint8 tensors a scale of 1.

        Neither applies to a graph for TFLite.
        """
        if self.for_tflite:
            return x
        if x.element_type in (None, DType.FLOAT16):
            raise Refusal(f"{x.dtype} is not supported")
        if x.dtype in (INT8, UINT8):  # so that int8 kernels can pool and clip plain integers
            x.affine = Affine.of(1.0, 128 if x.dtype == UINT8 else 0)
        return x

    # Getting a value in the form that its consumer needs.

    def stored(self, name: str) -> StoredValue:
        """Return the stored form of `name`. A constant gets its tensor on first use."""
        if name in self.held:
            return self.held[name]
        if name not in self._constants:
            tensor = self._constant_tensor(name)
            self._constants[name] = StoredValue(tensor, identity_order(len(tensor.shape)))
        return self._constants[name]

    def _constant_tensor(self, name: str) -> Tensor:
        """Return a tensor for the constant `name`: int8 if it is quantised per tensor and fits."""
        data = self.require_constant(name, f"input {name[:80]!a}")
        if name in self.weights:
            steps, scales = self.weights[name]
            # The zero point that puts the lowest integer, or else 0, at -128.
            zero = -128 - min(int(steps.min()), 0)
            if scales.size == 1 and max(int(steps.max()), 0) + zero <= 127:
                return replace(constant(steps + zero, INT8), affine=Affine.of(scales.item(), zero))
        return self._check_type(constant(data, self.dtype(name)))

    def axis_order(self, name: str) -> Shape:
        """Return the order in which the axes of `name` are stored."""
        return self.stored(name).order

    def affine(self, name: str) -> Affine | None:
        """Return the quantisation with which `name` is stored, if it has one."""
        return self.stored(name).tensor.affine

    def common_order(self, names: Sequence[str], result: str) -> Shape:
        """Return the axis order in which an element-wise operator should compute `result`.

        It is the order of the non-constant operand among `names` that is broadcast along the fewest
        axes, so that this operand needs no transpose.
        """
        rank = len(self.shape(result))
        computed = [name for name in names if name in self.held and len(self.shape(name)) == rank]
        if not computed:
            return identity_order(rank)
        return max((sum(n > 1 for n in self.shape(x)), self.axis_order(x)) for x in computed)[1]

    def get(self, name: str, order: Shape | None = None) -> Tensor:
        """Return `name` in its stored element type, in the axis `order` (by default ONNX's)."""
        stored_value = self.stored(name)
        return self.in_order(
            stored_value, identity_order(len(stored_value.order)) if order is None else order
        )

    def in_order(self, stored_value: StoredValue, order: Shape) -> Tensor:
        """Return the tensor of `stored_value` in the axis `order`, reusing an earlier transpose.

        If `order` has more axes than the value, leading axes of size 1 are added, as in
        broadcasting.
        """
        x = stored_value.tensor
        extra_axes = len(order) - len(stored_value.order)
        stored = (*range(extra_axes), *(axis + extra_axes for axis in stored_value.order))
        shape = (1,) * extra_axes + x.shape
        permutation = tuple(stored.index(axis) for axis in order)
        moved = [axis for axis in permutation if shape[axis] > 1]
        # If only axes of size 1 change places, no element moves.
        if moved == sorted(moved):
            return self.graph.reshape(x, permute(shape, permutation))
        if (x, permutation) not in self._transposed:
            self._transposed[x, permutation] = self.graph.transpose(
                self.graph.reshape(x, shape), permutation
            )
        return self._transposed[x, permutation]

    def get_operand(self, name: str, order: Shape, target: Affine | None) -> Tensor:
        """Return the float value `name` as an operand, with its axes in `order`.

        `target` is the output quantisation of an int8 operator, which gets the tensor as it is
        stored. If `target` is None, the tensor is dequantised to float32.

        Raises:
            Refusal: the value is not float32.
        """
        if self.dtype(name) != FLOAT:
            raise Refusal(f"{self.dtype(name)} is not supported")
        x = self.get(name, order)
        return x if target else self.convert_type(x, FLOAT)

    def as_declared(self, name: str, order: Shape | None = None) -> Tensor:
        """Return `name` in the type that the model declares, in `order` (by default ONNX's)."""
        return self.convert_type(self.get(name, order), self.dtype(name))

    def raw(self, name: str, order: Shape | None = None) -> Tensor:
        """Like `as_declared`, but without quantisation parameters, so no kernel rescales it."""
        return self._relabel_with_affine(self.as_declared(name, order), None)

    def convert_type(self, x: Tensor, dtype: np.dtype[Any]) -> Tensor:
        """Convert a quantised `x` to `dtype`: dequantise it, or shift it between int8 and uint8.

        A tensor without quantisation parameters is returned unchanged.
        """
        if x.affine is None or x.dtype == dtype:
            return x
        if dtype.kind == "f":
            return self.graph.add("DEQUANTIZE", x, dtype=dtype)
        converted = self.graph.add("QUANTIZE", x, dtype=dtype)
        shift = 128 if dtype == UINT8 else -128
        converted.affine = Affine.of(x.affine.scale, x.affine.zero_point + shift)
        return converted

    def reinterpret_as_int8(self, x: Tensor, affine: Affine) -> Tensor:
        """Reinterpret the int8 or uint8 tensor `x` as int8 with the quantisation `affine`.

        The integers are not rescaled; uint8 is only shifted by 128.
        """
        if x.dtype == UINT8 and x.affine is None:
            x = self._relabel_with_affine(x, Affine.of(affine.scale, affine.zero_point + 128))
        return self._relabel_with_affine(self.convert_type(x, INT8), affine)

    def _relabel_with_affine(self, x: Tensor, affine: Affine | None) -> Tensor:
        """Return the integers of `x` with the quantisation `affine`, adding a RELABEL if needed."""
        if x.affine == affine:
            return x
        if x.data is not None:
            return replace(x, affine=affine)
        result = self.graph.add("RELABEL", x)
        result.affine = affine
        return result
