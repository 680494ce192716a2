"""Converts a TFLite WHILE with a fixed number of iterations into a LOOP; see `loops`.

Keras and `to_while` write a recurrent layer as a WHILE with integer counters. The body uses them to
read one row of an input sequence and to write one row of an output sequence. This module evaluates
the counters for all iterations and recognises those reads and writes. The rest of the body, which
works on rows and states, becomes the body of the LOOP.

In an int8 model the variables stay float, and the body converts whole sequences in every iteration.
Here only the row is converted, which gives the same numbers.

A *turn* is one iteration. A *slot* is the position of a loop variable among the WHILE's inputs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

import numpy as np

from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Affine, Graph, Operator, Tensor, constant, indices
from tinymlaas.models.graph.loops import make_loop
from tinymlaas.models.model_limits import MAX_LOOP_STEPS

_CONVERSIONS = ("QUANTIZE", "DEQUANTIZE")
# The element types of indices and conditions.
_CONTROL_TYPES = (DType.INT32, DType.INT64, DType.BOOL)
_MAX_INDEX_ELEMENTS = 16
# The values of integer and boolean tensors, each of shape (iterations, elements). A value that is
# the same in all iterations may have a single row.
_Known = dict[Tensor, Array]
_ARITHMETIC: dict[str, Callable[..., Array]] = {
    "ADD": np.add,
    "SUB": np.subtract,
    "LESS": np.less,
    "LOGICAL_AND": np.logical_and,
    **dict.fromkeys(("EXPAND_DIMS", "RESHAPE"), lambda first, *_: first),
    **dict.fromkeys(("CONCATENATION", "PACK"), lambda *parts: np.hstack(_broadcast_turns(parts))),
}


class Unconvertible(Exception):
    """A WHILE cannot become a LOOP. The message says why, and follows the operator's name."""


def whiles_to_loops(graph: Graph) -> Graph:
    """Return a copy of `graph` with each WHILE replaced by a LOOP where that is possible."""
    operators = list[Operator]()
    aliases = dict[Tensor, Tensor]()
    for operator in graph.operators:
        try:
            loop, copies = while_to_loop(operator) if operator.name == "WHILE" else (operator, {})
        except Unconvertible:
            loop = operator
            copies = {}
        operators.append(loop)
        aliases |= {target: aliases.get(source, source) for target, source in copies.items()}
    return Graph.of(graph.inputs, operators, graph.outputs).with_tensors(aliases)


def while_to_loop(operator: Operator) -> tuple[Operator, dict[Tensor, Tensor]]:
    """Convert a WHILE into a LOOP.

    Return the LOOP, and a replacement for each output of the WHILE that the LOOP does not produce:
    the input for a variable that the body leaves unchanged, and a constant for a counter.

    Raises:
        Unconvertible: the number of iterations is not fixed, the body uses a counter for more than
            reading and writing rows in order, or the WHILE is nested or malformed.
    """
    initial = operator.inputs
    results = operator.outputs
    condition, body = _condition_and_body(operator)
    counters = _counter_values(initial, body)
    turns = _count_iterations(condition, counters)
    turn_values = _fold_indices(
        body, {body.inputs[slot]: series[:turns] for slot, series in counters.items()}
    )
    # Sort the loop variables that are no counters, by their position: `fixed` ones never change,
    # `written` ones collect a row in each iteration, and the rest are `states`.
    data_slots = [slot for slot in range(len(initial)) if slot not in counters]
    fixed = [slot for slot in data_slots if body.inputs[slot] == body.outputs[slot]]
    body = _convert_after_gathers(body, turn_values)
    written = {}
    for position in data_slots:
        if (row := _find_written_row(body, position, turn_values, turns)) is not None:
            written[position] = _convert_like(body, row, body.outputs[position])
    states = [slot for slot in data_slots if slot not in fixed and slot not in written]
    # `outer` maps each unchanging body input to its tensor outside the loop. `read` maps each row
    # that the body reads to its sequence.
    outer = {body.inputs[slot]: initial[slot] for slot in fixed}
    read = {
        op.outputs[0]: outer[op.inputs[0]] for op in _row_gathers(body, outer, turn_values, turns)
    }
    body_results = (*(body.outputs[slot] for slot in states), *written.values())
    carried = tuple(body.inputs[slot] for slot in states)
    # A slice at a counter becomes a GATHER, whose indices are one more sequence that is read.
    steps = []
    for op in body.operators:
        step, positions = _slice_to_gather(op, turn_values, turns) or (_skip_empty_parts(op), {})
        steps.append(step)
        read |= positions
    body = Graph.of(body.inputs, steps, body.outputs)
    # Keep what computes the results. Any other input that it needs must be an unchanging one.
    operators, captured = _find_needed_operators(body, body_results, {*carried, *read})
    if captured - outer.keys():
        raise Unconvertible(
            "its body may use the loop counter only to read and write rows in their order"
        )
    invariants = sorted((x for x in captured if outer[x].data is None), key=lambda x: x.number or 0)
    part = Graph.of((*carried, *read, *invariants), operators, body_results)
    # A `TensorSource` refers to an operator of the main subgraph, so body tensors must have none.
    tensors = {x: replace(x, source=None) for x in part.tensors()}
    for x in captured & tensors.keys():
        tensors[x].data = outer[x].data
    inputs = (*(initial[slot] for slot in states), *read.values(), *(outer[x] for x in invariants))
    outputs = [results[slot] for slot in (*states, *written)]
    loop = make_loop(part.with_tensors(tensors), inputs, outputs, turns, (len(states), len(read)))
    copies = {results[slot]: initial[slot] for slot in fixed}
    for position, values in counters.items():
        last = constant(values[turns].reshape(results[position].shape), np.int32)
        copies[results[position]] = replace(last, name="count")
    return replace(loop, origin=operator.origin), copies


