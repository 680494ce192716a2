"""Float networks on our own layers, and with TVM's between them, against the references."""

from __future__ import annotations

import subprocess
import sys
from itertools import groupby
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.float_builds import ALL, WAYS, checked, layers
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.options import FullyConnectedOptions
from tests.support.compiler.operators.running import HOST, Module
from tests.support.compiler.operators.schema import Model, T
from tests.support.workers.compilers.tvm import harness
from tinymlaas.compiler.lower.lowering import lower
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph.from_onnx.reading import OnnxModel
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect
from tinymlaas.workers.compilers.native.with_tvm import generate


@pytest.mark.wide(
    "classifier-tiles",
    "residual-soft",
    "gated-small",
    "branches-tiles",
    "sequence-soft",
    "recurrent-small",
    "attention-tiles",
)
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("name", ALL)
def test_float_networks_match_onnxruntime(name, way, tmp_path):
    assert "ExternalCall" not in layers(checked(ALL[name](), tmp_path, *WAYS[way]))


def test_only_the_input_is_transposed_and_clamps_and_sums_are_fused():
    conv, depthwise = "ConvF32", "DepthwiseF32"
    found = {
        n: layers(generate(ALL[n](), ModelFormat.ONNX, HOST)) for n in ("classifier", "residual")
    }
    assert found["classifier"] == ["Move", conv, "PoolF32", conv, conv, conv, "SoftmaxF32"]
    assert found["residual"] == ["Move", conv, depthwise, *[conv] * 4, depthwise, "PoolF32", conv]


def test_a_clamp_crosses_reshapes_and_moves_behind_a_max_pool(tmp_path):
    n = Net(1, 3, 20)
    x = n("MaxPool", n("Relu", n.conv("x", 4, 3, 3)), kernel_shape=[2], strides=[2])
    x = n("Clip", n.conv(x, 4, 4, 3), -0.25, 0.25)
    shared = n("Relu", n.conv(x, 4, 4, 2))  # it has a second reader, so its clamp must stay
    built = checked(n.model(n("MaxPool", shared, kernel_shape=[2], strides=[2]), shared), tmp_path)
    steps = [step for _, step, _ in built.module.live_steps() if hasattr(step.layer, "bounds")]
    free, relu = (-np.inf, np.inf), (0, np.inf)
    assert [step.layer.bounds for step in steps] == [free, relu, (-0.25, 0.25), relu, free]


@pytest.mark.parametrize("way", WAYS)
def test_peepholes_and_clipped_gates_use_native_kernels(way, tmp_path):
    n = Net(4, 1, 3)
    arrays = n.weights(1, 20, 3), n.weights(1, 20, 5), n.weights(1, 40)
    peepholes = "", "", "", 4 * n.weights(1, 15)
    results = [
        n("LSTM", "x", *arrays, *peepholes, hidden_size=5),
        n("LSTM", "x", *arrays, *peepholes, hidden_size=5, clip=0.4),
        n("LSTM", "x", *arrays, hidden_size=5, clip=0.4),
        n("GRU", "x", n.weights(1, 15, 3), n.weights(1, 15, 5), hidden_size=5, clip=0.4),
    ]
    assert layers(checked(n.model(*results), tmp_path, *WAYS[way])).count("RecurrentF32") == 4


def test_an_ordinary_network_does_not_start_tvm():
    program = """
import sys
from tests.support.compiler.float_builds import ALL, HOST, ModelFormat, generate
generate(ALL["classifier"](), ModelFormat.ONNX, HOST).source
sys.exit("tvm" in sys.modules)
"""
    subprocess.run([sys.executable, "-c", program], check=True, cwd=Path(__file__).parents[3])


def test_tvm_supplies_missing_operators_between_native_layers(tmp_path):
    n = Net(1, 1, 5, 5)
    x = n.conv("x", 4, 1, 3, 3)
    y = n.conv(n("Hardmax", n("Mul", n.needing_tvm(x, 1, 4, 3, 3), 2.0)), 4, 4, 1, 1)
    y = n("LogSoftmax", n("Add", y, x))  # read, and then refused
    y = n.dense(n("Flatten", y), 3, 36)
    found = layers(checked(n.model(y, n("ArgMax", y, axis=1)), tmp_path))
    assert [name for name, _ in groupby(found) if name != "Move"] == [
        *["ConvF32", "ExternalCall"] * 2,
        "ConvF32",
        "MinMax",
    ]


