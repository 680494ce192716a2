"""Turns constants of int4 and int2 into int8 with the same numbers, which every compiler reads.

A byte holds two or four, the first in its lowest bits (``UnpackDenseInt4IntoInt8`` in TensorFlow
Lite's portable_tensor_utils.cc). Its kernels widen them too, and then compute as with int8.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.tflite.editing import add_buffer, pack, unpack
from tinymlaas.models.tflite.model import constant_bytes, read_tflite

_BITS = {"INT4": 4, "INT2": 2}


def widen_narrow_weights(data: bytes) -> bytes:
    """Convert a TFLite model's narrow constants to int8; return it unchanged if it has none."""
    narrow_tensors = [
        (number, index, tensor)
        for number, graph in enumerate(read_tflite(data).graphs)
        for index, tensor in enumerate(graph.tensors)
        if tensor.type in _BITS and tensor.data_bytes and not tensor.sparse
    ]
    if not narrow_tensors:
        return data
    from ai_edge_litert import schema_py_generated as schema

    tree = unpack(data)
    buffers = constant_bytes(data)
    wide_buffers = dict[tuple[int, int, str], int]()
    for number, index, tensor in narrow_tensors:
        key = (tensor.buffer, tensor.size, tensor.type)
        if key not in wide_buffers:
            packed = np.frombuffer(buffers[tensor.buffer], np.int8)
            bits = _BITS[tensor.type]
            # Each part is shifted to the top of its byte and back, which extends its sign.
            parts = [packed << (8 - bits - start) >> (8 - bits) for start in range(0, 8, bits)]
            values = np.stack(parts, axis=1).ravel()[: tensor.size]
            wide_buffers[key] = add_buffer(tree, values.tobytes())
        edited = tree.subgraphs[number].tensors[index]
        edited.type = schema.TensorType.INT8
        edited.buffer = wide_buffers[key]
    used = {tensor.buffer for graph in tree.subgraphs for tensor in graph.tensors}
    for buffer in {buffer for buffer, _, _ in wide_buffers} - used:
        tree.buffers[buffer].data = None
    return pack(tree)
