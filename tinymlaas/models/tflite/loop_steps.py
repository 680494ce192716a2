"""Counts the steps of a TFLite WHILE without running it, and refuses loops that ask for much."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.text import format_count
from tinymlaas.models.model_limits import MAX_LOOP_MACS, MAX_LOOP_STEPS, long_loop_error
from tinymlaas.models.tflite.macs import count_macs
from tinymlaas.models.tflite.model import (
    TfliteGraph,
    TfliteOperator,
    TfliteTensor,
    constant_bytes,
    read_tflite,
)

_MAX_UPDATES = 8  # operators between a counter and its next value
_COPIES = ("CAST", "EXPAND_DIMS", "RESHAPE")
# Each comparison of a and b holds while sign × (b − a) + margin is positive.
_SIGN_AND_MARGIN = {
    "LESS": (1, 0),
    "LESS_EQUAL": (1, 1),
    "GREATER": (-1, 0),
    "GREATER_EQUAL": (-1, 1),
}


class LoopCounter(NamedTuple):
    """An integer that is `start` in a loop's first step, and grows by `increment` in each."""

    start: int
    increment: int = 0

    def plus(self, other: LoopCounter, sign: int) -> LoopCounter:
        """Return the sum of this counter and `sign` times the `other`."""
        return LoopCounter(self.start + sign * other.start, self.increment + sign * other.increment)


class CountedLoop(NamedTuple):
    """A loop's `steps`, which may be infinite, and the `counters` of its body by tensor index."""

    steps: float
    counters: dict[int, LoopCounter]


def check_loops(data: bytes) -> None:
    """Refuse the TFLite model `data` if its loops take too many steps, or too much work.

    Raises:
        UnsupportedModel: names the loop and the limit.
    """
    graphs = read_tflite(data).graphs
    if len(graphs) == 1:
        return
    analysis = LoopAnalysis(data)
    macs = 0
    counted_loops = []
    for number, graph in enumerate(graphs):
        for index, loop in enumerate(graph.operators):
            if loop.name != "WHILE" or (loop_count := analysis.count(graph, loop)) is None:
                continue
            if loop_count.steps > MAX_LOOP_STEPS:
                takes = (
                    "never ends" if loop_count.steps == inf else f"takes {loop_count.steps:,} steps"
                )
                raise long_loop_error(f"operator {index} (WHILE) {takes}")
            counted_loops.append((number, loop.subgraphs[1], int(loop_count.steps)))
    runs = _count_runs(counted_loops)
    for owner, body_index, steps in counted_loops:
        body = graphs[body_index]
        step_macs = sum(count_macs(operator, body) for operator in body.operators)
        macs += runs.get(owner, 1) * steps * step_macs
    if macs > MAX_LOOP_MACS:
        raise UnsupportedModel(
            f"the model's loops need {format_count(macs)} multiply-accumulates; the limit is "
            f"{format_count(MAX_LOOP_MACS)}. Use a smaller model"
        )


def _count_runs(loops: list[tuple[int, int, int]]) -> dict[int, int]:
    """Return how often each body runs in all. A loop is its graph's index, its body's, and steps.

    Raises:
        UnsupportedModel: the steps of nested loops multiply to more than the limit.
    """
    runs: dict[int, int] = {}
    is_settled = False
    while not is_settled:  # counts only grow, and the limit bounds them
        is_settled = True
        for owner, body, steps in loops:
            total = runs.get(owner, 1) * steps
            if total > MAX_LOOP_STEPS:
                raise long_loop_error(f"a nested WHILE takes {total:,} steps in all")
            if total > runs.get(body, 1):
                runs[body] = total
                is_settled = False
    return runs


