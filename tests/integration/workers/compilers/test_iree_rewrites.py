"""IREE gets the models that it can compile, also where its importers need help."""

from __future__ import annotations

import numpy as np
import pytest
from onnx.parser import parse_model

from tests.support.compiler.onnx_networks import Net
from tests.support.workers.build.networks import build_with
from tests.support.workers.compilers.tvm import harness
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.models.tflite.model import read_tflite
from tinymlaas.workers.compilers import registry
from tinymlaas.workers.compilers.iree.tflite_rewrites import rewrite_for_tosa

M4, RV32 = "nucleo-l4r5zi", "esp32-c3-devkitm-1"
WEIGHTS = np.random.default_rng(0).integers(-60, 61, (8, 16), "i1")


def int8(*shape: int) -> Tensor:
    return Tensor(shape, "int8", scale=0.03, zero_point=-9)


def integers(*values: int) -> Tensor:
    return Tensor((len(values),), "int32", np.int32(values))


def dense_behind(source: Tensor, result: Tensor) -> bytes:
    """Return an int8 dense layer between two conversions, as TensorFlow writes them."""
    tensors = [source, int8(1, 16), Tensor(WEIGHTS.shape, "int8", WEIGHTS, 1 / 256), int8(1, 8)]
    operators = [
        Op("QUANTIZE", [0], [1]),
        Op("FULLY_CONNECTED", [1, 2, -1], [3], "FullyConnectedOptions"),
        Op("QUANTIZE" if result.scale else "DEQUANTIZE", [3], [4]),
    ]
    return build([*tensors, result], operators, [0], [4])


def concatenated_input() -> bytes:
    tensors = [
        int8(1, 16),
        Tensor(WEIGHTS.shape, "int8", WEIGHTS, 1 / 256),
        int8(1, 8),
        int8(1, 24),
    ]
    operators = [
        Op("FULLY_CONNECTED", [0, 1, -1], [2], "FullyConnectedOptions"),
        Op("CONCATENATION", [2, 0], [3], "ConcatenationOptions", {"axis": 1}),
    ]
    return build(tensors, operators, [0], [3])


