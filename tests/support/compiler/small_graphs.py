"""Builds small TFLite graphs, with loops in the forms that TensorFlow's converter writes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.models.graph import Affine, Graph, Operator, Tensor, constant, indices
from tinymlaas.models.graph.to_tflite import write
from tinymlaas.models.tflite.editing import pack, unpack

STEPS = 6
UNIT = Affine.of(1 / 128)


def tensor(shape: Sequence[int], dtype: str = "float32", scale: float = 0, zero: int = 0) -> Tensor:
    return Tensor(tuple(shape), np.dtype(dtype), affine=Affine.of(scale, zero) if scale else None)


def one_operator(name: str, operands: Sequence[Tensor], result: Tensor, **options: object) -> bytes:
    inputs = [x for x in operands if x.data is None]
    return write(Graph.of(inputs, [Operator(name, list(operands), [result], options)], [result]))


def add_int8(graph: Graph, name: str, *operands: Tensor, scale: Affine = UNIT) -> Tensor:
    result = graph.add(name, *operands, dtype=np.int8)
    result.affine = scale
    return result


def open_subgraph(operands: Sequence[Tensor]) -> Graph:
    return Graph([replace(x, data=None) for x in operands])


def write_while(initial: list[Tensor], body: Graph, end: Tensor, test: str = "LESS") -> bytes:
    """Return a model of one WHILE, which counts its first variable and gives its last."""
    condition = open_subgraph(initial)
    condition.outputs = [condition.add(test, condition.inputs[0], end, dtype=bool)]
    results = [replace(x, data=None) for x in initial]
    loop = Operator("WHILE", initial, results, subgraphs=(condition, body))
    return write(Graph.of([x for x in initial if x.data is None], [loop], results[-1:]))


def int8_recurrence(collect: str, read_back: Affine = UNIT) -> bytes:
    """h = tanh(h + x[t]) in int8, and all h, with float variables that the body converts whole.

    TensorFlow 2.22's quantiser gives Keras's GRU this form, with either operator to `collect`.
    """
    shape = (STEPS, 1, 3)
    initial = [indices(0), tensor(shape), constant(np.zeros((1, 3))), constant(np.zeros(shape))]
    body = open_subgraph(initial)
    step, sequence, state, collected = body.inputs
    following = body.add("ADD", step, indices(1))
    rows = add_int8(body, "QUANTIZE", sequence, scale=Affine.of(0.03, 5))
    row = body.add_move("GATHER", rows, step, shape=(1, 3))
    total = add_int8(body, "ADD", row, add_int8(body, "QUANTIZE", state), scale=Affine.of(0.04))
    state = add_int8(body, "TANH", total)

    def pack_indices(first: Tensor, others: int) -> Tensor:
        return body.add(
            "CONCATENATION", body.reshape(first, (1,)), indices([others] * 2), shape=[3]
        )

    old = add_int8(body, "QUANTIZE", collected, scale=read_back)
    if read_back != UNIT:
        old = add_int8(body, "QUANTIZE", old)
    new = body.reshape(state, (1, 1, 3))
    if collect == "CONCATENATION":
        head = (indices([0] * 3), pack_indices(step, -1))
        tail = (pack_indices(following, 0), indices([-1] * 3))
        before, after = (body.add_move("SLICE", old, *each, shape=()) for each in (head, tail))
        joined = body.add_move(collect, before, new, after, shape=shape)
    else:
        joined = body.add_move(collect, old, new, pack_indices(step, 0), shape=shape)
    floats = [body.add("DEQUANTIZE", x, dtype=np.float32) for x in (state, joined)]
    body.outputs = [following, sequence, *floats]
    tree = unpack(write_while(initial, body, indices(STEPS)))
    for each in tree.subgraphs[2].tensors:
        if each.quantization and not len(each.shape):  # a slice, which grows or shrinks
            each.shape = [1, 1, 3]
            each.shapeSignature = [-1, 1, 3]
    return pack(tree)