def _condition_and_body(operator: Operator) -> tuple[Graph, Graph]:
    """Return a WHILE's condition and body, or raise `Unconvertible` if they are unsuitable."""
    nested = any(op.name == "WHILE" for graph in operator.subgraphs for op in graph.operators)
    if nested or len(operator.subgraphs) != 2:
        raise Unconvertible("a loop inside a loop, or without its subgraphs, is not supported")
    condition, body = operator.subgraphs
    sides = (operator.inputs, operator.outputs, body.inputs, body.outputs)
    kinds = {tuple((tensor.shape, tensor.element_type) for tensor in side) for side in sides}
    if len(kinds) > 1 or len(condition.inputs) != len(body.inputs):
        raise Unconvertible("its tensors must keep their shapes and types between iterations")
    if any(tensor.element_type is None for tensor in sides[0]):
        raise Unconvertible("its tensors must hold numbers")
    return condition, _without_idle_operators(body)


def _without_idle_operators(body: Graph) -> Graph:
    """Remove what a converter writes for an open batch: SHAPE, and CAST to the same type."""
    operators: list[Operator] = []
    aliases: dict[Tensor, Tensor] = {}
    for op in body.operators:
        if op.name == "SHAPE":
            aliases[op.outputs[0]] = indices(op.inputs[0].shape)
        elif op.name == "CAST" and op.inputs[0].dtype == op.outputs[0].dtype:
            aliases[op.outputs[0]] = aliases.get(op.inputs[0], op.inputs[0])
        else:
            operators.append(op)
    return Graph.of(body.inputs, operators, body.outputs).with_tensors(aliases) if aliases else body


def _counter_values(initial: list[Tensor], body: Graph) -> dict[int, Array]:
    """Return the values of each counter, keyed by its position among the loop variables.

    A counter is a single int32 with a constant initial value. Its values have the shape
    (`MAX_LOOP_STEPS` + 1, 1): row t is the value at the start of iteration t.

    Raises:
        Unconvertible: the body changes a counter other than by adding a constant.
    """
    counters = {}
    for position, (before, after) in enumerate(zip(body.inputs, body.outputs, strict=True)):
        start = initial[position].data
        step = 0
        if start is None or start.size != 1 or initial[position].element_type is not DType.INT32:
            continue
        if before != after:
            add = body.find_producer(after, "ADD")
            terms = [x for x in add.inputs if x is not before] if add else []
            data = terms[0].data if len(terms) == 1 else None
            if data is None:
                raise Unconvertible("its integers must grow by a constant in each iteration")
            step = data.item()
        counters[position] = start.item() + step * np.arange(MAX_LOOP_STEPS + 1)[:, None]
    return counters


def _count_iterations(condition: Graph, counters: dict[int, Array]) -> int:
    """Return the number of iterations: the first index at which the condition is false."""
    turn_values = _fold_indices(
        condition, {condition.inputs[slot]: series for slot, series in counters.items()}
    )
    if condition.outputs[0] not in turn_values:
        raise Unconvertible("the number of its iterations must not depend on the model's inputs")
    turns = int(np.argmin(turn_values[condition.outputs[0]][:, 0]))
    if not turns:
        raise Unconvertible(f"it must have 1 to {MAX_LOOP_STEPS:,} iterations")
    return turns


