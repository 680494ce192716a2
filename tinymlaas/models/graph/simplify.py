"""Prepares a graph for writing: folds constants, and gives each output a tensor of its own."""

from __future__ import annotations

from collections.abc import Callable

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Graph, Tensor, constant, float_run, indices


def _run_in_litert(graph: Graph) -> list[Array]:
    return next(float_run.run_samples(graph, [()]))


def fold_constants(graph: Graph, run: Callable[[Graph], list[Array]] = _run_in_litert) -> Graph:
    """Fold the operators that depend only on constants, such as casts of float16 weights.

    `graph` and its tensors are changed in place, and `graph` is returned. `run` computes the
    outputs of a graph without inputs.

    Raises:
        UnsupportedModel: LiteRT cannot run these operators.
    """
    # A dictionary serves as a set that keeps its order.
    foldable: dict[Tensor, None] = {}
    for operator in graph.operators:
        if all(x.data is not None or x in foldable for x in operator.inputs):
            foldable |= dict.fromkeys(operator.outputs)
    if not foldable:
        return graph
    part = graph.subgraph(list(foldable))
    part.inputs = []
    for x, value in zip(foldable, run(part), strict=True):
        x.data = constant(value, x.dtype).data
    graph.operators = [op for op in graph.operators if op.outputs[0] not in foldable]
    return graph


def copy_aliased_outputs(graph: Graph) -> None:
    """Insert a copy for each output that is an input, a constant or an earlier output.

    Every output can then have its own name in the written file. `graph` is changed in place.
    """
    for position, x in enumerate(graph.outputs):
        if x.data is not None or x in (*graph.inputs, *graph.outputs[:position]):
            graph.outputs[position] = graph.add("RESHAPE", x, indices(x.shape), shape=x.shape)
