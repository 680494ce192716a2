"""Runs each layer of a quantised model in onnxruntime, on the module's own inputs to that layer.

A value that rounds the other way moves all later ones, the probabilities of MLPerf Tiny's kws by
a third. Here nothing adds up, so every layer can be held to one step.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.contract.module.compiler import Tap
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.graph import names_read_by
from tinymlaas.models.onnx.quantised import ROUNDING, STATIC_ROUNDING

Samples = Sequence[Sequence[Array]]


@dataclass(frozen=True)
class LayerOutputs:
    """The reference's layer-by-layer results, each computed from the module's own tensors.

    `results` has, for each sample, the model's outputs and then the tensors of the taps with the
    indices `fed`. `loose` says for each of these whether it follows a rounding that the module does
    not show. `tensors` is the number of all tensors in the model.
    """

    fed: list[int]
    results: list[list[Array]]
    loose: list[bool]
    tensors: int


def run_by_layer(data: bytes, inputs: Samples, taps: Sequence[Tap], kept: Samples) -> LayerOutputs:
    """Run an ONNX model with each quantised tensor replaced by the one that a module computed."""
    import onnx
    from onnx import helper

    from tinymlaas.models.reference import OnnxReference

    model = onnx.load_from_string(data)
    graph, outputs = model.graph, len(model.graph.output)
    fed = {
        tap.layer: number
        for number, tap in enumerate(taps)
        if graph.node[tap.layer].op_type in STATIC_ROUNDING and not tap.channels
    }
    likes = OnnxReference(data, [(layer, 0) for layer in fed]).run(inputs[0])[outputs:]
    for layer, like in zip(fed, likes, strict=True):
        node, kind = graph.node[layer], helper.np_dtype_to_tensor_dtype(like.dtype)
        graph.input.append(helper.make_tensor_value_info(node.output[0], kind, like.shape))
        node.output[0] = f"tinymlaas_stepwise_{layer}"
        graph.output.append(helper.make_tensor_value_info(node.output[0], kind, like.shape))
    reference, pairs = (
        OnnxReference(model.SerializeToString()),
        [*zip(fed.values(), likes, strict=True)],
    )
    results = [
        reference.run([*given, *(_to_model_layout(taps[n], ours[n], like) for n, like in pairs)])
        for given, ours in zip(inputs, kept, strict=True)
    ]
    loose = _tensors_after_hidden_rounding(graph, set(fed))
    tensors = sum(bool(name) for node in graph.node for name in node.output)
    return LayerOutputs([*fed.values()], results, [v.name in loose for v in graph.output], tensors)


def _to_model_layout(tap: Tap, array: Array, like: Array) -> Array:
    """Return a module's tensor with the model's own axes and type."""
    if array.dtype != like.dtype:
        array = np.asarray(array.view(np.uint8) ^ np.uint8(128))
    return array.transpose(np.argsort(tap.axes)).copy() if tap.axes else array


def _tensors_after_hidden_rounding(graph: Any, seen: set[int]) -> set[str]:
    """Return the tensors downstream of a quantising node whose result the module hides."""
    computed = {value.name for value in graph.input} - {t.name for t in graph.initializer}
    loose: set[str] = set()
    for index, node in enumerate(graph.node):
        names = set(names_read_by(node))
        if names & computed:
            computed.update(filter(None, node.output))
            if names & loose or (node.op_type in ROUNDING and index not in seen):
                loose.update(filter(None, node.output))
    return loose
