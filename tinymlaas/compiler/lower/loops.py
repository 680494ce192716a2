"""WHILE with a fixed number of turns: the LSTM, GRU and other recurrent layers of Keras 3.

Such a loop counts its turns in integers, with which it reads a row of one tensor and replaces a row
of another. These integers are computed here, for all turns. What is left of the body is a program
on rows and states.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.compiler.graph import Graph, Model, Operator
from tinymlaas.compiler.layers import ReshapeLayer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.read.tensor_checks import Refusal
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

_MOST_TURNS = 1 << 15
_COUNTING = (DType.INT32, DType.INT64, DType.BOOL)
_Known = dict[int, Array]  # by tensor: [turn, element], or one row for all turns
_ARITHMETIC: dict[str, Callable[..., Array]] = {
    "ADD": np.add,
    "SUB": np.subtract,
    "LESS": np.less,
    "LOGICAL_AND": np.logical_and,
    **dict.fromkeys(("EXPAND_DIMS", "RESHAPE"), lambda first, *_: first),
    **dict.fromkeys(("CONCATENATION", "PACK"), lambda *parts: np.hstack(_for_all_turns(parts))),
}


def loop(context: Context, lower: Callable[[Model], Program]) -> None:
    """Lower WHILE. `lower` makes the program of its body."""
    given, results = context.operator.inputs, context.operator.outputs
    test, body = _subgraphs(context)
    counters = _counters(context, body)
    turns = _turns(test, counters)
    known = _computed(body, {body.inputs[at]: each[:turns] for at, each in counters.items()})
    others = [at for at in range(len(given)) if at not in counters]
    fixed = [at for at in others if body.inputs[at] == body.outputs[at]]
    written = {
        at: row for at in others if (row := _row_written(body, at, known, turns)) is not None
    }
    states = [at for at in others if at not in fixed and at not in written]
    outer = {body.inputs[at]: given[at] for at in fixed}
    read = {op.outputs[0]: outer[op.inputs[0]] for op in _row_readers(body, outer, known, turns)}
    wanted = (*(body.outputs[at] for at in states), *written.values())
    carried = tuple(body.inputs[at] for at in states)
    operators, lacking = _needed(body, wanted, {*carried, *read})
    if lacking - outer.keys():
        raise Refusal("its body may use the count only to read and write rows in their order")
    tensors = dict(body.tensors)
    for number in lacking:
        tensors[number] = replace(tensors[number], data=context.graph.tensors[outer[number]].data)
    whole = sorted(number for number in lacking if tensors[number].data is None)
    part = Graph(tensors, operators, (*carried, *read, *whole), wanted, {})
    try:
        program = lower(Model((part,)))
    except UnsupportedModel as error:
        raise Refusal(f"in its body, {error}") from None
    if any(value.persistent for value in program.values.values()):
        raise Refusal("its body must not keep variables")
    inputs = (*(given[at] for at in states), *read.values(), *(outer[n] for n in whole))
    layer = LoopLayer(turns, program, len(states), len(read))
    context.add(layer, inputs, [results[at] for at in (*states, *written)])
    for at in fixed:
        _copy(context, given[at], results[at])
    for at, values in counters.items():
        last = context.temporary("count", context.output(at).shape, DType.INT32)
        data = values[turns].astype(np.int32).reshape(context.output(at).shape)
        context.variables.values[last] = replace(context.variables.values[last], data=data)
        _copy(context, last, results[at])


def _copy(context: Context, source: int, target: int) -> None:
    tensor = context.graph.tensors[target]
    assert tensor.dtype is not None  # noqa: S101 - for the type checker
    context.add(
        ReshapeLayer(int(np.prod(tensor.shape)) * tensor.dtype.itemsize), [source], [target]
    )


def _subgraphs(context: Context) -> tuple[Graph, Graph]:
    """Return condition and body."""
    numbers = context.options.cond_subgraph_index, context.options.body_subgraph_index
    if not all(0 < number < len(context.model.graphs) for number in numbers):
        raise Refusal("a loop inside a loop, or without its subgraphs, is not supported")
    test, body = (context.model.graphs[number] for number in numbers)
    sides = [[context.graph.tensors[n] for n in context.operator.inputs]]
    sides += [[context.graph.tensors[n] for n in context.operator.outputs]]
    sides += [[body.tensors[n] for n in each] for each in (body.inputs, body.outputs)]
    kinds = {tuple((each.shape, each.dtype) for each in side) for side in sides}
    if len(kinds) > 1 or len(test.inputs) != len(body.inputs):
        raise Refusal("its tensors must keep their shapes and types from turn to turn")
    if any(each.dtype is None for each in sides[0]):
        raise Refusal("its tensors must hold numbers")
    return test, body


def _counters(context: Context, body: Graph) -> _Known:
    """Return by position the integers that begin as constants, for all turns that there may be."""
    writers, found = {op.outputs[0]: op for op in body.operators if op.outputs}, {}
    for at, (before, after) in enumerate(zip(body.inputs, body.outputs, strict=True)):
        start, step = context.input(at).data, 0
        if start is None or start.size != 1 or context.input(at).dtype is not DType.INT32:
            continue
        if before != after:
            add = writers.get(after)
            terms = [n for n in add.inputs if n != before] if add and add.name == "ADD" else []
            data = body.tensors[terms[0]].data if len(terms) == 1 else None
            if data is None:
                raise Refusal("its integers must grow by a constant in each turn")
            step = data.item()
        found[at] = start.item() + step * np.arange(_MOST_TURNS + 1)[:, None]
    return found


def _turns(test: Graph, counters: _Known) -> int:
    going = _computed(test, {test.inputs[at]: each for at, each in counters.items()})
    if test.outputs[0] not in going:
        raise Refusal("the number of its turns must not depend on the model's inputs")
    turns = int(np.argmin(going[test.outputs[0]][:, 0]))
    if not turns:
        raise Refusal(f"it must have 1 to {_MOST_TURNS:,} turns")
    return turns


def _computed(graph: Graph, counters: _Known) -> _Known:
    """Return the few integers of `graph` that follow from `counters` and constants."""
    known = {
        number: each.data.reshape(1, -1)
        for number, each in graph.tensors.items()
        if each.data is not None and each.dtype in _COUNTING
    }
    known |= counters
    for op in graph.operators:
        operands = [known[number] for number in op.inputs if number in known]
        few = sum(each.shape[1] for each in operands) <= 16
        if op.name in _ARITHMETIC and len(operands) == len(op.inputs) and few:
            known[op.outputs[0]] = _ARITHMETIC[op.name](*operands)
    return known


def _for_all_turns(parts: Sequence[Array]) -> list[Array]:
    return [np.broadcast_to(each, (max(map(len, parts)), each.shape[1])) for each in parts]


def _holds(known: _Known, number: int, turns: int, first: Array | int, others: int) -> bool:
    """Return whether, in each turn, tensor `number` is `first` and then only `others`."""
    if number not in known:
        return False
    values = np.broadcast_to(known[number], (turns, known[number].shape[1]))
    return bool((values[:, 0] == first).all() and (values[:, 1:] == others).all())


def _row_readers(body: Graph, fixed: dict[int, int], known: _Known, turns: int) -> list[Operator]:
    """Return the operators that take row t of a `fixed` tensor in turn t."""
    return [
        op
        for op in body.operators
        if op.name == "GATHER"
        and op.inputs[0] in fixed
        and body.tensors[op.inputs[0]].shape[:1] >= (turns,)
        and not getattr(op.options, "axis", 0)
        and np.prod(body.tensors[op.inputs[1]].shape) == 1
        and _holds(known, op.inputs[1], turns, np.arange(turns), 0)
    ]


def _row_written(body: Graph, at: int, known: _Known, turns: int) -> int | None:
    """Return the tensor that, in turn t, replaces row t of the loop's tensor `at`."""
    writers = {op.outputs[0]: op for op in body.operators if op.outputs}
    whole, join, turn = body.inputs[at], writers.get(body.outputs[at]), np.arange(turns)
    shape = body.tensors[whole].shape
    if join is None or len(join.inputs) != 3 or shape[:1] != (turns,):
        return None
    if body.tensors[join.inputs[1]].shape != (1, *shape[1:]):
        return None

    def cut(number: int, begin: Array | int, size: Array | int) -> bool:
        op = writers.get(number)
        if op is None or op.name != "SLICE" or op.inputs[0] != whole:
            return False
        begins, sizes = op.inputs[1:]
        return _holds(known, begins, turns, begin, 0) and _holds(known, sizes, turns, size, -1)

    if join.name == "DYNAMIC_UPDATE_SLICE":
        found = join.inputs[0] == whole and _holds(known, join.inputs[2], turns, turn, 0)
    else:
        found = join.name == "CONCATENATION" and not getattr(join.options, "axis", 0)
        found = found and cut(join.inputs[0], 0, turn) and cut(join.inputs[2], turn + 1, -1)
    return join.inputs[1] if found else None


def _needed(
    body: Graph, wanted: Sequence[int], given: set[int]
) -> tuple[tuple[Operator, ...], set[int]]:
    """Return the operators that compute `wanted` from `given`, and the other inputs they need."""
    needed, operators = set(wanted) - given, list[Operator]()
    for op in reversed(body.operators):
        if needed.intersection(op.outputs):
            operators.insert(0, op)
            needed |= set(op.inputs) - given
    return tuple(operators), needed.intersection(body.inputs)
