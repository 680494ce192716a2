"""Rewrites onnxruntime's own operators (``com.microsoft``) in ONNX's operators.

onnxruntime's tools write them to the files that they save: fused operators when optimising, and
``QLinear…`` when quantising in the QOperator format. They are defined in onnxruntime's
ContribOperators.md.
"""

from __future__ import annotations

import math
from typing import Any

from tinymlaas.models.onnx.nodes import Builder, Writer

_FIRST = ((0, 1, 2),)
_BOTH = ((0, 1, 2), (3, 4, 5))
# For each operator: ONNX's operator for the same computation on real numbers; the positions of
# value, scale and zero point of each operand; those of the result's scale and zero point.
_QUANTISED_OPERATORS = {
    "QLinearAdd": ("Add", _BOTH, (6, 7)),
    "QLinearMul": ("Mul", _BOTH, (6, 7)),
    "QLinearSigmoid": ("Sigmoid", _FIRST, (3, 4)),
    "QLinearLeakyRelu": ("LeakyRelu", _FIRST, (3, 4)),
    "QLinearAveragePool": ("AveragePool", _FIRST, (3, 4)),
    "QLinearGlobalAveragePool": ("GlobalAveragePool", _FIRST, (3, 4)),
    "QLinearSoftmax": ("Softmax", _FIRST, (3, 4)),
}
# From this opset on, Softmax works along one axis. Before, it flattened all axes from that one.
_SOFTMAX_OF_ONE_AXIS = 13


