"""ONNX rewrites and unusual graphs, compared with onnxruntime."""

from __future__ import annotations

import numpy as np
import pytest
from onnx import helper

from tests.support.workers.compilers.tvm import harness
from tests.support.workers.compilers.tvm.onnx_models import build, reference
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.summary import inspect
from tinymlaas.workers.compilers.native.with_tvm import generate

HOST = CapabilityClass(core=Core.HOST)
RNG = np.random.default_rng(0)
node = helper.make_node


def f32(*shape: int):
    return RNG.normal(0, 1, shape).astype(np.float32)


def i64(*values: int):
    return np.array(values, dtype=np.int64)


def check(model: bytes, inputs, tmp_path, atol=1e-5):
    made = generate(model, ModelFormat.ONNX, HOST)
    expected = reference(model, inputs)
    for got, wanted in zip(harness.run(made, inputs, tmp_path), expected, strict=True):
        assert got.dtype == wanted.dtype
        np.testing.assert_allclose(got.reshape(wanted.shape), wanted, rtol=1e-4, atol=atol)
    return made


STEPS, BATCH, WIDTH, HIDDEN = 4, 2, 3, 5
GATES = {"RNN": 1, "GRU": 3, "LSTM": 4}
ACTIVATIONS = {
    "RNN": ["Relu"],
    "GRU": ["HardSigmoid", "Softsign"],
    "LSTM": ["Sigmoid", "Relu", "Tanh"],
}


@pytest.mark.pairwise
@pytest.mark.wide(every=5)
@pytest.mark.parametrize("cell", GATES)
@pytest.mark.parametrize("direction", ["forward", "reverse", "bidirectional"])
@pytest.mark.parametrize("variant", ["plain", "lengths", "states", "activations"])
def test_tvm_recurrent_layers_match_onnxruntime(cell, direction, variant, tmp_path):
    ways = 2 if direction == "bidirectional" else 1
    gates = GATES[cell]
    constants = {
        "w": f32(ways, gates * HIDDEN, WIDTH),
        "r": f32(ways, gates * HIDDEN, HIDDEN),
        "b": f32(ways, 2 * gates * HIDDEN),
    }
    inputs = {"x": (STEPS, BATCH, WIDTH)}
    names, attrs = ["x", "w", "r", "b"], {"direction": direction, "hidden_size": HIDDEN}
    if variant == "lengths":
        constants["lengths"] = np.array([4, 2], dtype=np.int32)
        names.append("lengths")
    if variant in ("states", "lengths"):  # with lengths, TVM unrolls the peepholes and the clip
        names += ["h"] if variant == "lengths" else ["", "h"]
        inputs["h"] = (ways, BATCH, HIDDEN)
        if cell == "LSTM":
            names.append("c")
            inputs["c"] = (ways, BATCH, HIDDEN)
            constants["p"] = f32(ways, 3 * HIDDEN)
            names.append("p")
        attrs["clip"] = 0.7
    if variant == "activations":
        attrs["activations"] = ACTIVATIONS[cell] * ways
        if cell == "GRU":
            attrs["linear_before_reset"] = 1
    outputs = ["y", "yh", "yc"] if cell == "LSTM" else ["y", "yh"]
    model = build([node(cell, names, outputs, **attrs)], inputs, outputs, constants)
    check(model, [f32(*shape) for shape in inputs.values()], tmp_path)


def test_recurrent_steps_share_their_kernels():
    constants = {"w": f32(1, 20, 3), "r": f32(1, 20, 5)}
    sizes = []
    for steps in (4, 12):
        model = build(
            [node("LSTM", ["x", "w", "r"], ["y"], hidden_size=5, input_forget=1)],
            {"x": (steps, 1, 3)},
            ["y"],
            constants,
        )
        made = generate(model, ModelFormat.ONNX, HOST)
        sizes.append(made.source.count("static void k"))
    assert sizes[0] == sizes[1] > 0


