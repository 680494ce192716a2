"""Reads the first graph of a TFLite file that the service has checked."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from ai_edge_litert import schema_py_generated as schema
from numpy.typing import NDArray

Array = NDArray[Any]
_OPERATORS = {code: name for name, code in vars(schema.BuiltinOperator).items() if name.isupper()}
_TYPES = {code: name.lower() for name, code in vars(schema.TensorType).items() if name.isupper()}
_PLAIN = ("int8", "int32", "int64")  # the types of constants whose values are read


class EngineRefusal(Exception):
    """The FPGA engine cannot compute an operator; the message says why."""


@dataclass(frozen=True, eq=False)
class FileTensor:
    """A tensor; `data` is set for an integer constant. `scales` are float32 values as float64."""

    shape: tuple[int, ...]
    dtype: str
    scales: Array
    zero_points: Array
    data: Array | None

    @property
    def scale(self) -> float:
        """The scale of an int8 activation."""
        if self.dtype != "int8" or len(self.scales) != 1 or not 0 < self.scales[0] < np.inf:
            raise EngineRefusal("its tensors must be int8, with one positive scale each")
        return float(self.scales[0])

    @property
    def zero(self) -> int:
        """The quantisation zero point of this activation tensor; 0 if it has none."""
        return int(self.zero_points[0]) if len(self.zero_points) else 0

    @property
    def constant_values(self) -> Array:
        """The values of this constant tensor as int64. EngineRefusal is raised for any other."""
        if self.data is None:
            raise EngineRefusal("its weights and settings must be integer constants")
        return self.data.astype(np.int64)


@dataclass(frozen=True)
class FileOperator:
    """A TFLite operator as the FPGA compiler reads it; an omitted optional input is None."""

    index: int
    name: str
    inputs: tuple[FileTensor | None, ...]
    output: FileTensor
    options: Any

    def input(self, number: int = 0) -> FileTensor:
        """Return the operator's input tensor `number`; raise EngineRefusal if it is missing."""
        tensor = self.inputs[number] if number < len(self.inputs) else None
        if tensor is None:
            raise EngineRefusal(f"the operator's input {number} is missing")
        return tensor


@dataclass(frozen=True)
class FileGraph:
    """A TFLite graph: its input and output tensors, and its operators in execution order."""

    inputs: tuple[FileTensor, ...]
    outputs: tuple[FileTensor, ...]
    operators: tuple[FileOperator, ...]


def read(data: bytes) -> FileGraph:
    """Parse the first subgraph of a TFLite file for the FPGA compiler."""
    model = schema.ModelT.InitFromPackedBuf(data, 0)
    graph = model.subgraphs[0]
    tensors = [_parse_tensor(tensor, model.buffers[tensor.buffer].data) for tensor in graph.tensors]
    names = [
        # The schema has an old and a new field for the code, and the larger one is valid.
        _OPERATORS[max(code.builtinCode, code.deprecatedBuiltinCode)]
        for code in model.operatorCodes or ()
    ]
    operators = (
        FileOperator(
            index,
            names[operator.opcodeIndex],
            tuple(tensors[number] if number >= 0 else None for number in operator.inputs),
            tensors[operator.outputs[0]],
            operator.builtinOptions,
        )
        for index, operator in enumerate(graph.operators or ())
    )
    inputs, outputs = (tuple(tensors[n] for n in side) for side in (graph.inputs, graph.outputs))
    return FileGraph(inputs, outputs, tuple(operators))


def _parse_tensor(tensor: Any, content: Any) -> FileTensor:
    """Convert a tensor of the schema; `content` is the data of its buffer, if it has any."""
    shape = () if tensor.shape is None else tuple(map(int, tensor.shape))
    dtype = _TYPES[tensor.type]
    data = None
    if content is not None and len(content) and dtype in _PLAIN and tensor.sparsity is None:
        data = np.frombuffer(bytes(content), dtype).reshape(shape)
    scales, zeros = (getattr(tensor.quantization, name, None) for name in ("scale", "zeroPoint"))
    scales, zeros = (() if numbers is None else numbers for numbers in (scales, zeros))
    return FileTensor(shape, dtype, np.array(scales, np.float64), np.array(zeros, np.int64), data)
