"""Finds the scales that an ONNX graph applies to its integer inputs and outputs.

In ONNX a scale belongs to an operator, not to a tensor, so a model's summary has one only where the
graph is annotated. Source: the inputs of each operator in ONNX's Operators.md, and in ONNX
Runtime's ContribOperators.md for the other QLinear operators.
"""

from __future__ import annotations

from collections import defaultdict
from math import inf
from typing import Any

from tinymlaas.contract.tensors import Quantization
from tinymlaas.models.onnx.graph import parse_onnx, runtime_inputs

_KEEP_THE_SCALE = frozenset(
    ("Identity", "Reshape", "Flatten", "Squeeze", "Unsqueeze", "Transpose", "Slice", "MaxPool")
)
# For each operator, the index of the input that holds its output's scale. The zero point follows.
_RESULT_SCALE = {
    "QuantizeLinear": 1,
    **dict.fromkeys(("QLinearConv", "QLinearMatMul", "QLinearAdd", "QLinearMul"), 6),
    **dict.fromkeys(("QLinearSoftmax", "QLinearSigmoid", "QLinearLeakyRelu"), 3),
    **dict.fromkeys(("QLinearAveragePool", "QLinearGlobalAveragePool"), 3),
    "QGemm": 7,
}
# The operators that take quantised operands, and so state the scales of their inputs.
_READERS = {"DequantizeLinear", *_RESULT_SCALE} - {"QuantizeLinear"}


def io_quantizations(model: bytes) -> dict[str, Quantization]:
    """Return the quantisation of an ONNX model's inputs and outputs, by name.

    Only those that have a single constant scale and zero point are included.
    """
    graph = parse_onnx(model).graph
    constants = {tensor.name: tensor for tensor in graph.initializer}
    origin: dict[str, str] = {}  # maps the result of a scale-preserving operator to its source
    scales_by_tensor: dict[str, set[Quantization | None]] = defaultdict(set)
    for node in graph.node:
        inputs = list(node.input)
        if node.op_type == "Constant" and node.attribute[0].name == "value":
            constants[node.output[0]] = node.attribute[0].t
        elif node.op_type in _KEEP_THE_SCALE:
            origin[node.output[0]] = origin.get(inputs[0], inputs[0])
        if node.op_type in _READERS:
            # Each operand is a value, a scale and a zero point. If the result's scale comes later
            # than index 3, there are two operands.
            for start in (0, 3) if _RESULT_SCALE.get(node.op_type, 0) > 3 else (0,):
                scale = scalar_quantization(constants, inputs[start + 1 : start + 3])
                scales_by_tensor[origin.get(inputs[start], inputs[start])].add(scale)
        if start := _RESULT_SCALE.get(node.op_type, 0):
            scales_by_tensor[node.output[0]].add(
                scalar_quantization(constants, inputs[start : start + 2])
            )
    io_scales = {}
    for value in (*runtime_inputs(graph), *graph.output):
        scales = list(scales_by_tensor[origin.get(value.name, value.name)])
        if len(scales) == 1 and scales[0] is not None:
            io_scales[value.name] = scales[0]
    return io_scales


def scalar_quantization(constants: dict[str, Any], names: list[str]) -> Quantization | None:
    """Return the scale and the optional zero point with these names, if each is one number."""
    from onnx.numpy_helper import to_array

    names = [name for name in names if name]
    if not names or any(name not in constants for name in names):
        return None
    scale, *zero = arrays = [to_array(constants[name]) for name in names]
    if any(array.size != 1 for array in arrays) or not 0 < scale.item() < inf:
        return None
    return Quantization(scale=float(scale.item()), zero_point=int(zero[0].item()) if zero else 0)
