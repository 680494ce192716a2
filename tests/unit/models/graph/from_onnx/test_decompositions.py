"""ONNX operators that have no kernel compile without TVM, and equal onnxruntime."""

from __future__ import annotations

import subprocess
import sys

import numpy as np
import pytest

from tests.support.compiler.float_builds import WAYS, layers
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import Module
from tests.support.compiler.stream import running as streams
from tests.support.graph.from_onnx.transformers import ONNX, checked, compiled, decoder, transformer
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.reference import open_reference


@pytest.mark.parametrize("network", [transformer, decoder])
def test_everyday_float_networks_need_no_tvm(network, tmp_path):
    checked(network(), tmp_path)


def test_layer_normalization_keeps_the_variance_beside_a_large_offset(tmp_path):
    n = Net(2, 200)
    x = (101_325 + np.random.default_rng(0).normal(0, 8, (2, 200))).astype("f4")
    module = Module(compiled(n.model(n("LayerNormalization", "x", np.ones(200)))), tmp_path)
    exact = x.astype(float) - x.astype(float).mean(axis=1, keepdims=True)
    np.testing.assert_allclose(module.run([x])[0], exact / exact.std(axis=1)[:, None], atol=1e-3)


def _window(rng: np.random.Generator, rank: int) -> dict[str, object]:
    """Return random attributes of a window that fits into 7 elements on each axis."""
    size = rng.integers(1, 4, rank)
    window = {"kernel_shape": size.tolist(), "strides": rng.integers(1, 4, rank).tolist()}
    window["dilations"] = rng.integers(1, 3, rank).tolist()
    return window | {"pads": rng.integers(0, np.tile(size, 2)).tolist()}


