"""The one writer of TFLite files in tests and benchmarks. It uses only LiteRT's schema classes.

It checks no shape or type, so that a test can write a wrong file too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import flatbuffers
import numpy as np
from ai_edge_litert import schema_py_generated as schema

_SCHEMA_VERSION = 3
_MAX_DEPRECATED_CODE = 127
_CONVERTER_ALIGNMENT_BYTES = 16


class TfliteBuilder:
    """Collects the tables of a file, which a test may edit before it asks for the bytes.

    `tensors` and `operators` are those of the current subgraph. Constants are aligned to 4 bytes,
    or with `aligned` to 16, as in the files of TensorFlow's converter.
    """

    def __init__(self, *, aligned: bool = False) -> None:
        self.tensors: list[Any] = []
        self.operators: list[Any] = []
        self.buffers: list[Any] = [schema.BufferT()]
        self.codes: list[int] = []
        self._former_subgraphs: list[Any] = []
        self._buffer_class = _AlignedBuffer if aligned else schema.BufferT

    def tensor(
        self,
        name: str,
        shape: Sequence[int],
        type: int = schema.TensorType.FLOAT32,
        data: Any = None,
        signature: Sequence[int] | None = None,
        quantization: Any = None,
        *,
        variable: bool = False,
    ) -> int:
        """Add a tensor, which `data` makes a constant; return its number."""
        tensor = make_table(
            "Tensor",
            name=name,
            shape=list(shape),
            type=type,
            shapeSignature=signature,
            quantization=quantization,
            isVariable=variable,
        )
        if data is not None:
            buffer = self._buffer_class()
            buffer.data = np.frombuffer(np.ascontiguousarray(data).tobytes(), np.uint8)
            tensor.buffer = len(self.buffers)
            self.buffers.append(buffer)
        self.tensors.append(tensor)
        return len(self.tensors) - 1

    def operator(
        self,
        name: str,
        inputs: Sequence[int],
        outputs: Sequence[int],
        options: Any = None,
        **fields: Any,
    ) -> None:
        """Add an operator. `options` is a table, or the name of a table that gets the `fields`."""
        code = getattr(schema.BuiltinOperator, name)
        if code not in self.codes:
            self.codes.append(code)
        operator = make_table(
            "Operator",
            opcodeIndex=self.codes.index(code),
            inputs=list(inputs),
            outputs=list(outputs),
        )
        if options:
            table = make_table(options, **fields) if isinstance(options, str) else options
            kind = type(table).__name__.removesuffix("T")
            operator.builtinOptions = table
            operator.builtinOptionsType = getattr(schema.BuiltinOptions, kind)
        self.operators.append(operator)

    def end_subgraph(self, inputs: Sequence[int], outputs: Sequence[int]) -> None:
        """End the current subgraph, and begin another."""
        self._former_subgraphs.append(self._make_subgraph(inputs, outputs))
        self.tensors = []
        self.operators = []

    def tree(self, inputs: Sequence[int], outputs: Sequence[int]) -> Any:
        """Return the model's table. The current subgraph is its last one."""
        codes = [
            make_table(
                "OperatorCode",
                builtinCode=code,
                deprecatedBuiltinCode=min(code, _MAX_DEPRECATED_CODE),
            )
            for code in self.codes
        ]
        return make_table(
            "Model",
            version=_SCHEMA_VERSION,
            subgraphs=[*self._former_subgraphs, self._make_subgraph(inputs, outputs)],
            buffers=self.buffers,
            operatorCodes=codes,
        )

    def bytes(self, inputs: Sequence[int], outputs: Sequence[int]) -> bytes:
        """Return the file of `tree`."""
        return pack(self.tree(inputs, outputs))

    def _make_subgraph(self, inputs: Sequence[int], outputs: Sequence[int]) -> Any:
        return make_table(
            "SubGraph",
            tensors=self.tensors,
            operators=self.operators,
            inputs=list(inputs),
            outputs=list(outputs),
        )


def make_table(kind: str, /, **fields: Any) -> Any:
    """Return a table of the schema, such as ``Conv2DOptions``. Other fields keep their defaults."""
    table = getattr(schema, f"{kind}T")()
    for name, value in fields.items():
        if not hasattr(table, name):
            raise AttributeError(f"{kind} has no {name}")
        setattr(table, name, value)
    return table


def make_quantisation(scale: Any, zero: Any = 0, axis: int = 0) -> Any:
    """Return the table for one scale, or for a scale of each channel along `axis`."""
    scales = np.ravel(scale).astype(np.float32)
    zeros = np.full(len(scales), zero, np.int64)
    return make_table(
        "QuantizationParameters", scale=scales, zeroPoint=zeros, quantizedDimension=axis
    )


def tensor_type(dtype: str) -> int:
    """Return the schema's number for a type such as ``int8``."""
    return getattr(schema.TensorType, dtype.upper())


def pack(tree: Any) -> bytes:
    """Return the file of a model's table."""
    builder = flatbuffers.Builder(1024)
    builder.Finish(tree.Pack(builder), b"TFL3")
    return bytes(builder.Output())


class _AlignedBuffer(schema.BufferT):
    def Pack(self, builder: flatbuffers.Builder) -> int:
        if not len(self.data):  # the converter writes no empty vector
            return schema.BufferT().Pack(builder)
        builder.Prep(_CONVERTER_ALIGNMENT_BYTES, len(self.data))
        return super().Pack(builder)
