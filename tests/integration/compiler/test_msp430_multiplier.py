"""The MSP430's hardware multiplier gives TFLM's bits, also if interrupt handlers use it."""

from __future__ import annotations

import re
import subprocess

import numpy as np
import pytest

from tests.integration.compiler.dense_models import dense_model
from tests.integration.compiler.measuring import measure
from tinymlaas.compiler.kernels.common.library import inline_library_files
from tinymlaas.scheduler.rules.board_options import board_options
from tinymlaas.targets import catalog
from tinymlaas.targets.msp430_multiplier import multiplier_address
from tinymlaas.workers.compilers.native import plugin as native

# Timer_A of mspdebug interrupts every 150 cycles, and its handler overwrites the multiplier.
FIRMWARE = """
#define AT(address) (*(volatile uint16_t *)(address))
static const int8_t x[] = {%(x)s}, w[] = {%(w)s};
static const int32_t factors[] = {%(factors)s};
volatile int32_t results[24];
volatile uint16_t interrupts;
__attribute__((interrupt(9))) void handler(void) { AT(0x130) = 999, AT(0x138) = 77, interrupts++; }
__attribute__((noinline)) void done(void) { for (;;) __asm volatile("nop"); }
void start(void) {
  interrupts = 0;
  AT(0x172) = 150, AT(0x162) = 0x10, AT(0x160) = 0x210;
  __asm volatile("eint");
  volatile int taps = 1;
  for (int i = 0; i < 12; i++, taps += 5) {
    results[i] = nn_multiplier_dot(x, w, taps);
    results[12 + i] = (int32_t)(nn_multiplier_wide(factors[i], factors[i + 1]) >> 32);
  }
  done();
}
"""
SCRIPT = """SECTIONS { .bss 0x200 : { *(.bss*) *(COMMON) } .text 0x8000 : { *(.text*) *(.rodata*) }
.vector 0xfff2 : { *(__interrupt_vector_9) } }"""


def test_a_dense_layer_equals_tflm_in_a_fraction_of_the_instructions(cache):
    model = dense_model(12, 83, weight_scale=0.001)
    found = measure(native, model, "msp-exp430fr5994", cache, multiplier="hardware")
    assert found.error == 0
    assert found.instructions < 12 * (12 * 83)  # in software a product takes about 100


@pytest.mark.parametrize("locked", [True, False])
def test_an_interrupt_corrupts_products_only_without_the_lock(locked, tmp_path):
    rng = np.random.default_rng(0)
    x, w = rng.integers(-128, 128, (2, 56))
    factors = rng.integers(-(1 << 31) + 1, 1 << 31, 13)
    arrays = {"x": x, "w": w, "factors": factors}
    kernels = inline_library_files(["nn_msp430.h"])[0]
    if not locked:
        kernels = kernels.replace(" dint", " nop")
    main = FIRMWARE % {name: ", ".join(map(str, each)) for name, each in arrays.items()}
    (tmp_path / "a.c").write_text(f"#include <stdint.h>\n{kernels}{main}")
    (tmp_path / "a.ld").write_text(SCRIPT)
    steps = ("simio add hwmult m", "simio add timer t", "prog a.elf", "set 0 start", "set 1 0x1000")
    steps += ("setbreak done", "run", "md results 96", "md interrupts 2")
    for command in (
        [
            "clang",
            "--target=msp430",
            "-nostdlibinc",
            "-ffreestanding",
            "-O2",
            "-DNN_MULTIPLIER=0x130",
            "-c",
            "a.c",
        ],
        ["ld.lld", "-n", "-Ta.ld", "-e", "start", "a.o", "-o", "a.elf"],
        ["mspdebug", "-q", "-n", "sim", *steps],
    ):
        ran = subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, check=True, timeout=120
        )
    dumped = bytes.fromhex("".join(re.findall(r"^ +[0-9a-f]+:([0-9a-f ]+)\|", ran.stdout, re.M)))
    wanted = [*np.cumsum(x * w)[::5], *(factors[:-1] * factors[1:] >> 32)]
    assert int.from_bytes(dumped[96:], "little") > 10
    assert (np.frombuffer(dumped[:96], "<i4").tolist() == wanted) == locked


def test_only_a_profile_that_lists_the_multiplier_gets_it():
    with_one, without = catalog.get("msp-exp430fr5994"), catalog.get("msp-exp430g2et")
    assert board_options(with_one, {}) == {"multiplier": "hardware"}
    assert board_options(with_one, {"multiplier": "software"}) == {}
    assert board_options(without, {}) == {}


def test_chip_of_an_unknown_family_multiplies_in_software():
    unknown = catalog.get("msp-exp430fr5994").model_copy(update={"cpu": "msp430p337"})
    assert board_options(unknown, {}) == {}


def test_msp430_multiplier_address_depends_on_the_chip_family():
    newer = ("msp430fr5994", "msp430f5529", "msp430fg6626", "cc430f5137", "msp430bt5190")
    assert {multiplier_address(cpu) for cpu in newer} == {0x4C0}
    classic = ("msp430f1611", "msp430f2618", "msp430fg4618", "msp430cg4618")
    assert {multiplier_address(cpu) for cpu in classic} == {0x130}
    assert multiplier_address("msp430g2553") is None
