"""Short sequences take the cycles that the sources named in `pipelines` give for them."""

import pytest

from tests.support.targets.machine_code import code
from tinymlaas.module.verify.cycles import msp430
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.instructions import decode_riscv
from tinymlaas.targets.pipelines import Rv32, count_cycles


def count_loop_cycles(core, text, iterations):
    before, *body, branch = code(f"nop; {text}")
    loop = [*((each, iterations, 0) for each in body), (branch, iterations, iterations - 1)]
    return count_cycles(record_of(f"cortex-{core}").pipeline, [(before, 1, 0), *loop]) - 1


@pytest.mark.parametrize(
    ("core", "text", "cycles"),
    [
        # The examples of "Load/store timings" in Arm DDI 0337 and 0439.
        ("m4", "ldr r0, [r1]; ldr r1, [r2]", 3),
        ("m4", "ldr r0, [r1, r2]; str r0, [r3, #20]", 3),
        ("m4", "ldr r0, [r1, r2]; str r1, [r3, r2]", 3),
        ("m4", "ldr r0, [r1, r5]; ldr r1, [r2]; ldr r2, [r3, #4]", 4),
        ("m4", "ldr r0, [r1]; ldr r2, [r0]", 4),
        ("m4", "adds r1, #4; ldr r0, [r1]", 4),
        ("m4", "ldr.w r0, [r1], #4; ldr.w r2, [r1], #4", 4),
        ("m4", "ldmia.w ip!, {r4, r5, r6, r8}", 5),
        ("m4", "ldrd r0, r1, [r2]", 3),
        ("m4", "vpush {d8-d9}", 5),
        ("m4", "vfma.f32 s0, s1, s2", 3),
        ("m4", "vmul.f32 s0, s1, s2; vadd.f32 s3, s3, s0", 3),
        ("m4", "mla r0, r1, r2, r0; bics r0, r1", 2),
        ("m3", "mla r0, r1, r2, r0", 2),
        ("m0plus", "ldr r0, [r1]; ldr r1, [r2]; muls r0, r1; push {r4, lr}", 8),
        ("m33", "ldr r0, [r1]; ldr r2, [r1, #4]; adds r0, #1", 3),
        ("m33", "ldr r0, [r1]; adds r0, #1", 3),
        ("m33", "smlad r0, r1, r2, r0; smlad r0, r3, r4, r0", 2),
        ("m7", "smlad r0, r1, r2, r0; ldr r5, [r6]; smlad r0, r3, r4, r0; ldr r7, [r6]", 2),
        ("m7", "sxtb16 r0, r1; sxtb16 r2, r3", 2),
        ("m7", "ldr r1, [r6]; smlad r0, r1, r2, r0", 3),
        ("m55", "vldrb.u8 q0, [r0]; vmladava.s8 r2, q0, q1; vldrb.u8 q0, [r1]", 3),
        ("m55", "vldrb.u8 q0, [r0]; vldrb.u8 q1, [r1]; vmladava.s8 r2, q0, q1", 4),
        # The units and latencies of LLVM's ARMScheduleM55.td.
        ("m55", "vmul.f32 q0, q1, q2; vcadd.f32 q3, q4, q5, #90", 3),
        ("m55", "vmul.f32 q0, q1, q2; vmaxnm.f32 q3, q4, q5", 3),
        ("m55", "vmul.f32 q0, q1, q2; vcadd.i32 q3, q4, q5, #90", 2),
        ("m55", "vmul.i32 q0, q1, q2; vadd.i32 q3, q3, q0", 3),
        ("m55", "vmul.i32 q0, q1, q2; vshl.s32 q0, r1", 3),
        ("m55", "vmul.i32 q0, q1, q2; vstrw.32 q0, [r0]", 2),
        ("m55", "vadd.f32 q0, q1, q2; vand q3, q3, q0", 2),
        ("m55", "vqmovnb.s32 q0, q1; vadd.i16 q2, q2, q0", 4),
        ("m55", "vldrw.u32 q0, [r0, q1]", 2),
        ("m55", "vadd.i32 q1, q1, q2; vldrw.u32 q0, [r0, q1]", 7),
        ("m55", "vmul.f32 s0, s1, s2; vadd.f32 s3, s3, s0", 3),
        # "fpu (single precision)" in the measurements' cortex_m7.md.
        ("m7", "vfma.f32 s0, s1, s2; vadd.f32 s3, s4, s5", 5),
        ("m7", "vfma.f32 s0, s1, s2; vmul.f32 s3, s4, s5", 2),
        ("m7", "vfma.f32 s0, s1, s2; vldmia r0!, {s4-s5}", 5),
        ("m7", "vfma.f32 s0, s1, s2; vldr s4, [r0]; vldr s5, [r0, #4]", 3),
        ("m7", "vldr s0, [r0]; vfma.f32 s0, s1, s2", 4),
    ],
)
def test_straight_line_code_takes_the_documented_cycles(core, text, cycles):
    assert (
        count_cycles(record_of(f"cortex-{core}").pipeline, [(each, 1, 0) for each in code(text)])
        == cycles
    )


