"""Reads the messages, values and connections of an ONNX graph."""

from __future__ import annotations

from collections.abc import Iterator
from math import prod
from typing import Any

from tinymlaas.contract.errors import InvalidModel

_MAX_SHAPE_ELEMENTS = 1024  # no constant that decides a shape has more


def parse_onnx(data: bytes) -> Any:
    """Parse `data` without touching external data.

    Raises:
        InvalidModel: `data` is not a serialised ``ModelProto``.
    """
    import onnx

    try:
        model = onnx.ModelProto.FromString(data)
    except Exception as error:  # protobuf's DecodeError; its module depends on the implementation
        raise InvalidModel(
            "damaged or truncated ONNX model: it cannot be parsed. Copy or export it again"
        ) from error
    return model


def copy_without_weights(model: Any) -> Any:
    """Copy a model for shape inference: its large matrices keep their types, but not their values.

    onnx copies a model several times to infer shapes. It reads the values of vectors of any length.
    """
    copy = _copy_except(model, "graph")
    copy.graph.CopyFrom(_copy_except(model.graph, "initializer"))
    for tensor in model.graph.initializer:
        if len(tensor.dims) > 1 and prod(tensor.dims) > _MAX_SHAPE_ELEMENTS:
            copy.graph.initializer.add(
                name=tensor.name, dims=tensor.dims, data_type=tensor.data_type
            )
        else:
            copy.graph.initializer.add().CopyFrom(tensor)
    return copy


def _copy_except(message: Any, field_name: str) -> Any:
    """Copy a message without one field. Clearing it in a whole copy would not free its memory."""
    values = {field.name: value for field, value in message.ListFields()}
    values.pop(field_name, None)
    return type(message)(**values)


def iter_messages(message: Any) -> Iterator[Any]:
    """Yield a protobuf message and every message nested in it."""
    stack = [message]
    while stack:
        current = stack.pop()
        yield current
        for field, value in current.ListFields():
            if field.message_type is None:
                continue
            stack.extend([value] if hasattr(value, "ListFields") else value)


def runtime_inputs(graph: Any) -> list[Any]:
    """Return an ONNX graph's inputs without the initializers, which IR 3 also lists there."""
    constants = {tensor.name for tensor in graph.initializer}
    constants |= {tensor.values.name for tensor in graph.sparse_initializer}
    return [value for value in graph.input if value.name not in constants]


def all_value_infos(graph: Any) -> list[Any]:
    """Return all ``ValueInfoProto`` of a graph."""
    return [*graph.input, *graph.value_info, *graph.output]


def names_read_by(node: Any) -> set[str]:
    """Return the names that `node` reads, also those inside the bodies of If, Loop and Scan."""
    nodes = [message for message in iter_messages(node) if message.DESCRIPTOR.name == "NodeProto"]
    inside = {name for inner_node in nodes for name in inner_node.output}
    return set(node.input) | {name for inner_node in nodes for name in inner_node.input} - inside


def remove_unused_nodes(graph: Any) -> None:
    """Remove nodes and constants of a ``GraphProto`` that nothing reads."""
    needed_names = {output.name for output in graph.output}
    live_nodes = []
    for node in reversed(graph.node):
        if needed_names.intersection(node.output):
            needed_names |= names_read_by(node)
            live_nodes.append(node)
    constants = [tensor for tensor in graph.initializer if tensor.name in needed_names]
    # Older exporters list constants as inputs too, which would become real ones.
    dropped = {tensor.name for tensor in graph.initializer} - needed_names
    inputs = [graph_input for graph_input in graph.input if graph_input.name not in dropped]
    del graph.node[:], graph.initializer[:], graph.input[:]
    graph.input.extend(inputs)
    graph.node.extend(live_nodes[::-1])
    graph.initializer.extend(constants)
