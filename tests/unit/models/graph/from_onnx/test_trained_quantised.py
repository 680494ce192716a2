"""Models from quantisation-aware training become integer layers, within a step of onnxruntime.

The graphs copy what PyTorch 2.13 exports for a model that is prepared but not yet converted.
"""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.float_builds import layers
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import HOST
from tests.support.graph.converted_models import checked, names
from tests.support.graph.from_onnx.qdq_operators import stepped
from tests.support.graph.from_onnx.quantised_forms import ONNX, assert_every_layer_within_one_step
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph.convert import convert_and_check
from tinymlaas.models.summary import summarise
from tinymlaas.workers.build.compiling.format_conversion import check_operators
from tinymlaas.workers.compilers.fpga.__main__ import describe
from tinymlaas.workers.compilers.native.compile_model import build

GAINS = np.array([1.3, -0.7, 0.4, -1.1])
COLUMN = GAINS.reshape(1, 4, 1, 1)


def weights(n: Net, *shape: int) -> str:
    """Return fake-quantised weights. As in PyTorch, the largest of a channel may round to −128."""
    real, zeros = n.weights(*shape), np.zeros(shape[0], np.int8)
    scales = np.abs(real).reshape(shape[0], -1).max(axis=1) / 127.5
    steps = n("QuantizeLinear", real, scales, zeros, axis=0)
    return n("DequantizeLinear", steps, scales, zeros, axis=0)


def normalised(n: Net, x: str) -> str:
    return n("BatchNormalization", x, GAINS, n.weights(4), n.weights(4), np.full(4, 0.8))


def fused(n: Net, x: str, *shape: int) -> str:
    """Return what follows the product in PyTorch's ConvBn2d and LinearBn1d."""
    x = n("Div", x, (GAINS / np.sqrt(0.8)).reshape(shape))
    return normalised(n, n("Add", x, n.weights(*shape)))


AFTER_CONV = {
    "fused": lambda n, x: n("Relu", fused(n, x, 1, 4, 1, 1)),
    "normalised": normalised,
    "divided": lambda n, x: n("Div", x, COLUMN),
    "less a constant": lambda n, x: n("Sub", x, COLUMN),
    "from a constant": lambda n, x: n("Sub", COLUMN, x),
    "negated": lambda n, x: n("Neg", x),
    "with a dead channel": lambda n, x: n("Add", n("Mul", x, COLUMN.clip(0)), COLUMN),
}


def convolved(after) -> bytes:
    n = Net(1, 3, 6, 5)
    x = n("Conv", stepped(n, "x"), weights(n, 4, 3, 3, 3), np.zeros(4), pads=[1] * 4)
    return n.model(stepped(n, after(n, x), 0.04, -20))


def assert_only_integers(model: bytes) -> None:
    *inner, _ = layers(build(model, "m_run", HOST, parse({"separate-io": "off"}), fmt=ONNX))
    assert not [name for name in inner if "F32" in name or name == "Dequantize"]
    graph = checked(model)
    assert [x for x in graph.tensors() if x.dtype.kind == "f" and x.data is not None] == []
    assert names(graph).split().count("DEQUANTIZE") == 1


@pytest.mark.parametrize("case", AFTER_CONV)
def test_factors_and_offsets_of_channels_fold_into_an_integer_convolution(case):
    model = convolved(AFTER_CONV[case])
    assert_only_integers(model)
    assert names(checked(model)).replace(" RELU", "").count(" ") == 4  # with two transposes


def test_channel_factors_and_offsets_fold_into_a_dense_layer():
    n = Net(1, 24)
    x = n("Gemm", stepped(n, "x"), weights(n, 4, 24), np.zeros(4), transB=1)
    model = n.model(stepped(n, fused(n, x, 1, 4)))
    assert names(checked(model)) == "QUANTIZE FULLY_CONNECTED DEQUANTIZE"


def test_a_constant_divided_by_the_result_does_not_fold():
    assert "DEQUANTIZE CONV_2D" in names(
        checked(convolved(lambda n, x: n("Div", COLUMN, n("Add", x, 20.0))))
    )


@pytest.mark.parametrize(("scale", "integer"), [(0.04, True), (0.015, True), (0.01, False)])
def test_a_negated_weight_of_minus_128_is_int8_only_if_every_result_stays_close(
    scale, integer, tmp_path
):
    n = Net(256, 2)
    steps = np.int8([[-128, 127]])
    x = n("Gemm", stepped(n, "x", 0.01, -128), n("DequantizeLinear", steps, 0.01), transB=1)
    model = n.model(stepped(n, n("Neg", x), scale))
    assert ("FULLY_CONNECTED DEQUANTIZE" in names(checked(model))) == integer
    every_input = np.repeat(np.arange(256, dtype=np.float32)[:, None] / 100, 2, axis=1)
    assert_every_layer_within_one_step(model, tmp_path, [every_input])


def classifier(pool: str) -> bytes:
    """Return a network in which neither the Relu nor the pool is followed by a QuantizeLinear."""
    n = Net(1, 1, 8, 8)
    x = stepped(n, n("Conv", stepped(n, "x"), weights(n, 4, 1, 3, 3), n.weights(4)))
    x = n(pool, n("Relu", stepped(n, normalised(n, x))), kernel_shape=[2, 2], strides=[2, 2])
    return n.model(stepped(n, n("Gemm", n("Flatten", x), weights(n, 5, 36), transB=1)))


@pytest.mark.full_setup
def test_layers_that_were_not_fused_stay_on_int8(tmp_path):
    model = classifier("MaxPool")
    assert_only_integers(model)
    assert_every_layer_within_one_step(model, tmp_path)
    check_operators(describe(), convert_and_check(model, summarise(model, ONNX))[1])


@pytest.mark.full_setup
def test_an_integer_only_compiler_says_what_to_do_about_a_float_layer():
    model = classifier("AveragePool")
    with pytest.raises(UnsupportedModel) as refusal:
        check_operators(describe(), convert_and_check(model, summarise(model, ONNX))[1])
    assert "(FULLY_CONNECTED, float32) is not supported" in " ".join(refusal.value.reasons)
    assert "export it after torch.ao.quantization.convert" in refusal.value.reasons[-1]
