"""Operators between DequantizeLinear and QuantizeLinear stay on int8, within one step."""

from __future__ import annotations

import numpy as np
import onnx
import pytest

from tests.support.compiler.float_builds import layers
from tests.support.compiler.onnx_networks import Net, samples
from tests.support.compiler.operators.running import HOST, Module
from tests.support.graph.from_onnx.qdq_operators import CASES, model_of, stepped
from tests.support.graph.from_onnx.quantised_forms import ONNX, assert_every_layer_within_one_step
from tinymlaas.compiler.switches import parse
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect
from tinymlaas.workers.compilers.native.compile_model import build


@pytest.mark.wide(every=4)
@pytest.mark.parametrize("case", CASES)
def test_int8_operator_is_within_one_step_of_onnxruntime(case, tmp_path):
    assert_every_layer_within_one_step(model_of(case), tmp_path)


@pytest.mark.parametrize("case", CASES)
def test_only_the_input_and_the_output_are_converted(case):
    built = build(model_of(case), "m_run", HOST, parse({"separate-io": "off"}), fmt=ONNX)
    first, *inner, last = layers(built)
    assert (first, last) == ("Quantize", "Dequantize")
    assert CASES[case][1] in inner
    assert not {"Quantize", "Dequantize"} & set(inner)


def test_an_embedding_is_read_as_int8_and_counts_negative_indices_from_the_end(tmp_path):
    n = Net(6)
    table = n.rng.integers(-128, 128, (5, 3), np.int8)
    places = n("Cast", "x", to=onnx.TensorProto.INT64)
    model = n.model(n("Gather", n("DequantizeLinear", table, 0.5), places))
    built, x = build(model, "m_run", HOST, parse({}), fmt=ONNX), np.float32([0, 4, -1, -5, 2, -2])
    assert layers(built)[-2:] == ["Gather", "Dequantize"]
    np.testing.assert_array_equal(Module(built, tmp_path).run([x])[0], table[x.astype(int)] / 2)


@pytest.mark.parametrize("kind", ["INT4", "UINT4", "rounded in the model"])
def test_weights_of_four_bits_take_about_four_bits_when_packed(kind, tmp_path):
    unsigned = kind == "UINT4"
    dtype = onnx.helper.tensor_dtype_to_np_dtype(
        getattr(onnx.TensorProto, "UINT4" if unsigned else "INT4")
    )
    n = Net(1, 96)
    steps, scales = n.rng.integers(-8, 8, (96, 64)), n.rng.uniform(0.01, 0.02, 64)
    zeros = np.full(64, 8 if unsigned else 0).astype(dtype)
    stored = (steps + 8 if unsigned else steps).astype(dtype)
    if kind.startswith("rounded"):
        stored = n("QuantizeLinear", steps * scales, scales, zeros)
    weights = n("DequantizeLinear", stored, scales, zeros)
    y = stepped(n, n("MatMul", stepped(n, "x"), weights))
    given = onnx.load_from_string(n.model(y, opset=21))
    given.ir_version = 10
    found = inspect(given.SerializeToString(), "int4.onnx")
    assert found.packable
    built = build(found.model, "m_run", HOST, parse({"packing": "huffman"}), fmt=ONNX)
    assert built.weight_bytes < 0.5 * steps.size + 1024  # for biases, factors and the code's table
    module, reference = Module(built, tmp_path), open_reference(given.SerializeToString(), ONNX)
    for x in samples(found.model, 4):
        np.testing.assert_allclose(module.run([x])[0], reference.run([x])[0], atol=0.0301)