def _fold_indices(graph: Graph, counters: _Known) -> _Known:
    """Evaluate the index arithmetic of `graph` that depends only on `counters` and constants.

    Operators that read more than 16 elements are skipped, since every value is kept for all
    iterations.
    """
    turn_values = {
        x: x.data.reshape(1, -1)
        for x in graph.tensors()
        if x.data is not None and x.element_type in _CONTROL_TYPES
    }
    turn_values |= counters
    for op in graph.operators:
        operands = [turn_values[x] for x in op.inputs if x in turn_values]
        small = sum(operand.shape[1] for operand in operands) <= _MAX_INDEX_ELEMENTS
        if op.name in _ARITHMETIC and len(operands) == len(op.inputs) and small:
            turn_values[op.outputs[0]] = _ARITHMETIC[op.name](*operands)
    return turn_values


def _broadcast_turns(parts: Sequence[Array]) -> list[Array]:
    """Repeat the values that have a single row, so that all have a row for each iteration."""
    return [np.broadcast_to(part, (max(map(len, parts)), part.shape[1])) for part in parts]


def _always_equals(
    turn_values: _Known, x: Tensor, turns: int, first: Array | int, rest: int
) -> bool:
    """Return whether in every iteration `x` is known to be [`first`, `rest`, `rest`, ...].

    `first` is a number, or an array with one number for each iteration.
    """
    if x not in turn_values:
        return False
    values = np.broadcast_to(turn_values[x], (turns, turn_values[x].shape[1]))
    return bool((values[:, 0] == first).all() and (values[:, 1:] == rest).all())


def _convert_after_gathers(body: Graph, turn_values: _Known) -> Graph:
    """Return a copy of `body` that first reads the row at a counter, and then quantises it."""
    new = Graph.of(body.inputs, [], body.outputs)
    for op in body.operators:
        conversions: list[Operator] = []
        moved = op
        reads_row = (
            op.name == "GATHER" and op.inputs[1] in turn_values and op.inputs[1].data is None
        )
        while reads_row and (conversion := new.find_producer(moved.inputs[0], *_CONVERSIONS)):
            sequence = conversion.inputs[0]
            if sequence.data is not None:
                break
            row = Tensor(op.outputs[0].shape, sequence.dtype, affine=sequence.affine)
            conversions.insert(0, replace(conversion, inputs=[row], outputs=moved.outputs))
            moved = replace(op, inputs=[sequence, op.inputs[1]], outputs=[row])
        for operator in (moved, *conversions):
            new.append(operator)
    return new


def _convert_like(body: Graph, row: Tensor, sequence: Tensor) -> Tensor:
    """Return `row` in the type of `sequence`; add the conversion to `body` if it needs one."""
    if row.dtype == sequence.dtype:
        return row
    converted = Tensor(row.shape, sequence.dtype, affine=sequence.affine)
    body.append(replace(body.writers[sequence], inputs=[row], outputs=[converted]))
    return converted


def _skip_conversions(body: Graph, x: Tensor, scale: Affine | None) -> Tensor:
    """Return `x` before the conversions to and from `scale`, which keep values on that scale."""
    while scale and (op := body.find_producer(x, *_CONVERSIONS)):
        if not all(
            tensor.dtype.kind == "f" or scale.equals(tensor.affine) for tensor in (*op.inputs, x)
        ):
            break
        x = op.inputs[0]
    return x


def _row_gathers(
    body: Graph, fixed: dict[Tensor, Tensor], turn_values: _Known, turns: int
) -> list[Operator]:
    """Return the GATHERs that read row t of a loop-invariant (`fixed`) tensor in iteration t."""
    return [
        op
        for op in body.operators
        if op.name == "GATHER"
        and op.inputs[0] in fixed
        and op.inputs[0].shape[:1] >= (turns,)
        and not op.option("axis")
        and np.prod(op.inputs[1].shape) == 1
        and _always_equals(turn_values, op.inputs[1], turns, np.arange(turns), 0)
    ]


