"""Adds tensors and operators to a subgraph of an unpacked TFLite file."""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.models.tflite.editing import add_buffer
from tinymlaas.models.tflite.schema import LAST_INT8_CODE


@dataclass(frozen=True)
class Appender:
    """Extends the subgraph `graph` of the file `tree`. Each ``add_`` returns a tensor's index.

    New operators go in front of the subgraph's operator `before`, or else to its end.
    With a `prefix`, a new tensor that is given no name is called by that and its index.
    """

    tree: Any
    graph: Any
    before: Any = None
    prefix: str = ""

    def add_tensor(self, shape: Sequence[int], dtype: str = "float32", name: str = "") -> int:
        """Add a tensor without data."""
        from ai_edge_litert import schema_py_generated as schema

        tensor = schema.TensorT()
        tensor.name = b""
        number = self._append_tensor(tensor, name)
        self.declare(number, shape, dtype)
        return number

    def add_like(self, number: int, shape: Sequence[int] | None = None, name: str = "") -> int:
        """Add a tensor without data that has the type and scales of tensor `number`.

        It also has its shape, unless `shape` gives a static one.
        """
        tensor = copy(self.graph.tensors[number])
        tensor.buffer = 0  # by TFLite's convention, buffer 0 is empty
        tensor.isVariable = False
        if shape is not None:
            tensor.shape = list(map(int, shape))
            tensor.shapeSignature = None
        return self._append_tensor(tensor, name)

    def add_constant(self, values: object, dtype: str = "float32", name: str = "") -> int:
        """Add a tensor that holds `values`."""
        array = np.array(values, dtype)
        number = self.add_tensor(array.shape, dtype, name)
        self.graph.tensors[number].buffer = add_buffer(self.tree, array.tobytes())
        return number

    def declare(self, number: int, shape: Sequence[int], dtype: str) -> None:
        """Give tensor `number` this static shape and type."""
        from ai_edge_litert import schema_py_generated as schema

        tensor = self.graph.tensors[number]
        tensor.shape = list(shape)
        tensor.type = getattr(schema.TensorType, dtype.upper())
        tensor.shapeSignature = None
        tensor.variantTensors = None

    def add_operator(
        self, name: str, *inputs: int, result: int, table: str = "", **options: object
    ) -> int:
        """Add an operator that writes `result`, with `options` of the schema's `table`."""
        self.insert(self.make_operator(name, *inputs, result=result, table=table, **options))
        return result

    def insert(self, operator: Any) -> None:
        """Put a finished operator where new ones go."""
        operators = self.graph.operators = self.graph.operators or []
        index = len(operators) if self.before is None else operators.index(self.before)
        operators.insert(index, operator)

    def make_operator(
        self, name: str, *inputs: int, result: int, table: str = "", **options: object
    ) -> Any:
        """Return the operator that `add_operator` would add, without giving it a place."""
        from ai_edge_litert import schema_py_generated as schema

        code = schema.OperatorCodeT()
        code.builtinCode = getattr(schema.BuiltinOperator, name)
        code.deprecatedBuiltinCode = min(code.builtinCode, LAST_INT8_CODE)
        operator = schema.OperatorT()
        operator.opcodeIndex = len(self.tree.operatorCodes)
        operator.inputs = list(inputs)
        operator.outputs = [result]
        if table:
            operator.builtinOptionsType = getattr(schema.BuiltinOptions, table)
            operator.builtinOptions = getattr(schema, f"{table}T")()
            vars(operator.builtinOptions).update(options)
        self.tree.operatorCodes.append(code)
        return operator

    def _append_tensor(self, tensor: Any, name: str) -> int:
        number = len(self.graph.tensors)
        if name or self.prefix:
            tensor.name = (name or f"{self.prefix} {number}").encode()
        self.graph.tensors.append(tensor)
        return number
