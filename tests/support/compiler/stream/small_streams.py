"""Writes small classifiers of three classes with random weights: recurrent, or for audio."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import onnx
from onnx import helper, numpy_helper

_FEATURES = Path(__file__).resolve().parents[4] / "examples/words/features.toml"
node = helper.make_node


def write_classifier(file: Path, kind: str, units: int, seed: int) -> dict[str, Any]:
    """Write a ``GRU``, an ``LSTM`` or an ``audio`` model; return the options to compile it with."""
    states = {"GRU": "h", "LSTM": "hc", "audio": ""}[kind]
    if states:
        given = ["x", "w", "r", "", "", *states]
        nodes = [node(kind, given, ["", *states.upper()], hidden_size=units)]
        rows = (2 + len(states)) * units
        shapes = {"w": (1, rows, 3), "r": (1, rows, units)}
    else:
        nodes = [node("Flatten", ["x"], ["v"]), node("Gemm", ["v", "w"], ["H"], transB=1)]
        shapes = {"w": (units, 8 * 24)}
    nodes += [node("Flatten", ["H"], ["f"]), node("Gemm", ["f", "d"], ["y"], transB=1)]
    random = np.random.default_rng(seed)
    weights = [
        numpy_helper.from_array(np.float32(random.normal(size=shape) / shape[-1] ** 0.5), name)
        for name, shape in {**shapes, "d": (3, units)}.items()
    ]
    inputs = {"x": (1, 1, 3) if states else (1, 8, 24), **dict.fromkeys(states, (1, 1, units))}
    outputs = {"y": (1, 3), **dict.fromkeys(states.upper(), (1, 1, units))}
    sides = (
        [helper.make_tensor_value_info(name, onnx.TensorProto.FLOAT, x) for name, x in side.items()]
        for side in (inputs, outputs)
    )
    graph = helper.make_graph(nodes, "net", *sides, weights)
    opsets = [helper.make_opsetid("", 17)]
    onnx.save(helper.make_model(graph, opset_imports=opsets, ir_version=8), file)
    if states:
        return {"state": {each: each.upper() for each in states}}
    return {"stream": 1, "features": _FEATURES}
