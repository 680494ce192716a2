"""Reads a TFLite file into a `Graph`, with its constants, options and subgraphs."""

from __future__ import annotations

import re
import struct
from contextlib import suppress
from typing import Any

import numpy as np

from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.models.graph import ABSENT, Affine, Graph, Operator, Origin, Tensor, TensorSource
from tinymlaas.models.graph.operators import WEIGHTED
from tinymlaas.models.tflite import model as tflite_model
from tinymlaas.models.tflite.detections import DETECTION

_NUMERIC = {
    *("BOOL", "COMPLEX64", "COMPLEX128", "FLOAT16", "FLOAT32", "FLOAT64"),
    *("INT8", "INT16", "INT32", "INT64", "UINT8", "UINT16", "UINT32", "UINT64"),
}


def read(data: bytes) -> Graph:
    """Return the main (first) subgraph of the TFLite file `data`.

    The other subgraphs are reached through `Operator.subgraphs`.

    Raises:
        InvalidModel: `data` is not a TFLite file, or its tables are inconsistent.
        UnsupportedModel: the file has sparse constants. Model inspection makes those dense, so this
            happens only for a file that was not inspected.
    """
    stored = tflite_model.read_tflite(data).graphs
    root = tflite_model.open_root(data)
    buffers = tflite_model.constant_bytes(data)
    if not stored:
        raise InvalidModel("the TFLite file holds no subgraph. Export the model again")
    try:
        graphs = [
            _read_subgraph(subgraph, root.Subgraphs(n), buffers)
            for n, subgraph in enumerate(stored)
        ]
    except (struct.error, IndexError, TypeError, ValueError) as error:
        raise InvalidModel(f"the TFLite file is damaged: {error}. Export the model again") from None
    for graph, stored_graph in zip(graphs, stored, strict=True):
        for operator, stored_operator in zip(graph.operators, stored_graph.operators, strict=True):
            # An operator that calls the main subgraph, or one that does not exist, gets no
            # subgraphs here. Lowering then refuses it.
            if all(0 < number < len(graphs) for number in stored_operator.subgraphs):
                operator.subgraphs = tuple(graphs[number] for number in stored_operator.subgraphs)
    return graphs[0]


def _read_subgraph(stored: tflite_model.TfliteGraph, table: Any, buffers: list[bytes]) -> Graph:
    """Build one subgraph from its parsed form `stored` and its FlatBuffer `table`."""
    # The file gives the index -1 for an omitted optional input.
    by_number = {-1: ABSENT}

    def tensors(numbers: tuple[int, ...], *, optional: bool = False) -> list[Tensor]:
        for number in numbers:
            if not (0 <= number < len(stored.tensors) or (optional and number == -1)):
                raise InvalidModel(
                    "the TFLite file names a tensor that is not in it. Export the model again"
                )
            if number not in by_number:
                by_number[number] = _read_tensor(number, stored.tensors[number], buffers)
        return [by_number[number] for number in numbers]

    graph = Graph(tensors(stored.inputs))
    for operator_index, stored_operator in enumerate(stored.operators):
        inputs = tensors(stored_operator.inputs, optional=True)
        outputs = tensors(stored_operator.outputs)
        # A layer whose bias is omitted simply has one input fewer in the graph.
        if stored_operator.name in WEIGHTED and inputs[WEIGHTED[stored_operator.name].bias :] == [
            ABSENT
        ]:
            inputs.pop()
        for position, x in enumerate(outputs):
            x.source = TensorSource(operator_index, position, stored_operator.name)
        options = _read_options(stored_operator, table.Operators(operator_index))
        origin = Origin(
            operator_index, stored_operator.name, result=outputs[0].name if outputs else ""
        )
        graph.append(Operator(stored_operator.name, inputs, outputs, options, origin))
    graph.outputs = tensors(stored.outputs)
    return graph


def _read_tensor(number: int, stored: tflite_model.TfliteTensor, buffers: list[bytes]) -> Tensor:
    """Build tensor `number` of a subgraph, with its quantisation and any constant contents."""
    if stored.sparse:
        raise UnsupportedModel(
            f"tensor {stored.name!a} must not be stored sparse. Convert the model without sparsity"
        )
    x = Tensor(stored.shape, name=stored.name, variable=stored.variable, number=number)
    if stored.type not in _NUMERIC:
        x.dtype = np.dtype(object)
        x.opaque = stored.type
    else:
        x.dtype = np.dtype(stored.type.lower())
        if raw := buffers[stored.buffer]:
            values = np.frombuffer(raw, x.dtype.newbyteorder("<")).astype(x.dtype)
            x.data = values.reshape(x.shape)
    if (quantization := stored.quantization).scales:
        zeros = np.array(quantization.zero_points or [0] * len(quantization.scales), np.int64)
        x.affine = Affine(np.array(quantization.scales, np.float32), zeros, quantization.dimension)
    return x


def _read_options(operator: tflite_model.TfliteOperator, table: Any) -> dict[str, Any]:
    """Return the options of an operator, read through the schema's generated accessors.

    The keys are in snake case: ``StrideH()`` becomes ``stride_h``.
    """
    from ai_edge_litert import schema_py_generated as schema

    if operator.name == DETECTION:
        return _read_custom_options(table)
    union = table.BuiltinOptions()
    kind = getattr(schema, next(iter(operator.options), ""), None)
    if union is None or kind is None:
        return {}
    options = kind()
    fields = {}
    options.Init(union.Bytes, union.Pos)
    for name, accessor in vars(kind).items():
        is_getter = callable(accessor) and accessor.__code__.co_argcount == 1
        if not is_getter or name.endswith(("Length", "IsNone")):
            continue
        value = accessor(options)
        if name.endswith("AsNumpy"):  # such an accessor returns 0 if the vector is absent
            value = value.tolist() if isinstance(value, np.ndarray) else None
        elif isinstance(value, bytes):
            value = value.decode(errors="replace")
        fields[re.sub(r"(?<=.)(?=[A-Z])", "_", name.removesuffix("AsNumpy")).lower()] = value
    return fields


def _read_custom_options(table: Any) -> dict[str, Any]:
    """Return the numeric and boolean options in the FlexBuffer map of a custom operator.

    The result is empty if the buffer is not a valid map.
    """
    from flatbuffers import flexbuffers  # type: ignore[import-untyped]

    with suppress(Exception):  # the FlexBuffers reader raises arbitrary errors on bad data
        entries = flexbuffers.GetRoot(bytes(table.CustomOptionsAsNumpy())).AsMap
        pairs = (
            (key.AsKey, value) for key, value in zip(entries.Keys, entries.Values, strict=True)
        )
        return {key: value.Value for key, value in pairs if value.IsNumeric or value.IsBool}
    return {}
