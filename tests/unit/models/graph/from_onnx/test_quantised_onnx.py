"""Quantised ONNX on the integer kernels: one step from onnxruntime, and TFLM's to the bit."""

from __future__ import annotations

from dataclasses import replace
from itertools import groupby

import numpy as np
import onnx
import pytest

from tests.support.compiler.float_builds import layers
from tests.support.compiler.onnx_networks import (
    NETWORKS,
    Net,
    quantised,
    samples,
    with_integer_boundary,
)
from tests.support.compiler.operators import options, schema
from tests.support.compiler.operators.running import HOST, Module, Oracle, assert_equal
from tests.support.graph.from_onnx.quantised_forms import (
    FORMS,
    ONNX,
    assert_every_layer_within_one_step,
)
from tinymlaas.compiler.lower.onnx_operators import INTEGER_OPERATORS
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import Graph
from tinymlaas.models.graph.from_onnx.reading import OnnxModel
from tinymlaas.models.graph.operators import VALID
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import summarise
from tinymlaas.models.tflite.schema import option_table_name
from tinymlaas.workers.compilers.native.compile_model import build
from tinymlaas.workers.compilers.native.with_tvm import generate


def integer_model(model: bytes) -> bool:
    return all(
        u.name in INTEGER_OPERATORS.get(u.dtype, ()) for u in summarise(model, ONNX).operators
    )


@pytest.mark.wide(
    "classifier-int8",
    "residual-uint8 per tensor",
    "gated-operators",
    "branches-as trained",
    "sequence-int8",
)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("name", NETWORKS)
def test_every_layer_is_within_one_step_of_onnxruntime(name, form, tmp_path):
    model = quantised(NETWORKS[name](), **FORMS[form])
    assert_every_layer_within_one_step(model, tmp_path)
    if name in ("classifier", "residual"):
        assert integer_model(model)
        assert "F32" not in "".join(layers(build(model, "m_run", HOST, parse({}), fmt=ONNX)))


def test_results_saturate_at_any_output_scale(tmp_path):
    n, zero = Net(4, 8), np.int8(0)
    x = n("DequantizeLinear", n("QuantizeLinear", "x", 1 / 16, zero), 1 / 16, zero)
    w = n("DequantizeLinear", n.rng.integers(-99, 99, (8, 1), np.int8), 1 / 16, zero)
    results = n("MatMul", x, w), n("Mul", x, n("Transpose", w)), n("ReduceSum", x, [1])
    rounded = (n("QuantizeLinear", each, 1e-10, zero) for each in results)
    outputs = [n("DequantizeLinear", each, 1.0, zero) for each in rounded]
    assert_every_layer_within_one_step(n.model(*outputs), tmp_path)


def as_tflite(graph: Graph) -> bytes:
    """Return a graph as the TFLite file with the same scales, weights and operators."""
    numbers = {x: number for number, x in enumerate(graph.tensors())}
    model = schema.Model(
        inputs=[numbers[x] for x in graph.inputs], outputs=[numbers[x] for x in graph.outputs]
    )
    for t in numbers:
        scales, zeros, axis = vars(t.affine).values() if t.affine else (None, 0, 0)
        model.add(schema.T(t.shape, t.dtype.name, scales, zeros, t.data, axis))
    for operator in graph.operators:
        inputs, outputs = (
            [numbers[x] for x in side] for side in (operator.inputs, operator.outputs)
        )
        if any(padding := operator.options.get("padding", ())):
            amounts = np.array([(0, 0), padding[::2], padding[1::2], (0, 0)])
            source = model.tensors[inputs[0]]
            padded = replace(source, shape=tuple(source.shape + amounts.sum(axis=1)))
            inputs[0] = model.op(
                "PAD", [inputs[0], model.add(schema.T((4, 2), "int32", data=amounts))], padded
            )
        if len(inputs) == 3:
            scale = model.tensors[inputs[0]].scale * model.tensors[inputs[1]].scale
            model.tensors[inputs[2]] = replace(model.tensors[inputs[2]], scale=scale)
        given = operator.options | {"padding": VALID}
        name = "RESHAPE" if operator.name == "RELABEL" else operator.name
        kind = getattr(options, option_table_name(name) or "", None)
        table = kind and kind(*(given.get(field, 0) for field in vars(kind())))
        model.operators.append(schema.Op(name, tuple(inputs), tuple(outputs), table))
    return model.to_bytes()


@pytest.mark.parametrize("form", ["int8", "uint8 per tensor"])
def test_integer_arithmetic_is_bit_exact_with_tflm(form, tmp_path):
    model = with_integer_boundary(quantised(NETWORKS["residual"](), **FORMS[form]))
    oracle, reference = Oracle(as_tflite(OnnxModel(model).read())), open_reference(model, ONNX)
    module = Module(build(model, "m_run", HOST, parse({}), fmt=ONNX), tmp_path)
    for x in samples(model, 200):
        assert_equal(module.run([x]), oracle.run([x], 1))
        np.testing.assert_allclose(module.run([x])[0].astype(int), reference.run([x])[0], atol=4)


