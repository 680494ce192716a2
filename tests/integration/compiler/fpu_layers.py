"""Float layers for a Cortex-M with an FPU, and their comparison with onnxruntime."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.onnx_networks import Net, samples
from tests.support.compiler.operators.running import HOST, Module
from tests.support.compiler.operators.simulate import simulate
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import open_reference
from tinymlaas.workers.compilers.native.with_tvm import generate


def convolutions(seed: int) -> bytes:
    """Branches of one input: windows of any width and padding, and what may follow them."""
    rng = np.random.default_rng(seed)
    depth, width = int(rng.integers(1, 7)), int(rng.integers(12, 41))
    n = Net(2, depth, 4, width)
    row = n("Reshape", "x", [2, depth, 4 * width])
    column = n("Reshape", "x", [2, depth, 4 * width, 1])
    results = []
    for taps in rng.permutation([2, 3, 5, 7])[:3].tolist():
        channels, pads = int(rng.choice([4, 9, 13])), rng.integers(0, taps, 2).tolist()
        y = n("Relu", n.conv(row, channels, depth, taps, pads=pads))
        results.append(n("MaxPool", y, kernel_shape=[taps], strides=[2]))
    results.append(n("Clip", n.conv(column, 11, depth, 3, 1, pads=[2, 0, 1, 0]), -0.5, 0.5))
    y = n.conv("x", 8, depth, 2, 3, pads=[1, 1, 2, 1], strides=[2, 1], dilations=[2, 1])
    results.append(n("Relu", n("Add", y, n.conv(y, 8, 8, 3, 3, pads=[1, 1, 1, 1]))))
    for window in ((3, 3), (1, 3), (3, 5)):
        geometry = {"strides": rng.integers(1, 3, 2), "dilations": [1, int(rng.integers(1, 3))]}
        pads = [window[0] // 2, *rng.integers(0, 3, 3).tolist()]
        results.append(n("Relu", n.conv(y, 8, 1, *window, group=8, pads=pads, **geometry)))
    results.append(n("AveragePool", y, kernel_shape=[2, 3]))
    return n.model(*results)


def cells(size: int, depth: int = 3) -> bytes:
    """LSTMs and GRUs of every kind, on a batch of two sequences."""
    n, results = Net(4, 2, depth), []
    for kind, gates, options in (
        ("LSTM", 4, {"direction": "bidirectional"}),
        ("LSTM", 4, {"direction": "bidirectional", "clip": 0.9}),
        ("GRU", 3, {"linear_before_reset": 1}),
        ("GRU", 3, {"clip": 0.6}),
        ("GRU", 3, {"direction": "reverse"}),
    ):
        ways, rows = 2 if kind == "LSTM" else 1, gates * size
        arrays = [n.rng.normal(0, 0.4, (ways, rows, each)) for each in (depth, size)]
        arrays.append(n.rng.normal(0, 0.4, (ways, 2 * rows)))
        if kind == "LSTM" and "clip" in options:
            arrays += ["", "", "", n.rng.normal(0, 0.4, (ways, 3 * size))]  # peepholes
        results += n(kind, "x", *arrays, hidden_size=size, results=gates - 1, **options)
    return n.model(*results)


def assert_like(got, wanted, tolerance=2e-6):
    for mine, theirs in zip(got, wanted, strict=True):
        largest = np.abs(theirs[np.isfinite(theirs)]).max(initial=1e-30)
        np.testing.assert_allclose(mine.ravel(), theirs.ravel(), rtol=0, atol=tolerance * largest)


def with_special_values(x: np.ndarray) -> list[np.ndarray]:
    """Return copies of `x` that each have an infinity or a NaN of either sign in one place."""
    copies = [x.copy() for _ in range(4)]
    for copy, value in zip(copies, (np.inf, -np.inf, np.nan, -np.nan), strict=True):
        copy.flat[x.size // 3] = value
    return copies


def check(model: bytes, target, options, folder, scales=(1.0,), tolerance=2e-6) -> str:
    """Compare with onnxruntime, and for NaN and infinity with the plain kernels; return the C.

    onnxruntime itself drops a NaN in a pool and in the gates of a cell.
    """
    (x,) = samples(model, 1)
    finite, special = [x * np.float32(scale) for scale in scales], with_special_values(x)
    _, ran = simulate(model, target, folder, [[each] for each in finite + special], options)
    reference = open_reference(model, ModelFormat.ONNX)
    unfused = {"objective": "flash", "activation-fusion": "off"}
    plain = Module(generate(model, ModelFormat.ONNX, HOST, "m", unfused), folder)
    wanted = [reference.run([each]) for each in finite] + [plain.run([each]) for each in special]
    for got, expected in zip(ran.outputs, wanted, strict=True):
        assert_like(got, expected, tolerance)
    assert any(np.isnan(each).any() for each in ran.outputs[-1])
    return (folder / "out" / "model.c").read_text()
