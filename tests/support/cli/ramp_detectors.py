"""Streams that detect a ramp sooner or later, and takes of such ramps."""

from __future__ import annotations

from pathlib import Path

import numpy as np
from onnx import TensorProto, helper, numpy_helper

STREAM = ("--stream", "4", "--labels", "idle,up,down")


def write_detector(path: Path, level: float, *, sign: int = 1) -> None:
    """Write a model that answers up or down if its window has a reading beyond ±`level`."""
    constants = {
        "kernel": sign * np.array([1, -1]).reshape(2, 1, 1),
        "weights": [[0, 30, 0], [0, 0, 30]],
        "bias": [30 * level, 0, 0],
    }
    nodes = [
        helper.make_node("Transpose", ["x"], ["channels"], perm=[0, 2, 1]),
        helper.make_node("Conv", ["channels", "kernel"], ["signed"]),
        helper.make_node("MaxPool", ["signed"], ["peaks"], kernel_shape=[32]),
        helper.make_node("Flatten", ["peaks"], ["row"]),
        helper.make_node("Gemm", ["row", "weights", "bias"], ["logits"]),
        helper.make_node("Softmax", ["logits"], ["y"]),
    ]
    graph = helper.make_graph(
        nodes,
        "peaks",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, [1, 32, 1])],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, [1, 3])],
        [numpy_helper.from_array(np.float32(values), name) for name, values in constants.items()],
    )
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    path.write_bytes(model.SerializeToString())


def write_ramps(folder: Path) -> None:
    """Write 20 takes of each class. A ramp reaches 1 after 0.64 s, and noise stays below 0.1."""
    random = np.random.default_rng(0)
    for name, sign in (("idle", 0), ("up", 1), ("down", -1)):
        (folder / name).mkdir(parents=True)
        for take in range(20):
            ramp = sign * np.linspace(0, 1, 32) + random.normal(0, 0.01, 32)
            np.savetxt(folder / name / f"{take}.csv", ramp, "%.4f", header="x", comments="")
