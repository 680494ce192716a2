"""Writes into Vela's graph how its NPU operators depend on one another.

Vela's file is made for an interpreter that runs every operator in order, so its NPU operators list
only what the CPU must know. Our compiler drops and checks steps by their operands, and needs more:

- A tensor that only NPU operators use is *hidden*: it lies somewhere in the NPU's part of the
  arena, and no operator lists it. An NPU operator may therefore have no output at all. Nor need it
  list a tensor that an earlier NPU operator has listed.
- A *shared* tensor, such as a concatenation, is an output of every NPU operator that writes a part.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.models.graph import Graph, Tensor
from tinymlaas.workers.compilers.ethos_u.vela import NPU_OPERATOR, VelaOutput

_DRIVER_INPUTS = 4  # of an NPU operator: payload, weights, arena, fast memory


@dataclass(frozen=True, eq=False)
class LinkedGraph:
    """A graph in which each tensor has one writer, and each NPU operator needs the one before.

    Attributes:
        graph: Its last output is the last of the `links`, so that no NPU operator is unused.
        offsets: The arena offsets of its tensors by number, except for the `links`.
        links: For each NPU operator, the number of a byte that it writes and the next one reads.
            It stands for the hidden tensors.
    """

    graph: Graph
    offsets: dict[int, int]
    links: tuple[int, ...]


def link_npu_operators(optimised: VelaOutput) -> LinkedGraph:
    """Return Vela's graph with the hidden and the shared tensors as operands.

    Each unfinished state of a shared tensor becomes a tensor of its own at the same offset, which
    the next writer reads. So the check of the layout sees if something overwrites it meanwhile.
    """
    graph = optimised.graph
    offsets = dict(optimised.offsets)
    numbers = optimised.iterate_free_numbers()
    writers_left = Counter(x for operator in optimised.npu_operators for x in operator.outputs)
    unfinished: dict[Tensor, Tensor] = {}
    links: list[Tensor] = []
    link_numbers = []
    operators = []
    for operator in graph.operators:
        if operator.name != NPU_OPERATOR:
            operators.append(operator)
            continue
        inputs = [unfinished.get(x, x) for x in operator.inputs[_DRIVER_INPUTS:]]
        inputs += (unfinished.pop(x) for x in operator.outputs if x in unfinished)
        inputs += links[-1:]
        writers_left.subtract(operator.outputs)
        for x in operator.outputs:
            if writers_left[x] and x.number is not None:
                number = next(numbers)
                unfinished[x] = replace(x, number=number, source=None)
                offsets[number] = offsets[x.number]
        link_numbers.append(next(numbers))
        links.append(Tensor((1,), np.dtype(np.int8), name="NPU", number=link_numbers[-1]))
        outputs = [*(unfinished.get(x, x) for x in operator.outputs), links[-1]]
        operators.append(replace(operator, inputs=inputs, outputs=outputs))
    linked_graph = Graph.of(graph.inputs, operators, [*graph.outputs, links[-1]])
    return LinkedGraph(linked_graph, offsets, tuple(link_numbers))