def test_a_backward_slice_may_start_before_its_axis(tmp_path):
    constants = {"start": i64(-9), "end": i64(-99), "axis": i64(1), "step": i64(-1)}
    model = build([node("Slice", ["x", *constants], ["y"])], {"x": (2, 4)}, ["y"], constants)
    check(model, [f32(2, 4)], tmp_path)


def test_conv_integer_has_a_zero_point_for_each_output_channel(tmp_path):
    """By ONNX's documentation of ConvInteger-10, ``w_zero_point``."""
    constants = {"w": np.uint8([[[[3, 5]]], [[[20, 40]]]]), "z": np.uint8([1, 10])}
    nodes = [node("Cast", ["x"], ["q"], to=2), node("ConvInteger", ["q", "w", "", "z"], ["y"])]
    made = generate(build(nodes, {"x": (1, 1, 1, 2)}, ["y"], constants), ModelFormat.ONNX, HOST)
    assert harness.run(made, [np.float32([1, 2])], tmp_path)[0].tolist() == [10, 70]


def test_loop_and_scan_are_unrolled(tmp_path):
    body = helper.make_graph(
        [
            node("Mul", ["carry", "two"], ["next"]),
            node("Identity", ["going"], ["still"]),
            node("Identity", ["next"], ["seen"]),
        ],
        "body",
        [helper.make_empty_tensor_value_info(n) for n in ("i", "going", "carry")],
        [helper.make_empty_tensor_value_info(n) for n in ("still", "next", "seen")],
    )
    loop = node("Loop", ["count", "", "x"], ["last", "all"], body=body)
    constants = {"count": np.array(3, dtype=np.int64), "two": np.float32([2.0])}
    made = generate(build([loop], {"x": (2,)}, ["last", "all"], constants), ModelFormat.ONNX, HOST)
    last, everything = harness.run(made, [np.float32([1, 3])], tmp_path)
    assert last.tolist() == [8, 24]
    assert everything.tolist() == [2, 6, 4, 12, 8, 24]


def test_constant_condition_takes_one_branch(tmp_path):
    def branch(op):
        nodes = [node(op, ["x"], [f"{op}_y"])]
        return helper.make_graph(nodes, op, [], [helper.make_empty_tensor_value_info(f"{op}_y")])

    choice = node("If", ["c"], ["y"], then_branch=branch("Neg"), else_branch=branch("Abs"))
    for value, expected in ((True, [1.0]), (False, [1.0])):
        model = build([choice], {"x": (1,)}, ["y"], {"c": np.array(value)})
        made = generate(model, ModelFormat.ONNX, HOST)
        (got,) = harness.run(made, [np.float32([-1 if value else 1])], tmp_path)
        assert got.tolist() == expected


def test_shape_computations_are_folded_at_compile_time(tmp_path):
    nodes = [
        node("Shape", ["x"], ["s"]),
        node("Gather", ["s", "zero"], ["batch"]),
        node("Unsqueeze", ["batch", "axis"], ["wide"]),
        node("Concat", ["wide", "rest"], ["shape"], axis=0),
        node("Reshape", ["x", "shape"], ["y"]),
    ]
    constants = {"zero": np.array(0, np.int64), "axis": i64(0), "rest": i64(-1)}
    made = check(build(nodes, {"x": (2, 3, 4)}, ["y"], constants), [f32(2, 3, 4)], tmp_path)
    assert "static void k" not in made.source
    assert not made.weight_bytes


def test_outputs_may_alias_inputs_constants_or_each_other(tmp_path):
    nodes = [
        node("Identity", ["x"], ["same"]),
        node("Relu", ["x"], ["a"]),
        node("Identity", ["a"], ["b"]),
        node("Reshape", ["a", "flat"], ["c"]),
        node("Identity", ["k"], ["constant"]),
    ]
    outputs = ["same", "a", "b", "c", "constant"]
    model = build(nodes, {"x": (2, 3)}, outputs, {"flat": i64(6), "k": np.float32([1.5, np.inf])})
    made = check(model, [f32(2, 3)], tmp_path)
    places = [made.layout.values[number] for number in made.program.outputs]
    assert len(set(places)) == len(outputs)


