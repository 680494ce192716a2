"""Builds the small models that a compiler plugin is tested on. Each `seed` gives other weights."""

from __future__ import annotations

import io
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np

from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.tflite.editing import add_buffer, pack

Shape = tuple[int, ...]
_SCALE = 1 / 128


def _make_onnx_model(
    operator: str, inputs: Sequence[Shape], weights: Sequence[Shape], output: Shape, seed: int
) -> bytes:
    from onnx import TensorProto, helper, numpy_helper

    random = np.random.default_rng(seed)
    graph_inputs = [
        helper.make_tensor_value_info(f"x{number}", TensorProto.FLOAT, shape)
        for number, shape in enumerate(inputs)
    ]
    constants = [
        numpy_helper.from_array(random.normal(size=shape).astype("f4"), f"w{number}")
        for number, shape in enumerate(weights)
    ]
    node = helper.make_node(
        operator, [tensor.name for tensor in (*graph_inputs, *constants)], ["y"]
    )
    result = helper.make_tensor_value_info("y", TensorProto.FLOAT, output)
    graph = helper.make_graph([node], operator, graph_inputs, [result], constants)
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    return bytes(model.SerializeToString())


def _new(kind: Any, **fields: object) -> Any:
    """Return an object of a class of TFLite's schema, with the given `fields`."""
    instance = kind()
    vars(instance).update(fields)
    return instance


def _make_tflite(
    operator: str, shapes: tuple[Shape, Shape, Shape], is_float: bool, seed: int
) -> bytes:
    """Return a one-layer TFLite model with a bias, and a dynamic batch size like Keras's."""
    from ai_edge_litert import schema_py_generated as schema

    random = np.random.default_rng(seed)
    (input_shape, weights, result) = shapes
    tree = _new(schema.ModelT, version=3, buffers=[schema.BufferT()])

    def tensor(name: str, shape: Shape, kind: str, scale: float, *, fixed: bool = False) -> Any:
        # A `fixed` tensor is a constant: the weights or the bias.
        new_tensor = _new(schema.TensorT, name=name, shape=list(shape))
        new_tensor.type = getattr(schema.TensorType, "FLOAT32" if is_float else kind.upper())
        if not is_float:
            zero = 0 if fixed else -3
            parameters = schema.QuantizationParametersT
            new_tensor.quantization = _new(parameters, scale=[scale], zeroPoint=[zero])
        if fixed:
            values = random.integers(-127, 128, shape)
            stored = (values * scale).astype("f4") if is_float else values.astype(kind)
            new_tensor.buffer = add_buffer(tree, stored.tobytes())
        else:
            new_tensor.shapeSignature = [-1, *shape[1:]]
        return new_tensor

    tensors = [
        tensor("x", input_shape, "int8", _SCALE),
        tensor("w", weights, "int8", _SCALE, fixed=True),
        tensor("b", result[-1:], "int32", _SCALE**2, fixed=True),
        tensor("y", result, "int8", 4 * _SCALE),
    ]
    window = {"strideW": 1, "strideH": 1}
    name, options = {
        "FULLY_CONNECTED": ("FullyConnectedOptions", {}),
        "CONV_2D": ("Conv2DOptions", window),
        "DEPTHWISE_CONV_2D": ("DepthwiseConv2DOptions", window | {"depthMultiplier": 1}),
    }[operator]
    layer = _new(schema.OperatorT, inputs=[0, 1, 2], outputs=[3])
    layer.builtinOptionsType = getattr(schema.BuiltinOptions, name)
    layer.builtinOptions = _new(getattr(schema, f"{name}T"), **options)
    code = getattr(schema.BuiltinOperator, operator)
    tree.operatorCodes = [_new(schema.OperatorCodeT, builtinCode=code, deprecatedBuiltinCode=code)]
    graph = _new(schema.SubGraphT, tensors=tensors, inputs=[0], outputs=[3], operators=[layer])
    tree.subgraphs = [graph]
    return pack(tree)


def make_samples(inputs: Sequence[TensorSpec], count: int) -> bytes:
    """Return an .npz file of random calibration samples for a model with these `inputs`."""
    random = np.random.default_rng(0)
    file = io.BytesIO()
    arrays: dict[str, Any] = {
        spec.name: random.uniform(0, 2, (count, *spec.shape)).astype(spec.dtype.value)
        for spec in inputs
    }
    np.savez(file, **arrays)
    return file.getvalue()


# The shapes of the input, the weights and the output.
_DENSE = ((1, 16), (8, 16), (1, 8))
_ROW = (1, 4)
_IMAGE = (1, 6, 6, 4)
MODELS: Mapping[str, Callable[[int], bytes]] = {  # those with weights first
    "dense-int8.tflite": partial(_make_tflite, "FULLY_CONNECTED", _DENSE, False),
    "conv-int8.tflite": partial(_make_tflite, "CONV_2D", (_IMAGE, (4, 3, 3, 4), _IMAGE), False),
    "depthwise-int8.tflite": partial(
        _make_tflite, "DEPTHWISE_CONV_2D", (_IMAGE, (1, 3, 3, 4), _IMAGE), False
    ),
    "dense-float.tflite": partial(_make_tflite, "FULLY_CONNECTED", _DENSE, True),
    "gemm.onnx": partial(_make_onnx_model, "Gemm", [(1, 16)], [(16, 8), (8,)], (1, 8)),
    "conv.onnx": partial(_make_onnx_model, "Conv", [(1, 2, 6, 6)], [(4, 2, 3, 3)], (1, 4, 4, 4)),
    "mul.onnx": partial(_make_onnx_model, "Mul", [_ROW], [_ROW], _ROW),
    "add.onnx": partial(_make_onnx_model, "Add", [(2, 3, 4)] * 2, [], (2, 3, 4)),
    "relu.onnx": partial(_make_onnx_model, "Relu", [(1, 7)], [], (1, 7)),
}
