"""Turns a TFLite file, as `models` reads it, into a `Model` with constants and options."""

from __future__ import annotations

import re
import struct
from contextlib import suppress
from typing import Any

import numpy as np

from tinymlaas.compiler.graph import Affine, Graph, Model, Operator, Source, Tensor
from tinymlaas.compiler.operator_options import Options
from tinymlaas.contract.errors import InvalidModel
from tinymlaas.contract.tensors import DType
from tinymlaas.models.tflite import model as tflite_model
from tinymlaas.models.tflite.detections import DETECTION


def read_model(data: bytes) -> Model:
    """Return the model in `data`.

    Raises:
        InvalidModel: `data` is no TFLite file, or its tables contradict one another.
    """
    import tflite

    found = tflite_model.read_tflite(data).graphs
    root, buffers = tflite.Model.GetRootAs(data), tflite_model.constant_bytes(data)
    if not found:
        raise InvalidModel("the TFLite file holds no subgraph")
    try:
        return Model(tuple(_graph(g, root.Subgraphs(n), buffers) for n, g in enumerate(found)))
    except (struct.error, IndexError, TypeError, ValueError) as error:
        raise InvalidModel(f"the TFLite file is damaged: {error}") from None


def _graph(graph: tflite_model.TfliteGraph, table: Any, buffers: list[bytes]) -> Graph:
    tensors = {n: _tensor(each, buffers[each.buffer]) for n, each in enumerate(graph.tensors)}
    operators = tuple(
        Operator(n, each.name, each.inputs, each.outputs, _options(each, table.Operators(n)))
        for n, each in enumerate(graph.operators)
    )
    sources = {
        number: Source(operator.index, position, operator.name)
        for operator in operators
        for position, number in enumerate(operator.outputs)
    }
    named = {n for each in operators for n in (*each.inputs, *each.outputs) if n != -1}
    if not tensors.keys() >= {*named, *graph.inputs, *graph.outputs}:
        raise InvalidModel("the TFLite file names a tensor that is not in it")
    return Graph(tensors, operators, graph.inputs, graph.outputs, sources)


def _tensor(t: tflite_model.TfliteTensor, raw: bytes) -> Tensor:
    dtype, steps, affine, data = DType.__members__.get(t.type), t.quantization, None, None
    if raw and dtype and not t.sparse:
        stored = np.dtype(dtype.value).newbyteorder("<")
        data = np.frombuffer(raw, stored).astype(dtype.value).reshape(t.shape)
    if steps.scales:
        zeros = np.array(steps.zero_points or [0] * len(steps.scales), np.int64)
        affine = Affine(np.array(steps.scales, np.float32), zeros, steps.dimension)
    return Tensor(t.name, t.shape, t.type, dtype, affine, data, t.variable, t.sparse)


def _options(operator: tflite_model.TfliteOperator, table: Any) -> Options | None:
    """Return what the schema's accessors read: ``StrideH()`` as ``stride_h``."""
    import tflite

    if operator.name == DETECTION:
        return _custom_options(table)
    union, kind = table.BuiltinOptions(), getattr(tflite, next(iter(operator.options), ""), None)
    if union is None or kind is None:
        return None
    options, fields = kind(), {}
    options.Init(union.Bytes, union.Pos)
    for name, accessor in vars(kind).items():
        if callable(accessor) and accessor.__code__.co_argcount == 1:
            value = accessor(options)
            value = value.decode(errors="replace") if isinstance(value, bytes) else value
            fields[re.sub(r"(?<=.)(?=[A-Z])", "_", name).lower()] = value
    return Options(**fields)


def _custom_options(table: Any) -> Options | None:
    """Return the entries of a custom operator's FlexBuffer; None if it is no map."""
    from flatbuffers import flexbuffers  # type: ignore[import-untyped]

    with suppress(Exception):  # its reader raises whatever Python does
        entries = flexbuffers.GetRoot(bytes(table.CustomOptionsAsNumpy())).AsMap
        pairs = (
            (key.AsKey, value) for key, value in zip(entries.Keys, entries.Values, strict=True)
        )
        return Options(**{key: v.Value for key, v in pairs if v.IsNumeric or v.IsBool})
    return None
