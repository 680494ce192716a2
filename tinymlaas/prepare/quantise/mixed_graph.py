"""Builds a graph in which each operator computes in a type of its own: int8, int16 or float.

The operators of each type are converted together, as if they were a whole model. The parts are then
joined by QUANTIZE and DEQUANTIZE operators.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from math import prod

from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import FLOAT, Graph, Operator, Tensor
from tinymlaas.models.graph.float_run import Ranges
from tinymlaas.models.graph.substitutes import IN_FLOATS, restore_square_roots, substitute_operators
from tinymlaas.prepare.quantise.scales import quantise_rolled_graph

Types = Mapping[Operator, DType]
_WIDEST_FIRST = (DType.FLOAT32, DType.INT16, DType.INT8)
_ACTIVATIONS = {DType.INT8: Activations.INT8, DType.INT16: Activations.INT16X8}


def build_graph(graph: Graph, ranges: Ranges, types: Types) -> Graph:
    """Return the float `graph` with each operator in the type that `types` gives it.

    An input gets the widest type of its readers, and an output the type of its writer. `graph` and
    `ranges` are those that `scales.reroll_with_ranges` returns.
    """
    operators: list[Operator] = []
    written: dict[Tensor, Tensor] = {}  # each tensor between the parts, as its writer stores it
    reads: list[tuple[Tensor, Tensor]] = []  # the same tensors, as each part reads them
    for dtype in _WIDEST_FIRST:
        part = _extract_subgraph(
            graph, [operator for operator in graph.operators if types[operator] is dtype]
        )
        if dtype is DType.FLOAT32:
            typed_part = _prepare_floats(part)
        else:
            typed_part = quantise_rolled_graph(part, ranges, _ACTIVATIONS[dtype])
        operators += typed_part.operators
        reads += zip(part.inputs, typed_part.inputs, strict=True)
        written |= zip(part.outputs, typed_part.outputs, strict=True)
    # Convert between the parts. A model input has no writer, so its widest reader sets its type.
    for x, read in reads:
        source = written.setdefault(x, read)
        if source is not read:
            operators += _conversion_operators(source, read)
    inputs, outputs = ([written.get(x, x) for x in ends] for ends in (graph.inputs, graph.outputs))
    float_interfaces = {x: Tensor(x.shape) for x in _mismatched_states(inputs, outputs)}
    for x, end in float_interfaces.items():
        operators += _conversion_operators(end, x) if x in inputs else _conversion_operators(x, end)
    inputs, outputs = ([float_interfaces.get(x, x) for x in ends] for ends in (inputs, outputs))
    return Graph.of(inputs, _sort_in_file_order(operators, outputs), outputs).subgraph(outputs)


def _mismatched_states(inputs: Sequence[Tensor], outputs: Sequence[Tensor]) -> Iterator[Tensor]:
    """Yield the integer inputs and outputs that must be floats, in case they are a model's state.

    A module can feed an output back to an input of its size only if both are int8 or both float.
    """
    if min(len(inputs), len(outputs)) < 2:
        return
    io_tensors = [x for x in (*inputs, *outputs) if x.dtype == FLOAT or x.affine is not None]
    for size in sorted({prod(x.shape) for x in inputs} & {prod(x.shape) for x in outputs}):
        alike = [x for x in io_tensors if prod(x.shape) == size]
        if any(x.dtype.itemsize > 1 for x in alike):
            yield from (x for x in alike if x.dtype != FLOAT)


def _conversion_operators(source: Tensor, target: Tensor) -> list[Operator]:
    """Return the operators that convert `source` to `target`, which has another type."""
    if target.dtype == FLOAT:
        return [Operator("DEQUANTIZE", [source], [target])]
    if source.dtype.itemsize < target.dtype.itemsize:  # LiteRT's QUANTIZE cannot widen int8
        real = Tensor(source.shape)
        return _conversion_operators(source, real) + _conversion_operators(real, target)
    return [Operator("QUANTIZE", [source], [target])]


def _extract_subgraph(graph: Graph, operators: Sequence[Operator]) -> Graph:
    """Return `operators` as a subgraph whose inputs and outputs are the tensors shared with the
    rest.
    """
    members = set(operators)
    computed = dict.fromkeys(x for operator in operators for x in operator.outputs)
    read = dict.fromkeys(x for operator in operators for x in operator.inputs if x.data is None)
    needed = {x for operator in graph.operators if operator not in members for x in operator.inputs}
    needed.update(graph.outputs)
    inputs = [x for x in read if x not in computed]
    return Graph.of(inputs, operators, [x for x in computed if x in needed])


def _prepare_floats(graph: Graph) -> Graph:
    """Prepare the float part of a mixed-precision graph for being written to a TFLite file."""
    operators = [
        replace(operator, subgraphs=tuple(map(_prepare_floats, operator.subgraphs)))
        for operator in graph.operators
    ]
    graph = Graph.of(graph.inputs, operators, graph.outputs)
    graph = substitute_operators(restore_square_roots(graph), IN_FLOATS)
    # The weights of a hybrid model remember their scales, which would mark them as quantised.
    marked = [x for x in graph.tensors() if x.dtype == FLOAT and x.affine is not None]
    return graph.with_tensors({x: replace(x, affine=None) for x in marked})


def _sort_in_file_order(operators: Iterable[Operator], outputs: Sequence[Tensor]) -> list[Operator]:
    """Return `operators` in the order of the user's file, with conversions before their use."""
    operators = list(operators)
    writers = {x: operator for operator in operators for x in operator.outputs}
    originals = sorted(
        (operator for operator in operators if operator.origin.label), key=lambda x: x.origin.index
    )
    pending = [*originals, *(writers[x] for x in outputs)][::-1]
    # A depth-first search: `pending` is its stack, and `done` serves as an ordered set.
    done: dict[Operator, None] = {}
    while pending:
        sources = (writers[x] for x in pending[-1].inputs if x in writers)
        if missing := [writer for writer in sources if writer not in done]:
            pending += missing[::-1]
        else:
            done.setdefault(pending.pop())
    return list(done)
