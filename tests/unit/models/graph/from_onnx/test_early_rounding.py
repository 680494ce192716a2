"""Float nodes between DequantizeLinear and QuantizeLinear are computed on int8 where they can."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import HOST, Module
from tests.support.graph.from_onnx.float_gaps import (
    CASES,
    FUNCTIONS,
    SHAPE,
    build_case,
    convolve,
    silu,
)
from tests.support.graph.from_onnx.qdq_operators import stepped
from tests.support.graph.from_onnx.quantised_forms import ONNX, assert_every_layer_within_one_step
from tinymlaas.compiler.switches import parse
from tinymlaas.models.graph.from_onnx.reading import OnnxModel
from tinymlaas.models.reference import open_reference
from tinymlaas.workers.compilers.native.compile_model import build


def list_float_operators(model: bytes, **options: bool) -> list[str]:
    """Return the operators that write floats, apart from the conversion of an output."""
    graph = OnnxModel(model).read(**options)
    return [
        operator.name
        for operator in graph.subgraph(graph.outputs).operators
        if operator.outputs[0].dtype.kind == "f" and operator.name != "DEQUANTIZE"
    ]


@pytest.mark.parametrize("case", CASES)
def test_no_float_operator_is_left(case):
    assert not list_float_operators(build_case(case))


@pytest.mark.wide(every=4)
@pytest.mark.parametrize("case", CASES)
def test_each_layer_is_within_one_step_of_onnxruntime(case, tmp_path):
    assert_every_layer_within_one_step(build_case(case), tmp_path)


@pytest.mark.wide(every=4)
@pytest.mark.parametrize("name", FUNCTIONS)
def test_table_equals_onnxruntime(name, tmp_path):
    net = Net(*SHAPE)
    model = net.model(stepped(net, FUNCTIONS[name](net, stepped(net, "x", 0.04)), 0.0237, -90))
    module = Module(build(model, "m_run", HOST, parse({}), fmt=ONNX), tmp_path)
    reference = open_reference(model, ONNX)
    for first in (-121, -57):  # the two inputs hold every int8
        x = np.float32(0.04 * np.arange(first, first + np.prod(SHAPE)).reshape(SHAPE))
        np.testing.assert_array_equal(module.run([x])[0], reference.run([x])[0])


def test_table_of_softplus_does_not_overflow(tmp_path):
    net = Net(1, 4)
    half = net("Mul", net("Softplus", stepped(net, "x", 1.0, 0)), 0.5)
    model = net.model(stepped(net, half, 1.0, 0))
    module = Module(build(model, "m_run", HOST, parse({}), fmt=ONNX), tmp_path)
    assert module.run([np.float32([[-100, 20, 90, 126]])])[0].tolist() == [[0, 10, 45, 63]]


@pytest.mark.parametrize(("scale", "is_float"), [(0.0100, False), (0.0085, True)])
def test_sum_stays_float_if_its_operand_is_too_coarse(scale, is_float, tmp_path):
    """The SiLU spans 4.2, so its steps are 0.0165."""
    net = Net(*SHAPE)
    x = stepped(net, "x")
    model = net.model(stepped(net, net("Add", x, silu(net, convolve(net, x))), scale))
    assert ("ADD" in list_float_operators(model)) == is_float
    assert_every_layer_within_one_step(model, tmp_path)


def test_sum_that_is_needed_in_float_is_not_repeated_on_int8():
    net = Net(*SHAPE)
    x = stepped(net, "x")
    total = net("Add", x, silu(net, convolve(net, x)))
    graph = OnnxModel(net.model(stepped(net, total), total)).read()
    assert [op.outputs[0].dtype for op in graph.operators if op.name == "ADD"] == [np.float32]


@pytest.mark.parametrize(
    "other_factor",
    [lambda net, x: net.weights(8, 1, 1), lambda net, x: net("Tanh", convolve(net, x))],
    ids=["a constant for each channel", "another tensor"],
)
def test_function_of_more_than_one_value_stays_float(other_factor):
    net = Net(*SHAPE)
    x = stepped(net, "x")
    model = net.model(stepped(net, net("Mul", net("Sigmoid", x), other_factor(net, x))))
    assert "MUL" in list_float_operators(model)


@pytest.mark.parametrize("options", [{"updatable": True}, {"integers": False}], ids=str)
def test_updatable_and_float_modules_keep_their_operators(options):
    assert {"LOGISTIC", "MUL"} <= set(list_float_operators(build_case("SiLU"), **options))