@pytest.mark.parametrize(
    ("core", "cycles"), [("m0", 398), ("m0plus", 299), ("m4", 398), ("m7", 107)]
)
def test_loop_cycles_include_taken_branches(core, cycles):
    assert count_loop_cycles(core, "subs r0, #1; bne.n 4", 100) == cycles


@pytest.mark.parametrize(
    ("core", "text", "cycles"),
    [
        ("m55", "vldrb.u8 q0, [r0]; vmladava.s8 r2, q0, q1; le lr, 4", 2),
        ("m55", "vldrb.u8 q0, [r0]; vmladava.s8 r2, q0, q1; vldrb.u8 q1, [r1]; le lr, 4", 4),
        ("m7", "vfma.f32 s0, s1, s2; subs r0, #1; bne.n 4", 3),
    ],
)
def test_an_iteration_waits_for_the_units_and_results_of_the_one_before(core, text, cycles):
    assert count_loop_cycles(core, text, 101) - count_loop_cycles(core, text, 100) == cycles


def test_rv32_stalls_on_a_load_use_dependency():
    soon, late = "lb a0,0(a1); add a2,a2,a0", "lb a0,0(a1); add a2,a2,a3"
    found = [
        count_cycles(Rv32, [(i, 1, 0) for i in code(text, decode_riscv)]) for text in (soon, late)
    ]
    assert found == [3, 2]


def test_a_float_dot_product_takes_the_cycles_measured_on_an_esp32_p4():
    """esp-dsp's docs/esp_bm_results.csv has 1,563 cycles for 256 elements in C, with the call."""
    loads = "flw fa3,0(a0); flw fa4,0(a1); addi a0,a0,4; addi a1,a1,4"
    *body, branch = code(f"{loads}; fmadd.s fa5,fa3,fa4,fa5; bne a0,a3,10", decode_riscv)
    traced = [*((each, 256, 0) for each in body), (branch, 256, 255)]
    assert count_cycles(record_of("rv32imafc").pipeline, traced) == pytest.approx(1563, rel=0.02)


@pytest.mark.parametrize(
    ("word", "cycles"),
    [
        pytest.param(0x4508, 1, id="mov r5, r8"),
        pytest.param(0x523F, 1, id="add #8, r15"),
        pytest.param(0x503F, 2, id="add #9, r15"),
        pytest.param(0x4586, 3, id="mov r5, 2(r6)"),
        pytest.param(0x5292, 6, id="add &a, &b"),
        pytest.param(0x4130, 4, id="ret"),
        pytest.param(0x4030, 3, id="br #a"),
        pytest.param(0x1029, 3, id="rrc @r9"),
        pytest.param(0x1215, 4, id="push 2(r5)"),
        pytest.param(0x12B0, 4, id="call #a"),
        pytest.param(0x1292, 6, id="call &a"),
    ],
)
def test_msp430_cycles_match_the_ti_manual(word, cycles):
    assert msp430.count_cycles(word) == cycles
