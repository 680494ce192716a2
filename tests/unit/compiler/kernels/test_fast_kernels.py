"""The kernels for large layers, on random small ones, compared with NumPy."""

from __future__ import annotations

import gc
import weakref
from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, random_layers, reference
from tests.support.compiler.kernels.windows import scaled
from tests.support.pairwise import choose_count
from tinymlaas.compiler.kernels.choice.table import fast_kernel
from tinymlaas.compiler.kernels.common.any_weights import fold_layer
from tinymlaas.compiler.kernels.common.context import KernelContext, ScratchBudget
from tinymlaas.compiler.layers import ConvLayer, DenseLayer, DepthwiseLayer, Requantisation

M4 = firmware.BOARDS["m4"].target
AMPLE = ScratchBudget(1 << 16, 1 << 16)


def _weights(rng, *shape):
    span = int(rng.choice([127, 127, 2]))
    return rng.integers(-span, span + 1, shape).astype(np.int8)


def _3x3(rng, kind, inputs, outputs, stride):
    size = int(rng.integers(3, 9)), int(rng.integers(3, 27 if kind is DepthwiseLayer else 9))
    padding = tuple(int(n) for n in rng.integers(0, 2, 4))
    out = [(size[i] + padding[i] + padding[i + 2] - 3) // stride[i] + 1 for i in range(2)]
    weights = _weights(rng, 1 if kind is DepthwiseLayer else outputs, 3, 3, inputs)
    shapes = (1, *size, inputs), (1, *out, outputs)
    return kind(*shapes, weights, *scaled(rng, weights, outputs), stride, (1, 1), padding)


def conv(rng):
    layer = random_layers.conv(rng)
    bias, quant = scaled(rng, layer.weights, len(layer.bias))
    return layer if rng.random() < 0.2 else replace(layer, bias=bias, quant=quant)


def winograd(rng):
    return _3x3(rng, ConvLayer, 4 * int(rng.integers(3, 12)), 2 * int(rng.integers(4, 7)), (1, 1))


def depthwise(rng):
    channels, stride = int(rng.integers(1, 9)), tuple(int(n) for n in rng.integers(1, 3, 2))
    return _3x3(rng, DepthwiseLayer, channels, channels, stride)


def dense(rng):
    weights = _weights(rng, int(rng.integers(8, 40)), 4 * int(rng.integers(8, 30)))
    return DenseLayer(1, weights, *scaled(rng, weights, len(weights)))


def _case(rng, layer, kernel, given=None):
    given = given or random_layers.inputs(rng, layer)
    in_place = kernel.in_place and bool(rng.random() < 0.7)
    return firmware.Case(kernel, given, reference.evaluate(layer, *given), in_place)


def _cases(target, each):
    rng = np.random.default_rng(each)
    makers = [conv, conv, conv, random_layers.add, *([winograd, depthwise, dense] * target.dsp)]
    if target.mve != "none":
        makers = [conv, conv, depthwise]
    for number, make in enumerate(makers * each):
        kernel = None
        while kernel is None or (make is winograd) != ("Winograd" in kernel.source()):
            layer, most = make(rng), int(rng.choice([300, 2000, 8000 if target.dsp else 4000]))
            allowed = ScratchBudget(most, most, winograd=make is winograd)
            kernel = fast_kernel(
                layer, f"{make.__name__}{number}", KernelContext(target, budget=allowed)
            )
        assert kernel.scratch_bytes <= most
        yield _case(rng, layer, kernel)


def _check(cases, board, folder, optimise="-O2"):
    answers = firmware.run(cases, firmware.BOARDS[board], folder, optimise)
    pairs = zip(cases, answers, strict=True)
    assert [case.kernel.function for case, ran in pairs if ran.wrong or ran.guards] == []


@pytest.mark.wide("m4", "m55", "m0plus", "rv32")
@pytest.mark.parametrize("board", ["m4", "m7", "m55", "m0plus", "rv32"])
def test_fast_kernels_are_exact_on_random_layers(board, tmp_path):
    _check([*_cases(firmware.BOARDS[board].target, 6)], board, tmp_path)


@pytest.mark.parametrize("board", ["m4", "m0plus"])
def test_plain_c_fallback_for_assembly_is_exact(board, tmp_path):
    _check([*_cases(firmware.BOARDS[board].target, 3)], "host", tmp_path, "-O0")


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("optimise", "each"), [("-O0", choose_count(15, long=40)), ("-Os", 9), ("-O3", 7)]
)
@pytest.mark.parametrize("board", ["m4", "m7", "m55", "m0plus", "rv32"])
def test_fast_kernels_are_exact_at_every_optimisation_level(board, optimise, each, tmp_path):
    _check([*_cases(firmware.BOARDS[board].target, each)], board, tmp_path, optimise)


def _pointwise(taps, channels, weight):
    quant = Requantisation(0, 0, np.array([1 << 30], np.int32), np.array([-15], np.int32))
    weights = np.full((channels, 1, 1, taps), weight, np.int8)
    bias = np.zeros(channels, np.int32)
    return ConvLayer((1, 1, 5, taps), (1, 1, 5, channels), weights, bias, quant)


def test_fast_kernels_handle_the_largest_sums_rows_and_offsets(tmp_path):
    rng, cases = np.random.default_rng(0), []
    limits = [(516, 4, 127), (516, 4, -127), (4608, 4, 9), (8, 1023, 127)]
    for number, sizes in enumerate([*limits, (517, 4, 127), (992, 4, -127), (8, 1024, 1)]):
        layer = _pointwise(*sizes)
        given = np.repeat(np.array([-128, 127, 0, 50, -128], np.int8), sizes[0])
        kernel = fast_kernel(layer, f"k{number}", KernelContext(M4, budget=AMPLE))
        cases.append(_case(rng, layer, kernel, (given.reshape(layer.input_shape),)))
    _check(cases, "m4", tmp_path)


def test_a_product_is_packed_once_and_is_freed_with_its_layer():
    layer = _3x3(np.random.default_rng(0), ConvLayer, 8, 8, (1, 1))
    context = KernelContext(M4, budget=ScratchBudget(1 << 16, 1 << 16, winograd=False))
    first, second = (fast_kernel(layer, "k", context).constants[0] for _ in range(2))
    assert first is second
    references = [weakref.ref(first), weakref.ref(fold_layer(layer, context))]
    del layer, first, second
    gc.collect()
    assert [pointer() for pointer in references] == [None, None]
