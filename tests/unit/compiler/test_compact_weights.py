"""With the objective flash, int8, float16 and pruned weights take no more room than before."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.float_builds import checked
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import HOST, Module
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.workers.compilers.native.compile_model import build

Form = Callable[[np.ndarray], np.ndarray]
SOFT_FLOAT = CapabilityClass(core=Core.RV32IMC)  # its C is plain, so this machine can run it


def halved(weights: np.ndarray) -> np.ndarray:
    return weights.astype(np.float16).astype(np.float32)


def rounded(weights: np.ndarray) -> np.ndarray:
    scales = np.abs(weights).reshape(len(weights), -1).max(axis=1) / 127
    return (np.rint(weights.T / scales) * scales).T.astype(np.float32)


def pruned(weights: np.ndarray) -> np.ndarray:
    return np.where(np.random.default_rng(0).random(weights.shape) < 0.2, weights, 0)


def network(form: Form) -> bytes:
    """A padded convolution, a pointwise one with a residual, and a dense layer."""
    n = Net(1, 8, 4, 4)
    x = n("Conv", "x", form(n.weights(32, 8, 3, 3)), n.weights(32), pads=[1, 1, 1, 1])
    x = n("Clip", x, -1.0, 1.0)
    x = n("Relu", n("Add", n("Conv", x, form(n.weights(32, 32, 1, 1)), n.weights(32)), x))
    return n.model(n("Gemm", n("Flatten", x), form(n.weights(8, 512)), n.weights(8), transB=1))


def small_module(model: bytes, folder: Path) -> Module:
    built = build(model, "m_run", HOST, parse({"objective": "flash"}), fmt=ModelFormat.ONNX)
    return Module(built, folder)


@pytest.mark.parametrize("target", [HOST, SOFT_FLOAT], ids=["fpu", "soft"])
@pytest.mark.parametrize(
    ("form", "bytes_each"),
    [(np.asarray, 4), (halved, 2), (pruned, 0.2 * 5), (lambda w: halved(pruned(w)), 0.2 * 3)],
    ids=["float32", "float16", "pruned", "both"],
)
def test_weights_shrink_and_equal_onnxruntime(
    form: Form, bytes_each: float, target: CapabilityClass, tmp_path: Path
) -> None:
    built = checked(network(form), tmp_path, target, "flash")
    weights, channels = 32 * 72 + 32 * 32 + 8 * 512, 32 + 32 + 8
    others = 5 * channels  # a bias for each, and the byte that ends a pruned row
    assert built.weight_bytes - others == pytest.approx(weights * bytes_each, rel=0.05)


@pytest.mark.parametrize(
    ("form", "bytes_each"), [(rounded, 1), (lambda w: rounded(pruned(w + 1e-3)), 0.2 * 2)]
)
def test_int8_weights_take_one_byte(form: Form, bytes_each: float, tmp_path: Path) -> None:
    built = checked(network(form), tmp_path, HOST, "flash")
    weights, channels = 32 * 72 + 32 * 32 + 8 * 512, 32 + 32 + 8
    others = 9 * channels  # each has a scale too
    assert built.weight_bytes - others == pytest.approx(weights * bytes_each, rel=0.1)


@pytest.mark.parametrize(("target", "rows"), [(HOST, 1), (HOST, 5), (SOFT_FLOAT, 2)])
def test_torchao_weights_stay_int8_with_the_objective_latency(
    target: CapabilityClass, rows: int, tmp_path: Path
) -> None:
    """The nodes are those that torch 2.13 exports for torchao's Int8WeightOnlyConfig."""
    n, rng = Net(rows, 63), np.random.default_rng(0)
    steps = rng.integers(-128, 128, (63, 11)).astype(np.int8)
    scales = rng.uniform(1e-3, 2e-3, 11).astype(np.float32)
    product = n("Mul", n("MatMul", "x", n("Cast", steps, to=1)), scales)
    built = checked(n.model(n("Relu", n("Add", product, n.weights(11)))), tmp_path, target)
    assert built.weight_bytes == pytest.approx(steps.size + 8 * 11, abs=4)


def test_every_finite_float16_is_widened_exactly(tmp_path: Path) -> None:
    every = np.arange(1 << 16, dtype=np.uint16).view(np.float16)
    weights, n = every[np.isfinite(every)].astype(np.float32), Net(1, 1)
    module = small_module(n.model(n("MatMul", "x", weights[None])), tmp_path)
    assert any(array.data.dtype == np.uint16 for array in module.built.module.constants())
    np.testing.assert_array_equal(module.run([np.ones((1, 1), np.float32)])[0].ravel(), weights)


def test_sparse_weights_handle_long_gaps_and_empty_rows(tmp_path: Path) -> None:
    weights, n = np.zeros((6, 1200), np.float32), Net(1, 1200)
    for row, taps in enumerate([[0, 254, 509, 1199], [255], [], [254], [508, 509], [1199]]):
        weights[row, taps] = 0.1 * np.arange(1, len(taps) + 1)
    module = small_module(n.model(n("MatMul", "x", weights.T)), tmp_path)
    x = np.arange(1, 1201, dtype=np.float32)[None]
    np.testing.assert_allclose(module.run([x])[0].ravel(), (x @ weights.T).ravel(), rtol=1e-6)
    assert module.built.weight_bytes < 200


@pytest.mark.parametrize("target", [HOST, SOFT_FLOAT], ids=["fpu", "soft"])
def test_a_recurrent_layer_keeps_float16(target: CapabilityClass, tmp_path: Path) -> None:
    n = Net(5, 1, 16)
    weights = halved(n.weights(1, 64, 16)), halved(n.weights(1, 64, 16))
    model = n.model(n("LSTM", "x", *weights, hidden_size=16))
    assert checked(model, tmp_path, target, "flash").weight_bytes <= 2 * 2048 + 4 * 128
