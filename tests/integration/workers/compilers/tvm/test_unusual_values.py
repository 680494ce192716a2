"""Inputs far from zero, NaN, and indices out of range."""

from __future__ import annotations

import numpy as np
import pytest
from onnx.helper import make_node as node
from onnx.reference import ReferenceEvaluator

from tests.support.workers.compilers.tvm import harness, tflite_models
from tests.support.workers.compilers.tvm.onnx_models import build, reference
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor
from tinymlaas.compiler.layers import ExternalCallLayer
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.workers.compilers.native.with_tvm import generate

HOST = CapabilityClass(core=Core.HOST)
RNG = np.random.default_rng(0)


def f32(*shape: int) -> np.ndarray:
    return RNG.normal(0, 1, shape).astype(np.float32)


def run(model: bytes, inputs, folder) -> list[np.ndarray]:
    return harness.run(generate(model, ModelFormat.ONNX, HOST), inputs, folder)


SHAPE = (2, 4, 16, 64)
# The opset, the attributes, the shape of scale and bias, and the axes of the statistics if the
# channels are split into two groups of two.
NORMALISATIONS = {
    "GroupNormalization": (21, {"num_groups": 2}, (4,), (2, 3, 4)),
    "GroupNormalization-18": (18, {"num_groups": 2}, (2,), (2, 3, 4)),
    "InstanceNormalization": (17, {}, (4,), (3, 4)),
    "LayerNormalization": (17, {"axis": -2}, (64,), (3, 4)),
    "MeanVarianceNormalization": (17, {}, None, (0, 3, 4)),
}


@pytest.mark.parametrize("name", NORMALISATIONS)
def test_input_far_from_zero_is_normalised_as_in_float64(name: str, tmp_path) -> None:
    opset, attributes, size, axes = NORMALISATIONS[name]
    constants = {"scale": f32(*size), "bias": f32(*size)} if size else {}
    nodes = [node(name.partition("-")[0], ["x", *constants], ["y"], **attributes)]
    made = generate(build(nodes, {"x": SHAPE}, ["y"], constants, opset), ModelFormat.ONNX, HOST)
    along = {(4,): (2, 2, 1, 1), (2,): (2, 1, 1, 1)}.get(size, size)
    scale, bias = [each.reshape(along) for each in constants.values()] or (1, 0)
    for level, error in ((0, 1e-4), (101_325, 3e-3)):  # a float32 of that size has steps of 1/128
        x = np.float32(level) + 8 * f32(*SHAPE)
        exact = x.astype(np.float64).reshape(2, 2, 2, 16, 64)
        exact = (exact - exact.mean(axes, keepdims=True)) / exact.std(axes, keepdims=True)
        (got,) = harness.run(made, [x], tmp_path)
        np.testing.assert_allclose(got, (exact * scale + bias).ravel(), atol=error)


UNARY = "Relu Elu Selu Celu Sign HardSigmoid HardSwish LeakyRelu Softplus ThresholdedRelu Softmax"
REDUCING = ("ReduceMax", "ReduceMin")


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
@pytest.mark.parametrize("ours", [False, True], ids=["TVM's kernels", "our kernels"])
def test_nan_propagates_as_in_the_onnx_reference(ours: bool, tmp_path) -> None:
    nodes = [node(name, ["x"], [name]) for name in UNARY.split()]
    nodes += [node(name, ["x"], [name], axes=[1]) for name in REDUCING]
    nodes += [node(name, ["x", "z"], [name]) for name in ("Max", "Min")]
    nodes.append(node("Clip", ["x", "low", "high"], ["Clip"]))
    own = ("Relu", "HardSigmoid", "HardSwish", "LeakyRelu", "Softmax", "Max", "Min", "Clip")
    # Between two operators that we have no kernel for, TVM compiles the others too.
    nodes = [n for n in nodes if (n.op_type in own if ours else n.op_type != "Softmax")]
    first, last = (
        node("Mean", ["x", "z"], ["Mean"]),
        node("ReduceL2", ["x"], ["ReduceL2"], axes=[1]),
    )
    nodes = nodes if ours else [first, *nodes, last]
    limits = {"low": np.float32(-1), "high": np.float32(1)}
    model = build(nodes, {"x": (4, 3), "z": (4, 3)}, [n.op_type for n in nodes], limits)
    x, z = f32(4, 3), f32(4, 3)
    x[range(3), range(3)] = z[3, 0] = np.nan  # first, in the middle and last
    made = generate(model, ModelFormat.ONNX, HOST)
    assert any(isinstance(step.layer, ExternalCallLayer) for step in made.program.steps) != ours
    wanted = ReferenceEvaluator(model).run(None, {"x": x, "z": z})
    for each, got, want in zip(nodes, harness.run(made, [x, z], tmp_path), wanted, strict=True):
        np.testing.assert_allclose(got, want.ravel(), atol=1e-6, err_msg=each.op_type)


