"""Recognises ONNX models that are quantised already, and their operators on integers."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Any

from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import DType, Quantization
from tinymlaas.models.onnx.graph import runtime_inputs

# The operators that round to integers with a given scale. `ROUNDING` also has the one that
# computes its scale from its input.
STATIC_ROUNDING = frozenset(("QuantizeLinear", "QLinearConv", "QLinearMatMul"))
ROUNDING = STATIC_ROUNDING | {"DynamicQuantizeLinear"}
# The keys under which onnx.proto's TensorAnnotation names a tensor's quantisation parameters.
SCALE = "SCALE_TENSOR"
ZERO_POINT = "ZERO_POINT_TENSOR"
# A smaller float input or output is not worth the advice to make it int8.
_MIN_ADVISED_IO_BYTES = 2048
_CONVERSIONS = ("DequantizeLinear", "QuantizeLinear")


def has_quantised_activations(summary: ModelSummary) -> bool:
    """Return whether an ONNX model quantises values between its operators.

    If so, summing in another order may round a value to another integer.
    """
    return summary.format is ModelFormat.ONNX and any(
        use.name in ROUNDING for use in summary.operators
    )


def quantised_nodes(graph: Any, dtypes: Mapping[str, DType]) -> dict[int, DType]:
    """Return the integer type of each node between DequantizeLinear and QuantizeLinear, by index.

    Nodes that only prepare constants for such a node count too.
    """
    # Forwards, find the values that come from an input without passing a conversion. Backwards,
    # find the values that are going to be `rounded`, each with its integer type.
    unquantised = {value.name for value in runtime_inputs(graph)}
    for node in graph.node:
        if node.op_type not in _CONVERSIONS and unquantised.intersection(node.input):
            unquantised.update(node.output)
    rounded: dict[str, DType] = {}
    integer_types: dict[int, DType] = {}
    for index, node in reversed(list(enumerate(graph.node))):
        result = node.output[0] if node.output else ""
        if node.op_type == "QuantizeLinear" and result in dtypes:
            rounded[node.input[0]] = dtypes[result]
        is_between = (
            node.op_type not in _CONVERSIONS and result in rounded and result not in unquantised
        )
        if is_between and dtypes.get(result) is DType.FLOAT32:
            integer_types[index] = rounded[result]
            rounded.update(dict.fromkeys(node.input, rounded[result]))
    return integer_types


def annotated_quantization(graph: Any, name: str) -> Quantization | None:
    """Return the one scale and int8 zero point that the graph's annotations give a value."""
    from onnx.numpy_helper import to_array

    notes = (
        annotation for annotation in graph.quantization_annotation if annotation.tensor_name == name
    )
    keys = {
        pair.value: pair.key
        for annotation in notes
        for pair in annotation.quant_parameter_tensor_names
    }
    parameters = {
        keys[t.name]: to_array(t) for t in graph.initializer if t.name in keys and not t.dims
    }
    if {key: str(array.dtype) for key, array in parameters.items()} != {
        SCALE: "float32",
        ZERO_POINT: "int8",
    }:
        return None
    scale = parameters[SCALE].item()
    zero = parameters[ZERO_POINT].item()
    return Quantization(scale=scale, zero_point=zero) if 0 < scale < inf else None


def float_io_notes(summary: ModelSummary) -> tuple[str, ...]:
    """Advise int8 inputs and outputs if a quantised model's float ones take much RAM."""
    io_specs = (*summary.inputs, *summary.outputs)
    nbytes = max((spec.nbytes for spec in io_specs if spec.dtype is DType.FLOAT32), default=0)
    float_operators = {use.name for use in summary.operators if use.dtype is DType.FLOAT32}
    if (
        nbytes < _MIN_ADVISED_IO_BYTES
        or "QuantizeLinear" not in float_operators
        or float_operators & {"Conv", "Gemm", "MatMul"}
    ):
        return ()
    return (
        f"a float input or output takes {nbytes:,} B of RAM: 'tinymlaas integer-io' makes it int8",
    )
