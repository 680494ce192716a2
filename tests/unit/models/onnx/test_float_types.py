"""ONNX networks whose weights are of another float type are computed in float32."""

import numpy as np
import pytest
from onnx import TensorProto, helper

from tinymlaas.contract.codes import fields_of
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import inspect

WEIGHTS = np.array([[0.5, -2.0], [1.25, 3.0]], np.float32)  # exact in every type


def make_model(nodes, kind: int, outside: int) -> bytes:
    weights = helper.make_tensor("w", kind, (2, 2), WEIGHTS.ravel().tolist())
    x, y = (helper.make_tensor_value_info(name, outside, [1, 2]) for name in "xy")
    graph = helper.make_graph(nodes, "net", [x], [y], [weights])
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=9)
    return model.SerializeToString()


@pytest.mark.parametrize(
    ("kind", "name"), [(TensorProto.FLOAT16, "float16"), (TensorProto.BFLOAT16, "bfloat16")]
)
def test_16_bit_network_becomes_float32_with_a_note(kind: int, name: str) -> None:
    found = inspect(make_model([helper.make_node("MatMul", ["x", "w"], ["y"])], kind, kind), "m")
    assert [fields_of(note) for note in found.notes] == [{"types": name}]
    x = np.array([[0.1234567, 1e5]], np.float32)
    np.testing.assert_allclose(OnnxReference(found.model).run([x])[0], x @ WEIGHTS, rtol=1e-6)


def test_weights_that_are_only_stored_as_float16_leave_the_model_unchanged() -> None:
    cast = helper.make_node("Cast", ["w"], ["wide"], to=TensorProto.FLOAT)
    nodes = [cast, helper.make_node("MatMul", ["x", "wide"], ["y"])]
    data = make_model(nodes, TensorProto.FLOAT16, TensorProto.FLOAT)
    assert inspect(data, "m").model == data


@pytest.mark.parametrize("source", ["w", "constant"])
def test_float64_that_is_only_cast_to_float32_is_accepted(source: str) -> None:
    value = helper.make_tensor("", TensorProto.DOUBLE, (2, 2), WEIGHTS.ravel().tolist())
    nodes = [
        helper.make_node("Constant", [], ["constant"], value=value),
        helper.make_node("Cast", [source], ["narrow"], to=TensorProto.FLOAT),
        helper.make_node("MatMul", ["x", "narrow"], ["y"]),
    ]
    found = inspect(make_model(nodes, TensorProto.DOUBLE, TensorProto.FLOAT), "m")
    x = np.array([[0.25, 3.0]], np.float32)
    np.testing.assert_array_equal(OnnxReference(found.model).run([x])[0], x @ WEIGHTS)
