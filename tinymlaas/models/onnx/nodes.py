"""Edits an ONNX graph: replaces nodes by a rule, builds the new nodes, and renames values."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from tinymlaas.models.onnx.node_fields import Node
from tinymlaas.models.onnx.operator_sets import OPSET


class Builder:
    """Collects the new nodes of an ONNX graph that is being rewritten for version `opset`."""

    def __init__(self, opset: int = OPSET, prefix: str = "tinymlaas_written") -> None:
        """Start an empty list of ONNX nodes. Generated tensor names begin with `prefix`."""
        self._prefix = prefix
        self.opset = opset
        # The nodes of the new graph so far, in order.
        self.kept: list[Any] = []
        # The number of names generated so far.
        self._fresh = 0

    def add(self, operator: str, *inputs: str, output: str = "", **attributes: Any) -> str:
        """Add a node of ONNX's own operators; return the name of its output."""
        from onnx import helper

        fresh = self.fresh_name()
        name = output or fresh
        self.kept.append(helper.make_node(operator, list(inputs), [name], **attributes))
        return name

    def append(self, *nodes: Node) -> None:
        """Add finished nodes, such as one of the graph's own."""
        self.kept += nodes

    def fresh_name(self) -> str:
        """Return an unused name for a new tensor of the ONNX graph."""
        self._fresh += 1
        return f"{self._prefix}_{self._fresh}"

    def constant(self, value: Any, dtype: Any = "float32") -> str:
        """Add an ONNX Constant node, float32 by default; return the name of its output."""
        import numpy as np
        from onnx import numpy_helper

        return self.add("Constant", value=numpy_helper.from_array(np.array(value, dtype)))

    def dequantise(self, node: Any, positions: tuple[int, int, int], **attributes: Any) -> str:
        """Add a DequantizeLinear of the value, scale and zero point at input `positions`."""
        return self.add("DequantizeLinear", *present_inputs(node, positions), **attributes)

    def quantise(self, node: Any, value: str, positions: tuple[int, int]) -> None:
        """Add a QuantizeLinear of `value` that produces the output of the replaced `node`.

        `positions` has the indices of the node's inputs that hold the scale and the zero point.
        """
        self.add("QuantizeLinear", value, *present_inputs(node, positions), output=node.output[0])


Writer = Callable[[Any, Builder, dict[str, Any]], bool]
"""Rewrites one node in standard ONNX operators; returns False if it cannot."""


Rule = Callable[[Node, Builder], bool]
"""Adds the nodes that take a node's place, which may include it; returns False to leave it."""


def rewrite_nodes(graph: Any, rule: Rule, nodes: Builder | None = None) -> bool:
    """Apply `rule` to each node of a ``GraphProto``, in order; return whether it replaced any.

    `nodes` is a new builder, for a rule that needs the opset or makes up names. What a rule has
    added before it returns False is dropped. For the graphs within nodes, see `iter_graphs`.
    """
    nodes = nodes or Builder()
    is_changed = False
    for node in graph.node:
        count_before = len(nodes.kept)
        if rule(node, nodes):
            is_changed = True
        else:
            nodes.kept[count_before:] = [node]
    if is_changed:
        del graph.node[:]
        graph.node.extend(nodes.kept)
    return is_changed


def rename_in_node(node: Node, names: Mapping[str, str]) -> None:
    """Give the values that `node` reads or writes their new `names`, also in its subgraphs."""
    for side in (node.input, node.output):
        side[:] = [names.get(name, name) for name in side]
    for attribute in node.attribute:
        if attribute.HasField("g"):
            rename_in_graph(attribute.g, names)


def rename_in_graph(graph: Any, names: Mapping[str, str]) -> None:
    """Give the values of a ``GraphProto`` their new `names`, wherever they are declared or used."""
    for value in (*graph.input, *graph.initializer, *graph.value_info, *graph.output):
        if value.name in names:
            value.name = names[value.name]
    for node in graph.node:
        rename_in_node(node, names)


def present_inputs(node: Any, positions: tuple[int, ...]) -> list[str]:
    """Return the inputs of `node` at `positions`, without omitted ones at the end."""
    names = [
        node.input[positions] if positions < len(node.input) else "" for positions in positions
    ]
    while names and not names[-1]:
        names.pop()
    return names


def iter_graphs(graph: Any) -> Iterator[Any]:
    """Yield `graph` and all graphs within it. The caller may replace the nodes of each."""
    yield graph
    for node in graph.node:
        for attribute in node.attribute:
            if attribute.HasField("g"):
                yield from iter_graphs(attribute.g)
