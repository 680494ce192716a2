"""Finds the operators that finish a network's outputs, such as a softmax, for a student to take.

A layer with weights can learn any scale and offset, but neither a bound nor a normalisation.

A student is a smaller network that is trained to imitate the original. An output's "head" is the
tensor at which the two networks are compared, such as the logits. A network's `nodes` compute its
heads, and its `tail` computes the outputs from them.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import prod

from tinymlaas.models.graph import FLOAT, Shape
from tinymlaas.models.graph.operators import FUSED, traits
from tinymlaas.prepare.compression.network import DENSE, Network, Node

_NORMALISING_OPERATORS = ("SOFTMAX", "LOG_SOFTMAX", "L2_NORMALIZATION", "ARG_MAX")
_LINEAR_OPERATORS = ("ADD", "SUB", "MUL", "NEG")


@dataclass(frozen=True)
class Ending:
    """The `nodes` without weights that compute an output from the value `source` alone."""

    source: int
    nodes: tuple[Node, ...] = ()

    @property
    def functions(self) -> list[str]:
        """The names of the operators that a layer with weights could not replace."""
        return [node.name for node in self.nodes if _is_nonlinear(node)]


def is_flat(shape: Shape) -> bool:
    """Return whether at most one axis is longer than 1."""
    return max(shape, default=1) == prod(shape)


def _is_nonlinear(node: Node) -> bool:
    is_curved = node.name not in _LINEAR_OPERATORS or bool(node.options.get(FUSED))
    return node.name in _NORMALISING_OPERATORS or (traits(node.name).elementwise and is_curved)


def find_ending(network: Network, position: int) -> Ending:
    """Return the ending of an output: all from the first non-linear operator after the weights.

    What comes before a pool belongs to the body, so an ending starts from no more values than it
    gives, or from a dense layer's one row.
    """
    ending = Ending(output := network.outputs[position])
    max_elements = max(map(network.element_count, (output, network.heads[position].value)))
    dense = (node.output for node in network.nodes if node.name == DENSE)
    dense_rows = {value for value in dense if is_flat(network.shapes[value])}
    needed = {output}
    passed = list[Node]()
    nonlinear = False
    # Walk back from the output. Whenever it all depends on one small float value, and the nodes
    # passed were non-linear or only moved data, the ending is extended to that value.
    for node in reversed((*network.nodes, *network.tail)):
        if needed.isdisjoint(node.outputs):
            continue
        if node.weights is not None:
            break
        needed = {*needed, *node.inputs} - {*node.outputs, *network.constants}
        passed.append(node)
        nonlinear |= _is_nonlinear(node)
        moves = node.name in ("RESHAPE", "TRANSPOSE") and node.output == ending.source
        if len(needed) == 1 and (nonlinear or moves):
            (source,) = needed
            small = source in dense_rows or network.element_count(source) <= max_elements
            if small and network.dtypes[source] == FLOAT:
                ending = Ending(source, tuple(reversed(passed)))
                nonlinear = False
    return ending


def copy_endings(original: Network, student: Network) -> Network:
    """Return `student` with the original's ending for each output that it finishes otherwise.

    An output keeps its own ending if the two start from different shapes. The result has all its
    operators among its `nodes`, and no heads.
    """
    # The result has the values of both networks; those of the original are shifted by `offset`.
    offset = len(student.shapes)
    nodes = [*student.nodes, *student.tail]
    outputs = list(student.outputs)
    # For the source of each copied ending, the value that stands for it in the result.
    source_values = dict[int, int]()
    copied = set[Node]()
    for position, output in enumerate(original.outputs):
        original_ending = find_ending(original, position)
        student_ending = find_ending(student, position)
        original_shape = original.shapes[original_ending.source]
        student_shape = student.shapes[student_ending.source]
        only_unit_axes_differ = [n for n in original_shape if n > 1] == [
            n for n in student_shape if n > 1
        ]
        if original_ending.functions == student_ending.functions or not only_unit_axes_differ:
            continue
        if original_ending.source not in source_values:
            source_values[original_ending.source] = (
                student_ending.source
                if original_shape == student_shape
                else offset + original_ending.source
            )
            if original_shape != student_shape:
                nodes.append(
                    Node("RESHAPE", (student_ending.source,), (offset + original_ending.source,))
                )
        for node in (node for node in original_ending.nodes if node not in copied):
            copied.add(node)
            inputs = tuple(source_values.get(value, offset + value) for value in node.inputs)
            results = tuple(offset + value for value in node.outputs)
            nodes.append(replace(node, inputs=inputs, outputs=results))
        outputs[position] = source_values.get(output, offset + output)
    # Drop the nodes that no output needs any more, such as the student's own endings.
    needed = set(outputs)
    for node in reversed(nodes):
        if not needed.isdisjoint(node.outputs):
            needed.update(node.inputs)
    return Network(
        shapes=(*student.shapes, *original.shapes),
        dtypes=(*student.dtypes, *original.dtypes),
        constants={**student.constants, **{offset + v: x for v, x in original.constants.items()}},
        inputs=student.inputs,
        outputs=tuple(outputs),
        nodes=tuple(node for node in nodes if not needed.isdisjoint(node.outputs)),
        tail=(),
        heads=(),
    )
