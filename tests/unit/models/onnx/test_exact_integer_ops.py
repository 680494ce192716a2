"""Integer products are the reference's on every processor, whatever its fast kernels saturate."""

from __future__ import annotations

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper, numpy_helper

from tests.support.models.builders import onnx_model
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.onnx.exact_integer_ops import avoid_int8_saturation
from tinymlaas.models.reference import open_reference

U8, I8, I32 = TensorProto.UINT8, TensorProto.INT8, TensorProto.INT32
NUMPY = {U8: np.uint8, I8: np.int8}
INNER = 40


def ends(kind: int, *shape: int) -> np.ndarray:
    """Return numbers at both ends of the type, mostly the upper one: their sums are largest."""
    limits = np.iinfo(NUMPY[kind])
    upper = np.random.default_rng(5).random(shape) < 0.8
    return np.where(upper, limits.max, limits.min).astype(NUMPY[kind])


def answer(model, *inputs: np.ndarray) -> np.ndarray:
    return open_reference(model.SerializeToString(), ModelFormat.ONNX).run(inputs)[0]


@pytest.mark.parametrize("constant", [True, False])
@pytest.mark.parametrize("zeros", [(), (3,), (3, -7)])
@pytest.mark.parametrize("kinds", [(U8, I8), (U8, U8), (I8, I8), (I8, U8)])
def test_matmul_integer_is_exact(
    kinds: tuple[int, int], zeros: tuple[int, ...], constant: bool
) -> None:
    left, right = ends(kinds[0], 3, INNER), ends(kinds[1], INNER, 5)
    points = [
        np.array(abs(z) if k == U8 else z, NUMPY[k]) for z, k in zip(zeros, kinds, strict=False)
    ]
    names = ["a", "b", "za", "zb"][: 2 + len(points)]
    held = dict(zip(names[2:], points, strict=True)) | ({"b": right} if constant else {})
    given = {"a": (left.shape, kinds[0])} | ({} if constant else {"b": (right.shape, kinds[1])})
    model = onnx_model(
        [helper.make_node("MatMulInteger", names, ["y"])], given, {"y": ((3, 5), I32)}
    )
    model.graph.initializer.extend(numpy_helper.from_array(v, n) for n, v in held.items())
    a, b = left.astype(np.int64), right.astype(np.int64)
    wanted = (a - int(points[0] if points else 0)) @ (b - int(points[1] if zeros[1:] else 0))
    assert np.array_equal(answer(model, *([left] if constant else [left, right])), wanted)


@pytest.mark.parametrize("operator", ["QLinearMatMul", "QLinearConv"])
def test_requantised_integer_products_are_exact(operator: str) -> None:
    conv = operator == "QLinearConv"
    left, right = ends(U8, 6, INNER), ends(I8, INNER, 5)
    sums = (left.astype(np.int64) - 2) @ (right.astype(np.int64) - 1)
    scale = np.float32(np.abs(sums).max() / 100)  # nothing of the result is cut off
    held = {
        **{"xs": np.float32(1), "xz": np.uint8(2), "ws": np.float32(1), "wz": np.int8(1)},
        **{"ys": scale, "yz": np.uint8(128)},
    }
    x = left.T.reshape(1, INNER, 6, 1) if conv else left
    held["w"] = right.T.reshape(5, INNER, 1, 1) if conv else right
    names = ["x", "xs", "xz", "w", "ws", "wz", "ys", "yz"]
    shape = (1, 5, 6, 1) if conv else (6, 5)
    node = helper.make_node(operator, names, ["y"])
    model = onnx_model([node], {"x": (x.shape, U8)}, {"y": (shape, U8)})
    model.graph.initializer.extend(
        numpy_helper.from_array(np.asarray(v), n) for n, v in held.items()
    )
    found = answer(model, x)
    found = found.reshape(5, 6).T if conv else found
    assert np.abs(found - (sums / scale + 128)).max() <= 0.5 + 1e-3


def test_weights_shared_with_a_subgraph_give_exact_products() -> None:
    left, right = ends(U8, 3, INNER), ends(I8, INNER, 3)

    def product(name: str) -> onnx.NodeProto:
        return helper.make_node("MatMulInteger", ["a", "b"], [name])

    inner = [
        helper.make_graph(
            [product(name)], name, [], [helper.make_tensor_value_info(name, I32, (3, 3))]
        )
        for name in ("then", "else")
    ]
    nodes = [
        product("outer"),
        helper.make_node("If", ["yes"], ["chosen"], then_branch=inner[0], else_branch=inner[1]),
        helper.make_node("Add", ["outer", "chosen"], ["y"]),
    ]
    model = onnx_model(nodes, {"a": (left.shape, U8)}, {"y": ((3, 3), I32)})
    model.graph.initializer.extend(
        numpy_helper.from_array(value, name)
        for name, value in (("b", right), ("yes", np.array(True)))
    )
    wanted = 2 * (left.astype(np.int64) @ right.astype(np.int64))
    assert np.array_equal(answer(model, left), wanted)


def test_model_without_integer_products_is_unchanged() -> None:
    io = ((2,), TensorProto.FLOAT)
    data = onnx_model([helper.make_node("Relu", ["x"], ["y"])], {"x": io}, {"y": io})
    data = data.SerializeToString()
    assert avoid_int8_saturation(data) is data


def test_product_rewrite_tolerates_a_node_without_inputs() -> None:
    weights = numpy_helper.from_array(np.full((2, 1), 127, np.int8))
    nodes = [
        helper.make_node("Constant", [], ["b"], value=weights),
        helper.make_node("MatMulInteger", ["a", "b"], ["y"]),
    ]
    model = onnx_model(nodes, {"a": ((1, 2), U8)}, {"y": ((1, 1), I32)})
    assert answer(model, np.full((1, 2), 255, np.uint8)).item() == 64_770
