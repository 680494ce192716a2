"""Moves the change of scale in a quantised RELU6 into a separate RELU operator.

TensorFlow's converter gives a RELU6 that it cannot fuse an output scale of its own. LiteRT rescales
there, but TensorFlow Lite Micro only clamps, and so gives wrong numbers. Its RELU does rescale.
"""

from __future__ import annotations

from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import TfliteGraph, TfliteOperator, read_tflite


def split_rescaling_relu6(data: bytes) -> bytes:
    """Return a TFLite model in which the input and output of each RELU6 are quantised alike."""
    positions = [
        (graph_index, operator_index)
        for graph_index, graph in enumerate(read_tflite(data).graphs)
        for operator_index, operator in enumerate(graph.operators)
        if _is_rescaling_relu6(operator, graph)
    ]
    if not positions:
        return data
    tree = unpack(data)
    for graph_index, operator_index in reversed(positions):
        subgraph = tree.subgraphs[graph_index]
        relu6 = subgraph.operators[operator_index]
        appender = Appender(tree, subgraph, before=relu6, prefix="rescaled")
        rescaled = appender.add_like(relu6.outputs[0])
        relu6.inputs = [appender.add_operator("RELU", relu6.inputs[0], result=rescaled)]
    return pack(tree)


def _is_rescaling_relu6(operator: TfliteOperator, graph: TfliteGraph) -> bool:
    if operator.name != "RELU6" or len(operator.inputs) != 1 or len(operator.outputs) != 1:
        return False
    source = graph.tensors[operator.inputs[0]]
    target = graph.tensors[operator.outputs[0]]
    return source.type != "FLOAT32" and source.quantization != target.quantization
