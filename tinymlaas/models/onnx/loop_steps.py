"""Enforces the limit on the number of steps of ONNX's Loop and Scan operators."""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.models.model_limits import MAX_LOOP_STEPS, long_loop_error
from tinymlaas.models.onnx.node_fields import attributes


def check_trip_counts(model: Any) -> None:
    """Refuse loops whose steps are known to be above the limit; those of nested loops multiply.

    Raises:
        UnsupportedModel: names the loop.
    """
    import onnx

    if any(_list_bodies(inner) for body in _list_graph_bodies(model.graph) for inner in body.node):
        model = onnx.shape_inference.infer_shapes(model)  # shapes tell the length of a Scan
    _check_graph([model.graph], outer_steps=1)


def _check_graph(scopes: list[Any], outer_steps: int) -> None:
    """Check the last of `scopes`, which runs `outer_steps` times and sees the others' values."""
    for node_index, node in enumerate(scopes[-1].node):
        steps = outer_steps * _count_certain_steps(scopes, node)
        if steps > MAX_LOOP_STEPS and outer_steps > 1:
            raise long_loop_error(f"a nested {node.op_type} takes {steps:,} steps in all")
        if steps > MAX_LOOP_STEPS:
            raise long_loop_error(f"operator {node_index} ({node.op_type}) takes {steps:,} steps")
        for body in _list_bodies(node):
            _check_graph([*scopes, body], steps)


def _count_certain_steps(scopes: list[Any], node: Any) -> int:
    """Return how often a node runs its body, or 1 if it has none or a condition may end it."""
    fields = attributes(node) if node.op_type in ("Loop", "Scan") else {}
    if node.op_type == "Loop" and _never_stops(fields["body"]):
        counts = (_read_integer(graph, node.input[0]) for graph in reversed(scopes))
        return next(filter(None, counts), 1)
    if node.op_type == "Scan" and 0 < fields.get("num_scan_inputs", 0) <= len(node.input):
        sizes = _find_sizes(scopes, node.input[-fields["num_scan_inputs"]])
        axis = (fields.get("scan_input_axes") or [0])[0]
        return max(sizes[axis], 1) if -len(sizes) <= axis < len(sizes) else 1
    return 1


def _find_sizes(scopes: list[Any], name: str) -> list[int]:
    """Return the shape of the value `name`, with 0 for unknown sizes; empty if it has none."""
    for graph in reversed(scopes):
        for tensor in graph.initializer:
            if tensor.name == name:
                return list(tensor.dims)
        for declaration in (*graph.input, *graph.value_info, *graph.output):
            if declaration.name == name:
                return [size.dim_value for size in declaration.type.tensor_type.shape.dim]
    return []


def _list_bodies(node: Any) -> list[Any]:
    return [attribute.g for attribute in node.attribute if attribute.HasField("g")]


def _list_graph_bodies(graph: Any) -> list[Any]:
    return [body for node in graph.node for body in _list_bodies(node)]


def stop_at_limit(graph: Any) -> dict[int, str]:
    """Make the Loops that a condition ends stop just past the limit, in place.

    Return, by each one's node index, the name of a new output with a row for each of its steps.
    """
    from onnx import TensorProto, helper, numpy_helper

    outputs = {}
    for node_index, node in enumerate(graph.node):
        if node.op_type != "Loop":
            continue
        if node.input[0] and (_read_integer(graph, node.input[0]) or 0) <= MAX_LOOP_STEPS:
            continue
        body = attributes(node)["body"]
        name = outputs[node_index] = f"tinymlaas_steps_{node_index}"
        node.input[0] = f"{name}_limit"
        limit = np.array(MAX_LOOP_STEPS + 1, np.int64)
        graph.initializer.append(numpy_helper.from_array(limit, node.input[0]))
        body.node.append(helper.make_node("Identity", [body.input[0].name], [f"{name}_row"]))
        body.output.append(helper.make_tensor_value_info(f"{name}_row", TensorProto.INT64, None))
        node.output.append(name)
        graph.output.append(helper.make_empty_tensor_value_info(name))
    return outputs


def _never_stops(body: Any) -> bool:
    """Return whether a Loop's body leaves its condition unchanged, or always makes it true."""
    if not body.output or len(body.input) < 2:
        return False
    name = body.output[0].name
    for node in reversed(body.node):
        if name in node.output and node.op_type in ("Cast", "Identity"):
            name = node.input[0]
    return name == body.input[1].name or _read_integer(body, name) == 1


def _read_integer(graph: Any, name: str) -> int | None:
    """Return the value of `name`, if it is a single constant of `graph`."""
    from onnx import numpy_helper

    tensors = [tensor for tensor in graph.initializer if tensor.name == name]
    for node in graph.node:
        if node.op_type == "Constant" and name in node.output:
            tensors += [attribute.t for attribute in node.attribute if attribute.name == "value"]
    arrays = map(numpy_helper.to_array, tensors)
    return next((int(x.item()) for x in arrays if x.size == 1 and x.dtype.kind in "bi"), None)
