"""A small file with a long loop is refused, or inspected, without running all of its steps."""

from __future__ import annotations

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper

from tests.support.compiler.small_graphs import open_subgraph, tensor, write_while
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import constant, indices
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite.loop_shapes import run_on_zeros, set_shapes_by_running
from tinymlaas.models.tflite.loop_steps import LoopAnalysis, _count_runs
from tinymlaas.models.tflite.model import read_tflite


def add_one(body, x):
    return body.add("ADD", x, constant(1))


def counting(start, increment, test, end, change=add_one, shape=(1, 1)) -> bytes:
    initial = [indices(start), tensor(shape)]
    body = open_subgraph(initial)
    step, x = body.inputs
    body.outputs = [body.add("ADD", step, indices(increment)), change(body, x)]
    return write_while(initial, body, indices(end), test)


@pytest.mark.parametrize("test", ["LESS", "LESS_EQUAL", "GREATER", "GREATER_EQUAL"])
def test_steps_are_counted_as_litert_runs_them(test):
    for start, end, size in np.random.default_rng(0).integers([-9, -9, 1], [9, 9, 4], (12, 3)):
        data = counting(start, size if "LESS" in test else -size, test, end)
        main = read_tflite(data).graphs[0]
        (ran,) = TfliteReference(data).run([np.zeros((1, 1), np.float32)])
        assert LoopAnalysis(data).count(main, main.operators[0]).steps == ran.item()


@pytest.mark.parametrize(
    ("increment", "end", "finding"),
    [
        (1, 32_769, "takes 32,769 steps"),
        (1, 2**31 - 1, "takes 2,147,483,647"),
        (0, 5, "never ends"),
    ],
)
def test_long_while_is_refused_before_anything_runs(increment, end, finding, monkeypatch):
    monkeypatch.delattr("tinymlaas.models.tflite.litert.open_interpreter")
    with pytest.raises(UnsupportedModel, match=f"{finding}.*the limit is 32,768 steps"):
        inspect(counting(0, increment, "LESS", end), "model")


def test_while_at_the_limit_is_accepted():
    assert inspect(counting(0, 1, "LESS", 32_768), "model").summary.outputs[0].shape == (1, 1)


def test_work_of_all_steps_counts_towards_the_limit():
    data = counting(0, 1, "LESS", 32_768, lambda body, x: body.dense(x, np.eye(32)), (200, 32))
    with pytest.raises(UnsupportedModel, match=r"loops need 6\.8 billion multiply-accumulates"):
        inspect(data, "model")


def test_finding_shapes_takes_two_steps_whatever_ends_the_loop():
    trial = run_on_zeros(counting(0, 1, "NOT_EQUAL", 1000), {0: (1, 1)})
    assert trial.get_tensor(trial.get_output_details()[0]["index"]).item() == 2


def test_variable_that_grows_is_refused_and_not_given_its_early_shape():
    def append(body, x):
        return body.add("CONCATENATION", x, constant([[1]]))

    with pytest.raises(UnsupportedModel, match="must keep their shapes"):
        set_shapes_by_running(counting(0, 1, "LESS", 9, append), {0: (1, 1)})


def onnx_loop(last_step: int | None) -> bytes:
    """Return a Loop with the largest trip count, which a condition may end at its `last_step`."""
    types = {"i": TensorProto.INT64, "go": TensorProto.BOOL, "on": TensorProto.BOOL}

    def declare(*names, shape=(3,)):
        return [
            helper.make_tensor_value_info(x, types.get(x, 1), () if x in types else shape)
            for x in names
        ]

    test = ("Less", ["i", "last"]) if last_step else ("Identity", ["go"])
    nodes = [helper.make_node(*test, ["on"]), helper.make_node("Tanh", ["h"], ["g"])]
    body = helper.make_graph(nodes, "body", declare("i", "go", "h"), declare("on", "g"))
    loop = helper.make_node("Loop", ["count", "true", "x"], ["y"], body=body)
    values = {"count": 2**63 - 1, "true": True, "last": last_step or 0}
    constants = [numpy_helper.from_array(np.array(value), x) for x, value in values.items()]
    graph = helper.make_graph([loop], "model", declare("x"), declare("y", shape="n"), constants)
    opsets = [helper.make_opsetid("", 17)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


@pytest.mark.parametrize(("last_step", "finding"), [(None, "9,223,372"), (2**40, "too many")])
def test_long_onnx_loop_is_refused(last_step, finding):
    with pytest.raises(UnsupportedModel, match=f"takes {finding}.*the limit is 32,768 steps"):
        inspect(onnx_loop(last_step), "model")


def test_onnx_loop_that_its_condition_ends_may_have_any_trip_count():
    assert inspect(onnx_loop(9), "model").summary.outputs[0].shape == (3,)


def nested_onnx_loops(*loops: tuple[str, int]) -> bytes:
    """Return a Tanh inside `loops`, from the outermost. All constants are in the main graph."""
    constants = [numpy_helper.from_array(np.array(True), "true")]

    def declare(name, kind=TensorProto.FLOAT, shape=(3,)):
        return helper.make_tensor_value_info(name, kind, shape)

    def make_nodes(depth, source, target):
        if depth == len(loops):
            return [helper.make_node("Tanh", [source], [target])]
        kind, steps = loops[depth]
        old, new, count, step, go = (f"{name}{depth}" for name in ("h", "g", "n", "i", "go"))
        nodes = make_nodes(depth + 1, old, new)
        if kind == "Scan":
            constants.append(numpy_helper.from_array(np.zeros((steps, 3), np.float32), count))
            body = helper.make_graph(nodes, "body", [declare(old), declare(step)], [declare(new)])
            return [helper.make_node(kind, [source, count], [target], body=body, num_scan_inputs=1)]
        constants.append(numpy_helper.from_array(np.array(steps), count))
        nodes.append(helper.make_node("Identity", [go], [f"{go}_on"]))
        inputs = [declare(step, TensorProto.INT64, ()), declare(go, TensorProto.BOOL, ())]
        outputs = [declare(f"{go}_on", TensorProto.BOOL, ()), declare(new)]
        body = helper.make_graph(nodes, "body", [*inputs, declare(old)], outputs)
        return [helper.make_node(kind, [count, "true", source], [target], body=body)]

    nodes = make_nodes(0, "x", "y")
    graph = helper.make_graph(nodes, "model", [declare("x")], [declare("y")], constants)
    opsets = [helper.make_opsetid("", 17)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


@pytest.mark.parametrize("outer", ["Loop", "Scan"])
@pytest.mark.parametrize("inner", ["Loop", "Scan"])
def test_steps_of_nested_onnx_loops_multiply(outer, inner):
    assert inspect(nested_onnx_loops((outer, 3), (inner, 4)), "model").summary.outputs
    with pytest.raises(UnsupportedModel, match=f"nested {inner} takes 40,000 steps in all"):
        inspect(nested_onnx_loops((outer, 20), (outer, 10), (inner, 200)), "model")


def test_steps_of_nested_whiles_multiply():
    loops = [(1, 2, 200), (0, 1, 100)]  # an inner loop may be listed first
    assert _count_runs(loops) == {1: 100, 2: 20_000}
    with pytest.raises(UnsupportedModel, match="nested WHILE takes 40,000 steps in all"):
        _count_runs([*loops, (2, 3, 2)])
