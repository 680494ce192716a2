"""The table of published times holds cycles of the timing model as it is today.

The compared code is not part of the project, so no test can trace it. These pin the model instead.
"""

import random
from itertools import product

import pytest

from tests.support.targets.machine_code import code
from tests.unit.module.verify.cycles.timed_results import work
from tinymlaas.targets import catalog, speed
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.instructions import Kind, decode_riscv
from tinymlaas.targets.pipelines import count_cycles
from tinymlaas.targets.published_times import TABLE, read_published_times
from tinymlaas.targets.xtensa_instructions import decode_xtensa

ADVICE = (
    f"the timing model has changed: trace the affected rows of {TABLE.name} again "
    "(benchmarks/figures/estimates.md), and only then update the cycles in this test"
)
CORE_CYCLES = {
    "cortex-m0plus": 26784,
    "cortex-m33": 33654,
    "cortex-m4": 41148,
    "cortex-m55": 39460,
    "cortex-m7": 28815,
    "rv32imac": 10791,
    "rv32imafc": 11847,
    "rv32imc": 10791,
    "xtensa-lx6": 181036,
    "xtensa-lx7": 176142,
}
WAIT_CYCLES = {
    "rpi-pico": 2000800,
    "nucleo-l4r5zi": 200000,
    "nucleo-h743zi": 220000,
    "esp32-c3-devkitm-1": 2640608,
    "esp32-devkitc": 2550510,
    "nrf5340dk": 160000,
}
THUMB = """adds r0, #1; add r2, r3, r0, lsl #2; sxtb16 r0, r1; it ne; muls r0, r1;
    mla r0, r1, r2, r0; smlad r4, r0, r2, r4; smull r0, r1, r2, r3; sdiv r0, r1, r2;
    ldr r0, [r1]; ldrsb r2, [r0, r3]; ldr.w r2, [r1], #4; str r0, [r3]; ldrd r0, r1, [r2];
    push {r4, lr}; tbb [pc, r0]; vldr s0, [r0]; vstr s0, [r1]; vldmia r0!, {s4-s5};
    vadd.f32 s3, s3, s0; vmul.f32 s0, s1, s2; vfma.f32 s0, s1, s2; vdiv.f32 s0, s1, s2; bne.n 4"""
HELIUM = """vldrb.u8 q0, [r0]; vldrw.u32 q0, [r0, q1]; vstrw.32 q0, [r0]; vadd.i32 q1, q1, q0;
    vmladava.s8 r2, q0, q1; vmul.i32 q0, q1, q2; vshl.s32 q0, r1; vqmovnb.s32 q0, q1; le lr, 4"""
RISCV = """add a2,a2,a0; lb a0,0(a1); sw a0,0(a1); mul a0,a0,a2; mulh a0,a0,a2; div a0,a0,a2;
    flw fa3,0(a0); fsw fa5,0(a0); fadd.s fa3,fa3,fa5; fmadd.s fa5,fa3,fa4,fa5;
    fdiv.s fa3,fa3,fa5; bne a0,a3,10"""


def list_loops(core):
    """Return loops of all pairs of typical instructions, or of random ones for Xtensa."""
    if core.startswith("xtensa"):
        source = random.Random(0)
        found = [decode_xtensa(source.randbytes(4)) for _ in range(16000)]
        branch = next(each for each in found if each.kind is Kind.BRANCH)
        return [(*found[start : start + 8], branch) for start in range(0, len(found), 8)]
    found = code(RISCV, decode_riscv) if core.startswith("rv32") else code(THUMB)
    found += code(HELIUM) if record_of(core).mve else []
    return list(product(found, found, found[-1:]))


def count_core_cycles(core):
    total = 0
    for *body, branch in list_loops(core):
        traced = [(body[0], 1, 0), *((each, 9, 0) for each in body), (branch, 9, 8)]
        total += count_cycles(record_of(core).pipeline, traced, unaligned=1)
    return total


def count_waits(board):
    return speed.wait_cycles(work(400_000, 40_000), catalog.get(board))


@pytest.mark.parametrize(
    "core", sorted({row.core for row in read_published_times() if not row.npu})
)
def test_a_compared_core_has_the_model_that_priced_its_rows(core):
    assert count_core_cycles(core) == CORE_CYCLES[core], ADVICE


@pytest.mark.parametrize("board", WAIT_CYCLES)
def test_a_compared_board_has_the_waits_that_priced_its_rows(board):
    assert count_waits(board) == WAIT_CYCLES[board], ADVICE
