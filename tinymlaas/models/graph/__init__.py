"""The intermediate representation of a model, shared by the quantiser and the compiler.

The readers `from_tflite` and `from_onnx` build a `Graph`, passes such as `fusion` and `expansion`
rewrite it, and `to_tflite` and `to_onnx` write it to a file.

Whatever the format of the user's file, the graph uses TFLite's operator names, options and layouts
(images are NHWC), and all shapes are static. `operators` lists the properties of each operator, and
adds a few operators that TFLite lacks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from math import prod
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

Shape = tuple[int, ...]
FLOAT = np.dtype(np.float32)
PLAIN_RANK = 4
"""The highest tensor rank that the kernels of all TFLite interpreters support."""
_ELEMENT_TYPES = {np.dtype(dtype.value): dtype for dtype in DType}
_OPTION_DEFAULTS = {"dilation_h_factor": 1, "dilation_w_factor": 1}


@dataclass(frozen=True, eq=False)
class Affine:
    """Quantisation parameters: real = scale × (q − zero_point).

    Per-tensor quantisation has one scale and one zero point. Per-channel quantisation has one of
    each for every index along `axis`.

    Scales stay float32 because TFLite's own arithmetic on them is partly in float32.
    """

    scales: npt.NDArray[np.float32]
    zero_points: npt.NDArray[np.int64]
    axis: int = 0

    @staticmethod
    def of(scale: float | np.float32, zero_point: int = 0) -> Affine:
        """Return per-tensor quantisation parameters."""
        return Affine(np.array([scale], np.float32), np.array([zero_point], np.int64))

    @staticmethod
    def symmetric(scales: npt.ArrayLike, axis: int = 0) -> Affine:
        """Return per-channel parameters with one scale for each index of `axis`.

        All zero points are 0.
        """
        flat = np.array(scales, np.float32).ravel()
        return Affine(flat, np.zeros(len(flat), np.int64), axis)

    @property
    def scale(self) -> np.float32:
        """The per-tensor scale. If there are several scales it is the first, as in TFLite."""
        return np.float32(self.scales[0])

    @property
    def zero_point(self) -> int:
        """The per-tensor zero point, or the first if there are several."""
        return int(self.zero_points[0])

    def equals(self, other: Affine | None) -> bool:
        """Return whether `other` has the same `scale` and `zero_point`.

        Unlike ``==``, this compares only the first channel and ignores `axis`.
        """
        return (
            other is not None and self.scale == other.scale and self.zero_point == other.zero_point
        )

    def dequantise(self, integers: Array) -> Array:
        """Dequantise `integers` to a float32 array of the same shape."""
        broadcast_shape = [1] * integers.ndim
        if len(self.scales) > 1:
            broadcast_shape[self.axis] = -1
        zero_points = self.zero_points.astype(np.float32).reshape(broadcast_shape)
        return np.asarray(
            (integers - zero_points) * self.scales.reshape(broadcast_shape), np.float32
        )

    def _comparison_key(self) -> tuple[bytes, bytes, int]:
        return self.scales.tobytes(), self.zero_points.tobytes(), self.axis

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Affine) and self._comparison_key() == other._comparison_key()

    def __hash__(self) -> int:
        return hash(self._comparison_key())


@dataclass(frozen=True)
class TensorSource:
    """Identifies the tensor of the user's file that a graph tensor corresponds to.

    Attributes:
        index: The index, in the file, of the operator that computes the tensor.
        output: The position of the tensor among that operator's outputs.
        operator: The type of that operator, as the file names it.
        axes: Axis i of the graph tensor is axis ``axes[i]`` of the file's tensor. It is empty if
            both have the same axis order.
    """

    index: int
    output: int
    operator: str
    axes: tuple[int, ...] = ()


class LoopIteration(NamedTuple):
    """Marks an operator as part of one iteration of an unrolled loop; see `loops`.

    Attributes:
        loop: The index of the loop among the loops of the graph.
        number: The iteration, counted from 0.
        position: The position of the operator within the iteration.
    """

    loop: int
    number: int
    position: int


@dataclass(frozen=True)
class Origin:
    """The operator of the user's file that a graph operator comes from.

    Messages print it as, for example, ``operator 3, Conv 'conv1'``.

    Attributes:
        index: The index of the operator in the file.
        label: Its type, as the file names it. It is empty if the origin is unknown.
        name: Its name, if the file gives it one.
        turn: The loop iteration, if the operator was made by unrolling a loop.
        part: The type of the ONNX node that was read. It differs from `label` if the file's node
            was decomposed.
        result: The name of its first output in a TFLite file, whose operators have no names.
    """

    index: int = 0
    label: str = ""
    name: str = ""
    turn: LoopIteration | None = field(default=None, compare=False)
    part: str = field(default="", compare=False)
    result: str = field(default="", compare=False)

    def __str__(self) -> str:
        if not self.label:
            return ""
        quoted_name = f" {self.name[:80]!r}" if self.name else ""
        return f"operator {self.index}, {self.label}{quoted_name}"


@dataclass(eq=False)
class Tensor:
    """An input, constant or computed value of a graph. Tensors are compared by identity.

    Attributes:
        shape: The size of each axis.
        dtype: The element type, or ``object`` if `opaque` is set.
        data: The contents of a constant; None for any other tensor.
        affine: The quantisation parameters, if there are any. A float tensor may have them too:
            they then give the scale that its values are rounded to in the quantised model.
        name: The name that messages use.
        variable: Whether the tensor keeps its contents from one inference to the next.
        source: The operator output in the user's file that the tensor corresponds to, if any.
        number: The index of the tensor in its subgraph, if it was read from a TFLite file.
        opaque: The name of an element type that NumPy lacks, such as ``RESOURCE``.
    """

    shape: Shape
    dtype: np.dtype[Any] = FLOAT
    data: Array | None = None
    affine: Affine | None = None
    name: str = ""
    variable: bool = False
    source: TensorSource | None = None
    number: int | None = None
    opaque: str = ""

    @property
    def element_type(self) -> DType | None:
        """The `dtype` as a `DType` of the contract, or None if there is no such `DType`."""
        return _ELEMENT_TYPES.get(self.dtype)

    @property
    def nbytes(self) -> int:
        """The size of all elements, in bytes."""
        return prod(self.shape) * self.dtype.itemsize

    @property
    def type_name(self) -> str:
        """The element type as TFLite's schema names it, such as ``INT8``."""
        return self.opaque or self.dtype.name.upper()