@pytest.mark.wide("0-tiles", "1-soft", "2-small")
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("seed", range(8))
def test_random_grouped_convolutions(seed, way, tmp_path):
    rng, results = np.random.default_rng(seed), []
    n = Net(1 + seed % 2, 24, 7, 7)
    for groups in (2, 3, 12):
        window, filters = _window(rng, 2), groups * int(rng.integers(1, 10))
        shape = (filters, 24 // groups, *window["kernel_shape"])
        results.append(n("Relu", n.conv("x", *shape, group=groups, **window)))
    built = checked(n.model(*results), tmp_path, *WAYS[way])
    assert layers(built).count("GroupedConvF32") == 3
    assert "ActivationF32" not in layers(built)


def test_a_grouped_convolution_with_a_large_window_runs_in_strips(tmp_path):
    n = Net(1, 1, 40, 8)
    x = n.conv(n.conv("x", 12, 1, 1, 1), 12, 4, 6, 5, group=3, pads=[3, 2, 2, 2])
    model = n.model(n.conv(x, 2, 6, 1, 1, group=2))
    whole, strips = (checked(model, tmp_path / goal, objective=goal) for goal in ("flash", "ram"))
    assert strips.layout.size < whole.layout.size / 2


def test_a_stream_passes_through_groups_and_decomposed_operators(tmp_path):
    n, hop = Net(1, 4, 16), 2
    x = n("Transpose", n.conv("x", 6, 2, 3, group=2), perm=[0, 2, 1])
    model = n.model(n("LogSoftmax", n("LayerNormalization", x, n.weights(6))))
    stream = streams.Module(model, tmp_path, hop=hop)
    signal = np.random.default_rng(0).normal(size=(1, 4, 32)).astype("f4")
    for end in range(hop, 33, hop):
        (got,) = stream.run([signal[:, :, end - hop : end]])
    (wanted,) = open_reference(model, ONNX).run([signal[:, :, 16:]])
    np.testing.assert_allclose(got, wanted, atol=1e-5)


@pytest.mark.wide("2-0")
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("rank", [1, 2, 3])
def test_random_windows_without_a_kernel(rank, seed, tmp_path):
    rng, n = np.random.default_rng([rank, seed]), Net(2, 4, *[7] * rank)
    results = [n("LRN", n("Reshape", "x", [2, 4, 7, -1]), size=3, alpha=0.5)]
    for name, more in (
        ("MaxPool", {}),
        ("AveragePool", {"count_include_pad": seed % 2}),
        ("LpPool", {"p": 1 + seed % 3}),
    ):
        results.append(n(name, "x", **_window(rng, rank), **more))
    for name in ("Conv", "ConvTranspose"):
        window, groups = _window(rng, rank), 1 + seed % 2
        weights = n.weights(4, 4 // groups, *window["kernel_shape"])
        computed = n("Mul", weights, n("ReduceMax", "x", keepdims=0))
        results.append(n(name, "x", computed, n.weights(4), group=groups, **window))
    checked(n.model(*results, opset=19), tmp_path)


@pytest.mark.wide("linear")
@pytest.mark.parametrize("mode", ["nearest", "linear", "cubic"])
def test_grid_sample_with_a_computed_grid(mode, tmp_path):
    n = Net(2, 3, 4, 6)
    grid = n("Reshape", "x", [2, 9, 4, 2])  # a third of its coordinates are outside the image
    results = [
        n("GridSample", "x", grid, mode=mode, padding_mode=padding, align_corners=aligned)
        for padding in ("zeros", "border", "reflection")
        for aligned in (0, 1)
    ]
    checked(n.model(*results, opset=20), tmp_path)


def test_reductions_products_and_masks(tmp_path):
    n = Net(2, 37, 3)
    near_one = n("Add", n("Mul", "x", 0.1), 1.0)
    weights = n.weights(1, 5, 3), n.weights(1, 5, 5)
    results = [
        n("ReduceProd", near_one, axes=[1, 2]),
        n("ReduceL2", "x", axes=[1]),
        n("ReduceLogSumExp", "x"),
        n("LpNormalization", "x", axis=1),
        n("LogSoftmax", n("Mul", "x", 100.0), axis=1),
        n("Einsum", "x", "x", equation="bij,bik->bjk"),
        n("Trilu", n("Div", "x", 0.0), upper=0),
        n("Clip", "x", n("Mul", n("ReduceMin", "x", keepdims=0), 0.5)),
        n("Mod", "x", 0.3, fmod=1),
        n("RNN", "x", *weights, hidden_size=5),
    ]
    checked(n.model(*results), tmp_path, atol=5e-5)


def test_operators_that_tvm_lacks(tmp_path):
    n = Net(1, 4, 4)
    image = n("Reshape", "x", [1, 1, 4, 4])
    results = [
        n("Col2Im", "x", [3, 3], [2, 2]),
        n(
            "MaxUnpool",
            image,
            4 * np.arange(16).reshape(1, 1, 4, 4),
            kernel_shape=[2, 2],
            strides=[2, 2],
        ),
        n("DeformConv", image, n.weights(2, 1, 2, 2), n.weights(1, 8, 3, 3)),
    ]
    checked(n.model(*results, opset=19), tmp_path)


def test_only_the_refused_nodes_of_a_type_are_decomposed(tmp_path):
    n = Net(1, 2, 6, 6)
    pools = [n("MaxPool", "x", kernel_shape=[2, 2], dilations=[each, 1]) for each in (1, 2)]
    found = layers(checked(n.model(*pools), tmp_path))
    assert (found.count("PoolF32"), found.count("MinMax")) == (1, 2)


def test_all_nodes_that_cannot_be_decomposed_are_named_at_once():
    n = Net(3, 3)
    x = n("LayerNormalization", "x", np.ones(3))
    model = n.model(n("Einsum", x, equation="ii->i"), n("Det", x), n.needing_tvm(x, 3, 3))
    with pytest.raises(UnsupportedModel) as refusal:
        compiled(model)
    assert list(refusal.value.reasons) == [
        "operator 1 (Einsum): diagonals are not supported",
        "operator 2 (Det): not supported",
        "operator 3 (ScatterND): a reduction is not supported",
    ]


def test_without_decompositions_the_model_is_left_to_tvm():
    with pytest.raises(UnsupportedModel, match=r"operator 0 \(LayerNormalization\): not supported"):
        compiled(transformer(), decompose="off")


def test_the_table_is_listed_without_importing_onnx():
    program = (
        "import sys, tinymlaas.workers.compilers.native.plugin; sys.exit('onnx' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
