"""Restores dilated convolutions that TensorFlow has split into three TFLite operators.

TensorFlow writes a dilated convolution as SPACE_TO_BATCH_ND, a plain one, and BATCH_TO_SPACE_ND,
and its converter joins only some of them again. Joined, they compute the same sums without copies.

`graph` is a read-only view of the file; `tree` and `subgraph` are unpacked objects, for editing.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import TfliteGraph, read_tflite

_RESHAPES = ("EXPAND_DIMS", "RESHAPE", "SQUEEZE")
_CONVOLUTIONS = ("CONV_2D", "DEPTHWISE_CONV_2D")
_INTEGERS = {"INT32": "<i4", "INT64": "<i8"}
# The codes of the schema's Padding enum.
_SAME = 0
_VALID = 1


@dataclass(frozen=True)
class _SplitDilatedConv:
    """A dilated convolution from tensor `source` to `target`, split over several operators.

    `operator_indices` are their indices, the last first, and `conv` is that of the convolution.
    `shapes` are those of both tensors as images; `dilation` and `padding` have rows for height and
    width.
    """

    operator_indices: tuple[int, ...]
    conv: int
    source: int
    target: int
    shapes: tuple[tuple[int, ...], ...]
    dilation: Array
    padding: Array


def fuse_dilated_convs(data: bytes) -> bytes:
    """Fuse a TFLite model's SPACE_TO_BATCH, convolution and BATCH_TO_SPACE sequences."""
    graphs = read_tflite(data).graphs
    if not any(op.name == "BATCH_TO_SPACE_ND" for graph in graphs for op in graph.operators):
        return data
    tree = unpack(data)
    changed = False
    for graph, subgraph in zip(graphs, tree.subgraphs, strict=True):
        fuser = _DilationFuser(tree, graph, subgraph)
        for split in filter(None, map(fuser.find_conv_ending_at, range(len(graph.operators)))):
            fuser.fuse(split)
            changed = True
    return pack(tree) if changed else data


