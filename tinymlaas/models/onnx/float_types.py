"""Converts an ONNX network in float16, bfloat16 or float64 to float32, which modules compute in."""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.models.onnx.graph import iter_messages
from tinymlaas.models.onnx.operator_sets import walk_nodes

_FLOAT = 1
_DOUBLE = 11
_OTHERS = {10: "float16", 11: "float64", 16: "bfloat16"}  # by their numbers in onnx.TensorProto
_TYPE_ATTRIBUTES = ("to", "dtype", "output_dtype", "stash_type")


def convert_weights_to_float32(model: Any) -> str:
    """Change a ``ModelProto`` to float32 in place, if it computes with weights of another type.

    Returns the names of these types, or "" if the model is unchanged. Weights that are only stored
    in another type, and cast before use, do not count.
    """
    stored = {
        tensor.name: _OTHERS[tensor.data_type]
        for tensor in model.graph.initializer
        if tensor.data_type in _OTHERS
    }
    nodes = walk_nodes(model.graph.node) if stored else ()
    read = {name for node in nodes if node.op_type != "Cast" for name in node.input}
    kinds = sorted({kind for name, kind in stored.items() if name in read})
    if kinds:
        convert_to_float32(model)
    return " and ".join(kinds)


def narrow_cast_doubles(model: Any) -> bool:
    """Store as float32 each float64 constant that is only cast to float32; True if any was.

    PyTorch writes some of Python's numbers so. The model's results stay the same.
    """
    graph = model.graph
    tensors = {initializer.name: initializer for initializer in graph.initializer}
    for node in graph.node:
        if node.op_type == "Constant" and node.attribute and node.output:
            tensors[node.output[0]] = node.attribute[0].t
    doubles = {name for name, tensor in tensors.items() if tensor.data_type == _DOUBLE}
    doubles -= {io_value.name for io_value in (*graph.input, *graph.output)}
    for node in walk_nodes(graph.node) if doubles else ():
        is_to_float = any(
            attribute.name == "to" and attribute.i == _FLOAT for attribute in node.attribute
        )
        if node.op_type != "Cast" or not is_to_float:
            doubles -= set(node.input)
    for name in doubles:
        convert_to_float32(tensors[name])
    for value in graph.value_info:
        if value.name in doubles:
            convert_to_float32(value)
    return bool(doubles)


def convert_to_float32(model: Any) -> None:
    """Change every float16, bfloat16 and float64 of a model or its part to float32, in place."""
    from onnx import numpy_helper

    for message in list(iter_messages(model)):
        match message.DESCRIPTOR.full_name:
            case "onnx.TensorProto" if message.data_type in _OTHERS:
                with np.errstate(over="ignore"):
                    values = numpy_helper.to_array(message).astype(np.float32)
                message.CopyFrom(numpy_helper.from_array(values, message.name))
            case "onnx.TypeProto.Tensor" if message.elem_type in _OTHERS:
                message.elem_type = _FLOAT
            case "onnx.AttributeProto" if message.name in _TYPE_ATTRIBUTES and message.i in _OTHERS:
                message.i = _FLOAT
