"""Fast kernels on what PyTorch's quantisers and large networks bring, compared with NumPy."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, random_layers, reference
from tests.support.compiler.kernels.unusual_layers import (
    _draw_weights,
    _make_conv,
    _with_quiet_channel,
    conv,
    dense,
    depthwise,
    list_odd_layers,
    long_conv,
    long_dense,
    many_pixels,
)
from tests.support.compiler.kernels.windows import scaled
from tinymlaas.compiler.kernels.choice.table import fast_kernel
from tinymlaas.compiler.kernels.common.context import KernelContext, ScratchBudget
from tinymlaas.compiler.layers import DepthwiseLayer

M4 = firmware.BOARDS["m4"].target
_WINDOWS = ((1, 3), (5, 5), (4, 3))  # each has a kernel of its own on Helium


def longest_whole_conv(rng):
    """Return a layer whose sums take nearly all 24 bits of the dual MAC."""
    return _make_conv(rng, (2, 3), 3, 72, 4)


def wide_conv(rng):
    size, outputs = (2, int(rng.integers(2, 6))), int(rng.choice([513, 1024, 1280, 1367]))
    return _make_conv(rng, size, 1, int(rng.integers(3, 9)), outputs)


def make_depthwise(window):
    def make(rng):
        weights = _draw_weights(rng, 1, *window, 8)
        shapes = (1, 2 + window[0], 9 + window[1], 8), (1, 3, 10, 8)
        return DepthwiseLayer(*shapes, weights, *scaled(rng, weights, 8))

    return make


def any_depthwise(rng):
    return make_depthwise(_WINDOWS[rng.integers(len(_WINDOWS))])(rng)


def pointwise(rng):
    return _make_conv(rng, (3, 5), 1, int(rng.integers(4, 17)), 12)


def _check(board, makers, rounds, folder, runner=None, optimise="-O2"):
    """Run each kind of layer with each kind of scale, and return the names of the C functions."""
    rng, target, cases = np.random.default_rng(rounds), firmware.BOARDS[board].target, []
    layers = list_odd_layers(rng, makers, rounds)
    for number, layer in enumerate(layers):
        most = 3000 if board == "m0plus" else 20_000
        allowed = ScratchBudget(most, most, long_tiles=bool(rng.integers(2)))
        context = KernelContext(target, budget=allowed)
        kernel = fast_kernel(layer, f"k{number}", context)
        if kernel is None:  # by chance, a tiny layer can have too many weights of -128
            assert context.reasons == ["a quarter or more of its weights are -128"], number
            assert (layer.weights == -128).mean() >= 1 / 4
            continue
        given = random_layers.inputs(rng, layer)
        in_place = kernel.in_place and bool(rng.integers(2))
        cases.append(firmware.Case(kernel, given, reference.evaluate(layer, *given), in_place))
    answers = firmware.run(cases, firmware.BOARDS[runner or board], folder, optimise)
    wrong = [c.kernel.function for c, a in zip(cases, answers, strict=True) if a.wrong or a.guards]
    assert wrong == []
    return " ".join(each.name for case in cases for each in case.kernel.snippets)


_DSP = [conv, many_pixels, long_conv, longest_whole_conv, wide_conv, dense, long_dense]
_DSP += [depthwise, any_depthwise]


def test_dual_mac_kernels_are_exact(tmp_path):
    names = _check("m4", _DSP, 1, tmp_path)
    assert all(form in names for form in ("_corrected", "_late_bias", "_parts", "_wide"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "runner", "optimise"),
    [("m4", "m4", "-Os"), ("m7", "m7", "-O2"), ("m4", "host", "-O0")],
)
def test_dual_mac_kernels_are_exact_on_many_layers(board, runner, optimise, tmp_path):
    _check(board, _DSP, 3, tmp_path, runner, optimise)


@pytest.mark.parametrize("runner", ["host", pytest.param("m55", marks=pytest.mark.slow)])
def test_heliums_depthwise_kernels_are_exact_in_assembly_and_in_plain_c(runner, tmp_path):
    names = _check("m55", [pointwise, *map(make_depthwise, _WINDOWS)], 1, tmp_path, runner, "-O0")
    assert all(form in names for form in ("tk_stacks", "tk_three_taps", "tk_depthwise", "_large"))


@pytest.mark.slow
@pytest.mark.parametrize("board", ["m55", "m0plus", "rv32"])
def test_other_cores_keep_their_fast_convolutions(board, tmp_path):
    makers = [conv, many_pixels, *[wide_conv, any_depthwise, any_depthwise] * (board != "m0plus")]
    _check(board, makers, 2, tmp_path)


def test_unsigned_tiles_keep_the_sign_of_a_sum_just_over_two_to_the_thirty(tmp_path):
    """ARMv6-M stores inputs as 0 to 255, so a sum lies twice as far from the stored bias."""
    rng = np.random.default_rng(0)
    layer = _with_quiet_channel(make_depthwise((5, 5))(rng))
    weights, bias = layer.weights.copy(), layer.bias.copy()
    weights[..., 2] = 127
    bias[2] = (1 << 30) - 10_000
    # A step of the results lies at 2^30, so the channel is not constant.
    quant = replace(layer.quant, output_zero_point=0, activation_min=-128, activation_max=127)
    quant.shifts[2] = -30
    layer = replace(layer, weights=weights, bias=bias, quant=quant)
    board = firmware.BOARDS["m0plus"]
    kernel = fast_kernel(layer, "k", KernelContext(board.target, budget=ScratchBudget(3000, 3000)))
    inputs = [np.full(layer.input_shape, 127, np.int8)]
    expected = reference.evaluate(layer, *inputs)
    assert (expected[..., 2] == 1).all()
    (answer,) = firmware.run([firmware.Case(kernel, inputs, expected, False)], board, tmp_path)
    assert not answer.wrong
