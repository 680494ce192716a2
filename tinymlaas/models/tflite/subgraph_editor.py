"""Adds tensors and operators to a subgraph of an unpacked TFLite model."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from tinymlaas.models.tflite.editing import add_buffer

Shape = tuple[int, ...]


class SubgraphEditor:
    """Adds tensors to a subgraph, and collects the operators that replace some of its own."""

    def __init__(self, tree: Any, number: int) -> None:
        """Edit the subgraph `number` of the model object `tree`."""
        from ai_edge_litert import schema_py_generated as schema

        self._schema = schema
        self._tree = tree
        self.graph = tree.subgraphs[number]
        self.replacements: dict[int, list[Any]] = {}

    def add_tensor(self, dtype: str, shape: Shape = ()) -> int:
        """Add a tensor, and return its index."""
        tensor = self._schema.TensorT()
        tensor.name = f"tensor list {len(self.graph.tensors)}".encode()
        self.graph.tensors.append(tensor)
        self.declare(len(self.graph.tensors) - 1, dtype, shape)
        return len(self.graph.tensors) - 1

    def add_constant(self, value: Any, dtype: str = "INT32") -> int:
        """Add a tensor that holds `value`, and return its index."""
        array = np.asarray(value, dtype.lower())
        index = self.add_tensor(dtype, array.shape)
        self.graph.tensors[index].buffer = add_buffer(self._tree, array.tobytes())
        return index

    def declare(self, index: int, dtype: str, shape: Shape) -> None:
        """Give the tensor at `index` this type and static shape."""
        tensor = self.graph.tensors[index]
        tensor.type = getattr(self._schema.TensorType, dtype)
        tensor.shape = list(shape)
        tensor.shapeSignature = tensor.variantTensors = None

    def make_operator(self, name: str, inputs: Sequence[int], output: int) -> Any:
        """Return an operator with default options; the caller gives it its place."""
        code = self._schema.OperatorCodeT()
        code.builtinCode = getattr(self._schema.BuiltinOperator, name)
        placeholder = self._schema.BuiltinOperator.PLACEHOLDER_FOR_GREATER_OP_CODES
        code.deprecatedBuiltinCode = min(code.builtinCode, placeholder)
        self._tree.operatorCodes.append(code)
        operator = self._schema.OperatorT()
        operator.opcodeIndex = len(self._tree.operatorCodes) - 1
        operator.inputs = list(inputs)
        operator.outputs = [output]
        if name in ("ADD", "GATHER", "CONCATENATION"):  # the default axis is 0
            table = f"{name.capitalize()}Options"
            operator.builtinOptionsType = getattr(self._schema.BuiltinOptions, table)
            operator.builtinOptions = getattr(self._schema, f"{table}T")()
        return operator

    def make_reshape(self, x: int, shape: Shape, output: int) -> Any:
        """Return a RESHAPE of the tensor `x`."""
        return self.make_operator("RESHAPE", [x, self.add_constant(shape)], output)

    def apply_replacements(self) -> None:
        """Put the `replacements` in the places of their operators."""
        operators = enumerate(self.graph.operators or ())
        self.graph.operators = [
            new for place, old in operators for new in self.replacements.get(place, [old])
        ]
        for index, tensor in enumerate(self.graph.tensors or ()):
            if tensor.type == self._schema.TensorType.VARIANT:  # nothing uses it any more
                self.declare(index, "FLOAT32", ())
