"""Makes a failing case smaller for as long as it fails in the same way."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.fuzz.graphs.cases import Case, Verdict
from tests.fuzz.graphs.graph import Graph


def shrunk(case: Case, found: Verdict, judge: Callable[[Case], Verdict]) -> tuple[Case, Verdict]:
    """Return a case from which no node can be taken, and its verdict."""
    tried = {str(case)}
    while True:
        plain = [replace(case, simulated=False)] * case.simulated
        for other in (
            *plain,
            *(replace(case, graph=g) for g in sorted(_less(case.graph), key=_size)),
        ):
            if str(other) in tried or not other.graph.inputs:
                continue
            tried.add(str(other))
            if (now := judge(other)).kind == found.kind:
                case, found = other, now
                break
        else:
            return case, found


def _size(graph: Graph) -> tuple[int, int]:
    return len(graph.nodes), len(graph.outputs)


def _less(graph: Graph) -> Iterator[Graph]:
    """Yield smaller graphs that end earlier, begin later, or lack an output."""
    made = [node.outputs for node in graph.nodes if set(node.inputs) & set(graph.values)]
    others = [[name for name in graph.outputs if name != less] for less in graph.outputs]
    parts = [graph.part(outputs) for outputs in (*made, *others, graph.outputs) if outputs]
    parts += [graph.part(graph.outputs, names) for names in made]
    yield from (part for part in parts if part.nodes and _size(part) < _size(graph))