def _slice_to_gather(
    op: Operator, turn_values: _Known, turns: int
) -> tuple[Operator, dict[Tensor, Tensor]] | None:
    """Return a GATHER for the STRIDED_SLICE ``x[t]`` or ``x[:, t]``; None for anything else.

    The second result maps the GATHER's index tensor to a constant with its value in each iteration.
    """
    if op.name != "STRIDED_SLICE" or len(op.inputs) != 4:
        return None
    x, begin, _, strides = op.inputs
    is_counted = begin.data is None and begin in turn_values
    if not is_counted or not _always_equals(turn_values, strides, turns, 1, 1):
        return None
    # The masks have a bit for each axis. One axis must be indexed, and all others kept whole.
    indexed_mask = op.option("shrink_axis_mask")
    count = turn_values[begin].shape[1]
    whole_mask = op.option("begin_mask") & op.option("end_mask")
    if (
        indexed_mask.bit_count() != 1
        or whole_mask | indexed_mask != (1 << count) - 1
        or count > len(x.shape)
    ):
        return None
    if (
        op.option("ellipsis_mask")
        or op.option("new_axis_mask")
        or op.option("begin_mask") & indexed_mask
    ):
        return None
    axis = indexed_mask.bit_length() - 1
    positions = np.broadcast_to(turn_values[begin][:, axis], turns)
    length = x.shape[axis]
    if positions.min() < -length or positions.max() >= length:
        return None
    index = Tensor((), np.dtype(np.int32))
    gather = Operator("GATHER", [x, index], op.outputs, {"axis": axis}, op.origin)
    return gather, {index: indices(positions % length)}


def _find_written_row(body: Graph, position: int, turn_values: _Known, turns: int) -> Tensor | None:
    """Return the tensor that iteration t writes to row t of loop variable `position`, or None.

    Three patterns are recognised: dropping the first row and appending the new one (as `to_while`
    does), a DYNAMIC_UPDATE_SLICE, and concatenating the rows before t, the new row and the rows
    after t.
    """
    sequence = body.inputs[position]
    join = body.writers.get(body.outputs[position])
    turn = np.arange(turns)
    shape = sequence.shape
    if join is not None and join.name in _CONVERSIONS:
        join = body.writers.get(join.inputs[0])
    if join is None or len(join.inputs) not in (2, 3) or shape[:1] != (turns,):
        return None
    if join.inputs[1].shape != (1, *shape[1:]):
        return None
    # Conversions to and from the new row's own scale change no row, so they are looked through.
    dequantise = body.find_producer(join.inputs[1], "DEQUANTIZE")
    scale = (dequantise.inputs[0] if dequantise else join.inputs[1]).affine
    unconverted = partial(_skip_conversions, body, scale=scale)
    if unconverted(body.outputs[position]) is not join.outputs[0]:
        return None

    def is_slice(x: Tensor, begin: Array | int, size: Array | int) -> bool:
        op = body.find_producer(unconverted(x), "SLICE")
        if op is None or unconverted(op.inputs[0]) != sequence:
            return False
        begins, sizes = op.inputs[1:]
        return _always_equals(turn_values, begins, turns, begin, 0) and _always_equals(
            turn_values, sizes, turns, size, -1
        )

    if len(join.inputs) == 2:  # the first row is dropped, and the new one appended
        older = body.find_producer(join.inputs[0], "SLICE")
        if older is None or older.inputs[0] != sequence or join.name != "CONCATENATION":
            return None
        matches = not join.option("axis") and _always_equals(
            turn_values, older.inputs[1], turns, 1, 0
        )
    elif join.name == "DYNAMIC_UPDATE_SLICE":
        matches = unconverted(join.inputs[0]) == sequence
        matches = matches and _always_equals(turn_values, join.inputs[2], turns, turn, 0)
    else:
        matches = join.name == "CONCATENATION" and not join.option("axis")
        matches = (
            matches and is_slice(join.inputs[0], 0, turn) and is_slice(join.inputs[2], turn + 1, -1)
        )
    return join.inputs[1] if matches else None


def _skip_empty_parts(op: Operator) -> Operator:
    """Return a RESHAPE for a CONCATENATION of one tensor with empty ones; else `op` itself.

    A recurrent layer that returns only its last step writes each step so, into a list of one row.
    """
    parts = [x for x in op.inputs if 0 not in x.shape] if op.name == "CONCATENATION" else []
    if len(parts) != 1 or len(op.inputs) == 1 or parts[0].shape != op.outputs[0].shape:
        return op
    return Operator("RESHAPE", [parts[0], indices(parts[0].shape)], op.outputs, {}, op.origin)


def _find_needed_operators(
    body: Graph, outputs: Sequence[Tensor], inputs: set[Tensor]
) -> tuple[tuple[Operator, ...], set[Tensor]]:
    """Return the operators that compute `outputs` from `inputs`, and the other body inputs read."""
    needed = set(outputs) - inputs
    operators = list[Operator]()
    for op in reversed(body.operators):
        if needed.intersection(op.outputs):
            operators.insert(0, op)
            needed |= set(op.inputs) - inputs
    return tuple(operators), needed.intersection(body.inputs)
