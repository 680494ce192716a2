"""The fast kernels of LSTM, SVDF, tables and means take new weights, compared with TFLM."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.kernels.firmware import BOARDS
from tests.support.compiler.operators import options
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.updatable.running import lowered
from tests.support.updatable import build_updatable, run_with_weights_of
from tinymlaas.compiler.layers import LstmLayer
from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.compiler.packers.int8_elements import pack_sum_s16
from tinymlaas.compiler.packers.int8_lstm import pack_lstm

# For each LSTM the least weight, and the powers of two between which its weights' scales lie.
_USUAL, _UNUSUAL = [(-127, -11, -5)] * 3, [(-128, -9, -6), (-127, -36, -6), (-127, -8, 3)]


def _activation(rng, shape, least=-6, most=-3):
    return T(shape, "int8", 2.0 ** rng.uniform(least, most), int(rng.integers(-128, 128)))


def _add_lstm(model, rng, depth, size, least, *powers):
    x, hidden = _activation(rng, (1, 4, depth)), _activation(rng, (1, size), -8, -7)
    scales, numbers = 2.0 ** rng.permutation(np.linspace(*powers, 8)), [model.input(x)]
    for scale, taps in zip(scales, [depth] * 4 + [size] * 4, strict=True):
        weights = rng.integers(-140, 128, (size, taps)).clip(least)
        numbers.append(model.add(T((size, taps), "int8", scale, 0, weights)))
    biases = (T((size,), "int32", x.scale * s, 0, rng.integers(-5000, 5000, size)) for s in scales)
    numbers += [-1] * 3 + [model.add(next(biases)) for _ in range(4)] + [-1] * 2
    numbers.append(model.add(T((1, size), "int8", hidden.scale, hidden.zero, variable=True)))
    cell = T((1, size), "int16", 2.0 ** rng.integers(-17, -8), 0, variable=True)
    numbers += [model.add(cell), *[-1] * 4]
    how = options.UnidirectionalSequenceLSTMOptions(4, rng.choice([0.0, 1.0, 10.0]), 0.0, False)
    result = T((1, 4, size), "int8", hidden.scale, hidden.zero)
    model.outputs.append(model.op("UNIDIRECTIONAL_SEQUENCE_LSTM", numbers, result, how))


def _add_svdf(model, rng):
    x, state = _activation(rng, (1, 40)), 2.0 ** rng.uniform(-5, -3)
    inputs = (
        model.input(x),
        model.add(T((12, 40), "int8", state / x.scale / 600, 0, rng.integers(-127, 128, (12, 40)))),
        model.add(T((12, 9), "int8", 0.003, 0, rng.integers(-127, 128, (12, 9)))),
        model.add(T((6,), "int32", state * 0.003, 0, rng.integers(-2000, 2000, 6))),
        model.add(T((1, 108), "int8", state, 0, variable=True)),
    )
    result = _activation(rng, (1, 6), -4, -3)
    model.outputs.append(model.op("SVDF", inputs, result, options.SVDFOptions(2, 0)))


def _add_elements(model, rng):
    x = model.input(T((1, 9, 64), "float32"))
    x = model.op("QUANTIZE", [x], _activation(rng, (1, 9, 64)))
    steps = _activation(rng, (1, 9, 64))
    x = model.op("RELU", [x], steps)
    margins = model.add(T((3, 2), "int32", data=np.array([[0, 0], [2, 1], [0, 0]], np.int32)))
    x = model.op("PAD", [x, margins], T((1, 12, 64), "int8", steps.scale, steps.zero))
    axis = model.add(T((1,), "int32", data=np.array([1], np.int32)))
    mean = model.op("MEAN", [x, axis], _activation(rng, (1, 64)), options.ReducerOptions(False))
    result = T((1, 64), "int8", 1 / 256, -128)
    model.outputs += x, mean, model.op("SOFTMAX", [mean], result, options.SoftmaxOptions(1.0))


def _train(seed, lstms):
    model, rng = Model(), np.random.default_rng(seed)
    for sizes, weights in zip(((5, 6), (16, 8), (3, 21)), lstms, strict=True):
        _add_lstm(model, rng, *sizes, *weights)
    _add_svdf(model, rng)
    _add_elements(model, rng)
    return model.to_bytes()


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("board", ["m4", "m55", "m0plus", "rv32"])
@pytest.mark.parametrize("lstms", [_USUAL, _UNUSUAL], ids=["usual", "unusual"])
def test_fast_kernels_of_sequences_take_new_weights(board, lstms):
    target, file = BOARDS[board].target, _train(len(board), lstms)
    built, later = build_updatable(lowered(_train(0, _USUAL)), target), lowered(file)
    assert built.source == build_updatable(later, target).source
    steps = built.module.live_steps()
    generic = {type(step.layer).__name__ for _, step, code in steps if code.tier is Tier.GENERIC}
    assert not generic & {"LstmLayer", "SvdfLayer", "LutLayer", "ReduceLayer", "SoftmaxLayer"}
    layers = [step.layer for step in later.steps if isinstance(step.layer, LstmLayer)]
    general = [pack_lstm(each, form="pairs")["numbers"][0] for each in layers]
    assert general == [lstms is _UNUSUAL] * 3
    rng, oracle, inputs = (
        np.random.default_rng(0),
        Oracle(file),
        [later.values[n] for n in later.inputs],
    )
    samples = [
        [
            rng.uniform(-9, 9, v.shape).astype("f4")
            if v.dtype == "float32"
            else rng.integers(-128, 128, v.shape, np.int8)
            for v in inputs
        ]
        for _ in range(3)
    ]
    ran = run_with_weights_of(built, later, target, samples)
    for sample, got in zip(samples, ran.outputs, strict=True):
        assert_equal(list(got), oracle.run(sample, len(got)))


def _train_sums(scales):
    model = Model()
    for operator, (*inputs, output) in zip(("ADD", "SUB") * 2, scales, strict=True):
        operands = [model.input(T((1, 130), "int16", scale, 0)) for scale in inputs]
        how = getattr(options, f"{operator.title()}Options")(0, False)
        model.outputs.append(model.op(operator, operands, T((1, 130), "int16", output, 0), how))
    return model.to_bytes()


@pytest.mark.parametrize(
    "board", ["m4", *(pytest.param(x, marks=pytest.mark.slow) for x in ("m55", "m0plus", "rv32"))]
)
def test_sums_of_int16_have_a_fast_kernel_for_any_scales(board):
    """Equal scales give factors of one half, and a tiny output scale takes the general kernel."""
    target = BOARDS[board].target
    file = _train_sums([(0.3, 0.3, 0.7), (0.3, 0.11, 0.5), (0.01, 0.7, 0.3), (0.3, 0.2, 3e-5)])
    built = build_updatable(lowered(_train_sums([(0.1, 0.3, 0.7)] * 4)), target)
    assert {code.tier for _, _, code in built.module.live_steps()} == {Tier.FAST}
    later = lowered(file)
    assert built.source == build_updatable(later, target).source
    assert [pack_sum_s16(step.layer)["numbers"][2] for step in later.steps] == [0, 0, 0, 1]
    given = np.random.default_rng(0).integers(-32768, 32768, (8, 1, 130), np.int16)
    given[0::2, 0, :4], given[1::2, 0, :4] = [-32768, -32768, 32767, 32767], [-32768, 32767] * 2
    (got,) = run_with_weights_of(built, later, target, [list(given)]).outputs
    assert_equal(list(got), Oracle(file).run(list(given), len(got)))
