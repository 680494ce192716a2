"""Finds the integers in which a quantised model takes its first input, if that has no scale."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec

_QUANTISERS = ("QuantizeLinear", "QUANTIZE")
_DATA_MOVEMENT_OPERATORS = frozenset(
    ("Identity", "Reshape", "Flatten", "Squeeze", "Unsqueeze", "Transpose",
     "RESHAPE", "SQUEEZE", "EXPAND_DIMS", "TRANSPOSE")
)  # fmt: skip
_INTEGER_TYPES = (DType.INT8, DType.UINT8, DType.INT16)


class _Operator(NamedTuple):
    """An operator of either format. ONNX identifies a tensor by name, and TFLite by index."""

    name: str
    inputs: Sequence[object]
    outputs: Sequence[object]


def find_rounded_input(model: bytes, summary: ModelSummary) -> TensorSpec | None:
    """Return the first input with the type and scale that it gets before any arithmetic.

    The result is None unless that input is a float, and the model begins by quantising it; or
    an integer whose scale only the operators of an ONNX model state.
    """
    first = summary.inputs[0] if summary.inputs else None
    is_unscaled = first is not None and first.dtype in _INTEGER_TYPES and not first.quantization
    if first and is_unscaled and summary.format is ModelFormat.ONNX:
        from tinymlaas.models.onnx.io_scales import io_quantizations

        steps = io_quantizations(model).get(first.name)
        return first.model_copy(update={"quantization": steps}) if steps else None
    if not (summary.quantised and summary.inputs and summary.inputs[0].dtype is DType.FLOAT32):
        return None
    read = _read_onnx if summary.format is ModelFormat.ONNX else _read_tflite
    type_name, quantization = read(model) or ("", None)
    if quantization is None or type_name not in _INTEGER_TYPES:
        return None
    changes = {"dtype": DType(type_name), "quantization": quantization}
    return summary.inputs[0].model_copy(update=changes)


def _find_quantiser(tensor: object, operators: Iterable[_Operator]) -> int | None:
    """Return the index of the first operator that computes with `tensor`, if it quantises it."""
    for index, operator in enumerate(operators):
        if tensor in operator.inputs:
            if operator.name not in _DATA_MOVEMENT_OPERATORS:
                return index if operator.name in _QUANTISERS else None
            tensor = operator.outputs[0]
    return None


def _read_onnx(model: bytes) -> tuple[str, Quantization | None] | None:
    from onnx import TensorProto

    from tinymlaas.models.onnx.graph import parse_onnx, runtime_inputs
    from tinymlaas.models.onnx.io_scales import scalar_quantization

    graph = parse_onnx(model).graph
    operators = (_Operator(node.op_type, node.input, node.output) for node in graph.node)
    if (index := _find_quantiser(runtime_inputs(graph)[0].name, operators)) is None:
        return None
    constants = {tensor.name: tensor for tensor in graph.initializer} | {
        node.output[0]: node.attribute[0].t
        for node in graph.node
        if node.op_type == "Constant" and node.attribute[0].name == "value"
    }
    # The inputs are the value, its scale and its zero point, whose type is that of the result.
    names = [*graph.node[index].input[1:3]]
    if len(names) < 2 or names[1] not in constants:
        return None
    type_name = TensorProto.DataType.Name(constants[names[1]].data_type)
    return type_name.lower(), scalar_quantization(constants, names)


def _read_tflite(model: bytes) -> tuple[str, Quantization | None] | None:
    from tinymlaas.models.tflite.model import read_tflite
    from tinymlaas.models.tflite.summary import tensor_spec

    graph = read_tflite(model).graphs[0]
    operators = (_Operator(use.name, use.inputs, use.outputs) for use in graph.operators)
    if (index := _find_quantiser(graph.inputs[0], operators)) is None:
        return None
    spec = tensor_spec(graph.tensors[graph.operators[index].outputs[0]])
    return spec.dtype.value, spec.quantization
