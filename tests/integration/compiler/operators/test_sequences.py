"""The specialised kernels of sequence models, at sizes that reach all their loops."""

from __future__ import annotations

from collections.abc import Callable
from itertools import product
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler import onnx_networks
from tests.support.compiler.function_models import assert_near, curves
from tests.support.compiler.operators.options import (
    AddOptions,
    BatchMatMulOptions,
    GeluOptions,
    MulOptions,
    ReducerOptions,
    SoftmaxOptions,
    SubOptions,
)
from tests.support.compiler.operators.random_cases import values
from tests.support.compiler.operators.running import Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.operators.sequence_layers import Random, lstm, zero
from tests.support.compiler.operators.simulate import CORES, simulate
from tests.support.workers.compilers.tvm import harness
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import open_reference

_RUNS = 3


def lstms(rng: Random) -> Model:
    model = Model()
    sizes = [(1, 1), (3, 11), (16, 32), (29, 18), (101, 5), (48, 37)]
    for (depth, size), power in zip(
        sizes, rng.permutation([-18, -15, -13, -12, -11, -8]), strict=True
    ):
        lstm(model, rng, depth, size, int(power), batch=1 + (size == 11))
    return model


def cells(rng: Random) -> Model:
    """Scales of the cell at both ends of those that the kernels take, and beyond."""
    model = Model()
    for power in (-29, -28, -22, -3, 1, 2):
        lstm(model, rng, 4, 6, power, steps=12)
    return model


