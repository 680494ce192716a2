"""ONNX and TFLite models that conversions stumble over: quantised rightly, or refused with why."""

import numpy as np
import pytest
from onnx import helper

from tests.support.compiler.operators.options import FullyConnectedOptions
from tests.support.compiler.operators.schema import Model, T
from tests.support.optional import needs
from tests.support.quantise.models import onnx_model, quantised
from tests.support.samples.files import npz
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel, UsageError
from tinymlaas.contract.tensors import DType

node = helper.make_node


def normal(*shape, seed=0):
    return np.random.default_rng(seed).normal(size=shape).astype(np.float32)


def refusal(model, samples, kind=UnsupportedModel):
    with pytest.raises(kind) as error:
        quantised(model, samples)
    (reason,) = error.value.reasons
    assert len(reason) < 400
    return reason


def test_names_layouts_and_the_order_of_inputs_are_kept():
    """Two inputs, one square (channels could lie anywhere), whose first sample tells nothing.

    ``kernel_shape`` is left out, and names are no identifiers.
    """
    image, scale, out = "in:0/é x", "in_0/e x", "out/π:1"
    nodes = [
        node("ConvTranspose", [image, "w"], ["c"], strides=[2, 2]),
        node("Relu", ["c"], ["r"]),
        node("Mul", ["r", scale], [out]),
    ]
    model = onnx_model(
        nodes,
        [(scale, (1, 3, 1, 1)), (image, (1, 4, 4, 4))],
        [(out, (1, 3, 9, 9)), ("r", (1, 3, 9, 9))],
        w=normal(4, 3, 3, 3),
    )
    images = normal(8, 1, 4, 4, 4)
    images[0] = 0
    given = {image: images, scale: normal(8, 1, 3, 1, 1, seed=1)}
    report = quantised(model, npz(**given))[1].report
    assert [(t.name, t.shape) for t in report.inputs] == [
        (scale, (1, 3, 1, 1)),
        (image, (1, 4, 4, 4)),
    ]
    assert [(t.name, t.dtype) for t in report.outputs] == [(out, DType.INT8), ("r", DType.INT8)]
    assert [error.name for error in report.errors] == [out, "r"]
    assert all(error.sqnr_db > 25 for error in report.errors)


def test_model_with_two_output_ranks_and_computed_weights_is_quantised():
    """Outputs of two ranks; a weight that is reshaped, transposed and scaled in the graph.

    Exporters leave such nodes: ONNX's own mnist-8 begins with one.
    """
    nodes = [
        node("Conv", ["a", "k"], ["map"], pads=[1, 1, 1, 1]),
        node("Flatten", ["map"], ["flat"]),
        node("Reshape", ["stored", "shape"], ["wide"]),
        node("Transpose", ["wide"], ["turned"], perm=[1, 0]),
        node("Mul", ["turned", "scale"], ["w"]),
        node("MatMul", ["flat", "w"], ["scores"]),
    ]
    model = onnx_model(
        nodes,
        [("a", (1, 3, 6, 5))],
        [("map", (1, 4, 6, 5)), ("scores", (1, 2))],
        k=normal(4, 3, 3, 3),
        stored=normal(2, 4, 30, seed=1),
        shape=np.array([2, 120]),
        scale=np.float32([0.5]),
    )
    report = quantised(model, npz(a=normal(8, 1, 3, 6, 5)))[1].report
    assert [(t.name, t.shape) for t in report.outputs] == [
        ("map", (1, 4, 6, 5)),
        ("scores", (1, 2)),
    ]
    assert all(error.sqnr_db > 25 for error in report.errors)


@pytest.mark.parametrize(
    ("operator", "reason"),
    [
        ("Tan", "operator 0, Tan, cannot be quantised: Tan has no integer form"),
        ("Reciprocal", "operator 0, Reciprocal, cannot be quantised: dividing by negative"),
        ("Identity", "nothing to quantise"),
    ],
)
def test_an_operator_without_integer_form_is_refused_by_name(operator, reason):
    model = onnx_model([node(operator, ["a"], ["y"])], [("a", (1, 8))], [("y", (1, 8))])
    assert reason in refusal(model, npz(a=normal(4, 8)))


def test_each_kind_of_operator_without_integer_form_is_named_with_its_place():
    nodes = [
        node("Relu", ["a"], ["b"]),
        node("Floor", ["b"], ["c"], name="whole"),
        node("Ceil", ["c"], ["d"]),
        node("Floor", ["d"], ["y"]),
    ]
    with pytest.raises(UnsupportedModel) as error:
        quantised(onnx_model(nodes, [("a", (1, 8))], [("y", (1, 8))]), npz(a=normal(4, 8)))
    assert error.value.reasons == (
        "operator 1, Floor 'whole', cannot be quantised: FLOOR has no integer form",
        "operator 2, Ceil, cannot be quantised: CEIL has no integer form",
    )


def test_a_result_that_tflm_does_not_run_is_judged_by_litert_without_a_warning():
    needs("tflite_micro", "tflm")
    model = onnx_model([node("Exp", ["a"], ["y"])], [("a", (1, 8))], [("y", (1, 8))])
    report = quantised(model, npz(a=normal(4, 8)))[1].report
    assert report.quantised_reference.startswith("LiteRT")
    assert not [warning for warning in report.warnings if "TFLM" in warning]


def test_calibration_samples_giving_nan_outputs_are_refused():
    model = onnx_model([node("Log", ["a"], ["y"])], [("a", (1, 8))], [("y", (1, 8))])
    reason = refusal(model, npz(a=-np.ones((2, 8))), UsageError)
    assert reason.startswith("c.npz: for sample 0 the float model's output 'y' is NaN or infinite")


@pytest.mark.slow
def test_model_with_quantise_nodes_counts_as_already_quantised():
    nodes = [node("QuantizeLinear", ["a", "s"], ["q"]), node("DequantizeLinear", ["q", "s"], ["y"])]
    model = onnx_model(nodes, [("a", (1, 8))], [("y", (1, 8))], s=np.float32(0.1))
    assert "already quantised" in refusal(model, npz(a=normal(4, 8)), UsageError)


def test_quantiser_refuses_a_file_that_is_not_a_model():
    refusal(b"PK\x05\x06" + bytes(18), npz(a=normal(4, 8)), InvalidModel)


def hybrid():
    """A fully connected layer on floats with int8 weights."""
    model = Model()
    source = model.input(T((1, 16), "float32"))
    stored = np.random.default_rng(2).integers(-127, 128, (4, 16)).astype(np.int8)
    weights = model.add(T((4, 16), "int8", 0.01, 0, data=stored))
    bias = model.add(T((4,), "float32", data=normal(4)))
    options = FullyConnectedOptions(0, 0, False)
    model.outputs.append(
        model.op("FULLY_CONNECTED", (source, weights, bias), T((1, 4), "float32"), options)
    )
    return model.to_bytes()


def test_hybrid_model_is_quantised_from_its_dequantised_weights():
    made, outcome = quantised(hybrid(), npz(x=normal(20, 1, 16)))
    report = outcome.report
    assert report.errors[0].sqnr_db > 30
    assert any("1 weight tensors were already int8" in warning for warning in report.warnings)
    assert len(made) < 4000