def test_tvm_supplies_an_operator_of_an_int8_tflite_model(tmp_path):
    model, rng = Model(), np.random.default_rng(0)
    x = model.input(T((1, 8), scale=0.1))
    for _ in range(2):
        weights = model.add(T((8, 8), scale=0.004, data=rng.integers(-127, 128, (8, 8))))
        options = FullyConnectedOptions(0, 0, False)
        x = model.op("FULLY_CONNECTED", [x, weights, -1], T((1, 8), scale=0.1), options)
        x = model.op("RELU_N1_TO_1", [x], T((1, 8), scale=0.1))
    model.outputs.append(x)
    built = generate(model.to_bytes(), ModelFormat.TFLITE, HOST, "m")
    assert layers(built) == ["Dense", "ExternalCall"] * 2
    inputs, (wanted,) = harness.reference(model.to_bytes(), rng)
    np.testing.assert_allclose(Module(built, tmp_path).run(inputs)[0], wanted, atol=1)


def test_operator_unsupported_by_native_and_tvm_is_named():
    n = Net(1, 1, 5, 5)
    with pytest.raises(UnsupportedModel, match=r"^Det: "):
        generate(n.model(n("Det", n.conv("x", 4, 1, 3, 3))), ModelFormat.ONNX, HOST)


def test_layer_comment_lists_its_tensors_with_sanitised_names(tmp_path):
    n = Net(1, 4)
    n.dense("x", 3, 4)
    n.nodes[0].output[0] = "a */ b\n#error ??/"
    built = checked(n.model(n.nodes[0].output[0]), tmp_path)
    assert (
        "/* Gemm 0\n   in  float32[1, 4] x\n   out float32[1, 3] a _/ b__error __/ */"
        in built.source
    )
    assert "m_run_l0_weights[12] = {" in (tmp_path / "m_weights.h").read_text()


def test_a_factor_is_folded_only_into_weights_that_stay_finite(tmp_path):
    n = Net(1, 2)
    x, weights = n("Mul", "x", 1e-9), [[1e3, 2e3], [-3e3, 4e3]]
    results = [n("Mul", n("MatMul", x, weights), factor) for factor in (np.inf, [1, -3e38], 1e6)]
    found = layers(checked(n.model(*results), tmp_path))
    assert found == ["BinaryF32", "ConvF32"] * 3


def test_an_alpha_that_overflows_the_weights_is_left_to_tvm():
    n = Net(1, 2)
    model = OnnxModel(n.model(n("Gemm", "x", n.weights(2, 2), alpha=np.inf)))
    with pytest.raises(UnsupportedModel, match="weights times alpha are beyond float32"):
        lower(model.read())


def test_same_padding_never_crops(tmp_path):
    """As in ONNX's shape inference (``total_pad`` in onnx/defs/nn/defs.cc), unlike onnxruntime."""
    n, x = Net(1, 1, 2, 12), np.arange(24, dtype="f4").reshape(1, 1, 2, 12)
    ones, window = np.ones((1, 1, 2, 1)), {"kernel_shape": [2, 1], "strides": [1, 6]}
    model = n.model(
        n("Conv", "x", ones, auto_pad="SAME_UPPER", **window),
        n("Conv", "x", ones, auto_pad="SAME_LOWER", **window),
        n("MaxPool", "x", auto_pad="SAME_LOWER", **window),
    )
    wanted = [[12, 24, 12, 18], [0, 6, 12, 24], [0, 6, 12, 18]]
    module = Module(generate(model, ModelFormat.ONNX, HOST, "m"), tmp_path)
    for each in (module, open_reference(inspect(model, "m").model, ModelFormat.ONNX)):
        assert [y.ravel().tolist() for y in each.run([x])] == wanted
