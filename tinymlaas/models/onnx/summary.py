"""Summarises ONNX models."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from math import prod
from typing import Any

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.memory_estimate import TensorUse, estimated_flash, estimated_ram, fused_ram
from tinymlaas.models.needed_weights import OperatorTensors, needed_weight_bytes
from tinymlaas.models.onnx import support_vectors
from tinymlaas.models.onnx.graph import all_value_infos, names_read_by, parse_onnx, runtime_inputs
from tinymlaas.models.onnx.macs import Shape, count_macs
from tinymlaas.models.onnx.operator_sets import default_opset
from tinymlaas.models.onnx.quantised import annotated_quantization, quantised_nodes
from tinymlaas.models.onnx.shapes import infer
from tinymlaas.models.onnx.trees import summarise_trees
from tinymlaas.models.summary_fields import dominant_dtype, locate_operators, module_dtype

# The kinds of operator that the RAM estimate tells apart; see `memory_estimate.TensorUse`.
_RESHAPING_OPERATORS = ("Reshape", "Flatten", "Squeeze", "Unsqueeze", "Identity", "Dropout")
_ELEMENTWISE = frozenset(
    (
        *("Relu", "LeakyRelu", "Clip", "Sigmoid", "Tanh", "Elu", "Selu", "Gelu", "HardSwish"),
        *("HardSigmoid", "Softplus", "Softsign", "BatchNormalization", "Exp", "Sqrt", "Neg"),
    )
)
_BINARY_OPERATORS = ("Add", "Sub", "Mul", "Div", "Max", "Min", "PRelu")
_TREE_NODE_BYTES = 2  # what a packed node takes beside its threshold or weights


@dataclass(frozen=True)
class _TensorInfo:
    """The element types, static shapes and constant sizes of an ONNX graph's tensors."""

    dtypes: dict[str, DType]
    shapes: dict[str, Shape]
    constants: dict[str, int]


def summarise_onnx(model: bytes, digest: str) -> ModelSummary:
    """Summarise a checked, static ONNX model.

    Each node is counted once, those in the bodies of If, Loop and Scan not at all. Values of
    unknown type or shape (from operators of unknown domains) are left out of the estimates.

    Raises:
        UnsupportedModel: a value is no tensor, or has an element type that modules cannot compute.
    """
    proto = infer(parse_onnx(model), forget=False)
    graph = proto.graph
    values = _collect_tensor_info(graph)
    # The number of activation elements of each type, from which the model's own type is chosen.
    elements: Counter[DType] = Counter()
    for name, dtype in values.dtypes.items():
        if name not in values.constants:
            elements[dtype] += prod(values.shapes.get(name, (0,)))
    trees, tree_parameters = summarise_trees(graph.node)
    svm_parameters = sum(map(support_vectors.count_parameters, graph.node))
    # Trees and SVMs keep their parameters in node attributes, and not in constant tensors.
    attribute_parameters = svm_parameters + tree_parameters
    weight_bytes = sum(values.constants.values()) + attribute_parameters * DType.FLOAT32.itemsize
    tree_structure_bytes = trees.nodes * _TREE_NODE_BYTES if trees else 0
    ram, fused = _ram(graph, values)
    quantised = quantised_nodes(graph, values.dtypes)
    return ModelSummary(
        digest=digest,
        format=ModelFormat.ONNX,
        opset=default_opset(proto),
        inputs=tuple(_tensor_spec(graph, value, values) for value in runtime_inputs(graph)),
        outputs=tuple(_tensor_spec(graph, value, values) for value in graph.output),
        operators=locate_operators(
            (_qualified_name(node), quantised.get(index) or _node_dtype(node, values))
            for index, node in enumerate(graph.node)
        ),
        dtype=dominant_dtype(elements),
        macs=sum(count_macs(node, values.shapes) for node in graph.node) + svm_parameters,
        weight_bytes=weight_bytes,
        multiplied_bytes=_needed_weight_bytes(graph),
        parameters=sum(prod(values.shapes[name]) for name in values.constants)
        + attribute_parameters,
        estimated_flash_bytes=estimated_flash(weight_bytes + tree_structure_bytes, len(graph.node)),
        estimated_ram_bytes=ram,
        estimated_fused_ram_bytes=fused,
        trees=trees,
    )


def _collect_tensor_info(graph: Any) -> _TensorInfo:
    values = _TensorInfo({}, {}, {})
    for value in all_value_infos(graph):
        _record_value_info(value, values)
    for tensor in [*graph.initializer, *_constant_node_tensors(graph)]:
        _record_constant(tensor.name, tensor.data_type, tuple(tensor.dims), values)
    for sparse in graph.sparse_initializer:
        _record_constant(sparse.values.name, sparse.values.data_type, tuple(sparse.dims), values)
    return values


