"""Each scale holds all values of its tensor, and constants are rounded to the nearest step."""

from __future__ import annotations

import numpy as np
import pytest

from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.models.graph import FLOAT, Graph, Tensor, constant
from tinymlaas.prepare.quantise.integer_model import share_state_ranges
from tinymlaas.prepare.quantise.scales import quantise_graph

each_width = pytest.mark.parametrize("activations", [Activations.INT8, Activations.INT16X8])


def assert_spans(x: Tensor, low: float, high: float) -> None:
    """Check the real numbers that the smallest and the largest integer of `x` stand for."""
    limits = np.iinfo(x.dtype)
    step = float(x.affine.scale)
    ends = [step * (end - x.affine.zero_point) for end in (limits.min, limits.max)]
    assert ends == pytest.approx([low, high], abs=step * (0.51 if x.dtype == np.int8 else 1.01))


def assert_rounded(x: Tensor, real: np.ndarray) -> None:
    """Check a constant that has a scale for each row."""
    assert np.abs(x.data.T - real.T / x.affine.scales.astype(np.float64)).max() <= 0.501


def quantise_layer(weights: np.ndarray, bias: np.ndarray, activations: Activations) -> list[Tensor]:
    graph = Graph([x := Tensor((1, weights.shape[1]), FLOAT)])
    y = graph.add("FULLY_CONNECTED", x, constant(weights), constant(bias), shape=(1, len(bias)))
    graph.outputs = [y]
    (layer,) = quantise_graph(graph, {x: (-1.0, 1.0), y: (-9.0, 9.0)}, activations).operators
    return layer.inputs


@pytest.mark.parametrize("span", [(-8.0, 1.0), (-1.0, 8.0), (-8.0, 0.0), (0.0, 8.0)])
def test_int8_spans_the_range_and_int16_its_larger_side(span: tuple[float, float]) -> None:
    graph = Graph([x := Tensor((1, 4), FLOAT)])
    graph.outputs = [y := graph.add("ADD", x, x)]
    ranges = {x: span, y: (-16.0, 16.0)}
    assert_spans(quantise_graph(graph, ranges, Activations.INT8).inputs[0], *span)
    assert_spans(quantise_graph(graph, ranges, Activations.INT16X8).inputs[0], -8, 8)


@pytest.mark.parametrize(("has_other_reader", "low"), [(False, 0), (True, -8)])
def test_input_of_a_relu_is_clipped_only_if_nothing_else_reads_it(
    has_other_reader: bool, low: int
) -> None:
    graph = Graph([x := Tensor((1, 4), FLOAT)])
    positive = graph.add("RELU", x)
    graph.outputs = [y := graph.add("ADD", positive, x if has_other_reader else positive)]
    ranges = {x: (-8.0, 2.0), positive: (0.0, 2.0), y: (-8.0, 4.0)}
    assert_spans(quantise_graph(graph, ranges, Activations.INT8).inputs[0], low, 2)


def test_shared_scale_spans_the_ranges_of_all_its_tensors() -> None:
    graph = Graph([x := Tensor((1, 2, 2, 1), FLOAT)])
    graph.outputs = [y := graph.add("AVERAGE_POOL_2D", x, shape=(1, 1, 1, 1))]
    result = quantise_graph(graph, {x: (-8.0, 4.0), y: (-2.0, 1.0)}, Activations.INT8)
    assert_spans(result.inputs[0], -8, 4)
    assert result.outputs[0].affine == result.inputs[0].affine


def test_both_ends_of_a_state_get_their_joint_range() -> None:
    graph = Graph([x := Tensor((1, 4), FLOAT)])
    graph.outputs = [y := graph.add("NEG", x)]
    shared = share_state_ranges(graph, {x: (-3.0, 1.0), y: (-1.0, 3.0)}, [(0, 0)])
    assert shared[x] == shared[y] == (-3.0, 3.0)


@each_width
def test_each_channel_of_weights_uses_the_whole_of_int8(activations: Activations) -> None:
    real_weights = np.float32([[-3.0, 0.7, 1.1], [0.002, -0.0013, 0.0007]])
    real_bias = np.float32([0.3, -0.01])
    x, weights, bias = quantise_layer(real_weights, real_bias, activations)
    assert weights.data[:, 0].tolist() == [-127, 127]
    assert_rounded(weights, real_weights)
    assert_rounded(bias, real_bias)
    np.testing.assert_allclose(bias.affine.scales, x.affine.scale * weights.affine.scales, 1e-6)


@each_width
def test_large_bias_beside_tiny_weights_keeps_its_value(activations: Activations) -> None:
    real_bias = np.float32([5, -5])
    _, _, bias = quantise_layer(np.full((2, 3), 1e-8), real_bias, activations)
    assert_rounded(bias, real_bias)


def test_quiet_int16_channel_leaves_room_for_its_products_in_32_bits() -> None:
    real_weights = np.float32([[1e-8] * 64, [2e-4] * 64, [0.5] * 64])
    _, weights, bias = quantise_layer(real_weights, np.float32([5, -5, 5]), Activations.INT16X8)
    max_products = np.abs(weights.data.astype(np.int64)).sum(axis=1) * 2**15
    assert np.all(max_products + np.abs(bias.data) < 2**31)
    assert weights.data[2, 0] == 127
