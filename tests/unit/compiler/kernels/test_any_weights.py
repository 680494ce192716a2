"""A kernel of an updatable module computes any later weights exactly, compared with NumPy."""

from __future__ import annotations

import json
from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, random_layers, reference, windows
from tests.support.compiler.kernels import unusual_layers as unusual
from tests.support.compiler.kernels.later_weights import (
    TRAININGS,
    USUAL,
    depthwise_3x3,
    rescaled,
    trained,
)
from tests.support.pairwise import choose_count
from tinymlaas.compiler.kernels.choice.table import fast_kernel, specialised_kernels
from tinymlaas.compiler.kernels.common.context import KernelContext, ScratchBudget
from tinymlaas.compiler.layers import DepthwiseLayer, ElementwiseLayer
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.compiler.packers.registry import all_packers
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.tensors import DType


def winograd(rng):
    return unusual._make_conv(rng, rng.integers(4, 7, 2).tolist(), 3, 16, 8)


def list_kernels(layer, target, name, long_tiles=False):
    """Return the specialised and the fast kernels that an updatable module has for `layer`."""
    budget = ScratchBudget(2500, 5000 if target.dsp else 2500, winograd=True, long_tiles=long_tiles)
    context = KernelContext(target, Switches(updatable=True), budget)
    return [*specialised_kernels(layer, name, context), fast_kernel(layer, name, context)]


def with_constants_of(kernel, layer):
    """Return `kernel` with the constants that its packers make of `layer`, as arrays of its own."""
    constants = []
    for each in kernel.constants:
        how, data = each.packing, each.data
        if how:
            data = all_packers()[how.packer](layer, **json.loads(how.parameters))[how.key]
            assert (data.dtype, data.size) == (each.data.dtype, each.data.size)
        constants.append(replace(each, data=data, packing=None))
    statements = f"  const uint8_t *constants = 0;\n  (void)constants;\n{kernel.body.statements}"
    return replace(kernel, constants=constants, body=replace(kernel.body, statements=statements))


def run_retrained(board, layers, retrain, rng, folder, runner=None, optimise="-O2"):
    """Run a kernel of each layer with the values of a new training; return the kernels."""
    target, cases = firmware.BOARDS[board].target, []
    for number, layer in enumerate(layers):
        later, how = retrain(number, layer), (target, f"k{number}", bool(rng.integers(2)))
        own, theirs = list_kernels(layer, *how), list_kernels(later, *how)
        texts = [
            [k and (k.source(), k.snippets, k.scratch_bytes) for k in n] for n in (own, theirs)
        ]
        assert texts[0] == texts[1]
        if not (found := [each for each in own if each and each.scratch_bytes <= 5000]):
            continue
        kernel = with_constants_of(found[-1] if number % 4 else rng.choice(found), later)
        given = _draw_inputs(rng, later)
        in_place = kernel.in_place and bool(rng.integers(3))
        cases.append(firmware.Case(kernel, given, reference.evaluate(later, *given), in_place))
    answers = firmware.run(cases, firmware.BOARDS[runner or board], folder, optimise)
    wrong = [c.kernel.function for c, a in zip(cases, answers, strict=True) if a.wrong or a.guards]
    assert wrong == []
    assert len(cases) > len(layers) // 2
    return [case.kernel for case in cases]


def _draw_inputs(rng, layer):
    if isinstance(layer, MatMulLayer):
        return tuple(rng.integers(-128, 128, (2, layer.rows, layer.depth), np.int8))
    if isinstance(layer, ElementwiseLayer):
        return tuple(rng.integers(-128, 128, (2, *layer.shape), np.int8))
    return random_layers.inputs(rng, layer)


def _is_general(kernel):
    return bool(next(c for c in kernel.constants if c.name.endswith("_numbers")).data[-1])


def _check(board, makers, rounds, folder, runner=None, optimise="-O2"):
    rng = np.random.default_rng(rounds)
    layers = [make(rng) for make in makers for _ in range(rounds)]
    layers = [each for each in layers if board != "m0plus" or each.weights.size < 5000]

    def retrain(number, layer):
        return TRAININGS[number % len(TRAININGS)](rng, layer)

    kernels = run_retrained(board, layers, retrain, rng, folder, runner, optimise)
    fast = [each for each in kernels if each.tier is Tier.FAST]
    assert {_is_general(each) for each in fast} == {False, True}


