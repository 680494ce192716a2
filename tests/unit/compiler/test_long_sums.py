"""Long float sums are within a last place or two of float64, and short ones keep their loop."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import HOST, Module
from tests.support.compiler.operators.simulate import CORES
from tinymlaas.compiler.layers.float32 import QuantizeRowsLayer
from tinymlaas.compiler.passes.summation_order import keep_summation_order
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.workers.compilers.native.with_tvm import generate

# The C for these is plain, so this machine can run it.
WAYS = {
    "tiles": (HOST, "latency"),
    "soft": (CapabilityClass(core=Core.RV32IMC), "latency"),
    "small": (HOST, "flash"),
}
ULP = float(np.finfo(np.float32).eps)


def built_for(model: bytes, way: str = "tiles"):
    target, objective = WAYS[way]
    return generate(model, ModelFormat.ONNX, target, "m", {"objective": objective})


def pressures(*shape: int) -> np.ndarray:
    return (1013 + np.random.default_rng(0).standard_normal(shape)).astype("f4")


@pytest.mark.parametrize("way", WAYS)
def test_long_sums_of_a_signal_far_from_zero_stay_accurate(way, tmp_path):
    """A plain loop is off by 5 to 30 last places in each of these."""
    x = pressures(1, 4, 1501, 3)
    exact, n = x.astype("f8"), Net(*x.shape)
    rows = n("Reshape", "x", [4, 4503])
    weights = (n.rng.uniform(1, 2, (4503, 5)) * [1, 1, -1, 1, 1]).astype("f4")
    flat, padded = exact.reshape(4, -1), np.pad(exact, [(0, 0), (0, 0), (9, 0), (0, 0)])
    windows = [padded[:, :, :1000].sum(2) / 991, padded[:, :, 500:1500].mean(2)]
    pool = {"kernel_shape": [1000, 1], "strides": [500, 1], "pads": [9, 0, 0, 0]}
    wanted = {
        n("ReduceMean", "x", axes=[2, 3]): exact.mean((2, 3)),
        n("ReduceSum", "x", [2]): exact.sum(2),
        n("ReduceSum", n("Reshape", "x", [1501, 4, 3]), [0, 2]): exact.reshape(-1, 4, 3).sum(
            (0, 2)
        ),
        n("GlobalAveragePool", "x"): exact.mean((2, 3)),
        n("AveragePool", "x", **pool): np.stack(windows, axis=2),
        n("MatMul", rows, weights): flat @ weights,
        n("MatMul", rows, n("Transpose", rows)): flat @ flat.T,
    }
    got = Module(built_for(n.model(*wanted), way), tmp_path).run([x])
    for ours, (name, theirs) in zip(got, wanted.items(), strict=True):
        np.testing.assert_allclose(ours.ravel(), theirs.ravel(), rtol=2 * ULP, err_msg=name)


@pytest.mark.parametrize("shape", [(2, 1, 4096), (2, 1, 4099), (2, 67, 50), (1, 1501, 3)])
def test_long_sums_in_tvm_operators_stay_accurate(shape, tmp_path):
    x = pressures(*shape)
    exact, n = x.astype("f8"), Net(*shape)
    wanted = {
        n("ReduceL2", "x", axes=[1, 2]): np.sqrt((exact**2).sum((1, 2))),
        n("ReduceMean", "x", axes=[-2, -1], keepdims=0): exact.mean((1, 2)),
        n("ReduceSumSquare", "x"): (exact**2).sum(),
    }
    built = built_for(n.model(*wanted))
    assert "nn_pairwise" not in built.source
    for ours, theirs in zip(Module(built, tmp_path).run([x]), wanted.values(), strict=True):
        np.testing.assert_allclose(ours.ravel(), theirs.ravel(), rtol=2 * ULP)
    assert built.layout.size < 1.5 * x.nbytes  # the squares are not stored


def test_the_vector_kernels_of_a_large_network_sum_pairwise_too(tmp_path):
    x = pressures(1, 16, 45, 45)
    n = Net(*x.shape)
    copy = n("Conv", "x", np.eye(16).reshape(16, 16, 1, 1))
    built = built_for(n.model(n("AveragePool", copy, kernel_shape=[45, 45])))
    assert "vec_pairwise_add(partial[0]" in built.source
    (got,) = Module(built, tmp_path).run([x])
    np.testing.assert_allclose(got.ravel(), x.astype("f8").mean((2, 3))[0], rtol=2 * ULP)


def test_a_softmax_of_many_alike_scores_adds_up_to_one(tmp_path):
    x = np.zeros((1, 20_000), "f4")
    x[0, 0] = 1
    n = Net(*x.shape)
    (got,) = Module(built_for(n.model(n("Softmax", "x"))), tmp_path).run([x])
    assert got.astype("f8").sum() == pytest.approx(1, abs=4 * ULP)


def test_infinity_and_nan_propagate_through_long_sums(tmp_path):
    x = np.ones((3, 100), "f4")
    x[0, 17], x[1, 99] = np.inf, np.nan
    n = Net(*x.shape)
    (got,) = Module(built_for(n.model(n("ReduceSum", "x", [1]))), tmp_path).run([x])
    np.testing.assert_array_equal(got.ravel(), [np.inf, np.nan, 100])


def test_short_sums_and_ordinary_dense_layers_keep_their_plain_loops():
    n = Net(1, 16, 8, 16)
    outputs = (
        n("ReduceSum", n("Reshape", "x", [64, 32]), [1]),
        n("AveragePool", "x", kernel_shape=[8, 16]),
        n("Softmax", n.dense(n("Flatten", "x"), 128, 2048)),
    )
    model = n.model(*outputs)
    assert "pairwise" not in built_for(model, "small").source
    tiled = generate(model, ModelFormat.ONNX, CORES["m4"], "m", {"objective": "latency"})
    assert "pairwise" not in tiled.source
    # Linux's library always defines the vector function, so only a call counts.
    assert "vec_pairwise_add(partial" not in built_for(model).source


def test_sums_before_a_dynamic_range_layer_keep_the_order_of_litert():
    n = Net(200, 200)
    program = built_for(n.model(n("ReduceSum", n("ReduceSum", "x", [1]), [0]))).program
    first, second = (step for step in program.steps if hasattr(step.layer, "pairwise"))
    rounding = replace(first, layer=QuantizeRowsLayer(1, 200, asymmetric=False))
    steps = keep_summation_order(replace(program, steps=(first, rounding, second))).steps
    assert (steps[0].layer.pairwise, steps[2].layer.pairwise) == (False, True)
