"""Trains a network that is too large for an Arduino Uno, and writes it with two files of samples.

Usage: python examples/too_large/train.py FOLDER
"""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper
from sklearn.datasets import load_digits
from sklearn.neural_network import MLPClassifier

HIDDEN, TRAINED_ON = (256, 160), 1000


def as_onnx(network: MLPClassifier) -> onnx.ModelProto:
    """Return the trained layers as a model from 64 pixels to ten probabilities."""
    nodes, constants, last = [], {}, "x"
    for n, (weights, bias) in enumerate(zip(network.coefs_, network.intercepts_, strict=True)):
        constants |= {f"w{n}": np.float32(weights), f"b{n}": np.float32(bias)}
        nodes.append(helper.make_node("Gemm", [last, f"w{n}", f"b{n}"], [f"dense{n}"]))
        kind, last = ("Relu", f"relu{n}") if n < len(HIDDEN) else ("Softmax", "probabilities")
        nodes.append(helper.make_node(kind, [f"dense{n}"], [last]))
    graph = helper.make_graph(
        nodes,
        "large",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, (1, 64))],
        [helper.make_tensor_value_info(last, TensorProto.FLOAT, (1, 10))],
        [numpy_helper.from_array(value, name) for name, value in constants.items()],
    )
    return helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)])


def main(folder: Path) -> None:
    """Write large.onnx, fit.npz (its training digits, without labels) and check.npz (others)."""
    x, labels = load_digits(return_X_y=True)
    order = np.random.default_rng(0).permutation(len(x))
    x, labels = np.float32(x[order] / 16), labels[order]
    network = MLPClassifier(HIDDEN, random_state=0).fit(x[:TRAINED_ON], labels[:TRAINED_ON])
    folder.mkdir(parents=True, exist_ok=True)
    onnx.save(as_onnx(network), folder / "large.onnx")
    np.savez(folder / "fit.npz", x=x[:TRAINED_ON])
    np.savez(folder / "check.npz", x=x[TRAINED_ON:], labels=labels[TRAINED_ON:])
    weights = sum(each.size for each in network.coefs_)
    right = network.score(x[TRAINED_ON:], labels[TRAINED_ON:])
    print(f"{folder / 'large.onnx'}: {weights:,} weights, {right:.1%} of check.npz right")


if __name__ == "__main__":
    main(Path(sys.argv[1] if len(sys.argv) > 1 else "out"))
