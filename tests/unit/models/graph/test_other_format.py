"""Random float graphs, converted, against the reference of the format they came from."""

from __future__ import annotations

import numpy as np
import pytest

from tests.fuzz.graphs import onnx_moves, tflite_moves
from tests.fuzz.graphs.comparison import difference
from tests.fuzz.graphs.single_graphs import tflite
from tinymlaas.contract.errors import Rejection, UnsupportedModel
from tinymlaas.models.graph.convert import convert_and_check
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect

GRAPHS = 30


@pytest.mark.parametrize("moves", [onnx_moves, tflite_moves], ids=["onnx", "tflite"])
def test_a_converted_graph_computes_the_same_or_is_refused_beforehand(moves):
    taken = 0
    for seed in range(GRAPHS):
        graph = moves.grown(np.random.default_rng(seed), quantised=False, mixed=seed % 3 == 0)
        try:
            found = inspect(graph.file(), "graph")
        except Rejection:
            continue
        try:
            data, summary = convert_and_check(found.model, found.summary)
        except UnsupportedModel as error:
            assert "would" not in str(error), f"seed {seed}: {error}"  # noqa: PT017
            continue
        assert summary.format is not found.format
        other = open_reference(data, summary.format)
        assert difference(graph, [other.run(sample) for sample in graph.samples()]) == "", seed
        taken += 1
    assert taken >= GRAPHS // 3


def test_a_quotient_still_stops_at_the_largest_float_in_onnx():
    n = tflite()
    x = n.input([1, 4])
    n.graph.outputs = [n("MUL", x, n("DIV", [1.0], x, table="Div"), table="Mul")]
    inspected = inspect(n.graph.file(), "graph")
    data, summary = convert_and_check(inspected.model, inspected.summary)
    (product,) = open_reference(data, summary.format).run([np.float32([[0, 1, -2, 0]])])
    assert product.tolist() == [[0, 1, 1, 0]]
