"""The LOOP operator, which represents a recurrent layer, and passes to unroll and re-roll it.

A LOOP runs its only subgraph, the body, for a fixed number of iterations (the option ``turns``).
Its inputs and outputs correspond to those of the body by position:

* The first ``states`` inputs and outputs are states, carried from one iteration to the next.
* The next ``rows`` inputs are sequences. Iteration t reads row t of each, along the first axis.
* The remaining inputs are the same in every iteration.
* The remaining outputs are sequences. Iteration t writes row t of each.

Calibration and compression need a graph without loops. `unroll_loops` expands each loop and marks
every operator with its iteration, and `reroll_loops` restores the loop before the model is written.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from itertools import count

import numpy as np

from tinymlaas.models.graph import Graph, LoopIteration, Operator, Tensor, constant, indices

LOOP = "LOOP"
_STACK = -1
"""The `LoopIteration.number` of the operators that concatenate all iterations' output rows."""
_MIN_ITERATIONS = 3
"""A loop with fewer iterations stays unrolled, since its counter and copies would not pay off."""


def make_loop(
    body: Graph,
    inputs: Sequence[Tensor],
    outputs: Sequence[Tensor],
    turns: int,
    kinds: tuple[int, int],
) -> Operator:
    """Return a LOOP that runs `body` for `turns` iterations.

    `kinds` is the pair (number of states, number of input sequences).
    """
    options = {"turns": turns, "states": kinds[0], "rows": kinds[1]}
    return Operator(LOOP, list(inputs), list(outputs), options, subgraphs=(body,))


def unroll_loops(graph: Graph) -> Graph:
    """Return `graph` with every LOOP unrolled. The iterations share their constant tensors."""
    if not any(op.name == LOOP for op in graph.operators):
        return graph
    flat = Graph(graph.inputs)
    loops = count()
    finals = dict[Tensor, Tensor]()
    for operator in graph.operators:
        if operator.name == LOOP:
            finals |= _unroll_loop(flat, operator, next(loops), finals)
        else:
            flat.append(operator)
    flat.outputs = graph.outputs
    return flat.with_tensors(finals)


def _unroll_loop(
    flat: Graph, loop: Operator, number: int, finals: dict[Tensor, Tensor]
) -> dict[Tensor, Tensor]:
    """Append the iterations of `loop`, which is loop `number` of the graph, to `flat`.

    Return a map from the state outputs of `loop` to the tensors that now hold the final states.
    `finals` is that map for the earlier loops.
    """
    (body,) = loop.subgraphs
    state_count = loop.option("states")
    sequence_count = loop.option("rows")
    operands = [finals.get(x, x) for x in loop.inputs]
    # Copy a constant initial state through a RESHAPE, so that the first iteration reads a computed
    # tensor like all the others.
    flat.origin, rows = loop.origin, list[list[Tensor]]()
    states = [
        x if x.data is None else flat.add_move("RESHAPE", x, indices(x.shape), shape=x.shape)
        for x in operands[:state_count]
    ]

    # `positions` is assigned in the loop below. It numbers the operators of each iteration.
    def add(
        name: str, inputs: list[Tensor], outputs: list[Tensor], turn: int, **options: object
    ) -> None:
        origin = replace(loop.origin, turn=LoopIteration(number, turn, next(positions)))
        flat.append(Operator(name, inputs, outputs, options, origin))

    def as_row(x: Tensor) -> Tensor:
        return replace(x, shape=(1, *x.shape[1:]), data=None, source=None, number=None)

    for turn in range(loop.option("turns")):
        positions = count()
        copies = dict(zip(body.inputs, [*states, *operands[state_count:]], strict=True))
        for inner, sequence in zip(
            body.inputs[state_count:],
            operands[state_count : state_count + sequence_count],
            strict=False,
        ):
            row = as_row(sequence)
            copies[inner] = replace(inner)
            begin = indices([turn, *[0] * len(sequence.shape[1:])])
            add("SLICE", [sequence, begin, indices(row.shape)], [row], turn)
            add("RESHAPE", [row, indices(inner.shape)], [copies[inner]], turn)
        for operator in body.operators:
            copies |= {x: replace(x) for x in operator.outputs}
            inputs, outputs = (
                [copies.get(x, x) for x in side] for side in (operator.inputs, operator.outputs)
            )
            add(operator.name, inputs, outputs, turn, **operator.options)
        results = [copies.get(x, x) for x in body.outputs]
        states = results[:state_count]
        rows.append([as_row(x) for x in loop.outputs[state_count:]])
        for x, row in zip(results[state_count:], rows[-1], strict=True):
            add("RESHAPE", [x, indices(row.shape)], [row], turn)
    for sequence, *parts in zip(loop.outputs[state_count:], *rows, strict=True):
        add("CONCATENATION", parts, [sequence], _STACK, axis=0)
    return dict(zip(loop.outputs, states, strict=False))


