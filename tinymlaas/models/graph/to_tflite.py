"""Writes a `Graph` as a TFLite file."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import cache
from typing import Any

from tinymlaas.models.graph import Affine, Graph, Operator, Tensor
from tinymlaas.models.graph.operators import traits
from tinymlaas.models.graph.to_while import loops_to_whiles
from tinymlaas.models.tflite import editing as tflite_editing
from tinymlaas.models.tflite.schema import LAST_INT8_CODE

_SCHEMA_VERSION = 3
_CUSTOM = "CUSTOM."


def write(graph: Graph, names: Sequence[str] = (), description: str = "") -> bytes:
    """Serialise `graph` as a TFLite file. Each LOOP is written as a WHILE.

    `names` are the names of the inputs followed by those of the outputs. The other tensors are
    named after their index. Constants with the same bytes share one buffer.
    """
    from ai_edge_litert import schema_py_generated as schema

    model = schema.ModelT()
    model.version = _SCHEMA_VERSION
    model.description = description
    # By the schema's convention, buffer 0 is empty. Tensors without contents refer to it.
    model.buffers, graphs = [schema.BufferT()], list(loops_to_whiles(graph).iter_with_subgraphs())
    kinds = list(dict.fromkeys(operator.name for part in graphs for operator in part.operators))
    model.operatorCodes = [_build_operator_code(schema, name) for name in kinds]
    io_names = dict(zip((*graph.inputs, *graph.outputs), names, strict=False))
    buffers: dict[bytes, int] = {}

    def tensor(x: Tensor, number: int) -> Any:
        entry = schema.TensorT()
        entry.name = io_names.get(x, f"t{number}")
        entry.shape = list(x.shape)
        entry.type = getattr(schema.TensorType, x.dtype.name.upper())
        if x.data is not None:
            content = x.data.tobytes()
            if content not in buffers:
                buffers[content] = tflite_editing.add_buffer(model, content)
            entry.buffer = buffers[content]
        if x.affine is not None:
            entry.quantization = _build_quantization(schema, x.affine)
        return entry

    model.subgraphs = []
    for subgraph in graphs:
        stored = schema.SubGraphT()
        numbers = {x: n for n, x in enumerate(subgraph.tensors())}
        stored.tensors = [tensor(x, number) for x, number in numbers.items()]
        stored.inputs, stored.outputs = (
            [numbers[x] for x in s] for s in (subgraph.inputs, subgraph.outputs)
        )
        stored.operators = []
        for operator in subgraph.operators:
            stored_operator = _build_operator(
                schema, operator, [graphs.index(g) for g in operator.subgraphs]
            )
            stored_operator.opcodeIndex = kinds.index(operator.name)
            stored_operator.inputs = [numbers[x] for x in operator.inputs]
            stored_operator.outputs = [numbers[x] for x in operator.outputs]
            stored.operators.append(stored_operator)
        model.subgraphs.append(stored)
    return tflite_editing.pack(model)


def _build_operator(schema: Any, operator: Operator, subgraphs: list[int]) -> Any:
    """Return the FlatBuffer object of `operator`, with its options filled in.

    `subgraphs` are the indices in the file of the graphs that a WHILE or an IF calls.
    """
    entry = schema.OperatorT()
    if operator.name.startswith(_CUSTOM):
        from flatbuffers import flexbuffers  # type: ignore[import-untyped]

        entry.customOptions = list(flexbuffers.Dumps(operator.options))
        return entry
    table_name = traits(operator.name).table
    table_name = operator.name.replace("_", "") if table_name is None else table_name
    if table := _option_table_names(schema).get(f"{table_name.lower()}options"):
        entry.builtinOptionsType = getattr(schema.BuiltinOptions, table)
        entry.builtinOptions = getattr(schema, f"{table}T")()
        roles = ("then", "else") if operator.name == "IF" else ("cond", "body")
        calls = {f"{role}_subgraph_index": n for role, n in zip(roles, subgraphs, strict=False)}
        # The generated classes name their fields in camel case: stride_h becomes strideH.
        for name, value in (operator.options | calls).items():
            setattr(entry.builtinOptions, re.sub("_(.)", lambda m: m[1].upper(), name), value)
    return entry


@cache
def _option_table_names(schema: Any) -> dict[str, str]:
    """Map the lower-case name of each options table of the schema to its exact name."""
    return {name.lower(): name for name in vars(schema.BuiltinOptions)}


def _build_operator_code(schema: Any, name: str) -> Any:
    code = schema.OperatorCodeT()
    if name.startswith(_CUSTOM):
        name, code.customCode = name.split(".", 1)
    code.builtinCode = getattr(schema.BuiltinOperator, name)
    code.deprecatedBuiltinCode = min(code.builtinCode, LAST_INT8_CODE)
    code.version = traits(name).version
    return code


def _build_quantization(schema: Any, affine: Affine) -> Any:
    parameters = schema.QuantizationParametersT()
    parameters.scale, parameters.zeroPoint = affine.scales.tolist(), affine.zero_points.tolist()
    parameters.quantizedDimension = affine.axis
    return parameters
