"""ONNX graphs as exporters write them give onnxruntime's numbers, in few of TFLite's operators."""

from pathlib import Path

import numpy as np
import pytest

from tests.integration.prepare.quantise.onnx_chains import chain, normal, step
from tests.support.quantise.models import onnx_model
from tests.support.samples.files import npz
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.models.tflite import tflm_host
from tinymlaas.models.tflite.model import read_tflite
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

IMAGE, SEQUENCE = (1, 4, 8, 6), (1, 4, 12)


SAME = step("Conv", normal(4, 4, 3, 3), pads=[1] * 4)
NORMALISED = step("BatchNormalization", normal(4), normal(4), normal(4), 1 + normal(4) ** 2)
# The graph, the rank of its result, and the operators that remain besides reshapes.
CASES = {
    "channels last outside": (
        chain(
            (1, 8, 6, 4),
            *(step("Transpose", perm=[0, 3, 1, 2]), SAME, NORMALISED, step("Relu")),
            step("Transpose", perm=[0, 2, 3, 1]),
        ),
        4,
        "CONV_2D",
    ),
    "flatten": (
        chain(IMAGE, SAME, step("Flatten"), step("Gemm", normal(3, 192), normal(3), transB=1)),
        2,
        "TRANSPOSE CONV_2D FULLY_CONNECTED",
    ),
    "stride and pool with pads on both sides": (
        chain(
            IMAGE,
            step("Conv", normal(8, 1, 3, 3), group=4, strides=[2, 1], pads=[1] * 4),
            step("MaxPool", kernel_shape=[3, 3], strides=[2, 2], pads=[1] * 4),
        ),
        4,
        "TRANSPOSE PAD DEPTHWISE_CONV_2D PADV2 MAX_POOL_2D TRANSPOSE",
    ),
    "average without its padding": (
        chain(IMAGE, step("AveragePool", kernel_shape=[3, 3], strides=[2, 2], pads=[1] * 4)),
        4,
        "TRANSPOSE PAD AVERAGE_POOL_2D MUL TRANSPOSE",
    ),
    "causal, dilated": (
        chain(
            SEQUENCE,
            step("Conv", normal(5, 4, 3), dilations=[2], pads=[4, 0]),
            step("GlobalMaxPool"),
        ),
        3,
        "TRANSPOSE PAD CONV_2D MAX_POOL_2D",
    ),
    "transposed, in groups": (
        chain(
            SEQUENCE,
            step("ConvTranspose", normal(4, 3, 3), group=2, strides=[2], pads=[1, 1]),
        ),
        3,
        "TRANSPOSE TRANSPOSE_CONV TRANSPOSE",
    ),
    "twice the size": (
        chain(IMAGE, step("Resize", "", np.float32([1, 1, 2, 2]))),
        4,
        "TRANSPOSE RESIZE_NEAREST_NEIGHBOR TRANSPOSE",
    ),
    "reversed": (chain(IMAGE, step("Slice", [-1], [-99], [2], [-2])), 4, "STRIDED_SLICE"),
    "einsum": (
        chain(SEQUENCE, step("Einsum", normal(4, 3), equation="bct,cd->btd")),
        3,
        "TRANSPOSE FULLY_CONNECTED",
    ),
    "blocks": (chain(SEQUENCE, step("Col2Im", [4, 5], [2, 2])), 4, "TRANSPOSE TRANSPOSE_CONV"),
    "erf": (chain(SEQUENCE, step("Erf")), 3, "MAXIMUM MINIMUM MUL MUL ADD MUL TANH"),
}


@pytest.mark.wide(every=3)
@pytest.mark.parametrize("activations", list(Activations))
@pytest.mark.parametrize("case", CASES)
def test_the_integer_model_is_near_onnxruntimes_floats(case, activations):
    (shape, nodes, weights), rank, operators = CASES[case]
    model = onnx_model(nodes, [("x", shape)], [(nodes[-1].output[0], [None] * rank)], **weights)
    if case == "blocks":
        model = with_opset(model, 18)
    samples = npz(x=np.random.default_rng(0).normal(size=(8, *shape)))
    done = quantise(QuantisationRequest(model, "m", samples, "c.npz", activations), Path())
    assert done.report.inputs[0].shape == shape
    assert done.report.errors[0].sqnr_db > (28 if activations is Activations.INT8 else 40)
    assert not (tflm_host.available() and done.report.quantised_reference.startswith("LiteRT"))
    found = [each.name for each in read_tflite(done.model).graphs[0].operators]
    assert " ".join(name for name in found if name != "RESHAPE") == operators


def with_opset(data, version):
    import onnx

    model = onnx.load_from_string(data)
    model.opset_import[0].version = version
    return model.SerializeToString()


@pytest.mark.parametrize(("pressure", "far"), [(0, False), (101_325, True)])
def test_a_regressor_far_from_the_float_one_is_warned_of(pressure, far):
    mean = np.float32([pressure, 20, 45])
    shape, nodes, weights = chain(
        (1, 3), step("Sub", mean), step("Gemm", np.ones((3, 1), "f"), np.float32([500]))
    )
    model = onnx_model(nodes, [("x", shape)], [("y1", (1, 1))], **weights)
    samples = npz(x=mean + 20 * np.random.default_rng(0).normal(size=(50, 3)))
    request = QuantisationRequest(model, "m", samples, "c.npz", criteria=Criteria(accept_loss=True))
    said = " ".join(quantise(request, Path()).report.warnings)
    parts = ("quantising to int8 damages the model", "standardise", "int16x8")
    assert [part in said for part in parts] == [far] * 3
