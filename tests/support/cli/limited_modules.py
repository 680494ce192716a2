"""Compiles an updatable classifier with limits that new weights must keep."""

from __future__ import annotations

from pathlib import Path

import numpy as np
from onnx import TensorProto, helper, numpy_helper

from tests.support.cli.retraining import compile_module
from tests.support.cli.runner import Cli

CENTRES = np.random.default_rng(0).normal(0, 2, (4, 12))
Y = np.arange(120) % 4
X = np.float32(CENTRES[Y] + np.random.default_rng(1).normal(0, 0.5, (120, 12)))
SWAPPED = CENTRES[[0, 1, 3, 2]]  # right on half of the samples


def nearest_centre(centres: np.ndarray) -> bytes:
    constants = {"w": centres.T, "b": -(centres**2).sum(axis=1) / 2}
    graph = helper.make_graph(
        [helper.make_node("Gemm", ["x", "w", "b"], ["y"])],
        "nearest",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, [1, 12])],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, [1, 4])],
        [numpy_helper.from_array(np.float32(each), name) for name, each in constants.items()],
    )
    opsets = [helper.make_opsetid("", 13)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


def compile_with_limits(cli: Cli, *arguments: str) -> Path:
    (cli.home / "good.onnx").write_bytes(nearest_centre(CENTRES))
    (cli.home / "swapped.onnx").write_bytes(nearest_centre(SWAPPED))
    np.savez(cli.home / "test.npz", x=X, y=Y)
    return compile_module(cli, "good.onnx", "--data", "test.npz", *arguments, board="host")
