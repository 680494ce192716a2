"""Writes a float `Graph` of TFLite operators as an ONNX file.

A tensor that has quantisation parameters is written in QDQ form: an activation passes through
QuantizeLinear and DequantizeLinear, and a constant is stored as integers and dequantised.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import onnx
from onnx import helper, numpy_helper

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import Graph, Operator, Tensor
from tinymlaas.models.graph.loops import unroll_loops
from tinymlaas.models.graph.operators import ACTIVATION, FUSED, OPERATORS, SAME, WEIGHTED
from tinymlaas.models.graph.saturation import SATURATES

_OPSET = 17
_IR_VERSION = 8
_TO_NCHW = (0, 3, 1, 2)
_TO_NHWC = (0, 2, 3, 1)
_COMPARISONS = ("EQUAL", "GREATER", "GREATER_EQUAL", "LESS", "LESS_EQUAL")
_ELEMENTWISE = {
    **{
        name: op_traits.onnx
        for name, op_traits in OPERATORS.items()
        if op_traits.onnx and name not in _COMPARISONS
    },
    **{"ELU": "Elu", "LEAKY_RELU": "LeakyRelu", "QUANTIZE": "Identity", "DEQUANTIZE": "Identity"},
    **dict.fromkeys(ACTIVATION, "Identity"),  # `_elementwise` writes these as Relu or Clip
}
_REDUCTIONS = {"MEAN": "ReduceMean", "REDUCE_MAX": "ReduceMax", "REDUCE_MIN": "ReduceMin"}
_LIMITS = {ACTIVATION["RELU_N1_TO_1"]: (-1, 1), ACTIVATION["RELU6"]: (0, 6)}


class _Writer:
    """Collects the nodes and initialisers of the ONNX graph.

    `written` maps (tensor, whether it is NCHW) to the name of the ONNX value. The result of a
    convolution or pool stays NCHW until an operator needs it as NHWC, which avoids transposes
    between consecutive layers.
    """

    def __init__(self, inputs: Sequence[Tensor], names: Sequence[str]) -> None:
        self.nodes: list[onnx.NodeProto] = []
        self.constants: list[onnx.TensorProto] = []
        # The constants that are stored as int32 if they are quantised.
        self.biases: set[Tensor] = set()
        input_names = zip(inputs, names, strict=False)
        self.written = {(x, False): self.add_fake_quantisation(x, name) for x, name in input_names}

    def node(self, kind: str, *inputs: str, **attributes: Any) -> str:
        """Add a node of the type `kind`, and return the name of its output."""
        name = f"t{len(self.nodes)}"
        self.nodes.append(helper.make_node(kind, inputs, [name], **attributes))
        return name

    def constant(self, value: Any, dtype: Any = None) -> str:
        """Add an initialiser, and return its name."""
        name = f"c{len(self.constants)}"
        self.constants.append(numpy_helper.from_array(np.array(value, dtype, order="C"), name))
        return name

    def add_fake_quantisation(self, x: Tensor, name: str) -> str:
        """Quantise and dequantise the value `name` if `x` has a scale; return the result's name."""
        if x.affine is None:
            return name
        scale = (
            self.constant(x.affine.scale, np.float32),
            self.constant(x.affine.zero_point, np.int8),
        )
        return self.node("DequantizeLinear", self.node("QuantizeLinear", name, *scale), *scale)

    def add_constant(self, x: Tensor, data: Any) -> str:
        """Add the constant `x` and return its name. `data` holds its values in ONNX's layout.

        If `x` has quantisation parameters, it is stored as int8 (int32 for a bias) and dequantised.
        Per-channel scales must run along the first axis of `data`.
        """
        if x.affine is None:
            return self.constant(data)
        scales = x.affine.scales
        integers = np.rint(data / scales.reshape((-1, *[1] * (data.ndim - 1))[: data.ndim]))
        dtype = np.int32 if x in self.biases else np.int8
        scale = (
            self.constant(scales.squeeze()),
            # `0 * scales` repeats the zero point for each scale.
            self.constant(0 * scales.squeeze() + x.affine.zero_point, dtype),
        )
        return self.node(
            "DequantizeLinear", self.constant(integers + x.affine.zero_point, dtype), *scale, axis=0
        )

    def name_of(self, x: Tensor, nchw: bool = False) -> str:
        """Return the ONNX name of `x`, as NCHW if `nchw` and otherwise in the graph's layout.

        A Transpose or an initialiser is added the first time that it is needed.
        """
        if (x, nchw) not in self.written:
            if x.data is None:
                order = _TO_NCHW if nchw else _TO_NHWC
                name = self.node("Transpose", self.written[x, not nchw], perm=order)
            else:
                image = x.data.reshape((1,) * (4 - x.data.ndim) + x.shape) if nchw else None
                name = self.add_constant(x, x.data if image is None else image.transpose(_TO_NCHW))
            self.written[x, nchw] = name
        return self.written[x, nchw]

    def add_reshape(self, name: str, shape: Sequence[int]) -> str:
        return self.node("Reshape", name, self.constant(shape, np.int64))

    def add_activation(self, name: str, activation: int) -> str:
        """Apply the clamping `activation`, if any, to the value `name`; return the new name."""
        if activation == ACTIVATION["RELU"]:
            return self.node("Relu", name)
        if activation in _LIMITS:
            low, high = (self.constant(limit, np.float32) for limit in _LIMITS[activation])
            return self.node("Clip", name, low, high)
        return name


