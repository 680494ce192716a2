"""Makes a model with int8 weights round the inputs of those layers, as its module does.

The kernels round each input vector to 16 bits of its peak, so a pressure of 101,325 leaves a step
of 3 for the readings beside it. The stated loss has to include that. The hidden state inside an
LSTM or GRU is left as it is, because all its values lie between -1 and 1.
"""

from __future__ import annotations

from collections.abc import Iterator
from copy import copy
from math import prod
from typing import Any

import numpy as np

from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.int8_weights import NAME_PREFIX, PEAK_STEPS
from tinymlaas.models.tflite.editing import add_buffer, pack, unpack

_MIN_PEAK = 2.0**-100
_OPSET_WITH_AXES_INPUT = 18


def add_input_rounding(data: bytes, format: ModelFormat) -> bytes:
    """Return the model with operators that round the input of each layer with int8 weights.

    Each input vector is rounded to 16 bits of its largest magnitude, as a module's kernels do.
    """
    if format is ModelFormat.ONNX:
        from tinymlaas.models.onnx.graph import parse_onnx

        model = parse_onnx(data)
        opset = max(each.version for each in model.opset_import if each.domain in ("", "ai.onnx"))
        _edit_onnx_graph(model.graph, opset)
        return bytes(model.SerializeToString())
    tree = unpack(data)
    for graph in tree.subgraphs:
        layers = graph.operators or ()
        graph.operators = []
        for layer in layers:
            # The third operand is for an LSTM without an input gate.
            operands = (graph.tensors[n] for n in layer.inputs[1:3] if n >= 0)
            rounded = [each for each in operands if each.name == NAME_PREFIX.encode()]
            if rounded:
                source, *others = map(int, layer.inputs)
                layer.inputs = [
                    _round_in_tflite(tree, graph, source, rounded[0].shape[-1]),
                    *others,
                ]
            graph.operators.append(layer)
    return pack(tree)


def _edit_onnx_graph(graph: Any, opset: int) -> None:
    nodes: list[Any] = []
    for node in graph.node:
        for each in node.attribute:
            if each.HasField("g"):
                _edit_onnx_graph(each.g, opset)
        if len(node.input) > 1 and node.input[1].startswith(NAME_PREFIX):
            nodes += _round_in_onnx(node, opset)
            node.input[0] = nodes[-1].output[0]
        nodes.append(node)
    del graph.node[:]
    graph.node.extend(nodes)


def _round_in_onnx(layer: Any, opset: int) -> Iterator[Any]:
    """Yield ONNX nodes that round each vector of `layer`'s input to 16 bits of its peak."""
    from onnx.helper import make_node

    def make(operator: str, inputs: str, output: str, **attributes: Any) -> Any:
        prefix = f"tinymlaas_rounding_{'_'.join(layer.output)}_"
        names = [layer.input[0] if each == "x" else prefix + each for each in inputs.split()]
        return make_node(operator, names, [prefix + output], **attributes)

    is_transposed = any(each.name == "transA" and each.i for each in layer.attribute)
    axis = 1 if layer.op_type == "Conv" else 0 if is_transposed else -1
    yield make("Abs", "x", "sizes")
    if opset < _OPSET_WITH_AXES_INPUT:
        yield make("ReduceMax", "sizes", "peak", axes=[axis])
    else:
        yield make("Constant", "", "axes", value_ints=[axis])
        yield make("ReduceMax", "sizes axes", "peak")
    yield make("Constant", "", "least", value_float=_MIN_PEAK)
    yield make("Constant", "", "count", value_float=float(PEAK_STEPS))
    yield make("Add", "peak least", "positive")
    yield make("Div", "positive count", "step")
    yield make("Div", "x step", "exact")
    yield make("Round", "exact", "steps")
    yield make("Mul", "steps step", "rounded")


def _round_in_tflite(tree: Any, graph: Any, source: int, taps: int) -> int:
    """Append operators that round each vector of tensor `source` to 16 bits of its peak.

    A vector has `taps` elements. Returns the index of the rounded tensor.
    """
    from ai_edge_litert import schema_py_generated as schema

    def add_tensor() -> int:
        graph.tensors.append(copy(graph.tensors[source]))  # LiteRT computes the real shape
        graph.tensors[-1].buffer = 0
        graph.tensors[-1].shapeSignature = None
        return len(graph.tensors) - 1

    def add_constant(values: object, dtype: str = "float32") -> int:
        number = add_tensor()
        array = np.array(values, dtype)
        graph.tensors[number].buffer = add_buffer(tree, array.tobytes())
        graph.tensors[number].shape = array.shape
        graph.tensors[number].type = getattr(schema.TensorType, dtype.upper())
        return number

    def add_operator(name: str, *inputs: int) -> int:
        code = schema.OperatorCodeT()
        code.builtinCode = code.deprecatedBuiltinCode = getattr(schema.BuiltinOperator, name)
        operator = schema.OperatorT()
        operator.opcodeIndex = len(tree.operatorCodes)
        operator.inputs = inputs
        operator.outputs = [result := add_tensor()]
        if name == "REDUCE_MAX":
            operator.builtinOptionsType = schema.BuiltinOptions.ReducerOptions
            operator.builtinOptions = schema.ReducerOptionsT()
            operator.builtinOptions.keepDims = True
        tree.operatorCodes.append(code)
        graph.operators.append(operator)
        return result

    shape = graph.tensors[source].shape  # a dense layer flattens its last axes
    axes = [axis for axis in range(len(shape)) if prod(shape[axis + 1 :]) < taps]
    peak = add_operator("REDUCE_MAX", add_operator("ABS", source), add_constant(axes, "int32"))
    positive = add_operator("ADD", peak, add_constant(_MIN_PEAK))
    step = add_operator("DIV", positive, add_constant(PEAK_STEPS))
    return add_operator("MUL", add_operator("ROUND", add_operator("DIV", source, step)), step)