@pytest.mark.parametrize("window", [(2, 2), (1, 2, 2)], ids=["our kernel", "TVM's kernel"])
def test_max_pool_propagates_nan_from_every_position(window, tmp_path) -> None:
    shape = (1, 5, *window)
    x = f32(5, 4)
    x[range(4), range(4)] = np.nan
    model = build([node("MaxPool", ["x"], ["y"], kernel_shape=window)], {"x": shape}, ["y"])
    np.testing.assert_array_equal(run(model, [x], tmp_path)[0], x.max(axis=1))


FAR = np.float32([[-2e9, 2], [-6, -1], [5, 1e6], [1, -4]])


@pytest.mark.parametrize(
    "name", ["Gather", "GatherElements", "GatherND", "ScatterElements", "ScatterND"]
)
def test_out_of_range_onnx_index_is_clamped(name: str, tmp_path) -> None:
    constants = {"table": f32(5, 2 if "Elements" in name else 3)}
    if name.startswith("Scatter"):
        constants["new"] = f32(4) if name == "ScatterND" else f32(4, 2)
    how = {"reduction": "add"} if "new" in constants else {}
    nodes = [node("Cast", ["x"], ["at"], to=7)]
    nodes.append(node(name, ["table", "at", *list(constants)[1:]], ["y"], **how))
    model, sizes = (
        build(nodes, {"x": (4, 2)}, ["y"], constants),
        np.array([5, 5 - 2 * ("ND" in name)]),
    )
    (wanted,) = reference(model, [np.clip(FAR, -sizes, sizes - 1).astype(np.float32)])
    np.testing.assert_allclose(run(model, [FAR], tmp_path)[0], wanted.ravel(), atol=1e-6)


def test_an_index_may_be_chosen_by_a_comparison_as_in_a_tree(tmp_path) -> None:
    nodes = [
        node("LessOrEqual", ["x", "threshold"], ["holds"]),
        node("Where", ["holds", "leaf", "beyond"], ["at"]),
        node("Gather", ["votes", "at"], ["y"]),
    ]
    constants = {"threshold": np.float32(0), "leaf": np.int64([1]), "beyond": np.int64([7])}
    model = build(nodes, {"x": (2,)}, ["y"], constants | {"votes": np.float32([3, 4, 5])})
    assert run(model, [np.float32([-1, 1])], tmp_path)[0].tolist() == [4, 5]


def test_out_of_range_token_is_clamped_to_the_nearest_row(tmp_path) -> None:
    """Keras' Embedding, with its token numbers as floats."""
    table = f32(5, 3)
    tensors = [Tensor((4, 2)), Tensor((4, 2), "int32"), Tensor((5, 3), data=table)]
    operators = [Op("CAST", [0], [1]), Op("GATHER", [2, 1], [3], "GatherOptions")]
    model = tflite_models.build([*tensors, Tensor((4, 2, 3))], operators, [0], [3])
    (got,) = harness.run(generate(model, ModelFormat.TFLITE, HOST), [FAR], tmp_path)
    np.testing.assert_array_equal(got, table.take(FAR.astype(int), axis=0, mode="clip").ravel())


def test_a_constant_index_out_of_range_is_refused() -> None:
    model = build(
        [node("Gather", ["x", "at"], ["y"])], {"x": (3,)}, ["y"], {"at": np.int64([0, 3])}
    )
    with pytest.raises(UnsupportedModel, match="Gather: a constant index lies outside"):
        generate(model, ModelFormat.ONNX, HOST)
