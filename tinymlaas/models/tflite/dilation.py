"""Restores dilated convolutions that TensorFlow has split into three TFLite operators.

TensorFlow writes a dilated convolution as SPACE_TO_BATCH_ND, a plain one, and BATCH_TO_SPACE_ND,
and its converter joins only some of them again. Joined, they compute the same sums without copies.

A *place* is an operator's index in the subgraph as it was read. `graph` is that read-only form,
while `tree` and `subgraph` are the unpacked objects that are edited.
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

    `places` are their indices, the last first, and `conv` is that of the convolution. `shapes` are
    those of both tensors as images; `dilation` and `padding` have rows for height and width.
    """

    places: tuple[int, ...]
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
            op.outputs[0]: place
            for place, op in enumerate(graph.operators)
            if len(op.outputs) == 1 and op.inputs and reads[op.outputs[0]] == 1
        }

    def _find_upstream_operator(self, places: list[int], *names: str) -> int | None:
        """Follow an operator chain backwards to a producer among `names`, and return its index.

        The producer must feed only the last operator of `places`. It is appended to `places`, as
        are reshapes in between.
        """
        operators = self._graph.operators
        while (place := self._writers.get(operators[places[-1]].inputs[0])) is not None:
            if operators[place].name not in (*names, *_RESHAPES):
                break
            places.append(place)
            if operators[place].name in names:
                return place
        return None

    def _constant_int_input(self, place: int, position: int, *shape: int) -> Array | None:
        """Return an operator's input `position` if it is an integer constant of `shape`."""
        inputs = self._graph.operators[place].inputs
        if position >= len(inputs) or inputs[position] < 0:
            return None
        tensor = self._graph.tensors[inputs[position]]
        if not tensor.data_bytes or tensor.type not in _INTEGERS or tensor.shape != shape:
            return None
        stored = bytes(self._tree.buffers[tensor.buffer].data)
        return np.frombuffer(stored, _INTEGERS[tensor.type]).astype(np.int64).reshape(shape)

    def _io_tensors(self, place: int) -> tuple[Any, Any]:
        operator = self._graph.operators[place]
        return self._graph.tensors[operator.inputs[0]], self._graph.tensors[operator.outputs[0]]

    def _keeps_scale(self, place: int) -> bool:
        source, target = self._io_tensors(place)
        return bool((source.type, source.quantization) == (target.type, target.quantization))

    def find_conv_ending_at(self, last: int) -> _SplitDilatedConv | None:
        """Return the dilated convolution that ends with the operator at `last`, if there is one."""
        operators = self._graph.operators
        places = [last]
        if operators[last].name != "BATCH_TO_SPACE_ND" or len(operators[last].inputs) != 3:
            return None
        conv = self._find_upstream_operator(places, *_CONVOLUTIONS)
        first = None if conv is None else self._find_upstream_operator(places, "SPACE_TO_BATCH_ND")
        if conv is None or first is None or not self._is_unit_stride_valid(conv):
            return None
        # `axes` is the number of spatial axes. The first and the last operator have the block sizes
        # as input 1, and their padding or crops as input 2.
        axes = len(self._io_tensors(first)[0].shape) - 2
        blocks, output_blocks = (
            self._constant_int_input(place, 1, axes) for place in (first, last)
        )
        padding, crops = (self._constant_int_input(place, 2, axes, 2) for place in (first, last))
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
            or not all(map(self._keeps_scale, {*places} - {conv}))
        ):
            return None
        padding = padding - crops + self._absorb_preceding_pad(places, axes)
        if (padding < 0).any():
            return None
        if added_axis:
            blocks = np.insert(blocks, added_axis[0] - 1, 1)
            padding = np.insert(padding, added_axis[0] - 1, 0, 0)
        source = operators[places[-1]].inputs[0]
        target = operators[last].outputs[0]
        shapes = tuple(image(self._graph.tensors[n].shape) for n in (source, target))
        return _SplitDilatedConv(tuple(places), conv, source, target, shapes, blocks, padding)

    def _is_unit_stride_valid(self, conv: int) -> bool:
        options = self._originals[conv].builtinOptions
        steps = ("strideH", "strideW", "dilationHFactor", "dilationWFactor")
        unit = all(getattr(options, step, 0) == 1 for step in steps)
        return unit and options.padding == _VALID

    def _absorb_preceding_pad(self, places: list[int], axes: int) -> Array | int:
        """Absorb a PAD that precedes a dilated convolution, and return its padding amounts."""
        place = self._writers.get(self._graph.operators[places[-1]].inputs[0])
        if (
            place is None
            or self._graph.operators[place].name != "PAD"
            or not self._keeps_scale(place)
        ):
            return 0
        amounts = self._constant_int_input(place, 1, axes + 2, 2)
        if amounts is None or amounts[[0, -1]].any():
            return 0
        places.append(place)
        return amounts[1:-1]

    def fuse(self, split: _SplitDilatedConv) -> None:
        """Replace the operators of `split` by a single dilated convolution."""
        tensors = self._subgraph.tensors
        conv = self._originals[split.conv]
        last = self._originals[split.places[0]]
        for place in split.places[1:]:
            self._subgraph.operators.remove(self._originals[place])
            # TFLM gives memory even to a tensor that nothing uses.
            unused = tensors[self._graph.operators[place].outputs[0]]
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