def reroll_loops(graph: Graph) -> tuple[Graph, dict[Tensor, list[Tensor]]]:
    """Turn each unrolled loop back into a LOOP, if its iterations are still alike.

    Return the new graph, and a map from each non-constant tensor of the new bodies to the tensors
    of `graph` that it represents. A loop that cannot be rolled stays unrolled.
    """
    loops = defaultdict[int, list[Operator]](list)
    for operator in graph.operators:
        if operator.origin.turn is not None:
            loops[operator.origin.turn.loop].append(operator)
    members: dict[Tensor, list[Tensor]] = {}
    for operators in loops.values():
        try:
            rolling = _LoopReroller(operators)
            graph = rolling.replace_with_loop(graph)
        except _CannotRoll:
            continue
        members |= rolling.members
    return graph, members


class _CannotRoll(Exception):
    """An unrolled loop is too short to roll, or no single body can express its iterations."""


class _LoopReroller:
    """Reconstructs the body of an unrolled loop by comparing its iterations.

    A column is the list of the operators, or tensors, that have the same position in each
    iteration. Each column becomes one operator or tensor of the body. The constructor and
    `replace_with_loop` raise `_CannotRoll` if that is not possible.
    """

    def __init__(self, operators: list[Operator]) -> None:
        self._operators = operators
        # The CONCATENATIONs that join the iterations' rows into output sequences.
        self._stacks: list[Operator] = []
        # The iteration that computes each tensor.
        self._turns: dict[Tensor, LoopIteration] = {}
        columns = defaultdict[int, dict[int, Operator]](dict)
        for operator in operators:
            turn = operator.origin.turn
            assert turn is not None  # noqa: S101 - for the type checker
            if turn.number == _STACK:
                self._stacks.append(operator)
            else:
                columns[turn.position][turn.number] = operator
                self._turns |= dict.fromkeys(operator.outputs, turn)
        # The number of iterations.
        self._count = 1 + max((turn.number for turn in self._turns.values()), default=0)
        if self._count < _MIN_ITERATIONS or any(len(c) != self._count for c in columns.values()):
            raise _CannotRoll
        self._columns = [[c[n] for n in range(self._count)] for _, c in sorted(columns.items())]
        # For each tensor of the body, the unrolled tensors that it represents.
        self.members: dict[Tensor, list[Tensor]] = {}
        self._inner: dict[Tensor, Tensor] = {}  # unrolled tensor -> body tensor
        for column in self._columns:
            for results in zip(*(op.outputs for op in column), strict=True):
                self._inner |= dict.fromkeys(results, self._new_tensor(results))
        # The three kinds of loop input. `_states` maps a body output to the body input that it
        # feeds and to the initial value.
        self._states: dict[Tensor, tuple[Tensor, Tensor]] = {}
        self._rows: dict[Tensor, Tensor] = {}  # body input -> sequence outside the loop
        self._fixed: dict[Tensor, Tensor] = {}  # tensor outside the loop -> body input
        self._body = list(filter(None, map(self._body_operator, self._columns)))

    def _new_tensor(self, tensors: Sequence[Tensor]) -> Tensor:
        """Create the body tensor that represents `tensors`, and record it in `members`."""
        inner = replace(tensors[-1], data=None)
        self.members[inner] = list(tensors)
        return inner

    def _body_operator(self, column: list[Operator]) -> Operator | None:
        """Return the body operator for `column`.

        Return None for the SLICE that reads a row of a sequence: its result becomes a body input.
        """
        first = column[0]
        if any((op.name, op.options) != (first.name, first.options) for op in column):
            raise _CannotRoll
        inputs = list(zip(*(op.inputs for op in column), strict=True))
        outputs = [self._inner[x] for x in first.outputs]
        if first.name == "SLICE" and not _are_equal_tensors(inputs[1]):
            if first.inputs[0] in self._turns:
                raise _CannotRoll
            self._rows[outputs[0]] = first.inputs[0]
            return None
        origin = replace(first.origin, turn=None)
        return Operator(first.name, list(map(self._input, inputs)), outputs, first.options, origin)

    def _input(self, column: Sequence[Tensor]) -> Tensor:
        """Return the body tensor for an operand, given the tensor that each iteration reads.

        The operand must be a result of the same iteration, a result of the previous one (a state),
        a constant, or one tensor from outside the loop.
        """
        first, *later = column
        turns = [self._turns[x].number if x in self._turns else None for x in column]
        if turns == list(range(self._count)):
            return self._inner[first]
        # A state comes from outside in the first iteration, and from the previous one after that.
        if turns == [None, *range(self._count - 1)]:
            result = self._inner[later[0]]
            if result not in self._states:
                self._states[result] = self._new_tensor([*column, self.members[result][-1]]), first
            inner, initial = self._states[result]
            if _are_equal_tensors([initial, first]):
                return inner
        elif all(x.data is not None for x in column):
            return first if _are_equal_tensors(column) else _average_biases(column)
        elif all(x is first for x in later) and first not in self._turns:
            return self._fixed.setdefault(
                first, self._fixed.get(first) or self._new_tensor([first])
            )
        raise _CannotRoll

    def replace_with_loop(self, graph: Graph) -> Graph:
        """Return `graph` with the unrolled operators replaced by one LOOP."""
        in_loop = set(self._operators)
        outer_operators = [op for op in graph.operators if op not in in_loop]
        stacked = {stack.outputs[0]: self._input(stack.inputs) for stack in self._stacks}
        for x in (*graph.outputs, *(x for op in outer_operators for x in op.inputs)):
            if x not in self._turns:
                continue
            if self._turns[x].number != self._count - 1:
                raise _CannotRoll
            # A result that is read only after the loop leaves it as an extra state.
            if (result := self._inner[x]) not in self._states:
                zeros = constant(np.zeros(x.shape), x.dtype)
                self._states[result] = self._new_tensor(self.members[result]), zeros
        finals = [self.members[x][-1] for x in self._states]
        states = list(self._states.values())
        fixed = self._fixed
        inner = [*(x for x, _ in states), *self._rows, *fixed.values()]
        outer = [*(x for _, x in states), *self._rows.values(), *fixed]
        body = Graph.of(inner, self._body, [*self._states, *stacked.values()])
        kinds = len(states), len(self._rows)
        loop = make_loop(
            body.subgraph(body.outputs), outer, [*finals, *stacked], self._count, kinds
        )
        loop.origin = replace(self._operators[0].origin, turn=None)
        # Insert the loop right after the last operator that produces one of its inputs. No reader
        # of its results may come before that point.
        loop_index = max(
            (index + 1 for index, op in enumerate(outer_operators) if {*op.outputs} & {*outer}),
            default=0,
        )
        if any({*op.inputs} & {*loop.outputs} for op in outer_operators[:loop_index]):
            raise _CannotRoll
        return Graph.of(
            graph.inputs,
            [*outer_operators[:loop_index], loop, *outer_operators[loop_index:]],
            graph.outputs,
        )


def _are_equal_tensors(tensors: Sequence[Tensor]) -> bool:
    """Return whether `tensors` are all the same tensor, or constants with equal values."""
    first = tensors[0]
    return all(
        x is first
        or (x.data is not None and first.data is not None and np.array_equal(x.data, first.data))
        for x in tensors
    )


def _average_biases(constants: Sequence[Tensor]) -> Tensor:
    """Average the biases of all iterations, which compression may have corrected separately.

    Raises:
        _CannotRoll: the constants are not float vectors, so they cannot be biases.
    """
    if any(x.dtype.kind != "f" or len(x.shape) != 1 for x in constants):
        raise _CannotRoll
    values = np.mean([np.asarray(x.data) for x in constants], axis=0, dtype=np.float64)
    return replace(constants[0], data=values.astype(constants[0].dtype))