ABSENT = Tensor((), np.dtype(object), opaque="ABSENT")
"""The placeholder in `Operator.inputs` for an optional input that was omitted."""


@dataclass(eq=False)
class Operator:
    """A node of the graph.

    Attributes:
        name: The type of the operator, such as ``CONV_2D``; see `operators`.
        inputs: The input tensors, in TFLite's order.
        outputs: The output tensors.
        options: The options, under their names in TFLite's schema.fbs, such as ``stride_h``.
        origin: The operator of the user's file that this one comes from.
        subgraphs: The graphs that it calls, such as the condition and the body of a WHILE.
    """

    name: str
    inputs: list[Tensor]
    outputs: list[Tensor]
    options: dict[str, Any] = field(default_factory=dict)
    origin: Origin = field(default_factory=Origin)
    subgraphs: tuple[Graph, ...] = ()

    def option(self, name: str) -> Any:
        """Return the option `name`. If it is not set, return 1 for a dilation and 0 otherwise."""
        return self.options.get(name, _OPTION_DEFAULTS.get(name, 0))


def constant(value: Any, dtype: Any = FLOAT) -> Tensor:
    """Return a constant tensor that holds `value`, converted to `dtype`."""
    data = np.asarray(value, dtype)
    return Tensor(data.shape, data.dtype, data)


def constant_like(x: Tensor, value: Any) -> Tensor:
    """Return a constant with the element type and the per-tensor quantisation of `x`.

    `value` is stored as it is given, so for a quantised `x` it must already be quantised.
    """
    return replace(constant(value, x.dtype), affine=_affine_after_move(x))


def _affine_after_move(x: Tensor) -> Affine | None:
    """Return the quantisation that still holds after the elements of `x` are rearranged.

    That is the per-tensor quantisation of an integer tensor. The result is None for float tensors,
    and for per-channel scales, which depend on the position of an element.
    """
    return x.affine if x.affine and x.dtype.kind != "f" and len(x.affine.scales) == 1 else None


def indices(value: Any) -> Tensor:
    """Return an int32 constant, for operands such as axes, shapes and offsets."""
    return constant(value, np.int32)


Rule = Callable[["Graph", Operator], Tensor | None]
"""A rewrite rule for `Graph.apply_rule`.

It receives the graph being built and the next operator. To replace the operator, it adds other
operators to the graph and returns the tensor that replaces the first output. To keep the operator,
it returns None.
"""


