"""Rewrites self-contradictory TFLite files to mean what TensorFlow Lite Micro reads in them.

TFLM takes the shape of a transposed convolution from its output tensor, whatever its first input
says, and the scales of biases in order, whatever dimension they name. LiteRT refuses such files.
Rewritten, they mean the same to all.

LiteRT in turn gives each part of a split the type of the whole. ai-edge-quantizer relies on that,
and leaves a part that nothing reads declared as float.
"""

from __future__ import annotations

from typing import Any

from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import TfliteGraph, TfliteTensor, read_tflite
from tinymlaas.models.tflite.shape_folding import find_foldable

# The position of the tensor that is split among the inputs of each operator.
_SPLIT_SOURCES = {"SPLIT": 1, "SPLIT_V": 0, "UNPACK": 0}


def match_declared_shapes(data: bytes) -> bytes:
    """Make a TFLite model's operator parameters agree with its declared tensor shapes.

    It is returned unchanged if they agree.
    """
    model = read_tflite(data)
    vectors_with_wrong_axis = [
        (number, index)
        for number, graph in enumerate(model.graphs)
        for index, tensor in enumerate(graph.tensors)
        if _has_invalid_quant_axis(tensor)
    ]
    conv_indices = _find_runtime_shape_convs(model.graphs[0])
    unread_parts = _find_unread_float_parts(model.graphs[0])
    if not (vectors_with_wrong_axis or conv_indices or unread_parts):
        return data
    tree = unpack(data)
    for number, index in vectors_with_wrong_axis:
        tree.subgraphs[number].tensors[index].quantization.quantizedDimension = 0
    for conv_index in conv_indices:
        _set_constant_output_shape(tree, model.graphs[0], conv_index)
    tensors = tree.subgraphs[0].tensors
    for part_index, source_index in unread_parts.items():
        tensors[part_index].type = tensors[source_index].type
        tensors[part_index].quantization = tensors[source_index].quantization
    return pack(tree)


def _find_unread_float_parts(graph: TfliteGraph) -> dict[int, int]:
    """Return the unread float outputs of splits of quantised tensors, each with that tensor."""
    read_indices = {*graph.outputs, *(index for op in graph.operators for index in op.inputs)}
    sources = {}
    for operator in graph.operators:
        position = _SPLIT_SOURCES.get(operator.name)
        if position is None or position >= len(operator.inputs):
            continue
        source_index = operator.inputs[position]
        if graph.tensors[source_index].quantization.scales:
            for index in set(operator.outputs) - read_indices:
                if graph.tensors[index].type == "FLOAT32":
                    sources[index] = source_index
    return sources


def _has_invalid_quant_axis(tensor: TfliteTensor) -> bool:
    """Return whether a row of values is quantised along a dimension that it does not have."""
    parameters = tensor.quantization
    return len(parameters.scales) > 1 and len(tensor.shape) == 1 and parameters.dimension != 0


def _find_runtime_shape_convs(graph: TfliteGraph) -> list[int]:
    """Return the TRANSPOSE_CONVs with a run-time shape input but a static output shape."""
    computed = {
        index
        for operator_index in find_foldable(graph)
        for index in graph.operators[operator_index].outputs
    }
    return [
        operator_index
        for operator_index, operator in enumerate(graph.operators)
        if operator.name == "TRANSPOSE_CONV"
        and operator.inputs
        and operator.outputs
        and operator.inputs[0] not in computed
        and graph.tensors[operator.inputs[0]].data_bytes is None
        and -1 not in graph.tensors[operator.outputs[0]].signature
    ]


def _set_constant_output_shape(tree: Any, graph: TfliteGraph, operator_index: int) -> None:
    """Give the TRANSPOSE_CONV at `operator_index` its declared output shape as its first input."""
    shape = graph.tensors[graph.operators[operator_index].outputs[0]].shape
    subgraph = tree.subgraphs[0]
    constant = Appender(tree, subgraph).add_constant(
        shape, "int32", f"declared shape {operator_index}"
    )
    conv = subgraph.operators[operator_index]
    conv.inputs = [constant, *conv.inputs[1:]]
