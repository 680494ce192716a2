"""Gives a dynamic-range TFLite model float weights again, since nncase aborts on it.

Such a model has int8 weights and float activations.
"""

from __future__ import annotations

import flatbuffers  # type: ignore[import-untyped]
import numpy as np
from ai_edge_litert import schema_py_generated as schema


def dequantise_weights(model: bytes) -> bytes:
    """Return a model with float activations, whose int8 constants are replaced by real values."""
    tree = schema.ModelT.InitFromPackedBuf(model)
    changed = False
    for tensor in tree.subgraphs[0].tensors:
        stored = tree.buffers[tensor.buffer].data
        quantisation = tensor.quantization
        is_int8_constant = (
            tensor.type == schema.TensorType.INT8 and stored is not None and len(stored)
        )
        if not is_int8_constant or quantisation is None or quantisation.scale is None:
            continue
        broadcast_shape = [
            -1 if axis == quantisation.quantizedDimension else 1
            for axis in range(len(tensor.shape))
        ]
        scale, zero = (
            np.reshape(numbers, broadcast_shape)
            for numbers in (quantisation.scale, quantisation.zeroPoint)
        )
        values = (np.frombuffer(bytes(stored), np.int8).reshape(tensor.shape) - zero) * scale
        buffer = schema.BufferT()  # another tensor may share the old one
        buffer.data = np.frombuffer(values.astype("<f4").tobytes(), np.uint8)
        tensor.type = schema.TensorType.FLOAT32
        tensor.quantization = None
        tensor.buffer = len(tree.buffers)
        changed = True
        tree.buffers.append(buffer)
    if not changed:
        return model
    builder = flatbuffers.Builder()
    builder.Finish(tree.Pack(builder), file_identifier=b"TFL3")
    return bytes(builder.Output())