@pytest.mark.wide(every=3)
@pytest.mark.parametrize(
    "idle",
    [
        [node("Identity", ["a"], ["b"])],
        [node("Dropout", ["a"], ["t"]), node("Cast", ["t"], ["b"], to=1)],
        [node("Reshape", ["a", "same"], ["b"])],
        [node("Transpose", ["a"], ["t"]), node("Transpose", ["t"], ["b"])],
    ],
    ids=lambda nodes: nodes[0].op_type,
)
@pytest.mark.parametrize("outputs", [["y"], ["y", "b"]], ids=["inner", "output"])
def test_aliased_tensor_passes_between_tvm_operators(idle, outputs, tmp_path):
    nodes = [node("MatMul", ["x", "w"], ["m"]), node("Sin", ["m"], ["a"]), *idle]
    nodes.append(node("Cos", ["b"], ["y"]))
    model = build(nodes, {"x": (2, 3)}, outputs, {"w": f32(3, 4), "same": i64(2, 4)})
    check(model, [f32(2, 3)], tmp_path)


def test_nan_and_infinite_constants_compile_correctly(tmp_path):
    constants = {"k": np.float32([np.nan, np.inf, -np.inf, -0.0, 1e-42, 3.4e38])}
    model = build([node("Add", ["x", "k"], ["y"])], {"x": (6,)}, ["y"], constants)
    check(model, [np.zeros(6, np.float32)], tmp_path)


def test_equal_constants_are_stored_once():
    constants = {"a": np.ones((8, 8), np.float32), "b": np.ones((8, 8), np.float32)}
    nodes = [node("MatMul", ["x", "a"], ["t"]), node("MatMul", ["t", "b"], ["y"])]
    made = generate(build(nodes, {"x": (1, 8)}, ["y"], constants), ModelFormat.ONNX, HOST)
    assert made.weight_bytes == 256 + 32  # and biases of zero


def test_odd_names_become_identifiers(tmp_path):
    nodes = [node("Relu", ["if/0:x é"], ["1 y"]), node("Exp", ["1 y"], ["return"])]
    check(build(nodes, {"if/0:x é": (3,)}, ["return"]), [f32(3)], tmp_path)


@pytest.mark.parametrize("bounds", [(0, 6), (-1, None), (None, 0.5), (np.nan, 1), (1, -1)])
def test_tvm_clip_matches_onnxruntime(bounds, tmp_path):
    given = {n: np.float32(b) for n, b in zip("lh", bounds, strict=True) if b is not None}
    names = ["x", *(n if n in given else "" for n in "lh")]
    check(build([node("Clip", names, ["y"])], {"x": (20,)}, ["y"], given), [f32(20)], tmp_path)


def test_variadic_max_min_sum_and_mean_match_onnxruntime(tmp_path):
    names = ["a", "b", "c"]
    nodes = [node(op, names, [op]) for op in ("Max", "Min", "Sum", "Mean")]
    shapes = {"a": (2, 3), "b": (3,), "c": (2, 1)}
    model = build(nodes, shapes, ["Max", "Min", "Sum", "Mean"])
    check(model, [f32(*shape) for shape in shapes.values()], tmp_path)


def test_scalar_and_high_rank_tensors_match_onnxruntime(tmp_path):
    nodes = [node("ReduceSum", ["x"], ["s"], keepdims=0), node("Mul", ["x", "s"], ["y"])]
    shape = (1, 2, 1, 3, 1, 2, 2)
    check(build(nodes, {"x": shape}, ["s", "y"]), [f32(*shape)], tmp_path, atol=1e-4)


