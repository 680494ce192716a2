"""Summarises TFLite models."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.models.memory_estimate import TensorUse, estimated_flash, estimated_ram, fused_ram
from tinymlaas.models.needed_weights import OperatorTensors, needed_weight_bytes
from tinymlaas.models.summary_fields import dominant_dtype, locate_operators, module_dtype
from tinymlaas.models.tflite.complex_tensors import COMPLEX, check_complex_tensors
from tinymlaas.models.tflite.macs import count_macs
from tinymlaas.models.tflite.model import (
    TfliteGraph,
    TfliteOperator,
    TfliteTensor,
    constant_bytes,
    read_tflite,
)

# For the kinds of operator that the RAM estimate tells apart, see `memory_estimate.TensorUse`.
_RESHAPING_OPERATORS = ("RESHAPE", "SQUEEZE", "EXPAND_DIMS")
_HANDLE = "RESOURCE"  # the name of a variable, without data
_ELEMENTWISE = ("RELU", "RELU6", "LEAKY_RELU", "LOGISTIC", "TANH", "HARD_SWISH", "GELU", "ELU")
_MOVING_OPERATORS = (
    *_RESHAPING_OPERATORS,
    "MAX_POOL_2D",
    "TRANSPOSE",
    "PAD",
    "SLICE",
    "STRIDED_SLICE",
    "GATHER",
)
_BINARY_OPERATORS = ("ADD", "SUB", "MUL", "DIV", "MAXIMUM", "MINIMUM", "SQUARED_DIFFERENCE")


def summarise_tflite(model: bytes, digest: str) -> ModelSummary:
    """Summarise a checked, static TFLite model.

    Operators and MACs are those of the first subgraph, constants those of all. A buffer that
    several tensors share counts once.

    Raises:
        UnsupportedModel: a tensor has an element type that modules cannot compute.
    """
    parsed = read_tflite(model)
    graph = parsed.graphs[0]
    check_complex_tensors(graph)
    dtypes = {
        index: _tensor_dtype(tensor)
        for index, tensor in enumerate(graph.tensors)
        if tensor.type != _HANDLE
    }
    activations = [
        index
        for index, tensor in enumerate(graph.tensors)
        if tensor.data_bytes is None and tensor.type != _HANDLE
    ]
    # The number of activation elements of each type, from which the model's own type is chosen.
    elements: Counter[DType] = Counter()
    for index in activations:
        elements[dtypes[index]] += graph.tensors[index].size
    constants = {
        tensor.buffer: tensor
        for subgraph in parsed.graphs
        for tensor in subgraph.tensors
        if tensor.data_bytes is not None
    }
    weight_bytes = sum(tensor.data_bytes or 0 for tensor in constants.values())
    ram, fused = _ram(graph, activations)
    return ModelSummary(
        digest=digest,
        format=ModelFormat.TFLITE,
        opset=None,
        inputs=tuple(tensor_spec(graph.tensors[index]) for index in graph.inputs),
        outputs=tuple(tensor_spec(graph.tensors[index]) for index in graph.outputs),
        operators=locate_operators(
            (operator.name, _operator_dtype(operator, graph, dtypes))
            for operator in graph.operators
        ),
        dtype=_find_inner_integer_type(parsed.graphs) or dominant_dtype(elements),
        macs=sum(count_macs(operator, graph) for operator in graph.operators),
        weight_bytes=weight_bytes,
        multiplied_bytes=_needed_weight_bytes(graph, constant_bytes(model)),
        parameters=sum(tensor.size for tensor in constants.values()),
        estimated_flash_bytes=estimated_flash(weight_bytes, len(graph.operators)),
        estimated_ram_bytes=ram,
        estimated_fused_ram_bytes=fused,
    )


def _find_inner_integer_type(graphs: Sequence[TfliteGraph]) -> DType | None:
    """Return the type of the quantised activations, if only loops and branches have any."""
    for number, graph in enumerate(graphs):
        results = (graph.tensors[index] for op in graph.operators for index in op.outputs)
        for x in results:
            if x.type in ("INT8", "INT16") and x.quantization.scales:
                return DType[x.type] if number else None
    return None


def _needed_weight_bytes(graph: TfliteGraph, buffers: Sequence[bytes]) -> int:
    """Return the bytes of the distinct weights that convolutions and matrix products need."""

    def names(indices: Iterable[int]) -> tuple[str, ...]:
        return tuple(map(str, indices))

    return needed_weight_bytes(
        [
            OperatorTensors(operator.name, names(operator.inputs), names(operator.outputs))
            for operator in graph.operators
        ],
        names(graph.inputs),
        names(graph.outputs),
        {
            str(index): buffers[tensor.buffer]
            for index, tensor in enumerate(graph.tensors)
            if tensor.data_bytes is not None and not tensor.sparse
        },
    )


def _tensor_dtype(tensor: TfliteTensor) -> DType:
    if tensor.type == COMPLEX:  # computed as pairs of floats
        return DType.FLOAT32
    return module_dtype(f"tensor {tensor.name!r}", tensor.type.lower())


def tensor_spec(tensor: TfliteTensor) -> TensorSpec:
    """Return the name, shape, type and scale of a tensor."""
    parameters = tensor.quantization
    quantization = None
    if len(parameters.scales) == 1:
        zero_point = parameters.zero_points[0] if parameters.zero_points else 0
        quantization = Quantization(scale=parameters.scales[0], zero_point=zero_point)
    return TensorSpec(
        name=tensor.name, shape=tensor.shape, dtype=_tensor_dtype(tensor), quantization=quantization
    )


def _operator_dtype(
    operator: TfliteOperator, graph: TfliteGraph, dtypes: dict[int, DType]
) -> DType:
    """Return the type of the first computed input, or else of any of the operator's tensors."""
    for index in operator.inputs:
        if index in dtypes and graph.tensors[index].data_bytes is None:
            return dtypes[index]
    boundary = [index for index in (*operator.outputs, *operator.inputs) if index in dtypes]
    return dtypes[boundary[0]] if boundary else DType.FLOAT32


