"""The trace of an inference in the real simulators."""

import numpy as np
import pytest

from tests.support.toolchain.handmade import M4F, NAME, TARGETS, body
from tinymlaas.contract.module.timing import CACHE_BYTES
from tinymlaas.module.verify import run as running

_TURNS = "uint32_t n = *(uint32_t *)arena;"
_THUMB = '__asm volatile(".syntax unified\\n1: subs %0, #1\\n bne 1b" : "+l"(n) : : "cc");'
_RISCV = '__asm volatile("1: addi %0, %0, -1\\n bnez %0, 1b" : "+r"(n));'
_AVR = 'uint16_t k = (uint16_t)n; __asm volatile("1: sbiw %0, 1\\n brne 1b" : "+w"(k));'
_VECTORS = (
    '__asm volatile("dls lr, %0\\n1: vadd.i8 q0, q0, q0\\n vadd.i8 q1, q1, q1\\n le lr, 1b"'
    ' : : "r"(n) : "lr", "q0", "q1");'
)


def traced(text, target, cache, *turns):
    module = body(f"{_TURNS} {text} return 0;")
    library = module.build(target)
    for count in turns:
        samples = [[np.array([n], np.int32)] for n in (count, 7)]
        yield running.run_module(
            library, NAME, target, module.compiled, samples, cache=cache, layers=()
        )


@pytest.mark.parametrize(
    ("core", "loop", "cycles"),
    [
        ("m0plus", _THUMB, 3),
        ("m4f", _THUMB, 4),
        ("m55f", _VECTORS, 4),
        ("rv32imac", _RISCV, 4),
        ("avr5", _AVR, 4),
    ],
    ids=lambda value: str(value)[:8],
)
def test_cycle_count_includes_every_loop_iteration(core, loop, cycles, cache):
    short, long = traced(loop, TARGETS[core], cache, 100, 60_100)
    assert long.work.total.cycles - short.work.total.cycles == 60_000 * cycles
    if long.instructions is not None:  # which leave out the two of an empty call
        assert long.work.total.instructions == long.instructions + 2


def test_an_instruction_that_crosses_a_page_is_no_jump(cache):
    def count_cycles(offset):
        loop = (
            f'__asm volatile(".syntax unified\\n b 1f\\n .balign 4096\\n .space {offset}\\n'
            '1: nop\\n subs.w %0, #1\\n bne 1b" : "+l"(n) : : "cc");'
        )
        short, long = traced(loop, M4F, cache, 100, 200)
        return long.work.total.cycles - short.work.total.cycles

    assert count_cycles(4092) == count_cycles(60)


def test_a_table_is_read_again_unless_the_cache_holds_it(cache):
    text = """static const uint32_t table[256] __attribute__((aligned(32))) = {1, 2};
    const volatile uint32_t *volatile from = table;
    while (n--) for (int i = 0; i < 256; i++) (void)from[i];"""
    once, often = (ran.work.total.flash.lines for ran in traced(text, M4F, cache, 1, 11))
    for size, more in ((0, [2560] * 3), (512, [1280, 640, 320]), (2048, [0] * 3)):
        at = CACHE_BYTES.index(size)
        assert [b[at] - a[at] for a, b in zip(once, often, strict=True)] == more


def test_a_qemu_that_refuses_the_plugin_still_counts_instructions(cache, monkeypatch):
    monkeypatch.setattr(running, "get_trace_plugin", lambda *_: b"no library")
    (ran,) = traced(_THUMB, M4F, cache, 100)
    assert ran.work is None
    assert 200 < ran.instructions < 220
