"""Reads a `Graph` from a float TFLite file, and writes one as a TFLite file."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.models.arrays import Array
from tinymlaas.models.quantise.graph import FLOAT, Graph, Operator, Scale, Tensor
from tinymlaas.models.tflite import editing as tflite_editing
from tinymlaas.models.tflite.model import read_tflite

_TYPES = ("FLOAT32", "FLOAT16", "INT8", "UINT8", "INT16", "INT32", "INT64", "BOOL")
_SCHEMA_VERSION, _LAST_INT8_CODE = 3, 127
# The tables of options that are not called as their operator is (schema.fbs).
_OPTIONS = {
    **dict.fromkeys(("AVERAGE_POOL_2D", "MAX_POOL_2D"), "Pool2D"),
    **dict.fromkeys(("MEAN", "SUM", "REDUCE_MAX", "REDUCE_MIN", "REDUCE_PROD"), "Reducer"),
    **dict.fromkeys(("REDUCE_ALL", "REDUCE_ANY"), "Reducer"),
    **dict.fromkeys(("MAXIMUM", "MINIMUM"), "MaximumMinimum"),
    "L2_NORMALIZATION": "L2Norm",
    "RESHAPE": "",  # its second input is the shape
}
_FIRST_VERSIONS = {"BROADCAST_TO": 2}


def read(data: bytes, *, integers: bool = False) -> tuple[Graph, int]:
    """Return the first subgraph of a checked file, and how many of its weights were int8.

    A hybrid model has int8 weights in float operators, whose kernels scale their inputs again in
    every inference. With its weights as floats it is as good a source as any other.

    With `integers`, all quantised tensors become the floats that they stand for, and keep their
    `scale`, as that of signed numbers.

    Raises:
        UnsupportedModel: it has state, control flow, sparse constants or unusual element types.
        UsageError: it computes on quantised numbers.
    """
    model, facts = tflite_editing.unpack(data), read_tflite(data).graphs[0]
    stored, tensors, hybrids = model.subgraphs[0], dict[int, Tensor](), set[int]()

    def tensor(index: int, origin: str) -> Tensor:
        if index not in tensors:
            known = facts.tensors[index]
            if known.type not in _TYPES or known.variable or known.sparse:
                raise _refusal(origin)
            found = tensors[index] = Tensor(known.shape, np.dtype(known.type.lower()))
            if known.data_bytes is not None:
                content = model.buffers[known.buffer].data
                found.data = np.frombuffer(content.tobytes(), found.dtype).reshape(known.shape)
            elif 0 in known.shape:
                found.data = np.zeros(known.shape, found.dtype)
            if known.quantization.scales and integers:
                zero = (known.quantization.zero_points or (0,))[0] - 128 * (known.type == "UINT8")
                found.scale = Scale(known.quantization.scales, zero, known.quantization.dimension)
                found.data = None if found.data is None else _real(found.data, known.quantization)
                found.dtype = FLOAT
            elif known.quantization.scales:
                if found.data is None:
                    raise UsageError(
                        f"the tensor {known.name!a} is already quantised; give the float model it "
                        "was made from"
                    )
                found.data, found.dtype = _real(found.data, known.quantization), FLOAT
                hybrids.add(index)
        return tensors[index]

    graph = Graph([tensor(index, "an input") for index in facts.inputs])
    for number, (known, operator) in enumerate(zip(facts.operators, stored.operators, strict=True)):
        origin = f"operator {number}, {known.name}"
        if known.subgraphs or not known.outputs:
            raise _refusal(origin)
        options = dict(vars(operator.builtinOptions)) if operator.builtinOptions else {}
        options.pop("asymmetricQuantizeInputs", None)  # of hybrid kernels
        # Operators that can be quantised leave out their last input only: a bias.
        inputs = [tensor(index, origin) for index in known.inputs if index >= 0]
        outputs = [tensor(index, origin) for index in known.outputs]
        graph.append(Operator(known.name, inputs, outputs, options, origin))
    return graph.part([tensor(index, "an output") for index in facts.outputs]), len(hybrids)


def _refusal(origin: str) -> UnsupportedModel:
    return UnsupportedModel(
        f"{origin}, cannot be quantised: loops, branches, state, sparse weights and text have no "
        "integer form; quantise the ONNX or Keras model that it was made from"
    )


def _real(integers: Array, quantization: Any) -> Array:
    along = [1] * integers.ndim
    if len(quantization.scales) > 1:
        along[quantization.dimension] = -1
    scales = np.array(quantization.scales, np.float32).reshape(along)
    zeros = np.array(quantization.zero_points or (0,), np.float32).reshape(along)
    return np.asarray((integers - zeros) * scales, np.float32)


def write(graph: Graph, names: Sequence[str] = (), description: str = "") -> bytes:
    """Return the file of `graph`; `names` are those of its inputs and then of its outputs."""
    from ai_edge_litert import schema_py_generated as schema

    model, stored = schema.ModelT(), schema.SubGraphT()
    model.version, model.description = _SCHEMA_VERSION, description
    model.subgraphs, model.buffers, stored.tensors = [stored], [schema.BufferT()], []
    named = dict(zip((*graph.inputs, *graph.outputs), names, strict=False))
    numbers: dict[Tensor, int] = {}
    buffers: dict[bytes, int] = {}

    def number(tensor: Tensor) -> int:
        if tensor not in numbers:
            numbers[tensor] = len(numbers)
            made = schema.TensorT()
            made.name = named.get(tensor, f"t{numbers[tensor]}")
            made.shape = list(tensor.shape)
            made.type = getattr(schema.TensorType, tensor.dtype.name.upper())
            if tensor.data is not None:
                content = tensor.data.tobytes()
                if content not in buffers:
                    buffers[content] = tflite_editing.constant(model, content)
                made.buffer = buffers[content]
            if tensor.scale is not None:
                made.quantization = _quantization(schema, tensor.scale)
            stored.tensors.append(made)
        return numbers[tensor]

    stored.inputs, stored.operators = [number(x) for x in graph.inputs], []
    kinds = list(dict.fromkeys(operator.name for operator in graph.operators))
    model.operatorCodes = [_code(schema, name) for name in kinds]
    tables = {name.lower(): name for name in vars(schema.BuiltinOptions)}
    for operator in graph.operators:
        made = schema.OperatorT()
        made.opcodeIndex = kinds.index(operator.name)
        made.inputs = [number(x) for x in operator.inputs]
        made.outputs = [number(x) for x in operator.outputs]
        called = _OPTIONS.get(operator.name, operator.name.replace("_", ""))
        if table := tables.get(f"{called.lower()}options"):
            made.builtinOptionsType = getattr(schema.BuiltinOptions, table)
            made.builtinOptions = getattr(schema, f"{table}T")()
            vars(made.builtinOptions).update(operator.options)
        stored.operators.append(made)
    stored.outputs = [number(x) for x in graph.outputs]
    return tflite_editing.pack(model)


def _code(schema: Any, name: str) -> Any:
    code = schema.OperatorCodeT()
    code.builtinCode = getattr(schema.BuiltinOperator, name)
    code.deprecatedBuiltinCode = min(code.builtinCode, _LAST_INT8_CODE)
    code.version = _FIRST_VERSIONS.get(name, 1)
    return code


def _quantization(schema: Any, scale: Scale) -> Any:
    made = schema.QuantizationParametersT()
    made.scale, made.zeroPoint = list(scale.steps), [scale.zero] * len(scale.steps)
    made.quantizedDimension = scale.axis
    return made
