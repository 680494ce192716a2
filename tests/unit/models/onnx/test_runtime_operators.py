"""Operators of onnxruntime's own are written in ONNX's, with the numbers that it computes."""

from __future__ import annotations

import importlib

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper

from tests.support.models.builders import onnx_model
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.onnx.exact_integer_ops import avoid_int8_saturation
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect

# After `models.onnx.ort`, which keeps the library from reporting to its maker.
quantization = importlib.import_module("onnxruntime.quantization")

FLOAT = TensorProto.FLOAT
IMAGE = (1, 4, 6, 6)
RNG = np.random.default_rng(11)
SCALE, ZERO = np.array(0.03, "f4"), np.array(7, "i1")
COARSE, OTHER = np.array(0.05, "f4"), np.array(-3, "i1")


def some(*shape: int) -> np.ndarray:
    return RNG.normal(size=shape).astype("f4")


def own(operator: str, inputs: str, outputs: str = "y", **attributes) -> onnx.NodeProto:
    names = [name.strip("-") for name in inputs.split()]
    return helper.make_node(operator, names, outputs.split(), domain="com.microsoft", **attributes)


def run(data: bytes, x: np.ndarray) -> np.ndarray:
    options = ort.SessionOptions()
    options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
    session = ort.InferenceSession(data, options, providers=["CPUExecutionProvider"])
    return np.asarray(session.run(None, {"x": x})[0])


def check(nodes: list[onnx.NodeProto], shape, constants, near: float = 1e-6) -> tuple[str, ...]:
    """Compare what is compiled with what onnxruntime says of the operator itself."""
    model = onnx_model(
        nodes, {"x": (shape, FLOAT)}, {"y": (None, FLOAT)}, constants, domains=["com.microsoft"]
    )
    given = model.SerializeToString()
    found = inspect(given, "m.onnx")
    assert not any(use.name.startswith("com.") for use in found.summary.operators)
    x = some(*shape)
    np.testing.assert_allclose(run(found.model, x), run(given, x), rtol=1e-5, atol=near)
    return found.notes


@pytest.mark.parametrize(
    ("node", "shape", "constants"),
    [
        (own("FusedConv", "x w b", activation="Relu"), IMAGE, {"w": (3, 4, 3, 3), "b": (3,)}),
        (
            own("FusedConv", "x w - z", activation="Tanh"),
            IMAGE,
            {"w": (3, 4, 1, 1), "z": (1, 3, 6, 6)},
        ),
        (
            own("FusedConv", "x w", activation="LeakyRelu", activation_params=[0.2], pads=[1] * 4),
            IMAGE,
            {"w": (3, 4, 3, 3)},
        ),
        (
            own("FusedConv", "x w", activation="Clip", activation_params=[0.0, 0.5]),
            IMAGE,
            {"w": (3, 4, 3, 3)},
        ),
        (
            own("FusedConv", "x w", activation="HardSigmoid", activation_params=[0.3, 0.4]),
            IMAGE,
            {"w": (3, 4, 3, 3)},
        ),
        (own("FusedGemm", "x w b", activation="Relu", transB=1), (2, 4), {"w": (3, 4), "b": (3,)}),
        (
            own("FusedGemm", "x w b", activation="LeakyRelu", activation_alpha=0.1),
            (2, 4),
            {"w": (4, 3), "b": (3,)},
        ),
        (own("FusedMatMul", "x w", alpha=0.25), (2, 4), {"w": (4, 3)}),
        (own("Gelu", "x"), (2, 9), {}),
        (own("BiasGelu", "x b"), (2, 9), {"b": (9,)}),
        (own("FastGelu", "x"), (2, 9), {}),
        (own("FastGelu", "x b"), (2, 9), {"b": (9,)}),
        (own("QuickGelu", "x", alpha=1.5), (2, 9), {}),
    ],
    ids=lambda value: value.op_type if isinstance(value, onnx.NodeProto) else "",
)
def test_rewritten_fused_operators_match_onnxruntime(node, shape, constants):
    assert check([node], shape, {name: some(*dims) for name, dims in constants.items()}) == ()


@pytest.mark.parametrize(
    ("operator", "inputs", "attributes"),
    [
        ("QLinearAdd", "q s z q s z t o", {}),
        ("QLinearMul", "q s z q s z t o", {}),
        ("QLinearSigmoid", "q s z t o", {}),
        ("QLinearLeakyRelu", "q s z t o", {"alpha": 0.1}),
        ("QLinearAveragePool", "q s z t o", {"kernel_shape": [2, 2], "strides": [2, 2]}),
        ("QLinearGlobalAveragePool", "q s z t o", {}),
        ("QLinearSoftmax", "q s z t o", {"axis": -1, "opset": 13}),
        ("QLinearConcat", "t o q s z q s z", {"axis": 1}),
    ],
)
def test_quantised_operators_are_at_most_a_step_off(operator, inputs, attributes):
    constants = {"s": SCALE, "z": ZERO, "t": COARSE, "o": OTHER}
    nodes = [
        helper.make_node("QuantizeLinear", ["x", "s", "z"], ["q"]),
        own(operator, inputs, "r", **attributes),
        helper.make_node("DequantizeLinear", ["r", "t", "o"], ["y"]),
    ]
    assert check(nodes, IMAGE, constants, near=float(COARSE) * 1.01) == ()


