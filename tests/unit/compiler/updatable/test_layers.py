"""The code of one set of quantised layers computes another set."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, random_layers, reference, windows
from tests.support.compiler.operators import (
    random_cases,
    random_int16,
    random_single_input_operators,
    random_state,
)
from tests.support.compiler.operators.litert_cases import detector
from tests.support.compiler.operators.running import UNOPTIMISED, Oracle, compiled
from tests.support.compiler.updatable.running import Updated, lowered
from tests.support.pairwise import choose_count
from tests.support.updatable import build_updatable, program_of, run_with_weights_of
from tinymlaas.compiler.layers import AddLayer, PoolLayer, PoolS16Layer
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.summary import inspect

M4 = CapabilityClass(core=Core.CORTEX_M4, dsp=True)
KINDS = ("conv", "depthwise", "dense", "pool", "add")


def retrain(layer, rng):
    """Return a random int8 layer with the architecture of `layer`."""
    if isinstance(layer, AddLayer):
        return replace(random_layers.add(rng), size=layer.size)
    if isinstance(layer, PoolLayer):
        low, high = random_layers._activation(rng)
        return replace(layer, activation_min=low, activation_max=high)
    return replace(
        layer,
        weights=random_layers._weights(rng, layer.weights.shape, 0),
        bias=random_layers._bias(rng, len(layer.bias)),
        quant=random_layers._quant(rng, len(layer.bias), len(layer.quant.multipliers) == 1),
    )


def _cases(layers, rng, draw_inputs=random_layers.inputs):
    given = [draw_inputs(rng, layer) for layer in layers]
    return [(n, x, reference.evaluate(n, *x)) for n, x in zip(layers, given, strict=True)]


@pytest.mark.parametrize("off", [(), ("specialise",)])
def test_code_of_one_model_computes_another(off):
    rng, switches = np.random.default_rng(1), Switches(off=frozenset(off))
    layers = [getattr(random_layers, kind)(rng) for kind in KINDS]
    first, second = _cases(layers, rng), _cases([retrain(each, rng) for each in layers], rng)
    built = build_updatable(program_of(first), M4, switches)
    assert built.source == build_updatable(program_of(second), M4, switches).source
    _check(built, second, M4)


def _check(built, cases, target):
    sample = [x for _, inputs, _ in cases for x in inputs]
    (outputs,) = run_with_weights_of(built, program_of(cases), target, [sample]).outputs
    for got, (_, _, expected) in zip(outputs, cases, strict=True):
        np.testing.assert_array_equal(got, expected)


def _draw_int16(rng, layer):
    if not isinstance(layer, MatMulLayer):
        return (windows.inputs(rng, layer),)
    sides = zip((layer.rows, layer.columns), layer.turned, strict=True)
    shapes = [(2, layer.depth, n) if turned else (2, n, layer.depth) for n, turned in sides]
    return tuple(rng.integers(-32768, 32768, shape, np.int16) for shape in shapes)


def _retrain_s16(rng, layer):
    """Return an int16 layer with other values. Some need sums of 64 bits, or have other clamps."""
    if isinstance(layer, MatMulLayer):
        return replace(layer, factor=(int(rng.integers(1 << 30, 1 << 31)), layer.factor[1] - 1))
    if isinstance(layer, PoolS16Layer):
        low, high = [(-32768, 32767), (0, 32767), (-32768, 900)][rng.integers(3)]
        return PoolS16Layer(replace(layer.pool, activation_min=low, activation_max=high))
    weights, before = windows._weights(rng, *layer.weights.shape), layer.scaling
    scaling = windows._scaled_s16(rng, weights, len(before.bias), before.short)
    if not before.short and rng.random() < 0.3:
        scaling.bias[0] = 1 << 33
    low = 0 if before.activation_min == 0 else int(rng.choice([-32768, -32768, -32768, -9000]))
    high = int(rng.choice([32767, 32767, 32767, 7000]))
    scaling = replace(scaling, activation_min=low, activation_max=high)
    return replace(layer, weights=weights, scaling=scaling)


@pytest.mark.parametrize(
    ("board", "rounds"),
    [
        ("m4", 1),
        pytest.param("m4", 4, marks=pytest.mark.slow),  # one round misses a last, odd channel
        *(
            pytest.param(board, choose_count(1, long=4), marks=pytest.mark.slow)
            for board in ("m55", "m0plus", "rv32")
        ),
    ],
)
def test_int16_kernels_take_any_values(board, rounds):
    rng, target = np.random.default_rng(rounds), firmware.BOARDS[board].target
    makers = ("conv_s16", "depthwise_s16", "grouped_s16", "transposed_s16", "matmul_s16")
    makers += ("pool_s16",)
    forms = set()
    for _ in range(rounds):
        first = [getattr(windows, name)(rng) for name in makers * 3]
        second = [_retrain_s16(rng, layer) for layer in first]
        first, second = (_cases(each, rng, _draw_int16) for each in (first, second))
        built = build_updatable(program_of(first), target)
        other = build_updatable(program_of(second), target)
        assert built.source == other.source
        flags = (c.data.flat[0] for c in other.module.constants() if c.name.endswith("_general"))
        forms |= set(map(int, flags))
        _check(built, second, target)
    assert forms == {0, 1}


@pytest.mark.slow
@pytest.mark.parametrize(
    "case",
    dict.fromkeys((*random_int16.CASES, *random_state.CASES, *random_single_input_operators.CASES)),
    ids=lambda case: f"{case.__module__.rpartition('_')[2]}-{case.__name__}",
)
@pytest.mark.exhaustive(every=3)
def test_every_operator_matches_tflm_with_its_numbers_in_the_block(case, tmp_path):
    cases = random_cases.draw(case, 12)
    data = (model := random_cases.merged(cases)).to_bytes()
    modules = [
        compiled(
            data, tmp_path / name, {"weights-block": "on", "specialise": name}, M4, UNOPTIMISED
        )
        for name in ("on", "off")
    ]
    random_cases._compare(cases, model, Oracle(data), modules, np.random.default_rng(0))


def test_a_detector_takes_new_thresholds(tmp_path):
    first, second = detector("int8"), detector("int8", nms_score_threshold=0.9)
    module = Updated(lowered(first), lowered(second), tmp_path)
    sample = list(np.random.default_rng(0).integers(-128, 108, (2, 1, 60, 4), np.int8))
    wanted = TfliteReference(second, like=inspect(second, "m.tflite").summary).run(sample)
    assert 0 < wanted[3].item() < 12
    for ours, theirs in zip(module.run(sample), wanted, strict=True):
        np.testing.assert_allclose(ours, theirs, atol=1e-6)
