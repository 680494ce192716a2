"""Checks an ONNX file before anything resolves, infers or runs it."""

from __future__ import annotations

from math import prod
from typing import Any

from tinymlaas.contract.errors import InvalidModel
from tinymlaas.models.library_output import first_line
from tinymlaas.models.model_limits import DEFAULT_LIMITS, ModelLimits
from tinymlaas.models.onnx.graph import iter_messages, parse_onnx
from tinymlaas.models.onnx.new_opsets import lower_opset
from tinymlaas.models.onnx.operator_sets import check_domains
from tinymlaas.models.onnx.upgrade import lower_version_numbers
from tinymlaas.models.onnx.wire import check_onnx_wire


def check_onnx(data: bytes, limits: ModelLimits = DEFAULT_LIMITS) -> None:
    """Parse and check an ONNX model.

    First the bytes are checked (`wire`), then the messages. Only then does onnx's own checker,
    which is C++, get the model. Nothing outside `data` is ever read.

    Raises:
        InvalidModel: not ONNX, damaged, too large, with external data or unknown operators.
    """
    check_onnx_wire(data, limits)
    model = parse_onnx(data)
    if not model.HasField("graph") or not (model.graph.node or model.graph.output):
        raise InvalidModel(
            "the ONNX model holds no graph (truncated, or not a model at all): copy or export the "
            "model again"
        )
    lower_opset(model)
    check_domains(model, limits)
    for message in iter_messages(model):
        match message.DESCRIPTOR.name:
            case "TensorProto":
                _check_tensor(message, limits)
            case "SparseTensorProto":
                _check_sparse_tensor(message, limits)
            case "NodeProto":
                _check_attributes(message)
            case "TensorShapeProto" if len(message.dim) > limits.rank:
                raise InvalidModel(
                    f"a tensor has {len(message.dim)} dimensions; the limit is {limits.rank}. "
                    "Export the model with fewer dimensions"
                )
    from tinymlaas.models.onnx.deprecated import replace_deprecated_nodes  # which loads NumPy
    from tinymlaas.models.onnx.fused_normalisation import replace_fused_normalisations

    lower_version_numbers(model)
    replace_deprecated_nodes(model)
    replace_fused_normalisations(model)
    for value in (*model.graph.input, *model.graph.output):
        if value.type.HasField("tensor_type") and not value.type.tensor_type.HasField("shape"):
            value.type.tensor_type.shape.SetInParent()  # inferred later, the checker needs one
    _run_onnx_checker(model)


def _check_tensor(tensor: Any, limits: ModelLimits) -> None:
    """Raise `InvalidModel` unless the tensor is within the limits, and its data fit its shape."""
    from onnx import TensorProto, numpy_helper

    tensor_label = f"tensor {tensor.name!r}"
    _check_dims(tensor_label, tensor.dims, limits)
    if tensor.data_type == TensorProto.STRING:
        if len(tensor.string_data) != prod(tensor.dims):
            raise InvalidModel(
                f"damaged ONNX model: {tensor_label} of shape {tuple(tensor.dims)} has "
                f"{len(tensor.string_data)} strings. Export the model again"
            )
        return
    try:
        numpy_helper.to_array(tensor)
    except Exception as error:  # all errors of the library come from the file
        raise InvalidModel(
            f"damaged ONNX model: {tensor_label} of shape {tuple(tensor.dims)}: "
            f"{first_line(error).rstrip('.')}. Export the model again"
        ) from error


def _check_dims(tensor_label: str, dims: Any, limits: ModelLimits) -> None:
    if len(dims) > limits.rank:
        raise InvalidModel(
            f"{tensor_label} has {len(dims)} dimensions; the limit is {limits.rank}. "
            "Export the model with fewer dimensions"
        )
    if any(dim < 0 for dim in dims):
        raise InvalidModel(
            f"damaged ONNX model: {tensor_label} has a negative dimension. Export the model again"
        )
    if prod(dims) > limits.file_bytes:
        raise InvalidModel(
            f"{tensor_label} has more than {limits.file_bytes} elements. Use a smaller model"
        )


def _check_sparse_tensor(sparse: Any, limits: ModelLimits) -> None:
    """Validate a sparse ONNX tensor, including that its indices lie inside its shape."""
    import numpy as np
    from onnx import TensorProto, numpy_helper

    tensor_label = f"sparse tensor {sparse.values.name!r}"
    _check_dims(tensor_label, sparse.dims, limits)
    _check_tensor(sparse.indices, limits)
    _check_tensor(sparse.values, limits)
    stored = tuple(sparse.values.dims)
    rank = len(sparse.dims)
    if sparse.indices.data_type != TensorProto.INT64 or len(stored) != 1:
        raise InvalidModel(
            f"damaged ONNX model: {tensor_label} has no list of values and int64 indices. "
            "Export the model again"
        )
    indices = numpy_helper.to_array(sparse.indices)
    # ONNX allows one flat index for each value, or one row of coordinates.
    if indices.shape == stored:
        ends = np.array(prod(sparse.dims))
    elif indices.shape == (*stored, rank):
        ends = np.array(sparse.dims)
    else:
        raise InvalidModel(
            f"damaged ONNX model: {tensor_label} has indices of shape {indices.shape}. "
            "Export the model again"
        )
    if ((indices < 0) | (indices >= ends)).any():
        raise InvalidModel(
            f"damaged ONNX model: {tensor_label} has an index outside its shape. "
            "Export the model again"
        )


def _check_attributes(node: Any) -> None:
    names = [attribute.name for attribute in node.attribute]
    if len(set(names)) != len(names):
        raise InvalidModel(
            f"damaged ONNX model: node {node.name!r} ({node.op_type}) has an attribute twice. "
            "Export it again"
        )


def _run_onnx_checker(model: Any) -> None:
    import onnx

    try:
        onnx.checker.check_model(model, full_check=False)
    except Exception as error:  # ValidationError, or pybind's translation of other C++ exceptions
        raise InvalidModel(
            f"invalid ONNX model: {first_line(error).rstrip('.')}. Export the model again"
        ) from error
