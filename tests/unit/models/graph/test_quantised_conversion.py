"""Quantised ONNX as int8 TFLite: its own scales, and each layer within a step of onnxruntime."""

from __future__ import annotations

import numpy as np
import onnx
import pytest

from tests.support.compiler.onnx_networks import NETWORKS, Net, quantised, with_integer_boundary
from tests.support.graph.converted_models import checked, names, trained
from tests.support.graph.from_onnx import qdq_operators as operators
from tests.support.graph.from_onnx.quantised_forms import FORMS, ONNX
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph.convert import convert_and_check, convert_unchecked
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import summarise


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("name", NETWORKS)
def test_every_layer_is_within_one_step_of_onnxruntime(name, form):
    checked(quantised(NETWORKS[name](), **FORMS[form]))


@pytest.mark.parametrize("case", operators.CASES)
def test_every_operator_is_within_one_step_of_onnxruntime(case):
    # TFLite's bilinear kernel adds up steps of 10 bits, which are not exact for thirds.
    checked(operators.model_of(case), steps=2 if case == "bilinear, by thirds" else 1)


def test_a_classifier_has_the_operators_of_a_tflite_model_and_its_own_scales():
    model = quantised(NETWORKS["classifier"]())
    graph = checked(model)
    assert names(graph) == (
        "QUANTIZE TRANSPOSE CONV_2D MAX_POOL_2D PAD CONV_2D FULLY_CONNECTED FULLY_CONNECTED "
        "SOFTMAX QUANTIZE DEQUANTIZE"
    )
    stored = map(onnx.numpy_helper.to_array, onnx.load_from_string(model).graph.initializer)
    own = {float(each) for array in stored if array.dtype.kind == "f" for each in array.ravel()}
    used = {float(s) for x in graph.tensors() if x.dtype == np.int8 for s in x.affine.scales}
    assert used - own == {1 / 256}  # which TFLite's softmax must have


@pytest.mark.parametrize("kind", ["QInt8", "QUInt8"])
def test_integer_inputs_and_outputs_stay_integer(kind):
    graph = checked(with_integer_boundary(quantised(NETWORKS["residual"](), kind=kind)))
    assert not [x for x in graph.tensors() if x.dtype.kind == "f"]


def test_the_narrower_ranges_of_pytorchs_training_are_kept():
    assert names(checked(trained(1, 1, 8, 6))) == (
        "QUANTIZE MINIMUM CONV_2D MINIMUM MAX_POOL_2D FULLY_CONNECTED MINIMUM DEQUANTIZE"
    )


FUNCTIONS = {
    "RELU": lambda n, x: n("Relu", x),
    "QUANTIZE MAXIMUM MINIMUM": lambda n, x: n("Clip", x, -0.5, 1.0),
    "MUL": lambda n, x: n("Div", x, -1.7),
    "MUL ADD": lambda n, x: n("Sub", 0.6, x),
    "ADD": lambda n, x: n("Add", x, -0.8),
    "MUL ADD MINIMUM": lambda n, x: n("HardSigmoid", x),
    "LOGISTIC QUANTIZE": lambda n, x: n("Sigmoid", x),
    "LEAKY_RELU": lambda n, x: n("LeakyRelu", x, alpha=0.3),
    "HARD_SWISH": lambda n, x: n("HardSwish", x),
    "DEQUANTIZE ELU MUL QUANTIZE": lambda n, x: n("Selu", x, alpha=1.0),
}


@pytest.mark.parametrize("wanted", FUNCTIONS)
def test_a_function_stays_on_integers_if_tflite_has_operators_for_it(wanted):
    n = Net(1, 500)
    y = operators.stepped(n, FUNCTIONS[wanted](n, operators.stepped(n, "x")), 0.02, 9)
    assert names(checked(n.model(y))) == f"QUANTIZE {wanted} DEQUANTIZE"


def test_a_relu6_that_is_no_line_and_has_its_own_scale_is_computed_in_float():
    n = Net(1, 50)
    negative = operators.stepped(n, "x", 0.02, 127)  # so the result is always 0
    y = operators.stepped(n, n("Clip", negative, 0.0, 6.0), 0.01, -128)
    assert names(checked(n.model(y))) == "QUANTIZE DEQUANTIZE RELU6 QUANTIZE DEQUANTIZE"


def test_a_computed_divisor_may_be_negative():
    n = Net(1, 50)
    x = operators.stepped(n, "x")
    divisor = operators.stepped(n, n("Sub", -1.0, n("Abs", x)), 0.05)
    assert "DIV" in names(checked(n.model(operators.stepped(n, n("Div", x, divisor), 0.01))))


def test_operator_missing_from_tflite_is_named():
    n = Net(1, 4)
    model = n.model(operators.stepped(n, n("Atan", operators.stepped(n, "x"))))
    with pytest.raises(UnsupportedModel, match=r"operator 2, Atan .*: Atan has no form in TFLite"):
        convert_and_check(model, summarise(model, ONNX))


@pytest.mark.parametrize(
    ("operator", "attributes", "positions"),
    [
        ("Gather", {"axis": 1}, np.array([-1, 0, -5, 4], "i4")),
        ("Gather", {"axis": 1}, np.array([-1, 0, -5, 4], "i8")),
        ("GatherND", {}, np.array([[-1, -5], [2, -2], [0, 4]], "i8")),
    ],
)
def test_computed_negative_indices_still_count_from_the_end(operator, attributes, positions):
    table = np.arange(15, dtype="f4").reshape(3, 5)
    expected = table[:, positions] if operator == "Gather" else table[tuple(positions.T)]
    x, i, y = (
        onnx.helper.make_tensor_value_info(
            name, onnx.helper.np_dtype_to_tensor_dtype(array.dtype), array.shape
        )
        for name, array in (("x", table), ("i", positions), ("y", expected))
    )
    node = onnx.helper.make_node(operator, ["x", "i"], ["y"], **attributes)
    model = onnx.helper.make_model(
        onnx.helper.make_graph([node], "model", [x, i], [y]),
        opset_imports=[onnx.helper.make_opsetid("", 17)],
        ir_version=8,
    ).SerializeToString()
    converted = convert_unchecked(model, ONNX)
    (result,) = open_reference(converted, ONNX.other_format).run([table, positions])
    assert np.array_equal(result, expected)