def test_pytorch_quantised_export_runs_on_integer_kernels(tmp_path):
    """As ``quantize_helper``, ``dequantize_helper`` and ``requantize_bias_helper`` of
    torch/onnx/symbolic_helper.py write it: casts, uint8, and a Relu before the rounding.
    """
    n = Net(1, 2, 6, 6)

    def stepped(x, scale, zero):
        steps = n("Cast", n("QuantizeLinear", x, scale, np.uint8(zero)), to=onnx.TensorProto.UINT8)
        return n("DequantizeLinear", steps, scale, np.uint8(zero))

    scales = np.array([0.002, 0.003, 0.004])
    weights = n(
        "Constant",
        value=onnx.numpy_helper.from_array(n.rng.integers(-128, 128, (3, 2, 3, 3), np.int8)),
    )
    weights = n("DequantizeLinear", weights, scales, np.zeros(3, np.int8), axis=0)
    zeros = n("Cast", n("ConstantOfShape", [3]), to=onnx.TensorProto.INT32)
    bias = n("DequantizeLinear", np.int32([900, -4000, 7]), scales * 0.05, zeros, axis=0)
    model = n.model(stepped(n("Relu", n("Conv", stepped("x", 0.05, 64), weights, bias)), 0.02, 9))
    assert integer_model(model)
    assert_every_layer_within_one_step(model, tmp_path)
    found = layers(build(model, "m_run", HOST, parse({}), fmt=ONNX))
    assert found == ["Quantize", "Move", "Conv", "Move", "Dequantize"]


@pytest.mark.parametrize("bounds", [("", np.uint8(127)), (np.int8(-60), np.int8(63))])
def test_the_clip_of_pytorchs_quantisation_aware_training_is_fused(bounds, tmp_path):
    """PyTorch 2.13 exports a FakeQuantize with ``reduce_range`` so."""
    n, zero = Net(1, 8), type(bounds[1])(9)

    def stepped(x):
        return n(
            "DequantizeLinear", n("Clip", n("QuantizeLinear", x, 0.01, zero), *bounds), 0.01, zero
        )

    weights = n("DequantizeLinear", n.rng.integers(-128, 128, (8, 8), np.int8), 0.01)
    model = n.model(stepped(n("MatMul", stepped("x"), weights)))
    assert_every_layer_within_one_step(model, tmp_path)
    found = layers(build(model, "m_run", HOST, parse({}), fmt=ONNX))
    assert found == ["Quantize", "Lut", "Dense", "Dequantize"]


def test_quantize_linear_rounds_halves_to_even_and_saturates(tmp_path):
    x = np.float32([0.25, 0.75, 1.25, -0.25, -0.75, 70, -70, 3e6, -7e6, 1e30, -1e30, np.inf])
    n = Net(len(x))
    model = n.model(n("QuantizeLinear", "x", 0.5, np.int8(1)))
    (got,) = Module(build(model, "m_run", HOST, parse({}), fmt=ONNX), tmp_path).run([x])
    assert got.tolist() == [1, 3, 3, 1, -1, 127, -128, 127, -128, 127, -128, 127]


def test_weights_that_int8_cannot_hold_are_computed_in_float(tmp_path):
    n = Net(1, 4)
    x = n("DequantizeLinear", n("QuantizeLinear", "x", 0.02, np.int8(0)), 0.02, np.int8(0))
    weights = n(
        "DequantizeLinear", np.uint8([[0, 255], [9, 200], [70, 1], [30, 31]]), 0.01, np.uint8(30)
    )
    model = n.model(n("DequantizeLinear", n("QuantizeLinear", n("MatMul", x, weights), 0.05), 0.05))
    assert_every_layer_within_one_step(model, tmp_path)
    assert "ConvF32" in layers(build(model, "m_run", HOST, parse({}), fmt=ONNX))


def test_an_operator_without_a_layer_is_named_and_tvm_supplies_it(tmp_path):
    n = Net(1, 1, 5, 5)
    model = quantised(n.model(n.conv(n("LRN", n.conv("x", 4, 1, 3, 3), size=3), 2, 4, 3, 3)))
    assert not integer_model(model)
    with pytest.raises(UnsupportedModel, match=r"^operator \d+ \(LRN\): not supported$"):
        build(model, "m_run", HOST, parse({"decompose": "off"}), fmt=ONNX)
    built, x = generate(model, ONNX, HOST, "m"), samples(model, 1)
    kinds = [each for each, _ in groupby(layers(built)) if each in ("Conv", "ExternalCall")]
    assert kinds == ["Conv", "ExternalCall", "Conv"]
    np.testing.assert_allclose(
        Module(built, tmp_path).run(x), open_reference(model, ONNX).run(x), atol=0.02
    )


def test_float_model_is_not_detected_as_integer():
    assert not integer_model(NETWORKS["classifier"]())


def test_integer_onnx_off_computes_in_float(tmp_path):
    model = quantised(NETWORKS["classifier"]())
    built, x = generate(model, ONNX, HOST, "m", {"integer-onnx": "off"}), samples(model, 1)
    assert layers(built).count("ConvF32") == 4
    assert_equal(Module(built, tmp_path).run(x), open_reference(model, ONNX).run(x))
