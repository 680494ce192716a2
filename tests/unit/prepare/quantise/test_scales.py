"""For an updatable module, every training is quantised to the same operators."""

from __future__ import annotations

import pytest

from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.models.graph import FLOAT, Graph, Tensor
from tinymlaas.prepare.quantise.scales import quantise_graph, share_scales_always


def list_operators(graph: Graph, ranges: dict, activations: Activations) -> list[str]:
    with share_scales_always(True):
        return [each.name for each in quantise_graph(graph, ranges, activations).operators]


@pytest.mark.parametrize("activations", [Activations.INT8, Activations.INT16X8])
@pytest.mark.parametrize("function", ["TANH", "LOGISTIC"])
@pytest.mark.parametrize("order", [1, -1])
def test_a_fixed_scale_is_joined_alike_whether_the_other_input_fits_it_or_not(
    activations: Activations, function: str, order: int
) -> None:
    graph = Graph([x := Tensor((1, 4), FLOAT), other := Tensor((1, 4), FLOAT)])
    fixed = graph.add(function, x)
    graph.outputs = [both := graph.add("CONCATENATION", *[fixed, other][::order], shape=(1, 8))]
    for high in (0.9, 5.0):
        ranges = {x: (0.0, 1.0), fixed: (0.0, 0.8), other: (0.0, high), both: (0.0, high)}
        assert list_operators(graph, ranges, activations) == [function, "QUANTIZE", "CONCATENATION"]


@pytest.mark.parametrize("low", [-3.0, -40.0])
def test_a_fixed_scale_is_kept_where_values_only_move(low: float) -> None:
    graph = Graph([x := Tensor((1, 4), FLOAT)])
    fixed = graph.add("LOG_SOFTMAX", x)
    graph.outputs = [flat := graph.add("RESHAPE", fixed, shape=(4,))]
    ranges = {x: (low, 1.0), fixed: (low, 0.0), flat: (low, 0.0)}
    assert list_operators(graph, ranges, Activations.INT8) == ["LOG_SOFTMAX", "RESHAPE"]