def test_tvm_quantised_layers_match_onnxruntime(tmp_path):
    constants = {
        "s": np.float32(0.05),
        "z": np.int8(3),
        "w": RNG.integers(-127, 128, (4, 3, 3, 3)).astype(np.int8),
        "ws": np.float32([0.01, 0.02, 0.015, 0.005]),
        "wz": np.zeros(4, np.int8),
        "b": RNG.integers(-200, 200, 4).astype(np.int32),
        "ys": np.float32(0.2),
        "yz": np.int8(-7),
    }
    nodes = [
        node("QuantizeLinear", ["x", "s", "z"], ["q"]),
        node("QLinearConv", ["q", "s", "z", "w", "ws", "wz", "ys", "yz", "b"], ["c"], pads=[1] * 4),
        node("DequantizeLinear", ["c", "ys", "yz"], ["y"]),
    ]
    model = build(nodes, {"x": (1, 3, 6, 6)}, ["y"], constants)
    check(model, [f32(1, 3, 6, 6)], tmp_path, atol=0.2001)  # one step


@pytest.mark.parametrize(
    ("nodes", "constants", "reason"),
    [
        ([node("NonZero", ["x"], ["y"])], {}, "NonZero: the shape of its output depends"),
        ([node("Det", ["x"], ["y"])], {}, "Det"),
        (
            [node("MaxPool", ["im"], ["y", "i"], kernel_shape=[2, 2])],
            {"im": np.ones((1, 1, 4, 4), np.float32)},
            None,  # all constant: computed beforehand
        ),
        ([node("Cast", ["x"], ["y"], to=10)], {}, "Cast: computes in float16"),
        ([node("RandomUniformLike", ["x"], ["y"])], {}, "RandomUniformLike: random"),
        ([node("Relu", ["x", "x"], ["y"])], {}, "Relu"),
    ],
)
def test_refusals_name_the_operator(nodes, constants, reason):
    model = build(nodes, {"x": (3, 3)}, ["y"], constants)
    if reason is None:
        assert "static void k" not in generate(model, ModelFormat.ONNX, HOST).source
        return
    with pytest.raises(UnsupportedModel) as caught:
        generate(model, ModelFormat.ONNX, HOST)
    assert caught.value.reasons[-1].startswith(reason)
    assert "\n" not in caught.value.reasons[0]


def test_tvm_refuses_a_file_that_is_not_a_model():
    with pytest.raises(UnsupportedModel, match="cannot be read"):
        generate(b"\x08\x07nonsense", ModelFormat.ONNX, HOST)


@pytest.mark.parametrize("order", [1, 2])
def test_lp_normalization_of_zeros_gives_zeros(order, tmp_path):
    """onnxruntime returns 0 where the norm is 0, not NaN."""
    given = np.float32([[0, 0, 0], [3, 0, -4], [1e-3, 0, 0]])
    model = build([node("LpNormalization", ["x"], ["y"], p=order)], {"x": (3, 3)}, ["y"])
    made = check(model, [given], tmp_path)
    first = harness.run(made, [given], tmp_path)[0][:3]
    assert first.tolist() == [0, 0, 0]


def test_dynamic_quantisation_of_zeros_uses_scale_one(tmp_path):
    """onnxruntime quantises zeros with a scale of 1, where ONNX's definition divides by 0."""
    model = build(
        [node("DynamicQuantizeLinear", ["x"], ["q", "s", "z"])], {"x": (2, 3)}, ["q", "s", "z"]
    )
    made = check(model, [np.zeros((2, 3), np.float32)], tmp_path)
    assert harness.run(made, [np.zeros((2, 3), np.float32)], tmp_path)[1].item() == 1


def test_block_quantisation_with_zero_scale_matches_onnxruntime(tmp_path):
    """0 / 0 is quantised to the lowest integer, as by onnxruntime; C leaves that cast undefined."""
    rounding = node("QuantizeLinear", ["x", "s"], ["y"], block_size=2, output_dtype=3)
    model = build([rounding], {"x": (2, 4), "s": (2, 2)}, ["y"], opset=21)
    given = [np.float32([[0, 1, 0, -1], [0, 3, -700, 700]]), np.float32([[0, 0], [0.5, 2]])]
    made = generate(inspect(model, "model").model, ModelFormat.ONNX, HOST)
    (got,) = harness.run(made, given, tmp_path)
    assert got.tolist() == [-128, 127, -128, -128, 0, 6, -128, 127]
    assert got.tolist() == reference(model, given)[0].ravel().tolist()
