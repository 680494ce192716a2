"""Kernels of groups, pools, bilinear resizing and int16 products, compared with NumPy."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, reference, windows
from tests.support.pairwise import choose_count
from tinymlaas.compiler.kernels.choice.table import fast_kernel, specialised_kernels
from tinymlaas.compiler.kernels.common.context import KernelContext, ScratchBudget
from tinymlaas.compiler.layers import ConvLayer, PoolLayer, PoolS16Layer
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.tensors import DType

_FAST = (
    *(windows.grouped, windows.grouped_s16, windows.bilinear),
    *(windows.pool, windows.pool, windows.pool_s16),
)
_COMPACT = (windows.grouped, windows.matmul_s16, windows.matmul_s16)
_CORES = ("m4", "m55", "m0plus", "rv32")


def _case(kernel, layer, *given):
    expected = reference.evaluate(layer, *given)
    flat = [np.ascontiguousarray(each).ravel().view(np.int8) for each in (*given, expected)]
    longest = max(map(len, flat[:-1]))  # the firmware takes inputs of one size
    return firmware.Case(kernel, tuple(np.resize(each, longest) for each in flat[:-1]), flat[-1])


def _draw_inputs(rng, layer):
    if not isinstance(layer, MatMulLayer):
        return [windows.inputs(rng, layer)]
    sides = zip((layer.rows, layer.columns), layer.turned, strict=True)
    shapes = [(2, layer.depth, n) if turned else (2, n, layer.depth) for n, turned in sides]
    return [rng.integers(-32768, 32768, shape).astype(np.int16) for shape in shapes]


def _cases(board, turns):
    rng, target = np.random.default_rng([turns, *board.encode()]), firmware.BOARDS[board].target
    makers = [*((make, True) for make in _FAST), *((make, False) for make in _COMPACT)]
    for number, (make, fast) in enumerate(makers * turns):
        kernel, name = None, f"{make.__name__}_{number}"
        while kernel is None:
            layer, most = make(rng), int(rng.choice([400, 1000, 3000]))
            if fast:
                kernel = fast_kernel(
                    layer, name, KernelContext(target, budget=ScratchBudget(most, most))
                )
            else:
                kernels = specialised_kernels(layer, name, KernelContext(target))
                kernel = next((each for each in kernels if each.scratch_bytes <= most), None)
        assert kernel.scratch_bytes <= most
        yield _case(kernel, layer, *_draw_inputs(rng, layer))


def _check(cases, board, folder, optimise="-O2"):
    answers = firmware.run(cases, firmware.BOARDS[board], folder, optimise)
    pairs = zip(cases, answers, strict=True)
    assert [case.kernel.function for case, ran in pairs if ran.wrong or ran.guards] == []


@pytest.mark.parametrize("board", _CORES)
def test_groups_pools_and_products_are_exact(board, tmp_path):
    _check([*_cases(board, 2)], board, tmp_path, "-O1")


@pytest.mark.parametrize("board", [pytest.param("m4", marks=pytest.mark.slow), "m55"])
def test_their_plain_c_is_exact_and_stays_within_its_buffers(board, tmp_path):
    _check([*_cases(board, 2)], "host", tmp_path, "-O0")


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("optimise", "turns"),
    [
        ("-O0", choose_count(8, long=20)),
        ("-Os", choose_count(4, long=7)),
        ("-O2", choose_count(4, long=8)),
    ],
)
@pytest.mark.parametrize("board", [*_CORES, "m3", "m7"])
def test_groups_pools_and_products_are_exact_at_any_optimisation(board, optimise, turns, tmp_path):
    _check([*_cases(board, turns)], board, tmp_path, optimise)


def _rows_with_sums(sums, count, dtype):
    """Return an image [1, 1, count, channel] in which each channel has one of the `sums`."""
    return ((sums + np.arange(count)[:, None]) // count).astype(dtype)[None, None]


@pytest.mark.parametrize("board", ["m4", "m55", "rv32"])
def test_averages_round_exactly_on_both_sides_of_each_factors_limit(board, tmp_path):
    """Quotients next to a half, at both ends of the type, are the first to go wrong."""
    cases = []
    sizes = [(n, np.int8) for n in (1, 2, 180, 181, 182, 2895, 2897)]
    for count, dtype in [*sizes, *((n, np.int16) for n in (1, 180, 181, 183))]:
        limits = np.iinfo(dtype)
        halves = np.array([limits.min, -1, 0, limits.max - 1]) * count + count // 2
        given = _rows_with_sums(np.add.outer(halves, [0, 1]).ravel(), count, dtype)
        shapes, bounds = (given.shape, (1, 1, 1, 8)), (limits.min, limits.max)
        layer = PoolLayer("average", *shapes, (1, count), (1, 1), (0, 0, 0, 0), *bounds)
        layer = layer if dtype is np.int8 else PoolS16Layer(layer)
        target, name = firmware.BOARDS[board].target, f"k{len(cases)}"
        cases.append(
            _case(
                fast_kernel(layer, name, KernelContext(target, budget=ScratchBudget(0, 0))),
                layer,
                given,
            )
        )
    _check(cases, board, tmp_path, "-O1")


@pytest.mark.parametrize("board", ["m4", "rv32"])
def test_int16_products_of_the_largest_values_do_not_overflow(board, tmp_path):
    layer = MatMulLayer((), ((), ()), 2, 2, 600, (False, False), DType.INT16, factor=(1 << 30, -24))
    given = np.repeat(np.int16([-32768, 32767]), 600).reshape(2, 600)
    (kernel,) = specialised_kernels(layer, "k", KernelContext(firmware.BOARDS[board].target))
    assert kernel.scratch_bytes == 0
    _check([_case(kernel, layer, given, given)], board, tmp_path, "-O1")


def test_many_groups_share_one_function():
    rng, shape = np.random.default_rng(0), (1, 6, 6, 128)
    weights = rng.integers(-127, 128, (128, 3, 3, 4)).astype(np.int8)
    layer = ConvLayer(shape, shape, weights, *windows.scaled(rng, weights, 128), padding=(1,) * 4)
    kernel = fast_kernel(
        layer, "k", KernelContext(firmware.BOARDS["m4"].target, budget=ScratchBudget(2000, 2000))
    )
    assert kernel.source().count("void k_group0(") == kernel.source().count("void k_group") - 1 == 1


def test_narrow_groups_store_no_zeros_for_each_other_if_flash_is_the_objective(tmp_path):
    rng, shapes = np.random.default_rng(0), ((1, 4, 4, 32), (1, 4, 4, 8))
    weights = rng.integers(-127, 128, (8, 3, 3, 4)).astype(np.int8)
    layer = ConvLayer(*shapes, weights, *windows.scaled(rng, weights, 8), padding=(1,) * 4)
    kernel = next(
        specialised_kernels(
            layer, "k", KernelContext(firmware.BOARDS["m4"].target, Switches("flash"))
        )
    )
    assert sum(each.data.nbytes for each in kernel.constants) < 2 * weights.nbytes
    _check([_case(kernel, layer, windows.inputs(rng, layer))], "m4", tmp_path, "-Os")