class LoopAnalysis:
    """Follows the single integers of a TFLite model through its loops."""

    def __init__(self, data: bytes) -> None:
        """Read the checked TFLite file `data`."""
        self._graphs = read_tflite(data).graphs
        self._buffers = constant_bytes(data)

    def count(
        self,
        graph: TfliteGraph,
        loop: TfliteOperator,
        read_computed: Callable[[int], int] | None = None,
    ) -> CountedLoop | None:
        """Count a WHILE of `graph`; return None unless its counters alone decide when it ends.

        `read_computed` gives the value of an integer of `graph` that is no constant.
        """
        if len(loop.subgraphs) != 2:
            return None
        condition, body = (self._graphs[number] for number in loop.subgraphs)
        constants = self._follow(body, {})
        writers = {index: op for op in body.operators for index in op.outputs}
        # The loop variables that are counters, by their tensor index in either subgraph.
        in_body: dict[int, LoopCounter] = {}
        in_condition: dict[int, LoopCounter] = {}
        variables = zip(loop.inputs, condition.inputs, body.inputs, body.outputs, strict=False)
        for initial, tested, before, after in variables:
            start = self._read_constant(graph.tensors[initial])
            if start is None and read_computed and _is_integer(graph.tensors[initial]):
                start = read_computed(initial)
            increment = _find_increment(before, after, writers, constants)
            if start is not None and increment is not None:
                in_body[before] = in_condition[tested] = LoopCounter(start, increment)
        steps = _count_steps(condition, self._follow(condition, in_condition))
        return None if steps is None else CountedLoop(steps, self._follow(body, in_body))

    def _read_constant(self, tensor: TfliteTensor) -> int | None:
        if tensor.data_bytes is None or not _is_integer(tensor):
            return None
        return int.from_bytes(self._buffers[tensor.buffer], "little", signed=True)

    def _follow(
        self, graph: TfliteGraph, input_counters: dict[int, LoopCounter]
    ) -> dict[int, LoopCounter]:
        """Return the `input_counters`, the constants, and all sums and copies of these."""
        values = enumerate(map(self._read_constant, graph.tensors))
        counters = {
            index: LoopCounter(value) for index, value in values if value is not None
        } | input_counters
        for operator in graph.operators:
            match operator.name, [*map(counters.get, operator.inputs)], operator.outputs:
                case "ADD" | "SUB", [LoopCounter() as a, LoopCounter() as b], [result]:
                    counters[result] = a.plus(b, 1 if operator.name == "ADD" else -1)
                case name, [LoopCounter() as a, *_], [result] if name in _COPIES:
                    counters[result] = a
        return counters


def _is_integer(tensor: TfliteTensor) -> bool:
    return tensor.type in ("INT32", "INT64") and tensor.size == 1


def _find_increment(
    before: int, after: int, writers: dict[int, TfliteOperator], constants: dict[int, LoopCounter]
) -> int | None:
    """Return the constant that a loop's body adds to the tensor `before` to get `after`."""
    increment = 0
    index = after
    for _ in range(_MAX_UPDATES):
        if index == before:
            return increment
        writer = writers.get(index)
        match (writer.name, *writer.inputs) if writer else ():
            case "ADD", int(other), int(constant) if constant in constants:
                increment += constants[constant].start
            case "ADD", int(constant), int(other) if constant in constants:
                increment += constants[constant].start
            case "SUB", int(other), int(constant) if constant in constants:
                increment -= constants[constant].start
            case "CAST", int(other):
                pass
            case _:
                return None
        index = other
    return None


def _count_steps(condition: TfliteGraph, counters: dict[int, LoopCounter]) -> float | None:
    """Return the first step at which a loop's `condition` is false; None if that is not known."""
    # For each boolean tensor, by index, the first step at which it is false.
    ends: dict[int, float] = {}
    for operator in condition.operators:
        match operator.name, operator.inputs, operator.outputs:
            case "LOGICAL_AND", [a, b], [result] if a in ends and b in ends:
                ends[result] = min(ends[a], ends[b])
            case name, [a, *_], [result] if name in _COPIES and a in ends:
                ends[result] = ends[a]
            case name, [a, b], [result] if name in _SIGN_AND_MARGIN and {a, b} <= counters.keys():
                sign, margin = _SIGN_AND_MARGIN[name]
                gap = LoopCounter(margin).plus(counters[b], sign).plus(counters[a], -sign)
                ends[result] = _count_while_positive(gap)
    return ends.get(condition.outputs[0]) if condition.outputs else None


def _count_while_positive(gap: LoopCounter) -> float:
    if gap.start <= 0:
        return 0
    # The increment is negative, so this is start / |increment|, rounded up.
    return inf if gap.increment >= 0 else -(gap.start // gap.increment)
