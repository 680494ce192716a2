"""Keeps an ONNX Loop over the rows of a sequence as a loop, since unrolling multiplies its code.

tf2onnx writes most recurrent layers so: integer counters end the loop, and select a row in each
iteration (*turn*). They are evaluated here, and the rest of the body becomes a model of its own.

Of the values that a Loop carries from one turn to the next, the changing floats are its *states*.
The other changing ones are its *counters*.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.model_limits import MAX_LOOP_STEPS
from tinymlaas.models.onnx.graph import names_read_by, remove_unused_nodes
from tinymlaas.models.onnx.graph_walk import Rewrite, Rewriter
from tinymlaas.models.onnx.node_evaluation import UNFOLDED_OPERATORS, evaluate
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

ROLLED_BODY = "rolled_body"
"""The attribute with the body's graph. Such a Loop has the operands and options of a LOOP."""
# A loop with fewer iterations is unrolled.
_MIN_TURNS = 8

# The tensors whose values are known at compile time, by name.
_Known = dict[str, Array]


def roll_loop(node: Node, rewriter: Rewriter, rewrites: Mapping[str, Rewrite]) -> None:
    """Mark an ONNX Loop to be compiled as a loop (`ROLLED_BODY`), instead of being unrolled.

    This is possible only if its counters do nothing but select row t in iteration t.
    """
    from onnx import helper, numpy_helper

    body = attributes(node)["body"]
    # A body's inputs are the iteration number, the condition and the carried values. Its outputs
    # are the condition, the next carried values and the rows of the scan outputs.
    carried = [body_input.name for body_input in body.input[2:]]
    results = [body_output.name for body_output in body.output[1:]]
    copies = {step.output[0]: step.input[0] for step in body.node if step.op_type == "Identity"}
    next_value_names = dict(zip(carried, results, strict=False))
    initial = dict(zip(carried, node.input[2:], strict=True))
    # The loop-invariant values: maps each name inside the body to its name outside.
    fixed = {name: name for name in sorted(names_read_by(node)) if name in rewriter.types}
    # A carried value that the body passes on unchanged is invariant too.
    fixed |= {x: initial[x] for x, y in next_value_names.items() if x in (y, copies.get(y))}
    constants = {x: data for x, y in fixed.items() if (data := rewriter.constant(y)) is not None}
    constants |= {tensor.name: numpy_helper.to_array(tensor) for tensor in body.initializer}
    changing = [x for x in carried if x not in fixed]
    states = [x for x in changing if rewriter.dtype(initial[x]).kind == "f"]
    counters = [x for x in changing if x not in states]
    turns = _evaluate_counters(node, rewriter, constants, counters)
    if len(turns) < _MIN_TURNS:
        return
    # The Gathers that select the current row of a sequence, by the name of their output.
    rows = {
        step.output[0]: step
        for step in body.node
        if _selects_current_row(step, turns)
        and step.input[0] in fixed
        and rewriter.shape(fixed[step.input[0]])[0] == len(turns)
    }
    # Build the new body, without the counters and the Gathers of rows.
    body_outputs = [*(next_value_names[x] for x in states), *results[len(carried) :]]
    graph = helper.make_graph(
        [step for step in body.node if step.output[0] not in rows],
        "body",
        [],
        [helper.make_empty_tensor_value_info(name) for name in body_outputs],
        [numpy_helper.from_array(data, name) for name, data in constants.items()],
    )
    remove_unused_nodes(graph)
    read = {name for step in graph.node for name in names_read_by(step)}.union(body_outputs)
    # Give up if the new body still needs a counter, the iteration number or the condition.
    if not body_outputs or read.intersection(
        [*counters, *(body_input.name for body_input in body.input[:2])]
    ):
        return
    invariants = {x: y for x, y in fixed.items() if x in read and x not in constants}
    sequences = {x: fixed[gather.input[0]] for x, gather in rows.items()}
    # The new body's inputs in the order of a LOOP, each with its name outside the loop.
    operands = {x: initial[x] for x in states} | sequences | invariants
    for inner, outer in operands.items():
        shape = rewriter.shape(outer)
        if inner in rows:
            shape = (*turns[0][rows[inner].input[1]].shape, *shape[1:])
        graph.input.append(helper.make_value_info(inner, _type_like(rewriter, outer, shape)))
    # Infer the body's shapes, and give up if a state changes its shape.
    body_rewriter = Rewriter(serialise_body(graph, rewriter), rewrites)
    if any(body_rewriter.shape(x) != body_rewriter.shape(next_value_names[x]) for x in states):
        return
    # Add the new Loop. Its outputs are the final states, and then the stacked scan outputs.
    names = [name or rewriter.fresh_name() for name in node.output]
    finals = dict(zip(carried, names, strict=False))
    outputs = [*(finals[x] for x in states), *names[len(carried) :]]
    for position, (inner, outer) in enumerate(zip(body_outputs, outputs, strict=True)):
        shape = (
            body_rewriter.shape(inner)
            if position < len(states)
            else (len(turns), *body_rewriter.shape(inner))
        )
        rewriter.types[outer] = _type_like(body_rewriter, inner, shape)
    options = {ROLLED_BODY: graph, "turns": len(turns), "states": len(states), "rows": len(rows)}
    rewriter.nodes.append(
        rewriter.make_node("Loop", *operands.values(), outputs=outputs, **options)
    )
    # The rolled loop outputs only states and sequences, so supply its other outputs here.
    for x in carried:
        if x in counters:
            rewriter.const(turns[-1][next_value_names[x]], finals[x])
        elif x in fixed:
            rewriter.add_op("Identity", initial[x], outputs=[finals[x]])


