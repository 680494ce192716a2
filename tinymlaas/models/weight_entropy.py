"""Estimates whether entropy coding a model's integer weights would save flash."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array

PACKABLE_BITS = 5.5
"""Weights are packed only up to this entropy, in bits each: a code word has at most 8 bits."""
_WORTH_BYTES = 512  # about what the code that unpacks takes


def entropy(weights: Array) -> float:
    """Return the bits that a weight of one byte needs, by how often each value occurs."""
    counts = np.bincount(weights.ravel().view(np.uint8))
    shares = counts[counts > 0] / weights.size
    return float(-(shares * np.log2(shares)).sum())


def is_worth_packing(model: bytes, format: ModelFormat) -> bool:
    """Return whether packing the weights of a checked model may save flash."""
    read = _onnx_weights if format is ModelFormat.ONNX else _tflite_weights
    sizes_and_entropies = (
        (weights.size, entropy(weights)) for weights in read(model) if weights.size > _WORTH_BYTES
    )
    # Coding n weights with `bits` each in place of 8 saves n × (1 − bits / 8) bytes.
    return (
        sum(n * (1 - bits / 8) for n, bits in sizes_and_entropies if bits <= PACKABLE_BITS)
        > _WORTH_BYTES
    )


def _tflite_weights(model: bytes) -> Iterator[Array]:
    from tinymlaas.models.tflite.model import constant_bytes, read_tflite

    buffers = constant_bytes(model)
    for number in {t.buffer for t in read_tflite(model).graphs[0].tensors if t.type == "INT8"}:
        yield np.frombuffer(buffers[number], np.uint8)


def _onnx_weights(model: bytes) -> Iterator[Array]:
    import onnx

    for tensor in onnx.load_from_string(model).graph.initializer:
        if tensor.data_type in (onnx.TensorProto.INT8, onnx.TensorProto.UINT8):
            yield onnx.numpy_helper.to_array(tensor)