def _ram(graph: TfliteGraph, activations: list[int]) -> tuple[int, int]:
    """Return the estimated RAM in bytes, without and with all element-wise operators fused."""
    steps = [
        TensorUse(
            reads=tuple(str(index) for index in operator.inputs),
            writes=tuple(str(index) for index in operator.outputs),
            renames=operator.name in _RESHAPING_OPERATORS,
            elementwise=operator.name in _ELEMENTWISE,
            joins=operator.name in _BINARY_OPERATORS,
        )
        for operator in graph.operators
    ]
    nbytes = {str(index): graph.tensors[index].nbytes or 0 for index in activations}
    inputs = [str(index) for index in graph.inputs]
    outputs = [str(index) for index in graph.outputs]
    fused = _adjust_for_float_storage(graph, steps, nbytes)
    return estimated_ram(steps, inputs, outputs, nbytes), fused_ram(
        fused[0], inputs, outputs, fused[1]
    )


def _adjust_for_float_storage(
    graph: TfliteGraph, steps: list[TensorUse], nbytes: dict[str, int]
) -> tuple[list[TensorUse], dict[str, int]]:
    """Adjust the RAM estimate's inputs for quantised activations that are stored as float32.

    Inputs are converted first, one by one. Outputs, and values that are only moved or compared,
    stay quantised.
    """
    moved = {
        str(index)
        for operator in graph.operators
        if operator.name in _MOVING_OPERATORS
        for index in operator.inputs
    }
    quantised_names = {*map(str, graph.outputs), *moved}
    float_sizes = {
        name: graph.tensors[int(name)].size * DType.FLOAT32.itemsize
        for name in nbytes
        if graph.tensors[int(name)].quantization.scales and name not in quantised_names
    }
    copies = {name: f"{name} converted" for name in map(str, graph.inputs) if name in float_sizes}
    sizes = nbytes | {copies.get(name, name): size for name, size in float_sizes.items()}
    converting = [TensorUse((name,), (copy,)) for name, copy in copies.items()]
    rewired_steps = [
        replace(step, reads=tuple(copies.get(name, name) for name in step.reads)) for step in steps
    ]
    return converting + rewired_steps, sizes
