"""The files that `doctor` writes by hand are what onnx and NumPy take them for."""

from __future__ import annotations

import io

import numpy as np
import onnx
from onnx.reference import ReferenceEvaluator

from tinymlaas.client.diagnostics.doctor import sample_model


def test_doctor_model_is_a_dense_layer_that_accepts_its_samples() -> None:
    model = onnx.load_from_string(sample_model.make_onnx_model("x" * 200))  # a length of two bytes
    onnx.checker.check_model(model, full_check=True)
    samples = np.load(io.BytesIO(sample_model.make_calibration_samples()))["x"]
    assert (samples.shape, samples.dtype) == ((32, 8), np.float32)
    weights, bias = map(onnx.numpy_helper.to_array, model.graph.initializer)
    (output,) = ReferenceEvaluator(model).run(None, {"x": samples[1:2]})
    np.testing.assert_allclose(output, samples[1:2] @ weights + bias, rtol=1e-5)
    assert len(set(output[0])) == 4


def test_doctor_model_differs_for_each_marker() -> None:
    assert sample_model.make_onnx_model("a") != sample_model.make_onnx_model("b")