def test_dual_mac_kernels_take_any_weights(tmp_path):
    _check("m4", [unusual.conv, unusual.dense, depthwise_3x3], 6, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("board", ["m4", "m55", "rv32"])
def test_kernels_of_three_taps_take_any_weights(board, tmp_path):
    _check(board, [windows.three_taps], 30, tmp_path)


@pytest.mark.parametrize("board", ["m4", pytest.param("m55", marks=pytest.mark.slow)])
def test_the_general_depthwise_routine_works_in_place(board, tmp_path):
    rng, cases = np.random.default_rng(0), []
    for number, (size, window) in enumerate([((6, 7), 3), ((40, 9), 5)]):
        weights, shape = np.ones((1, window, window, 4), np.int8), (1, *size, 4)
        numbers = windows.scaled(rng, weights, 4)
        layer = DepthwiseLayer(shape, shape, weights, *numbers, padding=(window // 2,) * 4)
        later = trained(rng, layer)
        later.quant.shifts[0] = 20
        kernel = list_kernels(layer, firmware.BOARDS[board].target, f"k{number}")[-1]
        kernel, given = with_constants_of(kernel, later), windows.inputs(rng, later)
        assert _is_general(kernel)
        assert kernel.in_place
        cases.append(firmware.Case(kernel, (given,), reference.evaluate(later, given), True))
    assert not any(
        n.wrong or n.guards for n in firmware.run(cases, firmware.BOARDS[board], tmp_path)
    )


_ALL = [
    *(random_layers.conv, random_layers.depthwise, random_layers.dense),
    *(unusual.conv, unusual.many_pixels, unusual.dense, unusual.long_dense, unusual.long_conv),
    *(windows.depthwise, windows.hop, windows.dilated, windows.matrix, depthwise_3x3, winograd),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "runner", "optimise"),
    [
        *((each, each, "-O2") for each in ("m4", "m55", "m0plus", "rv32")),
        ("m7", "m7", "-Os"),
        ("m4", "host", "-O0"),
    ],
)
def test_all_kernels_take_any_weights(board, runner, optimise, tmp_path):
    # With as many rounds as trainings, each kind of layer meets each training.
    rounds = choose_count(len(TRAININGS) if runner == "m4" else 4, long=13)
    _check(board, _ALL, rounds, tmp_path, runner, optimise)


@pytest.mark.parametrize("board", ["m4", "m55", "m0plus", "rv32"])
@pytest.mark.parametrize("retrain", USUAL)
def test_usual_weights_keep_the_fast_kernel(board, retrain):
    rng, target = np.random.default_rng(0), firmware.BOARDS[board].target
    for make in (unusual.conv, unusual.dense, depthwise_3x3):
        layer = make(rng)
        kernel = next(filter(None, reversed(list_kernels(layer, target, "k"))))
        assert not _is_general(with_constants_of(kernel, retrain(rng, layer)))


def binary(rng):
    kind, size = str(rng.choice(["sub", "mul", "squared_difference"])), int(rng.integers(2, 200))
    left_shift = {"sub": 20, "mul": 0, "squared_difference": 7}[kind]
    return rescaled(rng, ElementwiseLayer(kind, (size,), ((1,), (1,)), left_shift=left_shift))


def matmul(rng):
    rows, depth = int(rng.integers(1, 9)), int(rng.integers(1, 30))
    return rescaled(rng, MatMulLayer((), ((), ()), rows, rows, depth, (False, False), DType.INT8))


def _check_others(board, rounds, folder, runner=None, optimise="-O2"):
    rng = np.random.default_rng(rounds)
    makers = (windows.pool, random_layers.add, binary, matmul, windows.grouped, windows.transposed)
    layers = [make(rng) for make in makers for _ in range(rounds)]
    run_retrained(board, layers, lambda _, n: rescaled(rng, n), rng, folder, runner, optimise)


def test_pools_sums_products_groups_and_phases_take_any_numbers(tmp_path):
    _check_others("m4", 2, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "runner"),
    [*((each, each) for each in ("m4", "m55", "m0plus", "rv32")), ("m55", "host")],
)
def test_they_do_so_on_all_cores(board, runner, tmp_path):
    rounds = choose_count(4, long=12)
    _check_others(board, rounds, tmp_path, runner, "-O0" if runner == "host" else "-O2")