class _DilationFuser:
    """Finds and fuses the split dilated convolutions in one TFLite subgraph."""

    def __init__(self, tree: Any, graph: TfliteGraph, subgraph: Any) -> None:
        self._tree = tree
        self._graph = graph
        self._subgraph = subgraph
        self._originals = list(subgraph.operators or ())  # in the places that `graph` knows
        reads = Counter((*graph.outputs, *(n for op in graph.operators for n in op.inputs)))
        # The producer of each tensor that has a single reader; only such operators may be removed.
        self._writers = {
            op.outputs[0]: operator_index
            for operator_index, op in enumerate(graph.operators)
            if len(op.outputs) == 1 and op.inputs and reads[op.outputs[0]] == 1
        }

    def _find_upstream_operator(self, operator_indices: list[int], *names: str) -> int | None:
        """Follow a path of operators backwards to a producer among `names`, and return its index.

        The producer must feed only the last operator of `operator_indices`. It is appended to
        `operator_indices`, as are reshapes in between.
        """
        operators = self._graph.operators
        while (
            operator_index := self._writers.get(operators[operator_indices[-1]].inputs[0])
        ) is not None:
            if operators[operator_index].name not in (*names, *_RESHAPES):
                break
            operator_indices.append(operator_index)
            if operators[operator_index].name in names:
                return operator_index
        return None

    def _constant_int_input(self, operator_index: int, position: int, *shape: int) -> Array | None:
        """Return an operator's input `position` if it is an integer constant of `shape`."""
        inputs = self._graph.operators[operator_index].inputs
        if position >= len(inputs) or inputs[position] < 0:
            return None
        tensor = self._graph.tensors[inputs[position]]
        if not tensor.data_bytes or tensor.type not in _INTEGERS or tensor.shape != shape:
            return None
        stored = bytes(self._tree.buffers[tensor.buffer].data)
        return np.frombuffer(stored, _INTEGERS[tensor.type]).astype(np.int64).reshape(shape)

    def _io_tensors(self, operator_index: int) -> tuple[Any, Any]:
        operator = self._graph.operators[operator_index]
        return self._graph.tensors[operator.inputs[0]], self._graph.tensors[operator.outputs[0]]

    def _keeps_scale(self, operator_index: int) -> bool:
        source, target = self._io_tensors(operator_index)
        return bool((source.type, source.quantization) == (target.type, target.quantization))

    def find_conv_ending_at(self, last: int) -> _SplitDilatedConv | None:
        """Return the dilated convolution that ends with the operator at `last`, if there is one."""
        operators = self._graph.operators
        operator_indices = [last]
        if operators[last].name != "BATCH_TO_SPACE_ND" or len(operators[last].inputs) != 3:
            return None
        conv = self._find_upstream_operator(operator_indices, *_CONVOLUTIONS)
        first = (
            None
            if conv is None
            else self._find_upstream_operator(operator_indices, "SPACE_TO_BATCH_ND")
        )
        if conv is None or first is None or not self._is_unit_stride_valid(conv):
            return None
        # `axes` is the number of spatial axes. The first and the last operator have the block sizes
        # as input 1, and their padding or crops as input 2.
        axes = len(self._io_tensors(first)[0].shape) - 2
        blocks, output_blocks = (
            self._constant_int_input(operator_index, 1, axes) for operator_index in (first, last)
        )
        padding, crops = (
            self._constant_int_input(operator_index, 2, axes, 2) for operator_index in (first, last)
        )
        if blocks is None or output_blocks is None or padding is None or crops is None:
            return None
        # A sequence is convolved as an image of one row (axis 1 is added) or one column (axis 2).
        added_axis = (
            () if axes == 2 else (1,) if self._io_tensors(conv)[0].shape[1:2] == (1,) else (2,)
        )

        def image(shape: tuple[int, ...]) -> tuple[int, ...]:
            return tuple(map(int, np.insert(shape, added_axis, 1))) if added_axis else shape

        # The convolution must have the shapes between those two operators, which must use the same
        # blocks. No operator but the convolution may rescale.
        inner = image(self._io_tensors(first)[1].shape), image(self._io_tensors(last)[0].shape)
        shapes_fit = axes in (1, 2) and inner == tuple(
            tensor.shape for tensor in self._io_tensors(conv)
        )
        if (
            not shapes_fit
            or (blocks != output_blocks).any()
            or not all(map(self._keeps_scale, {*operator_indices} - {conv}))
        ):
            return None
        padding = padding - crops + self._absorb_preceding_pad(operator_indices, axes)
        if (padding < 0).any():
            return None
        if added_axis:
            blocks = np.insert(blocks, added_axis[0] - 1, 1)
            padding = np.insert(padding, added_axis[0] - 1, 0, 0)
        source = operators[operator_indices[-1]].inputs[0]
        target = operators[last].outputs[0]
        shapes = tuple(image(self._graph.tensors[n].shape) for n in (source, target))
        return _SplitDilatedConv(
            operator_indices=tuple(operator_indices),
            conv=conv,
            source=source,
            target=target,
            shapes=shapes,
            dilation=blocks,
            padding=padding,
        )

    def _is_unit_stride_valid(self, conv: int) -> bool:
        options = self._originals[conv].builtinOptions
        steps = ("strideH", "strideW", "dilationHFactor", "dilationWFactor")
        unit = all(getattr(options, step, 0) == 1 for step in steps)
        return unit and options.padding == _VALID

    def _absorb_preceding_pad(self, operator_indices: list[int], axes: int) -> Array | int:
        """Absorb a PAD that precedes a dilated convolution, and return its padding amounts."""
        operator_index = self._writers.get(self._graph.operators[operator_indices[-1]].inputs[0])
        if (
            operator_index is None
            or self._graph.operators[operator_index].name != "PAD"
            or not self._keeps_scale(operator_index)
        ):
            return 0
        amounts = self._constant_int_input(operator_index, 1, axes + 2, 2)
        if amounts is None or amounts[[0, -1]].any():
            return 0
        operator_indices.append(operator_index)
        return amounts[1:-1]

    def fuse(self, split: _SplitDilatedConv) -> None:
        """Replace the operators of `split` by a single dilated convolution."""
        tensors = self._subgraph.tensors
        conv = self._originals[split.conv]
        last = self._originals[split.operator_indices[0]]
        for operator_index in split.operator_indices[1:]:
            self._subgraph.operators.remove(self._originals[operator_index])
            # TFLM gives memory even to a tensor that nothing uses.
            unused = tensors[self._graph.operators[operator_index].outputs[0]]
            unused.shape = [1]
            unused.shapeSignature = None
        new = Appender(self._tree, self._subgraph, before=last, prefix="dilated")

        def add_step(name: str, source: int, numbers: Any, result: int) -> int:
            return new.add_operator(name, source, new.add_constant(numbers, "int32"), result=result)

        # A sequence is reshaped to an image before the convolution, and back after it.
        input_shape, output_shape = split.shapes
        source = split.source
        if len(tensors[source].shape) != len(input_shape):
            source = add_step("RESHAPE", source, input_shape, new.add_like(source, input_shape))
        options = conv.builtinOptions
        options.dilationHFactor, options.dilationWFactor = map(int, split.dilation)
        # Padding that keeps the size and is centred is SAME. Any other needs a PAD.
        total_padding = split.padding.sum(axis=1)
        if (
            total_padding.any()
            and input_shape[1:3] == output_shape[1:3]
            and (split.padding[:, 0] == total_padding // 2).all()
        ):
            options.padding = _SAME
        elif total_padding.any():
            amounts = np.pad(split.padding, ((1, 1), (0, 0)))
            padded = new.add_like(source, amounts.sum(axis=1) + input_shape)
            source = add_step("PAD", source, amounts, padded)
        conv.inputs = [source, *conv.inputs[1:]]
        conv.outputs = [split.target]
        new.insert(conv)
        if len(shape := tensors[split.target].shape) != len(output_shape):
            conv.outputs = [new.add_like(split.target, output_shape)]
            add_step("RESHAPE", conv.outputs[0], shape, split.target)
        self._subgraph.operators.remove(last)
