"""Graphs of int8 whose convolutions have dead, quiet and loud channels, as training leaves them."""

from __future__ import annotations

import numpy as np

from tests.fuzz.graphs import extreme_sums, tflite_moves
from tests.fuzz.graphs.graph import Graph, Node
from tests.fuzz.graphs.onnx_graph import OnnxGraph
from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.compiler.onnx_networks import Net
from tests.support.models.tflite.tflite_graph import draw_channel_factors

_MAX_BIAS = 1.9 * 2**30  # in steps: beyond what fast kernels can double, and within int32


class _TrainedGrower(TfliteGrower):
    """Gives each channel a factor, and keeps the biases that are huge in a quiet one's scale."""

    def weights(self, *shape: int) -> np.ndarray:
        weights = super().weights(*shape)
        if len(shape) < 2:
            return weights
        factors, _ = draw_channel_factors(self.rng, np.zeros(shape[0], bool))
        return (weights.T * factors).T.astype("f4")

    def _operands(self, node: Node, x: str, how: tuple | None) -> list[str]:
        operands = super()._operands(node, x, how)
        if node.op not in ("CONV_2D", "DEPTHWISE_CONV_2D"):
            return operands
        graph = self.graph
        _, weights, bias = operands
        # A loud channel that the calibration has not seen: a scale of 0.25 to 16 in the output's.
        if self.chance(0.3):
            scales, zero, axis = graph.steps[weights]
            scales = scales.copy()
            unit = graph.steps[node.outputs[0]][0] / graph.steps[x][0]
            scales[self.rng.integers(len(scales))] = unit * 2 ** self.rng.uniform(-2, 4)
            graph.steps[weights] = scales, zero, axis
            graph.steps[bias] = scales * np.float32(graph.steps[x][0]), 0, 0
        steps = graph.constants[node.inputs[2]] / graph.steps[bias][0]
        graph.constants[bias] = np.rint(steps).clip(-_MAX_BIAS, _MAX_BIAS).astype("i4")
        return operands


def draw_graph(rng: np.random.Generator) -> Graph:
    """Return such a graph of TFLite, or one that onnxruntime has quantised."""
    return _grow_tflite(rng) if rng.random() < 0.65 else _quantise_onnx(rng)


def _grow_tflite(rng: np.random.Generator) -> Graph:
    grower = _TrainedGrower(rng, quantised=True)
    grower.most_elements = 12_000
    grower.input([1, grower.between(6, 14), grower.between(6, 14), grower.pick(8, 12, 16, 24)])
    moves = (tflite_moves.any_conv, tflite_moves.conv, tflite_moves.depthwise)
    moves += (tflite_moves.three_taps, tflite_moves.any_dense, tflite_moves.residual)
    grower.grow(moves, grower.between(1, 3))
    return grower.graph


def _quantise_onnx(rng: np.random.Generator) -> OnnxGraph:
    """Return a convolution, depthwise or not, with each tensor's value."""
    channels = int(rng.choice([8, 16, 24]))
    groups = int(rng.choice([1, channels]))
    window = int(rng.choice([1, 3]))
    net = Net(1, channels, 9, 9)
    net.rng = rng
    factors, _ = draw_channel_factors(rng, np.zeros(channels, bool))
    weights = (net.weights(channels, channels // groups, window, window).T * factors).T
    y = net("Conv", "x", weights, net.weights(channels), group=groups, pads=[window // 2] * 4)
    model = net.model(net("Relu", y) if rng.random() < 0.5 else y)
    return extreme_sums.read_quantised(
        model, list(rng.normal(size=(6, 1, channels, 9, 9)).astype("f4")), rng
    )
