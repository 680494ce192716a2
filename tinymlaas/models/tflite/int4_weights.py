"""Turns constants of int4 into int8 with the same numbers, which every compiler reads.

A byte holds two, the first in its low half (``UnpackDenseInt4IntoInt8`` in TensorFlow Lite's
portable_tensor_utils.cc). Its kernels widen them too, and then compute as with int8.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.tflite.editing import add_buffer, pack, unpack
from tinymlaas.models.tflite.model import constant_bytes, read_tflite


def widen_int4_weights(data: bytes) -> bytes:
    """Convert a TFLite model's int4 constants to int8; return it unchanged if it has none."""
    int4_tensors = [
        (number, index, tensor)
        for number, graph in enumerate(read_tflite(data).graphs)
        for index, tensor in enumerate(graph.tensors)
        if tensor.type == "INT4" and tensor.data_bytes and not tensor.sparse
    ]
    if not int4_tensors:
        return data
    from ai_edge_litert import schema_py_generated as schema

    tree = unpack(data)
    buffers = constant_bytes(data)
    wide_buffers = dict[tuple[int, int], int]()
    for number, index, tensor in int4_tensors:
        if (tensor.buffer, tensor.size) not in wide_buffers:
            pairs = np.frombuffer(buffers[tensor.buffer], np.int8)
            # Shifts of int8 extend the sign, so these are the signed low and high halves.
            values = np.stack([pairs << 4 >> 4, pairs >> 4], axis=1).ravel()[: tensor.size]
            wide_buffers[tensor.buffer, tensor.size] = add_buffer(tree, values.tobytes())
        edited = tree.subgraphs[number].tensors[index]
        edited.type = schema.TensorType.INT8
        edited.buffer = wide_buffers[tensor.buffer, tensor.size]
    used = {tensor.buffer for graph in tree.subgraphs for tensor in graph.tensors}
    for buffer in {buffer for buffer, _ in wide_buffers} - used:
        tree.buffers[buffer].data = None
    return pack(tree)
