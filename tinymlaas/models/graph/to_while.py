"""Converts each LOOP to a TFLite WHILE. All shapes stay static, so that TFLM can run it too."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.models.graph import Graph, Operator, Tensor, constant, indices
from tinymlaas.models.graph.loops import LOOP


def loops_to_whiles(graph: Graph) -> Graph:
    """Return a copy of `graph` in which each LOOP is replaced by a WHILE."""
    result = Graph(graph.inputs)
    for operator in graph.operators:
        result.origin = operator.origin
        result.append(_build_while(result, operator) if operator.name == LOOP else operator)
    result.outputs = graph.outputs
    return result


def _build_while(outside: Graph, loop: Operator) -> Operator:
    """Return the WHILE for `loop`, and add the operators that initialise it to `outside`.

    Its loop variables are an iteration counter, the inputs of `loop`, and a buffer for each output
    sequence.
    """
    (body,) = loop.subgraphs
    states = loop.option("states")
    rows = loop.option("rows")
    initial = [indices([0]), *loop.inputs, *(_add_blank(outside, x) for x in loop.outputs[states:])]
    condition = Graph(list(map(_tensor_like, initial)))
    condition.outputs = [
        condition.add("LESS", condition.inputs[0], indices([loop.option("turns")]), dtype=bool)
    ]

    while_body = Graph(list(map(_tensor_like, initial)))
    counter, *carried = while_body.inputs
    body_operands = carried[: len(body.inputs)]
    # The inputs after the states are sequences, of which the body gets the row at the counter.
    for position in range(states, states + rows):
        sequence = carried[position]
        body_operands[position] = _move(
            while_body, "GATHER", sequence, counter, shape=(1, *sequence.shape[1:]), axis=0
        )
        body_operands[position] = _add_reshape(
            while_body, body_operands[position], body.inputs[position].shape
        )
    body = body.with_tensors(dict(zip(body.inputs, body_operands, strict=True)))
    for operator in body.operators:
        while_body.append(operator)
    while_body.outputs = [while_body.add("ADD", counter, indices([1]))]
    # Copy each new state to a tensor of its own. Interpreters copy the body's outputs to its inputs
    # one by one, so an output that is also an input could be overwritten before it is read.
    while_body.outputs += [_add_reshape(while_body, x, x.shape) for x in body.outputs[:states]]
    while_body.outputs += carried[states : len(body.inputs)]
    for sequence, x in zip(carried[len(body.inputs) :], body.outputs[states:], strict=True):
        # Drop the first row of the buffer and append the new one. After the last iteration, row t
        # holds the result of iteration t.
        length, *shape = sequence.shape
        begin = indices([1, *[0] * len(shape)])
        size = indices([length - 1, *shape])
        older = _move(while_body, "SLICE", sequence, begin, size, shape=(length - 1, *shape))
        newest = _add_reshape(while_body, x, (1, *shape))
        while_body.outputs.append(
            _move(while_body, "CONCATENATION", older, newest, shape=sequence.shape, axis=0)
        )

    # A WHILE outputs all its variables. A LOOP has no outputs for its counter and unchanged inputs.
    unread = list(map(_tensor_like, initial[1 + states : 1 + len(body.inputs)]))
    results = [_tensor_like(initial[0]), *loop.outputs[:states], *unread, *loop.outputs[states:]]
    return Operator("WHILE", initial, results, {}, loop.origin, (condition, while_body))


def _tensor_like(x: Tensor) -> Tensor:
    return Tensor(x.shape, x.dtype, affine=x.affine)


def _add_blank(graph: Graph, x: Tensor) -> Tensor:
    """Return a placeholder like `x`. It is broadcast from one element to keep the file small."""
    element = replace(constant(np.zeros(1), x.dtype), affine=x.affine)
    return _move(graph, "BROADCAST_TO", element, indices(x.shape), shape=x.shape)


def _add_reshape(graph: Graph, x: Tensor, shape: tuple[int, ...]) -> Tensor:
    """Add a RESHAPE. Unlike `Graph.reshape`, this copies `x` even if the shape is the same."""
    return _move(graph, "RESHAPE", x, indices(shape), shape=shape)


def _move(
    graph: Graph, name: str, *inputs: Tensor, shape: tuple[int, ...], **options: int
) -> Tensor:
    """Like `Graph.add_move`, but the result takes the first input's `affine`, even as floats."""
    result = graph.add(name, *inputs, shape=shape, **options)
    result.affine = inputs[0].affine
    return result