Result = tuple[str, bool]
"""The ONNX name of an operator's result, and whether that result is NCHW."""


def _window_attrs(op: Operator, kernel: Sequence[int], dilations: Sequence[int]) -> dict[str, Any]:
    """Return the ONNX attributes for the kernel shape, strides and padding of `op`."""
    strides = op.options["stride_h"], op.options["stride_w"]
    sizes = zip(op.inputs[0].shape[1:3], op.outputs[0].shape[1:3], strict=True)
    padded = op.options["padding"] == SAME
    total = [
        max(0, (out - 1) * stride + (size - 1) * dilation + 1 - length) if padded else 0
        for (length, out), stride, size, dilation in zip(
            sizes, strides, kernel, dilations, strict=True
        )
    ]
    pads = [amount // 2 for amount in total] + [amount - amount // 2 for amount in total]
    return {"kernel_shape": kernel, "strides": strides, "pads": pads}


def _convolution(w: _Writer, op: Operator) -> Result:
    """Write a CONV_2D or DEPTHWISE_CONV_2D as a Conv with weights in ONNX's order, OIHW."""
    x, weights, bias = op.inputs
    dilations = op.options.get("dilation_h_factor", 1), op.options.get("dilation_w_factor", 1)
    if op.name == "CONV_2D":
        kernel = w.name_of(weights, nchw=True)
        groups = x.shape[3] // weights.shape[3]
    else:
        kernel = w.add_constant(weights, _constant_of(weights).transpose(3, 0, 1, 2))
        groups = x.shape[3]
    window = _window_attrs(op, weights.shape[1:3], dilations)
    inputs = w.name_of(x, nchw=True), kernel, w.name_of(bias)
    return w.node("Conv", *inputs, group=groups, dilations=dilations, **window), True


def _pool(w: _Writer, op: Operator) -> Result:
    window = _window_attrs(op, (op.options["filter_height"], op.options["filter_width"]), (1, 1))
    kind = "MaxPool" if op.name == "MAX_POOL_2D" else "AveragePool"
    return w.node(kind, w.name_of(op.inputs[0], nchw=True), **window), True


def _dense(w: _Writer, op: Operator) -> Result:
    x, weights, *bias = op.inputs
    flat = x.shape[1:] == weights.shape[1:]
    rows = w.name_of(x) if flat else w.add_reshape(w.name_of(x), (-1, weights.shape[1]))
    product = w.node("Gemm", rows, w.name_of(weights), *map(w.name_of, bias), transB=1)
    shape = op.outputs[0].shape
    return product if len(shape) == 2 else w.add_reshape(product, shape), False


def _elementwise(w: _Writer, op: Operator) -> Result:
    """Write an element-wise operator, in NCHW if all its computed operands are there already."""
    variables = [x for x in op.inputs if x.data is None]
    nchw = all((x, True) in w.written for x in variables) and len(op.outputs[0].shape) == 4
    inputs = [w.name_of(x, nchw) for x in op.inputs]
    if op.name in ACTIVATION:
        return w.add_activation(inputs[0], ACTIVATION[op.name]), nchw
    alpha = {"alpha": float(op.options["alpha"])} if op.name == "LEAKY_RELU" else {}
    return w.node(_ELEMENTWISE[op.name], *inputs, **alpha), nchw


def _softmax(w: _Writer, op: Operator) -> Result:
    x = w.name_of(op.inputs[0])
    beta = op.options.get("beta", 1)
    scaled = x if beta == 1 else w.node("Mul", x, w.constant(beta, np.float32))
    return w.node("Softmax", scaled, axis=-1), False


def _reduction(w: _Writer, op: Operator) -> Result:
    x = op.inputs[0]
    axes = _constant_of(op.inputs[1]).reshape(-1)
    unique = sorted({int(axis) % len(x.shape) for axis in axes})
    keep = int(op.options["keep_dims"])
    if op.name == "SUM":
        return w.node("ReduceSum", w.name_of(x), w.constant(unique, np.int64), keepdims=keep), False
    return w.node(_REDUCTIONS[op.name], w.name_of(x), axes=unique, keepdims=keep), False


def _pad(w: _Writer, op: Operator) -> Result:
    x, pads, *value = op.inputs
    amounts = w.constant(_constant_of(pads).T.reshape(-1), np.int64)
    filling = (w.constant(_constant_of(fill).reshape(())) for fill in value)
    return w.node("Pad", w.name_of(x), amounts, *filling), False


def _slice(w: _Writer, op: Operator) -> Result:
    starts = _constant_of(op.inputs[1])
    bounds = (w.constant(bound, np.int64) for bound in (starts, starts + op.outputs[0].shape))
    return w.node("Slice", w.name_of(op.inputs[0]), *bounds), False


def _squared_difference(w: _Writer, op: Operator) -> Result:
    difference = w.node("Sub", *map(w.name_of, op.inputs))
    return w.node("Mul", difference, difference), False


def _constant_of(x: Tensor) -> Any:
    """Return the values of a constant. `write` reports the `LookupError` as a refusal."""
    if x.data is None:
        raise LookupError("an operand that is not constant")
    return x.data


_WRITERS: dict[str, Callable[[_Writer, Operator], Result]] = {
    **dict.fromkeys(_ELEMENTWISE, _elementwise),
    **dict.fromkeys(("CONV_2D", "DEPTHWISE_CONV_2D"), _convolution),
    **dict.fromkeys(("AVERAGE_POOL_2D", "MAX_POOL_2D"), _pool),
    **dict.fromkeys((*_REDUCTIONS, "SUM"), _reduction),
    "CONCATENATION": lambda w, op: (
        w.node("Concat", *map(w.name_of, op.inputs), axis=op.options["axis"]),
        False,
    ),
    "FULLY_CONNECTED": _dense,
    **dict.fromkeys(("PAD", "PADV2"), _pad),
    "RESHAPE": lambda w, op: (w.add_reshape(w.name_of(op.inputs[0]), op.outputs[0].shape), False),
    "RSQRT": lambda w, op: (w.node("Reciprocal", w.node("Sqrt", w.name_of(op.inputs[0]))), False),
    "SLICE": _slice,
    "SOFTMAX": _softmax,
    "SQUARED_DIFFERENCE": _squared_difference,
    "TRANSPOSE": lambda w, op: (
        w.node("Transpose", w.name_of(op.inputs[0]), perm=_constant_of(op.inputs[1]).tolist()),
        False,
    ),
}


def write(graph: Graph, names: Sequence[str]) -> bytes:
    """Serialise `graph` as an ONNX file, with its loops unrolled.

    `names` are the names of the inputs followed by those of the outputs.

    Raises:
        UnsupportedModel: an operator has no translation. The message names the first one.
    """
    graph = unroll_loops(graph)
    w = _Writer(graph.inputs, names)
    for op in graph.operators:
        w.biases.update(op.inputs[2:] if op.name in WEIGHTED else ())
        try:
            name, nchw = _WRITERS[op.name](w, op)
        except LookupError:
            raise UnsupportedModel(f"{op.origin}, has no translation to ONNX") from None
        if limits := op.options.get(SATURATES):  # ONNX would go on to infinity
            name = w.node("Clip", name, *(w.constant(limit, np.float32) for limit in limits))
        result = w.add_activation(name, op.options.get(FUSED, 0))
        w.written[op.outputs[0], nchw] = w.add_fake_quantisation(op.outputs[0], result)
    results = [w.name_of(x) for x in graph.outputs]
    for result, name in zip(results, names[len(graph.inputs) :], strict=True):
        w.nodes.append(helper.make_node("Identity", [result], [name]))
    infos = [
        helper.make_tensor_value_info(name, helper.np_dtype_to_tensor_dtype(x.dtype), x.shape)
        for x, name in zip((*graph.inputs, *graph.outputs), names, strict=True)
    ]
    count = len(graph.inputs)
    onnx_graph = helper.make_graph(w.nodes, "converted", infos[:count], infos[count:], w.constants)
    opsets = [helper.make_opsetid("", _OPSET)]
    model = helper.make_model(onnx_graph, opset_imports=opsets, ir_version=_IR_VERSION)
    return bytes(onnx.shape_inference.infer_shapes(model).SerializeToString())
