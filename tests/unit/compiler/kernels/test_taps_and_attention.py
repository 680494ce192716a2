"""Depthwise layers with three taps, and Helium's products of int8 matrices, compared with NumPy."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, reference, windows
from tinymlaas.compiler.kernels.choice.table import fast_kernel
from tinymlaas.compiler.kernels.common.context import KernelContext


def _draw_three_taps(board, count):
    rng = np.random.default_rng([count, *board.encode()])
    context = KernelContext(firmware.BOARDS[board].target)
    cases = []
    while len(cases) < count:
        layer = windows.three_taps(rng)
        kernel = fast_kernel(layer, f"taps{len(cases)}", context)
        if kernel and "tk_three_taps" in kernel.source():
            assert kernel.scratch_bytes == 0
            given = windows.inputs(rng, layer)
            in_place = kernel.in_place and len(cases) % 4 > 0
            cases.append(
                firmware.Case(kernel, (given,), reference.evaluate(layer, given), in_place)
            )
    return cases


def _draw_products(count):
    rng = np.random.default_rng(count)
    context = KernelContext(firmware.BOARDS["m55"].target)
    cases = []
    for number in range(count):
        layer = windows.matmul(rng)
        sides = (layer.depth, layer.columns) if layer.turned[1] else (layer.columns, layer.depth)
        left = rng.integers(-128, 128, (2, layer.rows, layer.depth)).astype(np.int8)
        right = rng.integers(-128, 128, (2, *sides)).astype(np.int8)
        longest = max(left.size, right.size)  # the firmware takes inputs of one size
        given = (np.resize(left, longest), np.resize(right, longest))
        kernel = fast_kernel(layer, f"product{number}", context)
        cases.append(firmware.Case(kernel, given, reference.evaluate(layer, left, right).ravel()))
    return cases


def _draw_cases(board, count):
    return _draw_three_taps(board, count) + (_draw_products(count // 2) if board == "m55" else [])


def _check(cases, board, folder, optimise="-O2"):
    assert np.median([len(np.unique(case.expected)) for case in cases]) > 10  # not all saturated
    answers = firmware.run(cases, firmware.BOARDS[board], folder, optimise)
    pairs = zip(cases, answers, strict=True)
    assert [case.kernel.function for case, ran in pairs if ran.wrong or ran.guards] == []


@pytest.mark.parametrize("board", ["m4", "m55", "rv32"])
def test_kernels_match_numpy_exactly(board, tmp_path):
    _check(_draw_cases(board, 20), board, tmp_path)


@pytest.mark.parametrize("board", ["m4", "m55"])
def test_plain_c_is_exact_and_stays_within_its_buffers(board, tmp_path):
    _check(_draw_cases(board, 10), "host", tmp_path, "-O0")


@pytest.mark.slow
@pytest.mark.parametrize(("optimise", "count"), [("-O0", 60), ("-Os", 30), ("-O3", 16)])
@pytest.mark.parametrize("board", ["m4", "m55"])
def test_kernels_are_exact_at_every_optimisation_level(board, optimise, count, tmp_path):
    _check(_draw_cases(board, count), board, tmp_path, optimise)
