"""Networks with nearly dead channels, from onnxruntime's quantiser, and their worst inputs.

That quantiser puts the bias of such a channel just inside int32: see
``_adjust_weight_scale_for_int32_bias`` in its ``qdq_quantizer.py``.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import onnx

from tests.fuzz.graphs.graph import Node
from tests.fuzz.graphs.onnx_graph import OnnxGraph
from tests.support.compiler.onnx_networks import Net, quantised

KINDS = ("dense", "pointwise", "padded", "depthwise", "transposed")
_CHANNELS = 8


def draw_network(rng: np.random.Generator, kind: str, *, tail: bool = False):
    """Return a float model, and inputs that drive each sum of its first layer to both ends."""
    shape = {
        "dense": (256,),
        "padded": (32, 3, 3),
        "depthwise": (1, 9, 9),
    }.get(kind, (256, 1, 1))
    weights = rng.normal(0, np.prod(shape) ** -0.5, (_CHANNELS, *shape))
    for row in weights[2:]:
        row[:] *= 10 ** rng.uniform(-5.5, -4.8) / np.abs(row).max()
    bias = rng.uniform(2, 4, _CHANNELS) * np.resize([1, -1], _CHANNELS)
    signs = np.sign(weights.swapaxes(0, 1) if kind == "depthwise" else weights)
    n = Net(1, *signs.shape[1:])
    n.rng = rng
    if kind == "dense":
        y = n("Gemm", "x", weights, bias, transB=1)
    elif kind == "transposed":
        y = n("ConvTranspose", "x", weights.swapaxes(0, 1), bias)
    else:
        groups = _CHANNELS if kind == "depthwise" else 1
        y = n("Conv", "x", weights, bias, group=groups, pads=[int(kind == "padded")] * 4)
    if tail:
        y = n("Relu", y)
        y = n.dense(y, 4, _CHANNELS) if kind == "dense" else n.conv(y, 4, _CHANNELS, 1, 1)
    x = np.concatenate([signs, -signs, rng.uniform(-1, 1, (4, *signs.shape[1:]))])
    return n.model(y), list((x + rng.uniform(-1, 1)).astype("f4")[:, None])


def draw_graph(rng: np.random.Generator, kind: str | None = None) -> OnnxGraph:
    """Return such a network in the QDQ form, with the value of each tensor."""
    model, x = draw_network(rng, kind or rng.choice(KINDS), tail=rng.random() < 0.5)
    return read_quantised(model, x, rng)


def read_quantised(model: bytes, x: list[np.ndarray], rng: np.random.Generator) -> OnnxGraph:
    """Return a float `model` as onnxruntime quantises it on the samples `x`."""
    activations = rng.choice(["QInt8", "QUInt8"])
    stored = onnx.load_from_string(quantised(model, kind=activations, calibration=x)).graph
    graph = OnnxGraph(["x"], [stored.output[0].name], values={"x": x})
    graph.constants = {each.name: onnx.numpy_helper.to_array(each) for each in stored.initializer}
    for node in stored.node:
        attributes = {each.name: onnx.helper.get_attribute_value(each) for each in node.attribute}
        graph.nodes.append(Node(node.op_type, tuple(node.input), tuple(node.output), attributes))
    names = [name for node in graph.nodes for name in node.outputs]
    results = map(replace(graph, outputs=names).reference(), graph.samples())
    graph.values.update(zip(names, map(list, zip(*results, strict=True)), strict=True))
    return graph
