"""What our quantiser writes, our compiler takes without TVM, and computes as the reference does."""

import numpy as np
import pytest

from tests.integration.prepare.quantise.onnx_chains import chain, normal, step
from tests.support.compiler.operators.running import UNOPTIMISED, compiled
from tests.support.quantise.models import onnx_model
from tests.support.samples.files import npz
from tinymlaas.compiler.supported import tflite_operators
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph.operators import OPERATORS
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import summarise
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

ROW, DENSE = (1, 7), step("MatMul", normal(7, 5))
CASES = {
    "reflected": chain((1, 2, 9), step("Pad", [0, 0, 2, 0, 0, 3], mode="reflect"), step("Relu")),
    "logarithm": chain(ROW, step("Log"), DENSE),
    "log softmax": chain(ROW, DENSE, step("LogSoftmax")),
    "unit length": chain(ROW, DENSE, step("LpNormalization")),
    "product": chain(ROW, step("ReduceProd", axes=[1])),
    "least": chain(ROW, DENSE, step("ReduceMin", axes=[1])),
    "threshold": chain(ROW, step("ThresholdedRelu", alpha=1.5), DENSE),
    "root": chain(ROW, step("Sqrt"), DENSE),
}
NO_INT16 = ("log softmax", "threshold")


def test_every_int8_operator_of_the_quantiser_has_a_kernel():
    written = {name for name, each in OPERATORS.items() if DType.INT8 in each.types}
    assert written - tflite_operators(DType.INT8) == set()


@pytest.mark.parametrize(
    ("name", "activations"),
    [(name, Activations.INT8) for name in CASES]
    + [(name, Activations.INT16X8) for name in CASES if name not in NO_INT16],
)
def test_quantised_module_matches_the_reference(name, activations, tmp_path):
    shape, nodes, weights = CASES[name]
    data = onnx_model(
        nodes, [("x", shape)], [(nodes[-1].output[0], [None] * len(shape))], **weights
    )
    samples = np.random.default_rng(0).uniform(1, 2, (30, *shape[1:])).astype(np.float32)
    request = QuantisationRequest(data, "m.onnx", npz(x=samples), "x.npz", activations)
    model = quantise(request, tmp_path).model
    summary = summarise(model, ModelFormat.TFLITE)
    module = compiled(model, tmp_path / "c", flags=UNOPTIMISED)
    reference = open_reference(model, ModelFormat.TFLITE, summary.dtype)
    steps = summary.inputs[0].quantization
    for real in samples[:5]:
        x = np.rint(real[None] / steps.scale + steps.zero_point).astype(summary.inputs[0].dtype)
        np.testing.assert_allclose(module.run([x])[0], reference.run([x])[0], atol=1)


def test_a_product_between_layers_is_rounded_once(tmp_path):
    """There are enough samples for the quantiser to try equalised channels around the product."""
    steps = step("MatMul", normal(7, 6)), step("ReduceProd", axes=[1]), step("Flatten")
    shape, nodes, weights = chain((1, 5, 7), *steps, step("MatMul", normal(6, 2)))
    data = onnx_model(nodes, [("x", shape)], [(nodes[-1].output[0], [1, 2])], **weights)
    samples = np.random.default_rng(0).normal(size=(64, 5, 7)).astype(np.float32)
    # Products have long tails, which would otherwise be repaired with mixed precision.
    request = QuantisationRequest(
        data,
        "m.onnx",
        npz(x=samples),
        "x.npz",
        Activations.INT8,
        criteria=Criteria(accept_loss=True),
    )
    made = quantise(request, tmp_path)
    uses = summarise(made.model, ModelFormat.TFLITE).operators
    assert {use.dtype for use in uses if use.name == "MUL"} == {DType.FLOAT32}
    assert {use.dtype for use in uses if use.name == "FULLY_CONNECTED"} == {DType.INT8}