def _qlinear_operator(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite an onnxruntime QLinear operator as dequantise, float operator, quantise."""
    operator, operands, result_positions = _QUANTISED_OPERATORS[node.op_type]
    if attributes.pop("channels_last", 0):
        return False
    if attributes.pop("opset", _SOFTMAX_OF_ONE_AXIS) < _SOFTMAX_OF_ONE_AXIS:
        return False
    values = [nodes.dequantise(node, positions) for positions in operands]
    nodes.quantise(node, nodes.add(operator, *values, **attributes), result_positions)
    return True


def _qlinear_concat(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite onnxruntime's QLinearConcat as dequantise, Concat, quantise."""
    # The result's scale and zero point come first, then a value, scale and zero point per operand.
    operand_starts = range(2, len(node.input), 3)
    values = [nodes.dequantise(node, (start, start + 1, start + 2)) for start in operand_starts]
    nodes.quantise(node, nodes.add("Concat", *values, **attributes), (0, 1))
    return True


def _qgemm(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite onnxruntime's QGemm(a, as, az, b, bs, bz, c, ys, yz) as a float Gemm.

    The bias c is int32 with the scale as × bs. Without the output scale ys, the result is float.
    """
    axis = 0 if attributes.get("transB") else 1
    operands = [nodes.dequantise(node, (0, 1, 2)), nodes.dequantise(node, (3, 4, 5), axis=axis)]
    inputs = dict(zip(("a", "as", "az", "b", "bs", "bz", "c", "ys"), node.input, strict=False))
    if bias := inputs.get("c"):
        scale = nodes.add("Mul", inputs["as"], inputs["bs"])
        bias_steps = nodes.add("Cast", bias, to=1)  # 1 is float32
        operands.append(nodes.add("Mul", bias_steps, scale))
        attributes["beta"] = attributes.get("alpha", 1.0)  # c joins the sums before alpha
    if inputs.get("ys"):
        nodes.quantise(node, nodes.add("Gemm", *operands, **attributes), (7, 8))
    else:
        nodes.add("Gemm", *operands, output=node.output[0], **attributes)
    return True


def _fused_conv(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite onnxruntime's FusedConv(x, w, b, z) as activation(Conv(x, w, b) + z)."""
    activation = attributes.pop("activation", b"").decode()
    numbers = attributes.pop("activation_params", [])
    inputs = list(node.input[:3])
    value = nodes.add("Conv", *(inputs if inputs[-1] else inputs[:-1]), **attributes)
    if len(node.input) > 3 and node.input[3]:
        value = nodes.add("Add", value, node.input[3])
    return _activate(node, nodes, value, activation, numbers)


def _fused_gemm(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite onnxruntime's FusedGemm(a, b, c) as activation(Gemm(a, b, c))."""
    activation = attributes.pop("activation", b"").decode()
    names = ("activation_alpha", "activation_beta", "activation_gamma")
    numbers = [attributes.pop(name) for name in names if name in attributes]
    value = nodes.add("Gemm", *node.input, **attributes)
    return _activate(node, nodes, value, activation, numbers)


_PARAMETERS = {"LeakyRelu": ("alpha",), "HardSigmoid": ("alpha", "beta"), "Elu": ("alpha",)}


def _activate(node: Any, nodes: Builder, value: str, activation: str, numbers: list[float]) -> bool:
    """Add the fused `activation` of `value`, with the parameters `numbers`, as the output."""
    if activation == "Clip":
        limits = [nodes.constant(limit) for limit in numbers]
        nodes.add("Clip", value, *limits, output=node.output[0])
        return True
    parameters = dict(zip(_PARAMETERS.get(activation, ()), numbers, strict=False))
    nodes.add(activation or "Identity", value, output=node.output[0], **parameters)
    return True


def _fused_matmul(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """FusedMatMul(a, b): alpha × a × b; nodes with a transposed operand are left unchanged."""
    alpha = attributes.pop("alpha", 1.0)
    if any(attributes.values()):
        return False
    product = nodes.add("MatMul", *node.input)
    nodes.add("Mul", product, nodes.constant(alpha), output=node.output[0])
    return True


def _gelu(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Gelu(x), BiasGelu(x, b): x / 2 × (1 + erf(x / √2))."""
    x = node.input[0] if len(node.input) == 1 else nodes.add("Add", *node.input)
    inner = nodes.add("Erf", nodes.add("Mul", x, nodes.constant(math.sqrt(0.5))))
    return _add_gelu_product(node, nodes, x, inner)


def _fast_gelu(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """FastGelu(x, b): x / 2 × (1 + tanh(√(2/π) × (x + 0.044715 x³)))."""
    x = node.input[0] if len(node.input) == 1 else nodes.add("Add", *node.input)
    square = nodes.add("Mul", x, x)
    factor = nodes.add("Add", nodes.add("Mul", square, nodes.constant(0.044715)), nodes.constant(1))
    scaled = nodes.add("Mul", x, nodes.constant(math.sqrt(2 / math.pi)))
    return _add_gelu_product(node, nodes, x, nodes.add("Tanh", nodes.add("Mul", scaled, factor)))


def _add_gelu_product(node: Any, nodes: Builder, x: str, inner: str) -> bool:
    """Write x / 2 × (1 + `inner`) to the output of `node`."""
    half = nodes.add("Mul", x, nodes.constant(0.5))
    nodes.add("Mul", half, nodes.add("Add", inner, nodes.constant(1)), output=node.output[0])
    return True


def _quick_gelu(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """QuickGelu(x): x × sigmoid(alpha × x)."""
    x = node.input[0]
    alpha = nodes.constant(attributes.get("alpha", 1.702))
    nodes.add("Mul", x, nodes.add("Sigmoid", nodes.add("Mul", x, alpha)), output=node.output[0])
    return True


WRITERS: dict[str, Writer] = {
    **dict.fromkeys(_QUANTISED_OPERATORS, _qlinear_operator),
    "QLinearConcat": _qlinear_concat,
    "QGemm": _qgemm,
    "FusedConv": _fused_conv,
    "FusedGemm": _fused_gemm,
    "FusedMatMul": _fused_matmul,
    "Gelu": _gelu,
    "BiasGelu": _gelu,
    "FastGelu": _fast_gelu,
    "QuickGelu": _quick_gelu,
}
