"""Fast kernels of dilated, depthwise, transposed and int16 layers, compared with NumPy."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, random_layers, reference, windows
from tinymlaas.compiler.kernels.choice.table import fast_kernel, specialised_kernels
from tinymlaas.compiler.kernels.common.context import KernelContext, ScratchBudget
from tinymlaas.compiler.layers import ConvLayer, DepthwiseLayer

_EVERYWHERE = (windows.depthwise, windows.dilated, windows.transposed, windows.matrix)
_MAKERS = {
    "m4": (*_EVERYWHERE, windows.depthwise, windows.depthwise_s16, windows.transposed_s16),
    "m55": (
        *(*_EVERYWHERE, windows.depthwise, windows.depthwise, windows.depthwise_s16),
        *(windows.conv_s16, windows.transposed_s16, random_layers.pool),
    ),
    "m0plus": (*_EVERYWHERE, windows.depthwise_s16),
    "rv32": (*_EVERYWHERE, windows.depthwise_s16),
    "m3": (windows.depthwise, windows.transposed),
    "m7": (windows.depthwise, windows.dilated),
}


def _cases(board, turns):
    rng, target = np.random.default_rng(turns), firmware.BOARDS[board].target
    for number, make in enumerate(_MAKERS[board] * turns):
        kernel = None
        while kernel is None:
            layer, most = make(rng), int(rng.choice([400, 1000, 3500]))
            kernel = fast_kernel(
                layer,
                f"{make.__name__}_{number}",
                KernelContext(target, budget=ScratchBudget(most, most)),
            )
        assert kernel.scratch_bytes <= most
        given = windows.inputs(rng, layer)
        expected = reference.evaluate(layer, given)
        given, expected = (np.ascontiguousarray(a).view(np.int8) for a in (given, expected))
        yield firmware.Case(kernel, (given,), expected, kernel.in_place and number % 3 > 0)


def _check(cases, board, folder, optimise="-O2"):
    assert np.median([len(np.unique(case.expected)) for case in cases]) > 3  # not all saturated
    answers = firmware.run(cases, firmware.BOARDS[board], folder, optimise)
    pairs = zip(cases, answers, strict=True)
    assert [case.kernel.function for case, ran in pairs if ran.wrong or ran.guards] == []


@pytest.mark.parametrize("board", ["m4", "m55", "m0plus", "rv32"])
def test_window_kernels_match_numpy_exactly(board, tmp_path):
    _check([*_cases(board, 3)], board, tmp_path)


@pytest.mark.parametrize("board", ["m4", "m55"])
def test_plain_c_fallback_is_exact_and_stays_within_its_buffers(board, tmp_path):
    _check([*_cases(board, 2)], "host", tmp_path, "-O0")


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize(("optimise", "turns"), [("-O0", 14), ("-Os", 5), ("-O3", 4)])
@pytest.mark.parametrize("board", _MAKERS)
def test_window_kernels_are_exact_at_every_optimisation_level(board, optimise, turns, tmp_path):
    _check([*_cases(board, turns)], board, tmp_path, optimise)


@pytest.mark.parametrize("board", ["m4", "m55", "m0plus"])
def test_the_hop_of_a_stream_needs_no_scratch(board, tmp_path):
    rng, cases = np.random.default_rng(0), []
    for number in range(12):
        layer = windows.hop(rng)
        (kernel,) = specialised_kernels(
            layer, f"k{number}", KernelContext(firmware.BOARDS[board].target)
        )
        assert (kernel.scratch_bytes, kernel.in_place) == (0, True)
        given = windows.inputs(rng, layer)
        cases.append(firmware.Case(kernel, (given,), reference.evaluate(layer, given), number < 8))
    _check(cases, board, tmp_path)


def test_temporal_network_layers_share_their_gather_code(tmp_path):
    rng, cases = np.random.default_rng(0), []
    for depth, steps, stride, dilation in (
        *((16, 32, 1, dilation) for dilation in (1, 2, 8)),
        *((6, 13, 2, dilation) for dilation in (1, 3, 5)),
    ):
        weights = rng.integers(-127, 128, (7, 1, 3, depth)).astype(np.int8)
        shapes = (1, 1, (steps - 1) * stride + 2 * dilation + 1, depth), (1, 1, steps, 7)
        numbers = windows.scaled(rng, weights, 7)
        layer = ConvLayer(*shapes, weights, *numbers, (1, stride), (1, dilation))
        kernel = fast_kernel(
            layer,
            f"k{len(cases)}",
            KernelContext(firmware.BOARDS["m4"].target, budget=ScratchBudget(0, 800)),
        )
        given = windows.inputs(rng, layer)
        cases.append(firmware.Case(kernel, (given,), reference.evaluate(layer, given)))
    source = firmware.module_source([case.kernel for case in cases])
    assert source.count("TK_SHARED void tk_columns_") == 4
    _check(cases, "m4", tmp_path)


@pytest.mark.parametrize("stride", [1, 2])
def test_a_bounded_3x3_depthwise_layer_keeps_its_weights_in_registers(stride):
    weights = np.ones((1, 3, 3, 8), np.int8)
    bias, quant = windows.scaled(np.random.default_rng(0), weights, 8)
    quant = replace(quant, activation_min=-128, activation_max=90)
    shapes = (1, 11 * stride + 3, 11 * stride + 3, 8), (1, 12, 12, 8)
    layer = DepthwiseLayer(*shapes, weights, bias, quant, (stride, stride))
    kernel = fast_kernel(
        layer, "k", KernelContext(firmware.BOARDS["m4"].target, budget=ScratchBudget(4000, 4000))
    )
    assert kernel.snippets[-1].name.startswith("tk_depthwise_3x3_stride_")


def test_int16_sums_beyond_32_bits_are_exact(tmp_path):
    layer = windows.conv_s16(np.random.default_rng(0))
    weights = np.full((5, 1, 1, 1100), 127, np.int8)
    weights[1] = -128
    numbers = np.arange(5) << 33, np.full(5, 20_000, np.int32), np.full(5, 36, np.int32)
    scaling = type(layer.scaling)(*numbers, short=False)
    shapes = {"input_shape": (1, 1, 2, 1100), "output_shape": (1, 1, 2, 5)}
    layer = type(layer)(**shapes, weights=weights, scaling=scaling)
    given = np.repeat(np.int16([-32768, 32767]), 1100).reshape(layer.input_shape)
    kernel = fast_kernel(
        layer, "k", KernelContext(firmware.BOARDS["m55"].target, budget=ScratchBudget(9000, 9000))
    )
    expected = reference.evaluate(layer, given)
    assert len(np.unique(expected)) == 10
    _check([firmware.Case(kernel, (given.view(np.int8),), expected.view(np.int8))], "m55", tmp_path)


def test_a_tall_image_needs_no_more_scratch_on_helium():
    layer = windows.depthwise(np.random.default_rng(0))
    weights, target = np.ones((1, 5, 5, len(layer.bias)), np.int8), firmware.BOARDS["m55"].target
    shape = 1, 4000, 20, len(layer.bias)
    steps = {"stride": (1, 1), "dilation": (1, 1), "padding": (2, 2, 2, 2)}
    layer = replace(layer, input_shape=shape, output_shape=shape, weights=weights, **steps)
    assert fast_kernel(layer, "k", KernelContext(target, budget=ScratchBudget(0, 2000))).in_place
