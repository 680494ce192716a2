"""Replaces sparse constants by dense ones with the same numbers, which every compiler reads.

The converter writes them with ``Optimize.EXPERIMENTAL_SPARSITY``: before a DENSIFY, or as the
weights of a FULLY_CONNECTED. A module does not have to store their zeros: it can pack its weights.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.board_limits import SMALL_BOARDS
from tinymlaas.contract.text import format_bytes
from tinymlaas.models.tflite.editing import add_buffer, pack, unpack
from tinymlaas.models.tflite.model import constant_bytes, read_tflite
from tinymlaas.models.tflite.sparsity import dense_positions


def densify_weights(data: bytes) -> bytes:
    """Return the checked model `data` without sparse constants; unchanged if it has none.

    Raises:
        UnsupportedModel: with their zeros, the constants exceed a small board's limit on a file,
            which bounds the work that a tiny file can cause.
    """
    graphs = read_tflite(data).graphs
    sparse = [x for graph in graphs for x in graph.tensors if x.sparse]
    if not sparse:
        return data
    if (size := sum(x.nbytes or 0 for x in sparse)) > SMALL_BOARDS.file_bytes:
        raise UnsupportedModel(
            f"with their zeros, the sparse weights take {format_bytes(size)}; the limit is "
            f"{format_bytes(SMALL_BOARDS.file_bytes)}. Use a smaller model"
        )
    tree = unpack(data)
    buffers = constant_bytes(data)
    for graph, edited in zip(graphs, tree.subgraphs, strict=True):
        for x, tensor in zip(graph.tensors, edited.tensors, strict=True):
            if x.sparsity is None:
                continue
            if not x.nbytes:
                raise UnsupportedModel(
                    f"tensor {x.name!a} of {x.type} must not be stored sparse. "
                    "Convert the model without sparsity"
                )
            # NumPy's type V<n> is n raw bytes, so elements of any type can be moved.
            values = np.zeros(x.size, f"V{x.nbytes // x.size}")
            values[dense_positions(x.shape, x.sparsity)] = np.frombuffer(
                buffers[x.buffer], values.dtype
            )
            tensor.buffer = add_buffer(tree, values.tobytes())
            tensor.sparsity = None
        # A DENSIFY has nothing left to do. Its output becomes a constant with its input's buffer.
        remaining_operators = []
        for parsed_op, operator in zip(graph.operators, edited.operators or (), strict=True):
            operands = [graph.tensors[n] for n in (*parsed_op.inputs, *parsed_op.outputs) if n >= 0]
            alike = len(operands) == 2 and len({(x.shape, x.type) for x in operands}) == 1
            if parsed_op.name == "DENSIFY" and alike and operands[0].sparse and parsed_op.outputs:
                edited.tensors[parsed_op.outputs[0]].buffer = edited.tensors[
                    parsed_op.inputs[0]
                ].buffer
            else:
                remaining_operators.append(operator)
        edited.operators = remaining_operators
    used = {tensor.buffer for graph in tree.subgraphs for tensor in graph.tensors}
    for buffer in {x.buffer for x in sparse} - used:
        tree.buffers[buffer].data = None
    return pack(tree)