def _record_value_info(value: Any, values: _TensorInfo) -> None:
    kind = value.type.WhichOneof("value")
    if kind not in (None, "tensor_type"):
        raise UnsupportedModel(
            f"value {value.name!r} is not a tensor but {kind.removesuffix('_type')}. "
            "Export the model with only tensors as inputs and outputs"
        )
    tensor = value.type.tensor_type
    if tensor.elem_type:
        values.dtypes[value.name] = _to_dtype(value.name, tensor.elem_type)
    dims = tensor.shape.dim
    if tensor.HasField("shape") and all(dim.HasField("dim_value") for dim in dims):
        values.shapes[value.name] = tuple(dim.dim_value for dim in dims)


def _record_constant(name: str, elem_type: int, dims: Shape, values: _TensorInfo) -> None:
    values.dtypes[name] = _to_dtype(name, elem_type)
    values.shapes[name] = dims
    values.constants[name] = prod(dims) * values.dtypes[name].itemsize


def _constant_node_tensors(graph: Any) -> list[Any]:
    """Return the tensors of Constant nodes, by the names of their outputs."""
    import onnx

    tensors = []
    for node in graph.node:
        if node.op_type != "Constant" or node.domain not in ("", "ai.onnx"):
            continue
        for attribute in node.attribute:
            if attribute.name == "value":
                tensor = onnx.TensorProto()
                tensor.CopyFrom(attribute.t)
                tensor.name = node.output[0]
                tensors.append(tensor)
    return tensors


def _to_dtype(name: str, elem_type: int) -> DType:
    import onnx

    is_known = elem_type in onnx.TensorProto.DataType.values()
    type_name = (
        onnx.TensorProto.DataType.Name(elem_type).lower() if is_known else f"type {elem_type}"
    )
    aliases = {"float": "float32", "double": "float64"}
    return module_dtype(f"tensor {name!r}", aliases.get(type_name, type_name))


def _tensor_spec(graph: Any, value: Any, values: _TensorInfo) -> TensorSpec:
    name = value.name
    if name not in values.dtypes or name not in values.shapes:
        raise UnsupportedModel(
            f"the type and shape of {name!r} cannot be inferred. Export the model with fixed shapes"
        )
    dtype = values.dtypes[name]
    quantization = annotated_quantization(graph, name) if dtype is DType.INT8 else None
    return TensorSpec(name=name, shape=values.shapes[name], dtype=dtype, quantization=quantization)


def _qualified_name(node: Any) -> str:
    return node.op_type if node.domain in ("", "ai.onnx") else f"{node.domain}.{node.op_type}"


def _node_dtype(node: Any, values: _TensorInfo) -> DType:
    """Return the type of the first input that is no constant, or of any known value."""
    activations = [name for name in node.input if name not in values.constants]
    for name in (*activations, *node.output, *node.input):
        if name in values.dtypes:
            return values.dtypes[name]
    return DType.FLOAT32


def _needed_weight_bytes(graph: Any) -> int:
    """Return the bytes of the distinct weights that convolutions and matrix products need."""
    from onnx import numpy_helper

    tensors = [*graph.initializer, *_constant_node_tensors(graph)]
    return needed_weight_bytes(
        [
            OperatorTensors(_qualified_name(node), tuple(node.input), tuple(node.output))
            for node in graph.node
        ],
        [value.name for value in runtime_inputs(graph)],
        [value.name for value in graph.output],
        {tensor.name: numpy_helper.to_array(tensor).tobytes() for tensor in tensors},
    )


def _ram(graph: Any, values: _TensorInfo) -> tuple[int, int]:
    """Return the estimated RAM in bytes, without and with all element-wise operators fused."""
    steps = [
        TensorUse(
            reads=(*node.input, *sorted(names_read_by(node))),
            writes=tuple(name for name in node.output if name),
            renames=node.op_type in _RESHAPING_OPERATORS,
            elementwise=node.op_type in _ELEMENTWISE,
            joins=node.op_type in _BINARY_OPERATORS,
        )
        for node in graph.node
    ]
    nbytes = {
        name: prod(shape) * values.dtypes[name].itemsize
        for name, shape in values.shapes.items()
        if name in values.dtypes and name not in values.constants
    }
    inputs = [value.name for value in runtime_inputs(graph)]
    outputs = [value.name for value in graph.output]
    return estimated_ram(steps, inputs, outputs, nbytes), fused_ram(steps, inputs, outputs, nbytes)
