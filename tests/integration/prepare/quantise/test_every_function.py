"""Each function of one element with a record is read from both formats, quantised and streamed."""

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import HOST, UNOPTIMISED, Module
from tests.support.compiler.stream import running as streams
from tests.support.samples.files import npz
from tinymlaas.compiler.layers.float32 import FloatLayer
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph.convert import convert_and_check
from tinymlaas.models.graph.from_onnx.table import FUNCTIONS_MISSING_IN_TFLITE
from tinymlaas.models.graph.operators import OPERATORS
from tinymlaas.models.reference import OnnxReference, TfliteReference
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise
from tinymlaas.workers.compilers.native.compile_model import build

FUNCTIONS = [
    each.onnx
    for each in OPERATORS.values()
    if each.function and each.onnx and each.onnx not in FUNCTIONS_MISSING_IN_TFLITE
]
STEPS, HOP = 32, 2


@pytest.mark.wide("Sin")
@pytest.mark.parametrize("function", FUNCTIONS)
def test_elementwise_function_is_imported_quantised_and_streamed(function, tmp_path):
    n, rng = Net(1, 3, STEPS), np.random.default_rng(0)
    positive = n("Add", n("Sigmoid", n.conv("x", 8, 3, 3)), 0.25)
    opset = 18 if function == "Mish" else 17  # the first that has it
    onnx = inspect(n.model(n.conv(n(function, positive), 2, 8, 3), opset=opset), "m.onnx")
    samples = rng.normal(size=(20, 1, 3, STEPS)).astype(np.float32)
    (want,) = OnnxReference(onnx.model).run([samples[0]])
    files = {ModelFormat.ONNX: onnx.model}
    if function not in ("Erf", "Mish", "Softplus"):  # a conversion only approximates these
        files[ModelFormat.TFLITE] = convert_and_check(onnx.model, onnx.summary)[0]
    for fmt, data in files.items():
        module = Module(build(data, "m_run", HOST, parse({}), fmt=fmt), tmp_path / fmt, UNOPTIMISED)
        np.testing.assert_allclose(module.run([samples[0]])[0], want, atol=1e-5)

    # The output looks like a segmentation with near ties, which would get mixed precision.
    plain = Criteria(accept_loss=True)
    done = quantise(
        QuantisationRequest(onnx.model, "m.onnx", npz(x=samples), "x.npz", criteria=plain), Path()
    )
    assert done.report.errors[0].sqnr_db > 25
    steps = build(done.model, "m_run", HOST, parse({})).program.steps
    assert not any(isinstance(step.layer, FloatLayer) for step in steps)

    stream = streams.Module(done.model, tmp_path / "stream", None, hop=HOP)
    assert sum(layer.macs for layer in stream.compiled.layers) < 0.3 * stream.summary.macs
    signal = rng.integers(-128, 128, (1, 3, 2 * STEPS)).astype(np.int8)
    for end in range(HOP, signal.shape[2] + 1, HOP):
        (got,) = stream.run([signal[:, :, end - HOP : end]])
    (whole,) = TfliteReference(done.model).run([signal[:, :, STEPS:]])
    np.testing.assert_allclose(got, whole, atol=1)
