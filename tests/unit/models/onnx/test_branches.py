"""An If on a shape, as TorchScript writes it, gives way to the branch that is taken."""

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper

from tests.unit.models.onnx.ml_models import run, value
from tinymlaas.models.summary import inspect


def constant(name, content):
    return helper.make_node(
        "Constant", [], [name], value=numpy_helper.from_array(np.array(content))
    )


def branch(*nodes):
    return helper.make_graph(nodes, "branch", [], [value(nodes[-1].output[0])])


def squeezed(source, result, otherwise=None):
    """Return the nodes of ``source.squeeze(-1)``. All branches use the same names inside."""
    squeeze = branch(constant("axis", [-1]), helper.make_node("Squeeze", [source, "axis"], ["s"]))
    keep = otherwise or branch(helper.make_node("Identity", [source], ["s"]))
    shape, last, one, test = (f"{result}_{part}" for part in ("shape", "last", "one", "test"))
    return [
        helper.make_node("Shape", [source], [shape], start=-1),
        constant(one, [1]),
        helper.make_node("Equal", [shape, one], [last]),
        helper.make_node("Not", [last], [test]),
        helper.make_node("If", [test], [result], then_branch=keep, else_branch=squeeze),
    ]


@pytest.mark.parametrize(
    ("shape", "result", "factor"),
    [((2, 1, 1), (2,), 1), ((2, 3, 1), (2, 3), -1), ((2, 1, 3), (2, 1, 3), -1)],
)
def test_if_on_a_static_shape_is_replaced_by_its_branch(shape, result, factor):
    inner = branch(helper.make_node("Neg", ["a"], ["negative"]), *squeezed("negative", "inner"))
    nodes = [*squeezed("x", "a"), *squeezed("a", "y", inner)]
    graph = helper.make_graph(nodes, "g", [value("x", shape="abc")], [value("y", shape="de")])
    data = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 15)], ir_version=8)
    found = inspect(data.SerializeToString(), "m.onnx", {"x": shape})
    assert found.summary.outputs[0].shape == result
    assert "If" not in {use.name for use in found.summary.operators}
    x = np.arange(np.prod(shape), dtype=np.float32).reshape(shape)
    assert run(found.model, x)[0].tolist() == (factor * x).reshape(result).tolist()


def test_if_on_an_input_value_is_kept():
    sides = {
        side: branch(helper.make_node(name, ["x"], ["s"]))
        for side, name in (("then_branch", "Neg"), ("else_branch", "Abs"))
    }
    inputs = [value("x", shape=(2,)), value("c", TensorProto.BOOL, ())]
    node = helper.make_node("If", ["c"], ["y"], **sides)
    graph = helper.make_graph([node], "g", inputs, [value("y", shape=(2,))])
    data = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 15)], ir_version=8)
    assert [use.name for use in inspect(data.SerializeToString(), "m").summary.operators] == ["If"]
