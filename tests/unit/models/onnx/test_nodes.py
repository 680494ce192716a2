"""The shared ways to edit an ONNX graph: replace nodes, rename values, and compute one node."""

from __future__ import annotations

import numpy as np
import onnx
import pytest
from onnx import helper, parser

from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.nodes import Builder, rename_in_graph, rewrite_nodes

OPSETS = [helper.make_opsetid("", 17)]
WITH_BRANCHES = """
g (float[2] {x}, bool c) => (float[2] {y}) <float[2] {w} = {{1, 2}}> {{
    {y} = If (c) <
        then_branch = a () => (float[2] {inner}) {{ {inner} = Add ({x}, {w}) }},
        else_branch = b () => (float[2] other) {{ other = Neg ({x}) }}
    >
}}
"""


def test_a_rule_replaces_nodes_in_place_and_leaves_no_trace_where_it_gives_up() -> None:
    graph = parser.parse_graph(
        "g (float[2] x) => (float[2] y) { a = Abs (x)  b = Neg (a)  y = Relu (b) }"
    )

    def replace_negation(node: onnx.NodeProto, nodes: Builder) -> bool:
        factor = nodes.constant(-1)
        if node.op_type == "Neg":
            nodes.add("Mul", node.input[0], factor, output=node.output[0])
        return node.op_type == "Neg"

    assert rewrite_nodes(graph, replace_negation)
    assert [node.op_type for node in graph.node] == ["Abs", "Constant", "Mul", "Relu"]
    before = graph.SerializeToString()
    assert not rewrite_nodes(graph, replace_negation)
    assert graph.SerializeToString() == before


def test_values_are_renamed_where_they_are_declared_and_in_subgraphs() -> None:
    old = {name: name for name in ("x", "y", "w", "inner")}
    new = {"x": "y", "y": "x", "w": "weights", "inner": "sum"}
    graph = parser.parse_graph(WITH_BRANCHES.format(**old))
    rename_in_graph(graph, new)
    assert graph == parser.parse_graph(WITH_BRANCHES.format(**new))


@pytest.mark.parametrize(
    ("operator", "inputs"),
    [
        ("ConstantOfShape", [[3, 4]]),
        ("Expand", [[[1], [2], [3]], [1, 4]]),
        ("Tile", [[1, 2, 3], [4]]),
        ("Range", [0, 24, 2]),
        ("Add", [[[1], [2], [3]], [1, 2, 3, 4]]),
    ],
)
def test_a_result_above_the_limit_is_not_computed(
    operator: str, inputs: list, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = helper.make_node(operator, [f"in{n}" for n in range(len(inputs))], ["y"])
    arrays = [np.array(each, np.int64) for each in inputs]
    assert evaluate(node, arrays, OPSETS, max_elements=12)[0].size == 12
    runs = []
    monkeypatch.setattr("onnx.reference.ReferenceEvaluator", runs.append)
    assert evaluate(node, arrays, OPSETS, max_elements=11) is None
    assert not runs
