"""Enforces the limit on the number of steps of ONNX's Loop operators."""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.models.model_limits import MAX_LOOP_STEPS, long_loop_error
from tinymlaas.models.onnx.node_fields import attributes


def check_trip_counts(graph: Any) -> None:
    """Refuse a Loop that only its trip count ends, if that is above the limit.

    Raises:
        UnsupportedModel: names the loop.
    """
    for place, node in enumerate(graph.node):
        if node.op_type != "Loop":
            continue
        body = attributes(node)["body"]
        count = _read_integer(graph, node.input[0])
        if count and count > MAX_LOOP_STEPS and _never_stops(body):
            raise long_loop_error(f"operator {place} (Loop) takes {count:,} steps")
        check_trip_counts(body)


def stop_at_limit(graph: Any) -> dict[int, str]:
    """Make the Loops that a condition ends stop just past the limit, in place.

    Return, by each one's place, the name of a new output that has a row for each of its steps.
    """
    from onnx import TensorProto, helper, numpy_helper

    outputs = {}
    for place, node in enumerate(graph.node):
        if node.op_type != "Loop":
            continue
        if node.input[0] and (_read_integer(graph, node.input[0]) or 0) <= MAX_LOOP_STEPS:
            continue
        body = attributes(node)["body"]
        name = outputs[place] = f"tinymlaas_steps_{place}"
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

    tensors = [each for each in graph.initializer if each.name == name]
    for node in graph.node:
        if node.op_type == "Constant" and name in node.output:
            tensors += [each.t for each in node.attribute if each.name == "value"]
    arrays = map(numpy_helper.to_array, tensors)
    return next((int(x.item()) for x in arrays if x.size == 1 and x.dtype.kind in "bi"), None)
