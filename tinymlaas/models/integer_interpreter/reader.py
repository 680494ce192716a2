"""Reads a static TFLite file into tensors and nodes, with the schema that LiteRT ships."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array

Kernel = Callable[..., Any]
"""Computes an operator's output, or a list of outputs, from its inputs (None if omitted)."""

INT8 = ("int8",)
INT16 = ("int16",)
QUANTISED_TYPES = (*INT8, *INT16)
# The element types whose constant contents are read.
_STORED_TYPES = (*QUANTISED_TYPES, "uint8", "int32", "int64", "bool", "float32")


class NotImplementedForm(Exception):
    """An operator has unsupported types or options. The message follows the operator's name."""


@dataclass(frozen=True)
class DeclaredTensor:
    """A tensor's declaration, with its `data` if it is a dense constant."""

    index: int
    shape: tuple[int, ...]
    type: str
    scales: Array
    zero_point: int
    data: Array | None
    variable: bool

    @property
    def scale(self) -> float:
        """The tensor's one scale, which only for a constant may be 0; or `NotImplementedForm`."""
        valid = self.scales > 0 if self.data is None else self.scales >= 0
        require(valid.size == 1 and valid[0], "without one positive scale")
        return float(self.scales[0])

    @property
    def limits(self) -> tuple[int, int]:
        """The least and the greatest value of an integer type."""
        info = np.iinfo(self.type)
        return int(info.min), int(info.max)

    @property
    def constant(self) -> Array:
        """The tensor's constant values. Raises `NotImplementedForm` if it has none."""
        if self.data is None:
            raise NotImplementedForm("with a computed tensor in place of a constant")
        return self.data

    def subtract_zero_point(self, values: Array) -> Array:
        """Return the quantised `values` minus this tensor's zero point, as int64."""
        return np.asarray(np.subtract(values, self.zero_point, dtype=np.int64))


@dataclass(frozen=True)
class DeclaredOperator:
    """An operator with its tensors. `inputs` has None for those that are omitted."""

    name: str
    options: Any
    inputs: tuple[DeclaredTensor | None, ...]
    outputs: tuple[DeclaredTensor, ...]

    @property
    def output(self) -> DeclaredTensor:
        """The first output."""
        return self.outputs[0]

    def input(self, number: int) -> DeclaredTensor:
        """Return the input at index `number`. Raises `NotImplementedForm` if it is omitted."""
        if (tensor := self.optional_input(number)) is None:
            raise NotImplementedForm(f"without input {number}")
        return tensor

    def optional_input(self, number: int) -> DeclaredTensor | None:
        """Return an input, or None if it is omitted."""
        return self.inputs[number] if number < len(self.inputs) else None

    def option(self, name: str, default: int = 0) -> Any:
        """Return the operator's TFLite option `name`, such as ``strideW``, or else `default`."""
        return getattr(self.options, name, default)

    def require_types(self, types: tuple[str, ...], *inputs: int) -> None:
        """Raise `NotImplementedForm` unless the output and some inputs share one of `types`.

        `inputs` are their indices. An int16 tensor must also have the zero point 0.
        """
        for tensor in (*map(self.input, inputs), self.output):
            require(tensor.type in types and tensor.type == self.output.type, f"in {tensor.type}")
            require(tensor.type != "int16" or not tensor.zero_point, "with a zero point in int16")


@dataclass(frozen=True)
class Subgraph:
    """The model itself, or a part of it that an operator calls."""

    tensors: tuple[DeclaredTensor, ...]
    nodes: tuple[DeclaredOperator, ...]
    inputs: tuple[int, ...]
    outputs: tuple[int, ...]


def require(condition: object, otherwise: str) -> None:
    """Raise `NotImplementedForm` with the text `otherwise` unless `condition` holds."""
    if not condition:
        raise NotImplementedForm(otherwise)


def read_subgraphs(data: bytes) -> list[Subgraph]:
    """Return the subgraphs of an inspected file; the first is the model."""
    from ai_edge_litert import schema_py_generated as schema

    model = schema.ModelT.InitFromObj(schema.Model.GetRootAs(data))
    operators = _names_by_code(schema.BuiltinOperator)
    types = _names_by_code(schema.TensorType)
    # Older files have an operator's code only in the deprecated field, and 0 in the other.
    codes = (
        max(opcode.builtinCode, opcode.deprecatedBuiltinCode)
        for opcode in model.operatorCodes or ()
    )
    names = [operators.get(code, f"operator {code}") for code in codes]
    subgraphs = []
    for graph in model.subgraphs:
        tensors = tuple(
            _read_tensor(
                index, tensor, types[tensor.type].lower(), model.buffers[tensor.buffer].data
            )
            for index, tensor in enumerate(graph.tensors or ())
        )
        nodes = tuple(
            DeclaredOperator(
                names[operator.opcodeIndex],
                operator.builtinOptions,
                tuple(tensors[n] if n >= 0 else None for n in _to_integers(operator.inputs)),
                tuple(tensors[n] for n in _to_integers(operator.outputs)),
            )
            for operator in graph.operators or ()
        )
        subgraphs.append(
            Subgraph(tensors, nodes, _to_integers(graph.inputs), _to_integers(graph.outputs))
        )
    return subgraphs


def _read_tensor(index: int, table: Any, type_name: str, buffer: Any) -> DeclaredTensor:
    """Convert the schema's `table` for a tensor. `buffer` has its bytes if it is a constant."""
    shape = _to_integers(table.shape)
    data = None
    if type_name in _STORED_TYPES and table.sparsity is None:
        if buffer is not None and len(buffer):
            data = np.frombuffer(bytes(buffer), type_name).reshape(shape)
        elif 0 in shape:
            data = np.zeros(shape, type_name)
    scales = getattr(table.quantization, "scale", None)
    zero_points = _to_integers(getattr(table.quantization, "zeroPoint", None))
    return DeclaredTensor(
        index,
        shape,
        type_name,
        scales=np.array(() if scales is None else scales, np.float32),
        zero_point=zero_points[0] if zero_points else 0,
        data=data,
        variable=bool(table.isVariable),
    )


def _names_by_code(enumeration: type) -> dict[int, str]:
    return {code: name for name, code in vars(enumeration).items() if name.isupper()}


def _to_integers(vector: Any) -> tuple[int, ...]:
    return () if vector is None else tuple(map(int, vector))