class Graph:
    """A model as a list of operators in execution order, with methods to build and rewrite it.

    Attributes:
        inputs: The input tensors.
        outputs: The output tensors.
        operators: The operators, each after those that compute its inputs.
        writers: Maps each computed tensor to the operator that produces it.
        origin: The `Origin` that `add` and the methods built on it give to new operators.
    """

    def __init__(self, inputs: Sequence[Tensor]) -> None:
        self.inputs = list(inputs)
        self.outputs: list[Tensor] = []
        self.operators: list[Operator] = []
        self.writers: dict[Tensor, Operator] = {}
        self.origin = Origin()
        # The number of readers of each tensor. Only `apply_rule` fills it in.
        self._readers: dict[Tensor, int] = {}

    @staticmethod
    def of(
        inputs: Sequence[Tensor], operators: Sequence[Operator], outputs: Sequence[Tensor]
    ) -> Graph:
        """Build a graph from existing operators, which are neither copied nor pruned."""
        graph = Graph(inputs)
        graph.outputs = list(outputs)
        for operator in operators:
            graph.append(operator)
        return graph

    def tensors(self) -> list[Tensor]:
        """Return each tensor once, in order of first use, without `ABSENT` or subgraphs."""
        inner = (x for op in self.operators for x in (*op.inputs, *op.outputs))
        return [x for x in dict.fromkeys((*self.inputs, *inner, *self.outputs)) if x is not ABSENT]

    def iter_with_subgraphs(self) -> Iterator[Graph]:
        """Yield this graph, then each subgraph that it calls directly or indirectly, once."""
        graphs = [self]
        visited_graphs = {self}
        for graph in graphs:
            yield graph
            for called in (
                subgraph for operator in graph.operators for subgraph in operator.subgraphs
            ):
                if called not in visited_graphs:
                    visited_graphs.add(called)
                    graphs.append(called)

    def with_tensors(self, replacements: Mapping[Tensor, Tensor]) -> Graph:
        """Return a copy of the graph, with each key of `replacements` replaced by its value."""

        def mapped(tensors: list[Tensor]) -> list[Tensor]:
            return [replacements.get(x, x) for x in tensors]

        operators = [
            replace(operator, inputs=mapped(operator.inputs), outputs=mapped(operator.outputs))
            for operator in self.operators
        ]
        return Graph.of(mapped(self.inputs), operators, mapped(self.outputs))

    def append(self, operator: Operator) -> None:
        """Append `operator`. The operators that compute its inputs must already be in the graph."""
        self.operators.append(operator)
        self.writers |= dict.fromkeys(operator.outputs, operator)

    def add(
        self,
        name: str,
        *inputs: Tensor,
        shape: Sequence[int] | None = None,
        dtype: Any = None,
        **options: Any,
    ) -> Tensor:
        """Append an operator with one output, and return that output.

        `shape` defaults to the broadcast shape of all inputs, and `dtype` to the type of the first
        input. The output has no quantisation parameters.
        """
        if shape is None:
            shape = np.broadcast_shapes(*(operand.shape for operand in inputs))
        result = Tensor(tuple(map(int, shape)), np.dtype(dtype or inputs[0].dtype))
        self.append(Operator(name, list(inputs), [result], options, self.origin))
        return result

    def add_move(self, name: str, *inputs: Tensor, shape: Sequence[int], **options: Any) -> Tensor:
        """Append a data-movement operator, such as a SLICE, and return its output.

        The output has the element type and the per-tensor quantisation of the first input.
        """
        result = self.add(name, *inputs, shape=shape, **options)
        result.affine = _affine_after_move(inputs[0])
        return result

    def add_copy(
        self, operator: Operator, inputs: Sequence[Tensor], shape: Sequence[int], **options: Any
    ) -> Tensor:
        """Append a copy of `operator` that reads `inputs`, and return its output of `shape`.

        `options` override those of `operator`. The copy keeps the origin, and the element type and
        per-tensor quantisation of the first output.
        """
        old = operator.outputs[0]
        result = Tensor(tuple(map(int, shape)), old.dtype, affine=_affine_after_move(old))
        changed = operator.options | options
        self.append(replace(operator, inputs=list(inputs), outputs=[result], options=changed))
        return result

    def reshape(self, x: Tensor, shape: Sequence[int]) -> Tensor:
        """Return `x` reshaped. No operator is added if `x` is constant or already has `shape`."""
        if x.shape == tuple(shape):
            return x
        if x.data is not None:
            return constant_like(x, x.data.reshape(shape))
        return self.add_move("RESHAPE", x, indices(shape), shape=shape)

    def transpose(self, x: Tensor, order: Sequence[int]) -> Tensor:
        """Return `x` transposed, so that axis i of the result is axis ``order[i]`` of `x`.

        A constant is transposed at once, and a transpose that only moves axes of size 1 becomes a
        reshape. Above `PLAIN_RANK`, axes are merged where possible to lower the rank.
        """
        if x.data is not None:
            return constant_like(x, x.data.transpose(order))
        shape = [x.shape[axis] for axis in order]
        non_unit = [axis for axis in order if x.shape[axis] != 1]
        # The permutation that is left without the axes of size 1.
        ranks = [sorted(non_unit).index(axis) for axis in non_unit]
        if ranks == sorted(ranks):
            return self.reshape(x, shape)
        if len(shape) <= PLAIN_RANK:
            return self.add_move("TRANSPOSE", x, indices(order), shape=shape)
        # Merge each run of axes that are adjacent both before and after the transpose.
        runs = [
            tuple(non_unit[position] for position in positions)
            # Within such a run, rank and position both rise by 1, so their difference is constant.
            for _, positions in groupby(
                range(len(non_unit)), lambda position: ranks[position] - position
            )
        ]
        sizes = {run: prod(x.shape[axis] for axis in run) for run in sorted(runs)}
        merged = self.reshape(x, list(sizes.values()))
        new_order = indices([list(sizes).index(run) for run in runs])
        moved = self.add_move("TRANSPOSE", merged, new_order, shape=[sizes[run] for run in runs])
        return self.reshape(moved, shape)

    def slice(self, x: Tensor, ranges: Sequence[range]) -> Tensor:
        """Return the slice of `x` given by one range for each axis. Steps may be negative."""
        if all(span == range(size) for span, size in zip(ranges, x.shape, strict=True)):
            return x
        begin = indices([span.start for span in ranges])
        shape = [len(span) for span in ranges]
        if all(span.step == 1 for span in ranges):
            return self.add_move("SLICE", x, begin, indices(shape), shape=shape)
        end = indices([r.stop for r in ranges])
        steps = indices([r.step for r in ranges])
        # TFLite counts a negative end from the back, so a reversed range that includes index 0
        # needs its bit in the mask.
        end_mask = sum(1 << axis for axis, span in enumerate(ranges) if span.stop < 0)
        return self.add_move("STRIDED_SLICE", x, begin, end, steps, shape=shape, end_mask=end_mask)

    def pad(self, x: Tensor, pads: Sequence[Sequence[int]], value: float = 0.0) -> Tensor:
        """Return `x` padded with `value`. `pads` has a (before, after) pair for each axis.

        For a quantised `x`, a `value` of 0 pads with the zero point, and any other value is taken
        as a quantised integer.
        """
        if not np.any(pads):
            return x
        shape = [size + sum(both) for size, both in zip(x.shape, pads, strict=True)]
        if value == 0:
            return self.add_move("PAD", x, indices(pads), shape=shape)
        return self.add_move("PADV2", x, indices(pads), constant_like(x, value), shape=shape)

    def dense(self, x: Tensor, weights: Array) -> Tensor:
        """Append a fully connected layer without a bias, and return its output.

        `x` has the shape (..., inputs), `weights` (outputs, inputs) and the result (..., outputs).
        """
        rows = self.reshape(x, (prod(x.shape[:-1]), x.shape[-1]))
        shape = (rows.shape[0], len(weights))
        product = self.add("FULLY_CONNECTED", rows, constant(weights), shape=shape)
        return self.reshape(product, (*x.shape[:-1], len(weights)))

    def find_producer(self, x: Tensor, *names: str) -> Operator | None:
        """Return the operator that produces `x` if its type is one of `names`, else None."""
        producer = self.writers.get(x)
        return producer if producer is not None and producer.name in names else None

    def count_readers(self) -> Counter[Tensor]:
        """Count the operators that read each tensor. Each use as a graph output counts too."""
        counts = Counter(x for op in self.operators for x in dict.fromkeys(op.inputs))
        return counts + Counter(self.outputs)

    def has_single_reader(self, x: Tensor) -> bool:
        """Return whether `x` has exactly one reader, so that a rule may change its producer.

        This is meaningful only on the graph that `apply_rule` passes to a `Rule`. Tensors without a
        recorded count, such as a rule's intermediate results, are taken to have one reader.
        """
        return self._readers.get(x, 1) == 1

    def apply_rule(self, rule: Rule) -> Graph:
        """Return a new graph with `rule` applied once to each operator, in execution order.

        Operators that no output depends on are then removed. The new graph shares its tensors with
        this one.
        """
        new = Graph(self.inputs)
        replaced = dict[Tensor, Tensor]()
        readers = new._readers = dict(self.count_readers())
        for old in self.operators:
            inputs = [replaced.get(x, x) for x in old.inputs]
            operator = replace(old, inputs=inputs)
            new.origin = old.origin
            result = rule(new, operator)
            if result is None:
                new.append(operator)
            else:
                replaced[old.outputs[0]] = result
                # The replacement gains the old output's readers, and loses the replaced operator.
                readers[result] = readers.get(result, 1) + readers.get(old.outputs[0], 0) - 1
        return new.subgraph([replaced.get(x, x) for x in self.outputs])

    def subgraph(self, outputs: Sequence[Tensor]) -> Graph:
        """Return a graph that computes `outputs`, with only the operators that they depend on.

        It keeps all the inputs of this graph, even unused ones.
        """
        needed = set(outputs)
        live_operators = []
        for operator in reversed(self.operators):
            if needed.intersection(operator.outputs):
                needed.update(operator.inputs)
                live_operators.append(operator)
        return Graph.of(self.inputs, live_operators[::-1], outputs)
