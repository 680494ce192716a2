"""Scratch takes spare bytes; only for latency up to a tenth more, if the board has it."""

import pytest

from tests.support.module.exports.kernel_models import int16
from tests.unit.compiler.memory.scratch_builds import built
from tinymlaas.compiler.kernels.common.code import Body, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.memory.kernel_choice import KernelChooser
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass, Core, Mve
from tinymlaas.workers.compilers.native.compile_model import build

OBJECTIVES = ("latency", "flash")


def test_only_the_latency_objective_spends_ram_on_scratch():
    least = built(32, objective="ram").arena_bytes
    assert built(32, objective="flash").arena_bytes == least
    direct, winograd = built(32), built(32, convolution="winograd")
    assert least < direct.arena_bytes < winograd.arena_bytes <= 1.1 * least
    assert ["Winograd" in each.source for each in (direct, winograd)] == [False, True]
    assert built(32, ram=least + 500).arena_bytes == least


def test_a_small_arena_grows_by_the_least_that_a_fast_kernel_needs():
    least, fast = built(8, objective="flash").arena_bytes, built(8)
    assert "tk_product_2x4" in fast.source
    assert fast.module.codes[0].scratch_bytes == 9 * 144  # four columns of int16, and one of bytes
    assert built(8, ram=least + 1100).arena_bytes == least
    assert "tk_product_2x4" not in built(4, depth=64).source  # it would need 5 KiB


def test_kernel_needing_more_arena_does_not_block_other_fast_kernels():
    """In place, the last layer's result would have to lie apart from the model's input."""
    target = CapabilityClass(core=Core.CORTEX_M55, dsp=True, mve=Mve.INTEGER)
    fast, small = (build(int16(), "m_run", target, parse({"objective": n})) for n in OBJECTIVES)
    assert all("<arm_mve.h>" in code.includes for code in fast.module.codes)
    assert fast.arena_bytes <= 1.1 * small.arena_bytes


@pytest.mark.parametrize(
    ("depth", "taken"),
    [
        # 144 taps: four, two or one column of int16, and at last one of bytes.
        (16, {5000: 1152, 1152: 1152, 1151: 576, 575: 288, 287: 144, 0: 144}),
        # If none fits, the fastest within the first budget that holds any: 64 bytes here.
        (1, {0: 60, 12: 12}),
        # Beyond the last budget, the generic kernel.
        (512, {4608: 4608, 4607: 0}),
    ],
)
def test_kernel_scratch_size_follows_the_spare_arena_bytes(depth, taken):
    program, m4 = built(4, depth=depth).program, CapabilityClass(core=Core.CORTEX_M4, dsp=True)
    chooser = KernelChooser(program, [KernelCode("generic", Body())], KernelContext(m4))
    assert {spare: chooser._fastest_within(0, spare).scratch_bytes for spare in taken} == taken