def serialise_body(graph: Any, rewriter: Rewriter) -> bytes:
    """Return the loop body `graph` as an ONNX file of its own, with the opsets of `rewriter`."""
    from onnx.helper import make_model

    return bytes(make_model(graph, opset_imports=rewriter.opsets).SerializeToString())


def _type_like(rewriter: Rewriter, name: str, shape: Sequence[int]) -> Any:
    from onnx.helper import make_tensor_type_proto

    return make_tensor_type_proto(rewriter.types[name].tensor_type.elem_type, shape)


def _evaluate_counters(
    node: Node, rewriter: Rewriter, constants: _Known, counters: Sequence[str]
) -> list[_Known]:
    """Evaluate a Loop's `counters` at compile time; return each iteration's known values.

    The list is empty if the counters depend on the data, or if there are too many iterations.
    """
    body = attributes(node)["body"]
    number, condition = (body_input.name for body_input in body.input[:2])
    limit = rewriter.constant(node.input[0]) if node.input[0] else np.array(MAX_LOOP_STEPS + 1)
    first = (input_at(node, 1) or rewriter.const(np.array(True)), *node.input[2:])
    ends = zip(body.input[1:], first, body.output, strict=False)
    # Each link is the name of a body input, of its initial value, and of its next value.
    links = [(x.name, start, y.name) for x, start, y in ends if x.name in (condition, *counters)]
    current = {x: data for x, start, _ in links if (data := rewriter.constant(start)) is not None}
    unchanging = _fold_known_nodes(body, dict(constants), rewriter)
    turns: list[_Known] = []
    while limit is not None and len(current) == len(links) and len(turns) <= MAX_LOOP_STEPS:
        if len(turns) >= limit.item() or not current[condition].item():
            return turns
        turn_values = unchanging | current | {number: np.array(len(turns), np.int64)}
        turns.append(_fold_known_nodes(body, turn_values, rewriter))
        current = {x: turns[-1][y] for x, _, y in links if y in turns[-1]}
    return []


def _fold_known_nodes(body: Any, known_values: _Known, rewriter: Rewriter) -> _Known:
    """Constant-fold the loop `body`: add each computable tensor to `known_values`; return it."""
    for node in body.node:
        is_new = node.op_type not in UNFOLDED_OPERATORS and node.output[0] not in known_values
        if is_new and all(name in known_values for name in node.input if name):
            results = evaluate(
                node, [known_values.get(name) for name in node.input], rewriter.opsets
            )
            known_values.update(zip(filter(None, node.output), results or (), strict=False))
    return known_values


def _selects_current_row(node: Node, turns: Sequence[_Known]) -> bool:
    """Return whether `node` is a Gather that reads row t in each iteration t of its loop."""
    if node.op_type != "Gather" or attributes(node).get("axis"):
        return False
    row_indices = (turn_values.get(node.input[1]) for turn_values in turns)
    return all(
        row is not None and row.size == 1 and row.item() == t for t, row in enumerate(row_indices)
    )
