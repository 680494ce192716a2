"""Appends tensors and operators to a subgraph of an unpacked TFLite file."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.models.tflite.editing import add_buffer

_MAX_DEPRECATED_CODE = 127


@dataclass(frozen=True)
class Appender:
    """Extends the subgraph `graph` of the file `tree`. Each method returns a tensor's index."""

    tree: Any
    graph: Any

    def add_tensor(self, shape: Sequence[int], dtype: str = "float32", name: str = "") -> int:
        """Add a tensor without data."""
        from ai_edge_litert import schema_py_generated as schema

        tensor = schema.TensorT()
        tensor.shape = list(shape)
        tensor.type = getattr(schema.TensorType, dtype.upper())
        tensor.name = name.encode()
        self.graph.tensors.append(tensor)
        return len(self.graph.tensors) - 1

    def add_constant(self, values: object, dtype: str = "float32", name: str = "") -> int:
        """Add a tensor that holds `values`."""
        array = np.array(values, dtype)
        number = self.add_tensor(array.shape, dtype, name)
        self.graph.tensors[number].buffer = add_buffer(self.tree, array.tobytes())
        return number

    def add_operator(
        self, name: str, *inputs: int, result: int, table: str = "", **options: object
    ) -> int:
        """Add an operator that writes `result`, with `options` of the schema's `table`."""
        from ai_edge_litert import schema_py_generated as schema

        code = schema.OperatorCodeT()
        code.builtinCode = getattr(schema.BuiltinOperator, name)
        code.deprecatedBuiltinCode = min(code.builtinCode, _MAX_DEPRECATED_CODE)
        operator = schema.OperatorT()
        operator.opcodeIndex = len(self.tree.operatorCodes)
        operator.inputs = inputs
        operator.outputs = [result]
        if table:
            operator.builtinOptionsType = getattr(schema.BuiltinOptions, table)
            operator.builtinOptions = getattr(schema, f"{table}T")()
            vars(operator.builtinOptions).update(options)
        self.tree.operatorCodes.append(code)
        self.graph.operators.append(operator)
        return result
