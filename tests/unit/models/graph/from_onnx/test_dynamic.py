"""Files from onnxruntime's `quantize_dynamic` keep their int8 weights, and give its results."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

import numpy as np
import onnx
import pytest

from tests.support.compiler.float_builds import checked, layers
from tests.support.compiler.onnx_networks import NETWORKS, Net
from tests.support.compiler.operators.running import HOST, Module, assert_equal
from tinymlaas.compiler.layers.float32 import ConvolutionF32, QuantizeRowsLayer
from tinymlaas.compiler.layers.formulas import FormulaF32Layer
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph.from_onnx.reading import OnnxModel
from tinymlaas.models.reference import open_reference
from tinymlaas.workers.compilers.native.compile_model import build
from tinymlaas.workers.compilers.native.with_tvm import generate

X86_64 = CapabilityClass(core=Core.X86_64)
FORMS = {
    "int8": ("QInt8", False),
    "int8_channels": ("QInt8", True),
    "uint8": ("QUInt8", False),
    "uint8_channels": ("QUInt8", True),
}


def dynamic(model: bytes, form: str, folder: Path) -> bytes:
    """Return what onnxruntime's `quantize_dynamic` writes for a float model."""
    tools, (kind, per_channel) = import_module("onnxruntime.quantization"), FORMS[form]
    (folder / "float.onnx").write_bytes(model)
    tools.quantize_dynamic(
        folder / "float.onnx",
        folder / "dynamic.onnx",
        weight_type=tools.QuantType[kind],
        per_channel=per_channel,
    )
    return (folder / "dynamic.onnx").read_bytes()


def rows() -> bytes:
    """Rows share one range, two products share their input, and weights are mostly positive."""
    n = Net(2, 3, 19)
    a, b = (n("MatMul", "x", n.weights(19, 7) + shift) for shift in (0.4, -0.3))
    return n.model(n("MatMul", n("Relu", n("Add", a, n.weights(7))), n.weights(7, 5)), b)


def images() -> bytes:
    """A batch through a convolution and a depthwise one; the normalisation has negative factors."""
    n = Net(2, 3, 5, 5)
    x = n("Relu", n.normalised(n.conv("x", 7, 3, 3, 3, pads=[1, 1, 1, 1]), 7))
    x = n("Conv", x, n.weights(7, 1, 3, 3) + 0.5, group=7, pads=[1, 0, 1, 2])
    return n.model(n.dense(n("Flatten", x), 4, 175))


def vector() -> bytes:
    n = Net(9)
    return n.model(n("MatMul", "x", n.weights(9, 4)))


MODELS = {**NETWORKS, "rows": rows, "images": images, "vector": vector}


@pytest.mark.pairwise
@pytest.mark.wide(
    "rows-uint8_channels-latency",
    "rows-int8_channels-flash",
    "images-uint8-latency",
    "vector-int8-latency",
)
@pytest.mark.parametrize("objective", ["latency", "flash"])
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("name", ["rows", "images", "vector", "classifier", "residual", "sequence"])
def test_weights_stay_int8_and_results_match_onnxruntime(name, form, objective, tmp_path):
    model = dynamic(MODELS[name](), form, tmp_path)
    built = checked(model, tmp_path / "c", HOST, objective)
    products = [n for n in onnx.load_from_string(model).graph.node if "Integer" in n.op_type]
    weighted = [s.layer for s in built.program.steps if isinstance(s.layer, ConvolutionF32)]
    assert sum(layer.weights.dtype == np.int8 for layer in weighted) == len(products) > 0
    assert "ExternalCall" not in layers(built)


def test_linux_shares_quantisers_and_fuses_steps_but_keeps_onnxruntimes_bits(tmp_path):
    n = Net(13, 40)
    a, b = (n("MatMul", "x", n.weights(40, 24) + shift) for shift in (0.1, -0.1))
    gated = n("Div", n("Add", n("Mul", a, b), a), np.float32([1.7]))
    model = dynamic(n.model(n("MatMul", gated, n.weights(24, 24))), "uint8_channels", tmp_path)
    built = generate(model, ModelFormat.ONNX, X86_64, "m")
    kinds = [type(step.layer) for step in built.program.steps]
    assert (kinds.count(QuantizeRowsLayer), kinds.count(FormulaF32Layer)) == (2, 1)
    assert built.source.count("nn_dynamic_quads *kernel") == 3
    x = np.random.default_rng(0).normal(size=(13, 40)).astype(np.float32)
    expected = open_reference(model, ModelFormat.ONNX).run([x])
    assert_equal(Module(built, tmp_path / "c", ["-O2"]).run([x]), expected)


def test_fusion_changes_no_bit_of_a_transformer(tmp_path):
    """Verification compares a module with a build that fuses nothing."""
    n = Net(16, 40)
    centred = n("Sub", "x", n("ReduceMean", "x", axes=[-1]))
    variance = n("ReduceMean", n("Pow", centred, np.float32(2)), axes=[-1])
    x = n("Div", centred, n("Sqrt", n("Add", variance, np.float32(1e-5))))
    x = n("Add", n("Mul", x, n.weights(40)), n.weights(40))
    query, key = (n("MatMul", x, n.weights(40, 24)) for _ in range(2))
    scores = n("Div", n("MatMul", query, n("Transpose", key)), np.float32(4.9))
    y = n("MatMul", n("Softmax", scores), n.weights(16, 24))
    model = dynamic(n.model(y), "int8", tmp_path)
    sample = np.random.default_rng(0).normal(size=(16, 40)).astype(np.float32)
    fused, stepwise = (
        Module(build(model, "m_run", X86_64, switches, fmt=ModelFormat.ONNX), tmp_path / name)
        for name, switches in {"fused": Switches(), "steps": Switches(stepwise=True)}.items()
    )
    assert len(fused.built.program.steps) < len(stepwise.built.program.steps)
    assert_equal(fused.run([sample]), stepwise.run([sample]))


def test_dynamic_quantisation_rounds_to_even_and_handles_all_zeros(tmp_path):
    """By ONNX's documentation of DynamicQuantizeLinear. TFLite rounds halves away from zero."""
    model = dynamic(vector(), "uint8", tmp_path)
    module = Module(generate(model, ModelFormat.ONNX, HOST, "m"), tmp_path / "c")
    reference = open_reference(model, ModelFormat.ONNX)
    halves = [-100.5, 154.5, 0.5, 1.5, 2.5, -0.5, -1.5, -2.5, 7]
    beyond_the_last_step = [-101.5, 153.5, *[0] * 7]
    for values in (halves, beyond_the_last_step, [0] * 9, [-3] * 9):
        x = np.array(values, np.float32)
        np.testing.assert_allclose(module.run([x])[0], reference.run([x])[0], rtol=1e-6)


def test_dynamic_quantisation_that_is_a_graph_output_is_left_to_tvm(tmp_path):
    model = onnx.load_from_string(dynamic(vector(), "int8", tmp_path))
    steps = model.graph.node[0].output[0]
    model.graph.output.append(onnx.helper.make_tensor_value_info(steps, 2, [9]))
    first = OnnxModel(model.SerializeToString()).read().operators[0]
    assert (first.name, first.origin.label) == ("FOREIGN", "DynamicQuantizeLinear")