def pool(name: str, make, size: int, activation: int = 0) -> bytes:
    options = {"filterHeight": size, "filterWidth": size, "strideH": size, "strideW": size}
    options |= {"padding": 1, "fusedActivationFunction": activation}
    tensors = [make(1, 4, 4, 4), make(1, 4 // size, 4 // size, 4)]
    return build(tensors, [Op(name, [0], [1], "Pool2DOptions", options)], [0], [1])


def backward_slice() -> bytes:
    tensors = [
        int8(5, 6, 3),
        integers(-1, 0, 1),
        integers(0, 1, 2),
        integers(-2, -1, 1),
        int8(2, 4),
    ]
    options = {"beginMask": 2, "shrinkAxisMask": 4}
    operator = Op("STRIDED_SLICE", [0, 1, 2, 3], [4], "StridedSliceOptions", options)
    return build(tensors, [operator], [0], [4])


def softmax(source: Tensor, result: Tensor) -> bytes:
    operator = Op("SOFTMAX", [0], [1], "SoftmaxOptions", {"beta": 0.5})
    return build([source, result], [operator], [0], [1])


def prelu() -> bytes:
    slopes = Tensor((4,), data=np.float32([0.1, 0.2, 0.3, 0.4]))
    tensors = [Tensor((1, 3, 3, 4)), slopes, Tensor((1, 3, 3, 4))]
    return build(tensors, [Op("PRELU", [0, 1], [2])], [0], [2])


def exact_gelu() -> bytes:
    return build([Tensor((1, 500))] * 2, [Op("GELU", [0], [1], "GeluOptions")], [0], [1])


def zero_over_zero() -> bytes:
    """Return x + (x − x) × (1 / (x − x)), which is x only if the quotient stays finite."""
    tensors = [*[Tensor((1, 8))] * 5, Tensor((1,), data=np.float32([1]))]
    operators = [
        Op("SUB", [0, 0], [1], "SubOptions"),
        Op("DIV", [5, 1], [2], "DivOptions"),
        Op("MUL", [1, 2], [3], "MulOptions"),
        Op("ADD", [0, 3], [4], "AddOptions"),
    ]
    return build(tensors, operators, [0], [4])


def constant_node() -> bytes:
    """As bytecode, its MLIR would be a small file with a resource that must be aligned."""
    text = """
        <ir_version: 10, opset_import: ["" : 13]>
        g (float[1,4,3,4] x) => (float[1,4,1,4] rest, float[1,4,3,2] y) {
            sizes = Constant <value: tensor = int64[2] {2, 1}> ()
            rows, rest = Split <axis = -2> (x, sizes)
            y = MaxPool <kernel_shape = [2, 2], pads = [1, 0, 1, 1], strides = [1, 3]> (rows)
        }
    """
    return parse_model(text).SerializeToString()


def recurrent(name: str, gates: int) -> bytes:
    n = Net(5, 1, 3)
    weights = n.weights(1, gates * 4, 3), n.weights(1, gates * 4, 4)
    return n.model(n(name, "x", *weights, hidden_size=4))


def uint8(*shape: int) -> Tensor:
    return Tensor(shape, "uint8", scale=0.03, zero_point=119)


REWRITTEN = {
    "float ends": lambda: dense_behind(Tensor((1, 16)), Tensor((1, 8))),
    "ReLU6 in a pool": lambda: pool("MAX_POOL_2D", int8, 2, activation=3),
    "float pool within 1": lambda: pool("AVERAGE_POOL_2D", lambda *s: Tensor(s), 2, activation=2),
    "global maximum": lambda: pool("MAX_POOL_2D", int8, 4, activation=1),
    "backward slice": backward_slice,
    "zero over zero": zero_over_zero,
    "beta in float": lambda: softmax(Tensor((3, 8)), Tensor((3, 8))),
    "beta in int8": lambda: softmax(int8(3, 8), Tensor((3, 8), "int8", None, 1 / 256, -128)),
}
MODELS = {
    **REWRITTEN,
    "exact GELU": exact_gelu,
    "Constant node": constant_node,
    "slopes of one axis": prelu,
    "concatenated input": concatenated_input,
    "uint8 ends": lambda: dense_behind(uint8(1, 16), uint8(1, 8)),
    "LSTM": lambda: recurrent("LSTM", 4),
    "GRU": lambda: recurrent("GRU", 3),
}


@pytest.mark.parametrize("case", REWRITTEN)
def test_litert_computes_the_same_from_a_rewritten_file(case):
    model = REWRITTEN[case]()
    rewritten = rewrite_for_tosa(model, for_riscv=True)
    before, after = (read_tflite(data).graphs[0].operators for data in (model, rewritten))
    assert len(after) > len(before)
    outputs = [harness.reference(data, np.random.default_rng(0))[1] for data in (model, rewritten)]
    np.testing.assert_array_equal(*outputs)


def test_the_expanded_gelu_equals_litert_within_rounding():
    models = exact_gelu(), rewrite_for_tosa(exact_gelu(), for_riscv=False)
    assert "GELU" not in {operator.name for operator in read_tflite(models[1]).graphs[0].operators}
    outputs = [harness.reference(data, np.random.default_rng(0))[1] for data in models]
    np.testing.assert_allclose(*outputs, rtol=1e-6, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("case", MODELS)
def test_iree_gives_a_verified_module(case, cache):
    board = RV32 if case == "global maximum" else M4
    compiler = registry.load_single_compiler("iree")
    report = build_with(compiler, MODELS[case](), "model", cache, "generated", board)[0].report
    assert report.status == "verified", report.reasons
    assert report.max_rel_error < 0.02
