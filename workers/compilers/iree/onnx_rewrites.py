"""Rewrites the ONNX nodes for which IREE would need its runtime, or that it would get wrong."""

from __future__ import annotations

import onnx

from tinymlaas.models.graph.from_onnx.decompositions.table import DECOMPOSITIONS
from tinymlaas.models.onnx.graph_walk import Rewrite, Rewriter

_REWRITES: dict[str, Rewrite] = {
    # IREE makes a loop of its host program from a recurrent layer, so that is unrolled.
    name: DECOMPOSITIONS[name]
    for name in ("GRU", "LSTM", "RNN")
}


def rewrite_for_iree(data: bytes) -> onnx.ModelProto:
    """Return the ONNX model of `data`, with simpler nodes in place of those that IREE fails on."""
    model = onnx.load_model_from_string(data)
    if not any(node.op_type in _REWRITES for node in model.graph.node):
        return model
    rewriter = Rewriter(data, _REWRITES)
    return rewriter.submodel(rewriter.inputs, rewriter.outputs)
