"""Makes a model with int8 weights round the inputs of those layers, as its module does.

The kernels round each input vector to 16 bits of its peak, so a pressure of 101,325 leaves a step
of 3 for the readings beside it. The stated loss has to include that. The hidden state inside an
LSTM or GRU is left as it is, because all its values lie between -1 and 1.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import prod
from typing import Any

from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.int8_weights import NAME_PREFIX, PEAK_STEPS
from tinymlaas.models.onnx.nodes import Builder, iter_graphs, rewrite_nodes
from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack

# This is added to each peak, so that a vector of zeros is not divided by zero.
_MIN_PEAK = 2.0**-100
_OPSET_WITH_AXES_INPUT = 18


def add_input_rounding(data: bytes, format: ModelFormat) -> bytes:
    """Return the model with operators that round the input of each layer with int8 weights.

    Each input vector is rounded to 16 bits of its largest magnitude, as a module's kernels do.
    """
    if format is ModelFormat.ONNX:
        from tinymlaas.models.onnx.graph import parse_onnx

        model = parse_onnx(data)
        opset = max(
            imported.version
            for imported in model.opset_import
            if imported.domain in ("", "ai.onnx")
        )
        for graph in iter_graphs(model.graph):
            rewrite_nodes(graph, _round_input, Builder(opset))
        return bytes(model.SerializeToString())
    tree = unpack(data)
    for graph in tree.subgraphs:
        for layer in list(graph.operators or ()):
            # Rounded weights are recognised by their name. They are the second operand, or the
            # third in an LSTM without an input gate.
            operands = (graph.tensors[n] for n in layer.inputs[1:3] if n >= 0)
            rounded = [operand for operand in operands if operand.name == NAME_PREFIX.encode()]
            if rounded:
                source, *other_inputs = map(int, layer.inputs)
                new = Appender(tree, graph, before=layer)
                layer.inputs = [_round_in_tflite(new, source, rounded[0].shape[-1]), *other_inputs]
    return pack(tree)


def _round_input(node: Any, nodes: Builder) -> bool:
    """Add `node` behind its input's rounding if it has rounded weights; return whether it has."""
    if len(node.input) < 2 or not node.input[1].startswith(NAME_PREFIX):
        return False
    rounding = list(_round_in_onnx(node, nodes.opset))
    node.input[0] = rounding[-1].output[0]
    nodes.append(*rounding, node)
    return True


def _round_in_onnx(layer: Any, opset: int) -> Iterator[Any]:
    """Yield ONNX nodes that round each vector of `layer`'s input to 16 bits of its peak."""
    from onnx.helper import make_node

    def make(operator: str, inputs: str, output: str, **attributes: Any) -> Any:
        """Make a node. `inputs` are short names separated by spaces; x is the layer's input."""
        prefix = f"tinymlaas_rounding_{'_'.join(layer.output)}_"
        names = [
            layer.input[0] if short_name == "x" else prefix + short_name
            for short_name in inputs.split()
        ]
        return make_node(operator, names, [prefix + output], **attributes)

    is_transposed = any(attribute.name == "transA" and attribute.i for attribute in layer.attribute)
    # The axis that the layer sums over.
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


def _round_in_tflite(new: Appender, source: int, taps: int) -> int:
    """Append operators that round each vector of tensor `source` to 16 bits of its peak.

    A vector has `taps` elements. Returns the index of the rounded tensor.
    """
    shape = new.graph.tensors[source].shape

    def add(name: str, *inputs: int, **options: Any) -> int:
        result = new.add_tensor(shape)  # LiteRT computes the real shape
        return new.add_operator(name, *inputs, result=result, **options)

    # A dense layer flattens its last axes.
    axes = new.add_constant([n for n in range(len(shape)) if prod(shape[n + 1 :]) < taps], "int32")
    peak = add("REDUCE_MAX", add("ABS", source), axes, table="ReducerOptions", keepDims=True)
    positive = add("ADD", peak, new.add_constant(_MIN_PEAK))
    step = add("DIV", positive, new.add_constant(PEAK_STEPS))
    return add("MUL", add("ROUND", add("DIV", source, step)), step)