@pytest.mark.parametrize("real", [True, False])
def test_rewritten_qgemm_matches_onnxruntime(real):
    constants = {"s": SCALE, "z": ZERO, "t": np.array(0.5, "f4"), "o": OTHER}
    constants |= {
        "w": RNG.integers(-99, 99, (3, 5), dtype="i1"),
        "ws": np.array([0.01, 0.02, 0.03], "f4"),
        "wz": np.zeros(3, "i1"),
        "b": RNG.integers(-999, 999, 3, dtype="i4"),
    }
    inputs = "q s z w ws wz b" + " t o" * (not real)
    nodes = [
        helper.make_node("QuantizeLinear", ["x", "s", "z"], ["q"]),
        own("QGemm", inputs, "y" if real else "r", transB=1),
    ]
    if not real:
        nodes.append(helper.make_node("DequantizeLinear", ["r", "t", "o"], ["y"]))
    check(nodes, (1, 5), constants, near=1e-5 if real else 0.51)


def test_unknown_quantised_operator_is_named_with_advice():
    nodes = [
        helper.make_node("QuantizeLinear", ["x", "s", "z"], ["q"]),
        own("QLinearReduceMean", "q s z t o", "r", axes=[2, 3]),
        helper.make_node("DequantizeLinear", ["r", "t", "o"], ["y"]),
    ]
    constants = {"s": SCALE, "z": ZERO, "t": COARSE, "o": OTHER}
    with pytest.raises(UnsupportedModel, match=r"QLinearReduceMean .*quant_format=QuantFormat.QDQ"):
        check(nodes, IMAGE, constants)


class Samples(quantization.CalibrationDataReader):
    def __init__(self) -> None:
        self.left = 8

    def get_next(self):
        self.left -= 1
        return {"x": some(*IMAGE)} if self.left else None


@pytest.mark.parametrize("form", [quantization.QuantFormat.QOperator, quantization.QuantFormat.QDQ])
def test_network_quantised_by_onnxruntime_is_rewritten(tmp_path, form):
    """As its tools write it, with all sets imported; from the IR version of an old exporter too."""
    nodes = [
        helper.make_node("Conv", ["x", "k"], ["c"], pads=[1, 1, 1, 1]),
        helper.make_node("Relu", ["c"], ["r"]),
        helper.make_node("Add", ["r", "x"], ["a"]),
        helper.make_node("GlobalAveragePool", ["a"], ["g"]),
        helper.make_node("Flatten", ["g"], ["f"]),
        helper.make_node("Gemm", ["f", "w"], ["y"]),
    ]
    weights = {"k": some(4, 4, 3, 3), "w": some(4, 3)}
    model = onnx_model(nodes, {"x": (IMAGE, FLOAT)}, {"y": ((1, 3), FLOAT)}, weights)
    source, result = tmp_path / "float.onnx", tmp_path / "integer.onnx"
    onnx.save(model, source)
    quantization.quantize_static(
        source, result, Samples(), quant_format=form, activation_type=quantization.QuantType.QUInt8
    )
    data = result.read_bytes()
    found = inspect(data, "integer.onnx")
    assert found.notes == ()
    x = some(*IMAGE)
    wanted = run(avoid_int8_saturation(data), x)
    assert np.abs(run(found.model, x) - wanted).max() <= 0.05 * np.ptp(wanted)


def test_a_float_model_has_no_note():
    assert check([own("Gelu", "x")], (1, 3), {}) == ()


@pytest.mark.parametrize("opset", [12, 16, 18])
@pytest.mark.parametrize(
    ("node", "scales"),
    [
        (helper.make_node("LayerNormalization", ["x", "g", "b"], ["y"]), (8,)),
        (helper.make_node("LayerNormalization", ["x", "g"], ["y"], axis=1, epsilon=1e-6), (3, 8)),
        (helper.make_node("SimplifiedLayerNormalization", ["x", "g"], ["y"]), (8,)),
        (own("SkipLayerNormalization", "x x g"), (8,)),
        (own("SkipLayerNormalization", "x x g b b", epsilon=0.1), (8,)),
    ],
)
def test_fused_normalisations_match_onnxruntime_in_any_opset(node, scales, opset):
    ends = {"x": ((2, 3, 8), FLOAT)}, {"y": (None, FLOAT)}
    constants = {"g": some(*scales), "b": some(*scales)}
    model = onnx_model([node], *ends, constants, opset=opset, domains=["com.microsoft"])
    found = inspect(given := model.SerializeToString(), "m.onnx")
    onnx.checker.check_model(found.model)
    assert not any(use.name.startswith("com.") for use in found.summary.operators)
    x = some(2, 3, 8) / 500  # so small that epsilon matters
    np.testing.assert_allclose(run(found.model, x), run(given, x), atol=1e-5)
