"""Replaces the weights of a TFLite model's dense, recurrent and pointwise layers.

A layer may get *factors*, one for each input feature. Its input is then multiplied by them, and its
weights are divided by them, which leaves the product the same.

`graph` is a read-only view of one subgraph.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from copy import copy
from itertools import groupby
from math import prod
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import add_buffer, pack, unpack
from tinymlaas.models.tflite.model import TfliteGraph, read_tflite

_WEIGHT_POSITIONS = {
    "CONV_2D": range(1, 2),
    "FULLY_CONNECTED": range(1, 2),
    "UNIDIRECTIONAL_SEQUENCE_LSTM": range(1, 9),
}
# An LSTM's inputs 1 to 4 multiply the layer's input, and 5 to 8 its hidden state.
_FIRST_RECURRENT_POSITION = 5
_FLOATS = {"FLOAT32": "<f4", "FLOAT16": "<f2"}


def change_tflite_matrices(
    data: bytes,
    change: Callable[[Array], Array | None],
    find_factors: Callable[..., tuple[str, Array] | None],
    mark: str,
    prefix: str,
) -> bytes | None:
    """Apply `change` to each [output, input] matrix, and add `mark` to the model's description.

    `change` returns None to keep a matrix. If it keeps all, this function returns None too.
    `find_factors` gets the matrices that read a layer's input, and may return a name and factors.
    The names of the new tensors begin with `prefix`.
    """
    tree = unpack(data)
    first_new_buffer = len(tree.buffers)
    for graph, edited in zip(read_tflite(data).graphs, tree.subgraphs, strict=True):
        matrices_to_change = list(find_weights(graph, tree))
        # Only the matrices that read the layer's input get factors, not the recurrent ones.
        of_inputs = (
            matrix for matrix in matrices_to_change if matrix[1] < _FIRST_RECURRENT_POSITION
        )
        scaled = {
            index: find_factors(*(weights for _, _, weights in matrices))
            for index, matrices in groupby(of_inputs, lambda matrix: matrix[0])
        }
        # Changed weights go into new tensors, since other layers may read the old ones. This maps
        # (old tensor, name of its factors) to the new tensor.
        replaced: dict[tuple[int, str], int] = {}
        for index, position, weights in matrices_to_change:
            inputs = [*map(int, edited.operators[index].inputs)]
            factors = scaled[index] if position < _FIRST_RECURRENT_POSITION else None
            key = inputs[position], factors[0] if factors else ""
            if key not in replaced:
                rows = change(weights / factors[1] if factors else weights)
                if rows is None:
                    continue
                replaced[key] = len(edited.tensors)
                edited.tensors.append(copy(edited.tensors[inputs[position]]))
                edited.tensors[-1].name = prefix.encode()
                edited.tensors[-1].buffer = add_buffer(tree, rows.astype("<f4").tobytes())
            inputs[position] = replaced[key]
            edited.operators[index].inputs = inputs
        for index, layer in enumerate(list(edited.operators or ())):
            if factors := scaled.get(index):
                new = Appender(tree, edited, before=layer)
                layer.inputs[0] = _multiply_input(new, layer, *factors)
        used = {n for op in edited.operators or () for n in op.inputs} | set(graph.outputs)
        for old in {number for number, _ in replaced} - used:
            # Buffer 0 is the empty one, so the old weights can be dropped.
            edited.tensors[old].buffer = 0
    if len(tree.buffers) == first_new_buffer:
        return None
    _empty_unused_buffers(tree)
    tree.description = (tree.description or b"") + mark.encode()
    return pack(tree)


def _multiply_input(new: Appender, layer: Any, name: str, factors: Array) -> int:
    """Append a MUL of `layer`'s input and its `factors`; return the index of the result."""
    source = layer.inputs[0]
    tensors = new.graph.tensors
    shape = [*map(int, tensors[source].shape)]  # a dense layer flattens its last axes
    # The factors span the fewest last axes that hold a whole number of input rows.
    first = max(axis for axis in range(len(shape)) if prod(shape[axis:]) % len(factors) == 0)
    constant = new.add_constant(np.resize(factors, shape[first:]), name=name)
    result = new.add_tensor(shape)
    tensors[result].name = tensors[layer.outputs[0]].name  # a profile counts it to the layer
    return new.add_operator("MUL", source, constant, result=result, table="MulOptions")


def find_weights(graph: TfliteGraph, tree: Any) -> Iterator[tuple[int, int, Array]]:
    """Yield (operator's index, index among its inputs, matrix) for each float weight matrix."""
    for index, operator in enumerate(graph.operators):
        for position, number in enumerate(operator.inputs):
            if number < 0 or position not in _WEIGHT_POSITIONS.get(operator.name, ()):
                continue
            shape = graph.tensors[number].shape
            depth = graph.tensors[operator.inputs[0]].shape[-1:]
            has_groups = operator.name == "CONV_2D" and depth != shape[-1:]
            is_matrix = prod(shape[1:-1]) == 1 and not has_groups
            if is_matrix and (values := read_floats(graph, tree, number)) is not None:
                yield index, position, values.reshape(shape[0], -1)


def read_floats(graph: TfliteGraph, tree: Any, number: int) -> Array | None:
    """Return the elements of a float32 constant, which may be stored as float16; else None."""
    tensor = graph.tensors[number]
    if tensor.type != "FLOAT32":
        return None
    if not tensor.data_bytes:
        widening = (x for x in graph.operators if x.name == "DEQUANTIZE" and number in x.outputs)
        tensor = graph.tensors[next((x.inputs[0] for x in widening), number)]
    content = tree.buffers[tensor.buffer].data
    if content is None or not len(content) or tensor.sparse or tensor.type not in _FLOATS:
        return None
    return np.frombuffer(content, _FLOATS[tensor.type], tensor.size).astype(np.float32)


def _empty_unused_buffers(tree: Any) -> None:
    used = {tensor.buffer for graph in tree.subgraphs for tensor in graph.tensors}
    used |= {metadata.buffer for metadata in tree.metadata or ()}
    for number, buffer in enumerate(tree.buffers):
        if number not in used:
            buffer.data = None