def products(rng: Random) -> Model:
    """The widest has more columns than one band holds."""
    model = Model()
    sizes = [(1, 1, 1), (7, 5, 3), (6, 16, 9), (3, 29, 70), (2, 3, 1), (1, 130, 11)]
    for number, (rows, depth, columns) in enumerate(sizes):
        turned, outer = (bool(number & 1), bool(number & 2)), rng.integers(1, 3, (2, 2)).tolist()
        shapes = [
            (*batch, *(side[::-1] if turn else side))
            for batch, side, turn in zip(
                outer, [(rows, depth), (depth, columns)], turned, strict=True
            )
        ]
        inputs = [model.input(T(shape, "int8", 0.03, zero(rng))) for shape in shapes]
        shape = (*np.broadcast_shapes(*outer), rows, columns)
        target = T(shape, "int8", rng.uniform(0.05, 0.1) * depth, zero(rng) // 2)
        model.outputs.append(model.op("BATCH_MATMUL", inputs, target, BatchMatMulOptions(*turned)))
    return model


def pairs(rng: Random) -> Model:
    """Operands of equal shapes, one that repeats along rows or columns, and one of each."""
    model = Model()
    shapes = [((513,), (513,)), ((26, 20), (20,)), ((19, 1), (19, 27)), ((2, 9, 1), (1, 30))]
    for name, operands in product(("ADD", "SUB", "MUL", "SQUARED_DIFFERENCE"), shapes):
        scales = 2.0 ** rng.uniform(-7, -4, 2)
        tensors = [T(s, "int8", k, zero(rng)) for s, k in zip(operands, scales, strict=True)]
        scale = {"MUL": 150 * scales.prod(), "SQUARED_DIFFERENCE": 90 * scales.max() ** 2}
        target = T(np.broadcast_shapes(*operands), "int8", scale.get(name, scales.sum()), zero(rng))
        table = {"ADD": AddOptions, "SUB": SubOptions, "MUL": MulOptions}.get(name)
        options = table(int(rng.choice([0, 0, 1]))) if table else None
        inputs = [model.input(tensor) for tensor in tensors]
        model.outputs.append(model.op(name, inputs, target, options))
    return model


def singles(rng: Random) -> Model:
    """Tables, softmax, means and transposes."""
    model, share = Model(), ("int8", 1 / 256, -128)

    def integers(*numbers: int) -> int:
        return model.add(T((len(numbers),), "int32", data=np.int32(numbers)))

    for shape in ((3, 9, 20), (5, 6, 19), (1, 2, 300)):
        kind = ("int8", 2.0 ** rng.uniform(-7, -1), zero(rng))
        x, turned = model.input(T(shape, *kind)), (shape[0], shape[2], shape[1])
        model.outputs += [
            model.op("LOGISTIC", (x,), T(shape, *share)),
            model.op("SOFTMAX", (x,), T(shape, *share), SoftmaxOptions(1.0)),
            model.op("TRANSPOSE", (x, integers(0, 2, 1)), T(turned, *kind)),
        ]
        for axes in ((1,), (2,), (0, 2)):
            left = tuple(n for axis, n in enumerate(shape) if axis not in axes)
            target = T(left, "int8", kind[1] * 0.7, zero(rng) // 4)
            model.outputs.append(model.op("MEAN", (x, integers(*axes)), target, ReducerOptions()))
    return model


NETWORKS = [lstms, cells, products, pairs, singles]
networks = pytest.mark.parametrize("network", NETWORKS, ids=lambda each: each.__name__)


def _case(network: Callable[[Random], Model], seed: int) -> tuple[bytes, list, list]:
    rng = np.random.default_rng(seed)
    model = network(rng)
    data = model.to_bytes()
    oracle = Oracle(data)
    samples = [[values(rng, model.tensors[n]) for n in model.inputs] for _ in range(_RUNS)]
    return data, samples, [oracle.run(sample, len(model.outputs)) for sample in samples]


@pytest.mark.pairwise(each=2)
@pytest.mark.wide("lstms-m4", "lstms-m55", "products-m4", "pairs-m55", "singles-m55")
@pytest.mark.parametrize("core", ["m0+", "m4", "m55", "rv32"])
@networks
def test_sequence_kernels_match_tflm_on_simulated_cores(
    network: Callable[[Random], Model], core: str, tmp_path: Path
) -> None:
    data, samples, wanted = _case(network, sum(core.encode()))
    _, ran = simulate(data, CORES[core], tmp_path, samples)
    for got, expected in zip(ran.outputs, wanted, strict=True):
        assert_equal(got, expected)


@pytest.mark.pairwise(each=1)
@pytest.mark.wide("lstms-m4", "products-m55", "pairs-m4", "singles-m4")
@pytest.mark.parametrize("core", ["m0+", "m4", "m55"])
@networks
def test_plain_c_fallback_of_assembly_kernels_matches_tflm(
    network: Callable[[Random], Model], core: str, tmp_path: Path
) -> None:
    data, samples, wanted = _case(network, 1)
    module = compiled(data, tmp_path, target=CORES[core])
    for sample, expected in zip(samples, wanted, strict=True):
        assert_equal(module.run(sample), expected)


def test_helium_quantisation_matches_exact_division(tmp_path: Path) -> None:
    """The floats on both sides of each half step, where a product with the reciprocal errs."""
    model, rng, sample = Model(), np.random.default_rng(3), []
    for scale in [*2.0 ** rng.uniform(-12, 3, 10), 2 - 2.0**-23, 1 / 255]:
        halves = (np.arange(-256, 256, dtype="f") + 0.5) * np.float32(scale)
        near = (halves.view("i4")[:, None] + np.arange(-2, 3, dtype="i4")).view("f")
        sample.append(np.append(near, np.float32([0, 1e3 * scale, -1e6 * scale])))
        source = model.input(T(sample[-1].shape, "float32"))
        target = T(sample[-1].shape, "int8", scale, zero(rng))
        model.outputs.append(model.op("QUANTIZE", (source,), target))
    _, ran = simulate(model.to_bytes(), CORES["m55"], tmp_path, [sample])
    assert "vfmaq_f32" in (tmp_path / "out" / "model.c").read_text()
    assert_equal(ran.outputs[0], Oracle(model.to_bytes()).run(sample, len(sample)))


def test_helium_activation_approximations_are_close_to_exact(tmp_path: Path) -> None:
    model, x = curves(1500)
    _, ran = simulate(model, CORES["m55"], tmp_path, [[x]])
    assert_near(x, list(ran.outputs[0]), 2e-35)


@pytest.mark.wide("m55")
@pytest.mark.parametrize("core", ["m4", "m7", "m55"])
def test_float_recurrence_and_attention_match_onnxruntime(core: str, tmp_path: Path) -> None:
    n = onnx_networks.Net(5, 2, 3)
    arrays = n.weights(2, 28, 3), n.weights(2, 28, 7), n.weights(2, 56)
    results = [n("LSTM", "x", *arrays, hidden_size=7, direction="bidirectional")]
    for size, after in ((1, 1), (5, 0), (9, 1), (14, 0)):
        arrays = n.weights(1, 3 * size, 3), n.weights(1, 3 * size, size), n.weights(1, 6 * size)
        results.append(n("GRU", "x", *arrays, hidden_size=size, linear_before_reset=after))
    rows = n("Reshape", results[0], [2, 10, 7])
    scores = n("MatMul", rows, n("Transpose", rows, perm=[0, 2, 1]))
    model = n.model(*results, n("MatMul", n("Tanh", scores), rows))
    sample = onnx_networks.samples(model, 1)
    _, ran = simulate(model, CORES[core], tmp_path, [sample])
    wanted = open_reference(model, ModelFormat.ONNX).run(sample)
    for got, expected in zip(ran.outputs[0], wanted, strict=True):
        np.testing.assert_allclose(got, expected, atol=1e-6)


@pytest.mark.parametrize("approximate", [False, True])
def test_helium_gelu_matches_litert(approximate: bool, tmp_path: Path) -> None:
    model, tensor = Model(), T((999,), "float32")
    model.outputs.append(model.op("GELU", [model.input(tensor)], tensor, GeluOptions(approximate)))
    inputs, wanted = harness.reference(model.to_bytes(), np.random.default_rng(0))
    _, ran = simulate(model.to_bytes(), CORES["m55"], tmp_path, [inputs])
    np.testing.assert_allclose(ran.outputs[0], wanted, rtol=1e-6, atol=1e-6)
