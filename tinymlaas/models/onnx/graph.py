"""Reads the messages, values and connections of an ONNX graph."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from tinymlaas.contract.errors import InvalidModel


def parse_onnx(data: bytes) -> Any:
    """Parse `data` without touching external data.

    Raises:
        InvalidModel: `data` is not a serialised ``ModelProto``.
    """
    import onnx

    try:
        model = onnx.ModelProto.FromString(data)
    except Exception as error:  # protobuf's DecodeError; its module depends on the implementation
        raise InvalidModel("damaged or truncated ONNX model: it cannot be parsed") from error
    return model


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
    constants = {each.name for each in graph.initializer}
    constants |= {each.values.name for each in graph.sparse_initializer}
    return [value for value in graph.input if value.name not in constants]


def all_value_infos(graph: Any) -> list[Any]:
    """Return all ``ValueInfoProto`` of a graph."""
    return [*graph.input, *graph.value_info, *graph.output]


def names_read_by(node: Any) -> set[str]:
    """Return the names that `node` reads, also those inside the bodies of If, Loop and Scan."""
    nodes = [message for message in iter_messages(node) if message.DESCRIPTOR.name == "NodeProto"]
    inside = {name for each in nodes for name in each.output}
    return set(node.input) | {name for each in nodes for name in each.input} - inside


def remove_unused_nodes(graph: Any) -> None:
    """Remove nodes and constants of a ``GraphProto`` that nothing reads."""
    wanted = {each.name for each in graph.output}
    kept = []
    for node in reversed(graph.node):
        if wanted.intersection(node.output):
            wanted |= names_read_by(node)
            kept.append(node)
    constants = [each for each in graph.initializer if each.name in wanted]
    # Older exporters list constants as inputs too, which would become real ones.
    dropped = {each.name for each in graph.initializer} - wanted
    inputs = [each for each in graph.input if each.name not in dropped]
    del graph.node[:], graph.initializer[:], graph.input[:]
    graph.input.extend(inputs)
    graph.node.extend(kept[::-1])
    graph.initializer.extend(constants)
