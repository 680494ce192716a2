"""What exporters write into ONNX files compiles without TVM, or is refused with the way on."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.stream.running import Module
from tests.support.graph.from_onnx.exported_models import without_shapes
from tests.support.graph.from_onnx.transformers import checked
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.pipeline import to_decomposed_graph
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.summary import inspect


def test_transposed_convolutions_with_groups_and_dilations(tmp_path: Path) -> None:
    n = Net(1, 8, 3, 5)
    forms = [
        {"group": 8},
        {"group": 8, "dilations": [5, 1], "pads": [6, 1, 5, 3]},
        {"group": 4, "strides": [1, 2], "pads": [0, 1, 2, 0], "output_padding": [0, 1]},
        {"group": 8, "strides": [3, 2], "dilations": [2, 2]},
        {"group": 4, "strides": [2, 2], "auto_pad": "SAME_UPPER"},
        {"group": 1, "dilations": [2, 3]},
    ]
    outputs = [
        n("ConvTranspose", "x", n.weights(8, 2, 3, 3), n.weights(2 * form["group"]), **form)
        for form in forms
    ]
    checked(without_shapes(n, *outputs), tmp_path)


def test_distances_from_an_arg_max(tmp_path: Path) -> None:
    n = Net(4, 20)
    peak = n("Unsqueeze", n("ArgMax", "x", axis=1, keepdims=0), [1])
    distance = n("Neg", n("Abs", n("Sub", np.arange(20), peak)))
    checked(without_shapes(n, n("Cast", distance, to=TensorProto.FLOAT)), tmp_path)


def test_sequences_of_a_fixed_length(tmp_path: Path) -> None:
    n = Net(4, 11)
    last_chunk = n("SequenceAt", n("SplitToSequence", "x", 4, axis=-1), -1)
    rows = n("SequenceErase", n("SplitToSequence", last_chunk, keepdims=0), 1)
    rows = n("SequenceInsert", rows, n("Tanh", n("SequenceAt", rows, 0)), -1)
    uneven = n("SplitToSequence", "x", [1, 3])
    last = n("SequenceAt", uneven, n("Sub", n("SequenceLength", uneven), 1))
    checked(without_shapes(n, n("ConcatFromSequence", rows, axis=1, new_axis=1), last), tmp_path)


def test_functions_are_inlined_before_compilers_are_chosen(tmp_path: Path) -> None:
    n = Net(2, 5)
    body = [helper.make_node("MatMul", ["a", "b"], ["c"])]
    layer = helper.make_function("own", "Layer", "ab", "c", body, [helper.make_opsetid("", 16)])
    y = n("Layer", n("Layer", "x", n.weights(5, 4), domain="own"), n.weights(4, 3), domain="own")
    file = without_shapes(n, y, functions=[layer])
    assert [use.name for use in inspect(file, "m").summary.operators] == ["MatMul"]
    checked(file, tmp_path)


@pytest.mark.parametrize(("row", "stays_loop"), [("t", True), ("back", False)])
def test_a_loop_that_a_counter_ends(row: str, stays_loop: bool, tmp_path: Path) -> None:
    types = dict.fromkeys("itu", TensorProto.INT64) | dict.fromkeys(("go", "on"), TensorProto.BOOL)

    def declare(*names: str) -> list:
        return [
            helper.make_tensor_value_info(x, types.get(x, 1), [] if x in types else None)
            for x in names
        ]

    n = Net(9, 5)
    n.constants |= {"one": np.array(1), "nine": np.array(9)}
    nodes = [
        helper.make_node("Add", ["t", "one"], ["u"]),
        helper.make_node("Less", ["u", "nine"], ["on"]),
        helper.make_node("Sub", ["nine", "u"], ["back"]),
        helper.make_node("Gather", ["x", row], ["step"]),
        helper.make_node("Sum", ["step", "h", n("Gather", "x", 2)], ["sum"]),
        helper.make_node("Tanh", ["sum"], ["g"]),
        helper.make_node("Identity", ["g"], ["kept"]),
    ]
    inputs = declare("i", "go", "t", "h")
    body = helper.make_graph(nodes, "body", inputs, declare("on", "u", "g", "kept"))
    _, last, every = n("Loop", 1000, True, 0, np.zeros(5), results=3, body=body)
    steps = checked(without_shapes(n, last, every), tmp_path).module.program.steps
    assert any(isinstance(step.layer, LoopLayer) for step in steps) == stays_loop
    # Updatable modules of earlier releases have the loop unrolled, and still take new weights.
    static = inspect(without_shapes(n, last, every), "model").model
    earlier = to_decomposed_graph(static, Switches(earlier_layers=True))
    assert sum(each.name == "TANH" for each in earlier.operators) == 9


def test_many_layers_that_each_compute_their_shape() -> None:
    n = Net(1, 4)
    x = "x"
    for _ in range(40):
        x = n("Reshape", x, n("Div", n("Shape", x), [1, 1]))
    assert inspect(without_shapes(n, x), "model").summary.outputs[0].shape == (1, 4)


def test_a_signal_is_padded_by_reflection(tmp_path: Path) -> None:
    n = Net(3, 9)
    checked(n.model(n("Pad", "x", [1, 0, 2, 4], mode="reflect")), tmp_path)


def test_a_branch_on_a_setting_is_refused_with_a_way_that_works(tmp_path: Path) -> None:
    def repeat_input(times: int):
        node = helper.make_node("Concat", ["x"] * times, [f"y{times}"], axis=1)
        result = helper.make_tensor_value_info(f"y{times}", TensorProto.FLOAT, None)
        return helper.make_graph([node], "branch", [], [result])

    n = Net(1, 4)
    branches = {"then_branch": repeat_input(2), "else_branch": repeat_input(3)}
    model = onnx.load_from_string(without_shapes(n, n("If", n("Equal", "sr", 8000), **branches)))
    model.graph.input.append(helper.make_tensor_value_info("sr", TensorProto.INT64, ()))
    with pytest.raises(UnsupportedModel, match=r"'sr' chooses a branch.*initializer\.append"):
        inspect(model.SerializeToString(), "model")
    model.graph.initializer.append(onnx.numpy_helper.from_array(np.array(8000), "sr"))
    checked(model.SerializeToString(), tmp_path)


def test_quantisers_of_qonnx(tmp_path: Path) -> None:
    """The expected values follow `int_quant` in qonnx's custom_op/general/intquant.py."""
    n = Net(1, 6)

    def quantiser(x, scale, zero: float, bits: float, **more) -> str:
        return n("Quant", x, scale, zero, bits, domain="qonnx.custom_op.general", **more)

    weights = quantiser([[0.3] * 6, [-9.0] * 6], [[0.25], [0.5]], 0.0, 4.0, signed=1, narrow=1)
    expected = {
        quantiser("x", 0.5, 0.0, 3.0, signed=1, narrow=0): [-2, -0.5, 0, 0, 1, 1.5],
        quantiser("x", 0.5, 0.0, 2.0, signed=0, narrow=1): [0, 0, 0, 0, 1, 1],
        quantiser("x", 0.5, 1.0, 3.0, rounding_mode="FLOOR"): [-2, -1, 0, 0, 0.5, 1],
        quantiser("x", 0.5, 0.0, 1.0, signed=1): [-0.5, -0.5, 0.5, 0.5, 0.5, 0.5],
        n("BipolarQuant", "x", 2.0, domain="onnx.brevitas"): [-2, -2, 2, 2, 2, 2],
        n("Gemm", "x", weights, transB=1): [0.1, -1.4],
    }
    module = Module(without_shapes(n, *expected), tmp_path)
    results = module.run([np.array([[-5, -0.6, 0, 0.25, 0.75, 5]], "f4")])
    for got, wanted in zip(results, expected.values(), strict=True):
        np.testing.assert_allclose(got[0], wanted, 0, 1e-5)


def test_a_sampling_policy_is_told_which_outputs_to_keep() -> None:
    n = Net(1, 3)
    mean = n("Tanh", "x")
    file = without_shapes(n, n("Add", mean, n("RandomNormalLike", mean)), mean)
    with pytest.raises(
        UnsupportedModel, match=rf"extract_model\(OLD, NEW, \['x'\], \['{mean}'\]\)"
    ):
        inspect(file, "m")


@pytest.mark.parametrize(
    ("shape", "state", "warns"),
    [((1, 9, 2), "", True), ((9, 1, 2), "", False), ((1, 9, 2), "h", False)],
)
def test_a_recurrent_layer_that_takes_time_for_the_batch_gets_a_warning(shape, state, warns):
    n = Net(*shape)
    n.inputs |= {state: (1, 9, 3)} if state else {}
    y = n("GRU", "x", n.weights(1, 9, 2), n.weights(1, 9, 3), "", "", state, hidden_size=3)
    assert any(map(Code.TIME_TAKEN_FOR_BATCH.matches, inspect(n.model(y), "m").notes)) == warns
