"""Replaces the weights of an ONNX model's dense, recurrent and pointwise layers.

A layer may get *factors*, one for each input feature. Its input is then multiplied by them, and its
weights are divided by them, which leaves the product the same.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from hashlib import sha256
from math import prod
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.graph import parse_onnx, remove_unused_nodes, runtime_inputs
from tinymlaas.models.onnx.node_evaluation import UNFOLDED_OPERATORS, evaluate
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at, operator_name

_WEIGHT_POSITIONS = {
    "Conv": (1,),
    "Gemm": (1,),
    "MatMul": (1,),
    "GRU": (1, 2),
    "LSTM": (1, 2),
    "RNN": (1, 2),
}
_MIN_IR_VERSION = 4  # before it, each initializer had to be an input too


def change_onnx_matrices(
    data: bytes,
    change: Callable[[Array], Array | None],
    find_factors: Callable[[Array], tuple[str, Array] | None],
    mark: str,
    prefix: str,
) -> bytes | None:
    """Apply `change` to each [output, input] matrix, and add `mark` to the model's description.

    `change` returns None to keep a matrix. If it keeps all, this function returns None too.
    `find_factors` may return a name and the factors for a layer's inputs.
    The names of the new tensors begin with `prefix`.
    """
    from onnx import numpy_helper

    model = parse_onnx(data)
    added: dict[str, Array] = {}
    # The new tensors, by (identity of the old array, input axis, whether it has no factors). So
    # layers that share weights, like the steps of an unrolled loop, still do.
    names: dict[tuple[int, int, bool], str] = {}
    scaled: dict[str, tuple[str, Array]] = {}  # by new tensor: the name and values of its factors
    for node, position, weights in list(find_weights(model.graph, {}, model.opset_import)):
        axis = find_input_axis(node, weights.shape)
        if axis is None or not weights.size:
            continue
        moved = np.moveaxis(weights, axis, -1)
        matrix = moved.reshape(-1, weights.shape[axis])
        factors = find_factors(matrix) if position == 1 else None
        key = id(weights), axis, factors is None
        if key not in names:
            rows = change(matrix / factors[1] if factors else matrix)
            if rows is None:
                continue
            names[key] = f"{prefix}_{len(names)}_{sha256(rows.tobytes()).hexdigest()[:8]}"
            added[names[key]] = np.moveaxis(rows.reshape(moved.shape), -1, axis)
        node.input[position] = names[key]
        if factors:
            scaled[names[key]] = factors
    if not added:
        return None
    graph = model.graph
    _multiply_inputs(graph, scaled, added)
    inputs = runtime_inputs(graph)
    del graph.input[:]
    graph.input.extend(inputs)
    present = {tensor.name for tensor in graph.initializer}  # if the model was rounded before
    graph.initializer.extend(
        numpy_helper.from_array(array, name) for name, array in added.items() if name not in present
    )
    remove_unused_nodes(graph)
    model.ir_version = max(model.ir_version, _MIN_IR_VERSION)
    model.doc_string += mark
    return bytes(model.SerializeToString(deterministic=True))


def _multiply_inputs(
    graph: Any, scaled: Mapping[str, tuple[str, Array]], constants: dict[str, Array]
) -> None:
    """Put a Mul before each layer whose weights are `scaled`; add its factors to `constants`."""
    from onnx.helper import make_node

    for index, node in reversed(list(enumerate(graph.node))):
        for body in (attribute.g for attribute in node.attribute if attribute.HasField("g")):
            _multiply_inputs(body, scaled, constants)
        if (weights := input_at(node, 1)) not in scaled:
            continue
        name, factors = scaled[weights]
        # The number of the input's axes after its feature axis, over which the factors broadcast.
        later_axes = int(bool(attributes(node).get("transA")))
        if node.op_type == "Conv":
            later_axes = constants[weights].ndim - 2
        name += f"/{later_axes}"
        constants[name] = factors.reshape(-1, *[1] * later_axes)
        product = make_node("Mul", [node.input[0], name], [f"{max(node.output)}/{name}"])
        node.input[0] = product.output[0]
        graph.node.insert(index, product)


def find_weights(
    graph: Any, outer: Mapping[str, Array], opsets: Any
) -> Iterator[tuple[Node, int, Array]]:
    """Yield (node, index among its inputs, array) for all constant weights, also within loops.

    Exporters may leave a transposition or a reordering of gates between a constant and its layer.
    """
    from onnx import numpy_helper

    constants = dict(outer)
    constants |= {tensor.name: numpy_helper.to_array(tensor) for tensor in graph.initializer}
    for node in graph.node:
        bodies = [attribute.g for attribute in node.attribute if attribute.HasField("g")]
        for body in bodies:
            yield from find_weights(body, _constants_in_body(node, body, constants), opsets)
        if bodies or node.op_type in UNFOLDED_OPERATORS:
            continue
        if all(name in constants for name in node.input if name):
            results = evaluate(node, [constants.get(name) for name in node.input], opsets)
            constants.update(zip(filter(None, node.output), results or (), strict=False))
            continue
        for position in _WEIGHT_POSITIONS.get(operator_name(node), ()):
            if node.input[position] in constants:
                yield node, position, constants[node.input[position]]


def _constants_in_body(node: Node, body: Any, outer: Mapping[str, Array]) -> dict[str, Array]:
    """Return, by name, the constants of the `outer` graph that `node`'s subgraph `body` can read.

    A Loop's variable counts too, if it starts as a constant and no iteration changes it.
    """
    own_inputs = {body_input.name for body_input in body.input}
    constants = {name: array for name, array in outer.items() if name not in own_inputs}
    if node.op_type == "Loop":
        copies = {step.output[0]: step.input[0] for step in body.node if step.op_type == "Identity"}
        carried = zip(node.input[2:], body.input[2:], body.output[1:], strict=False)
        for initial, variable, result in carried:
            if initial in outer and variable.name in (result.name, copies.get(result.name)):
                constants[variable.name] = outer[initial]
    return constants


def find_input_axis(node: Node, shape: tuple[int, ...]) -> int | None:
    """Return the axis of its weights that a layer sums over; None if they are not a matrix."""
    settings = attributes(node)
    if node.op_type == "Conv":
        return 1 if prod(shape[2:]) == 1 and settings.get("group", 1) == 1 else None
    if node.op_type in ("Gemm", "MatMul"):
        return int(bool(settings.get("transB"))) if len(shape) == 2 else None
    return 2  # a recurrent layer's weights are [direction, output, input]
