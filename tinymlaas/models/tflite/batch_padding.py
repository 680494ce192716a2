"""Moves the padding of a quantised SPACE_TO_BATCH_ND into a separate PAD operator.

TensorFlow Lite Micro does not pad with the zero point there, as LiteRT does. Its PAD does.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import read_tflite


def split_batch_padding(data: bytes) -> bytes:
    """Return a TFLite model with each quantised SPACE_TO_BATCH_ND's padding done by a PAD."""
    operator_indices = [
        (number, operator_index)
        for number, graph in enumerate(read_tflite(data).graphs)
        for operator_index, operator in enumerate(graph.operators)
        if operator.name == "SPACE_TO_BATCH_ND"
        and len(operator.inputs) == 3
        and graph.tensors[operator.inputs[0]].quantization.scales
    ]
    if not operator_indices:
        return data
    tree = unpack(data)
    changed = [
        _split_pad(tree, tree.subgraphs[number], operator_index)
        for number, operator_index in operator_indices[::-1]
    ]
    return pack(tree) if any(changed) else data


def _split_pad(tree: Any, graph: Any, operator_index: int) -> bool:
    """Move a SPACE_TO_BATCH_ND's constant padding into a new PAD; return whether it had any."""
    operator = graph.operators[operator_index]
    source, blocks, paddings = map(int, operator.inputs)
    stored = tree.buffers[graph.tensors[paddings].buffer].data
    shape = graph.tensors[source].shape
    rank = 0 if shape is None else len(shape)
    # Two int32 for each axis between batch and channels; LiteRT takes nothing else.
    if stored is None or len(stored) != 8 * (rank - 2) or not any(stored):
        return False
    amounts = np.pad(np.frombuffer(bytes(stored), "<i4").reshape(-1, 2), ((1, 1), (0, 0)))
    new = Appender(tree, graph, before=operator, prefix="paddings")
    padded = new.add_like(source, amounts.sum(axis=1) + shape, f"padded {len(graph.tensors)}")
    new.add_operator("PAD", source, new.add_constant(amounts, "int32"), result=padded)
    operator.inputs = [padded, blocks, new.add_constant(0 * amounts[1:-1], "int32")]
    return True
