"""The computed stack covers what a simulator measures on inputs that the build never saw."""

from __future__ import annotations

import numpy as np
import pytest

from tests.fuzz import stack as random_graphs
from tests.support.pairwise import list_seeds
from tests.support.toolchain.handmade import NAME, STACK, TARGETS, body
from tinymlaas.module.verify import run
from tinymlaas.module.verify.run_job import StackUse

CORES = ["m0", "m4f", "rv32imac"]
FRAMES = """
#define FRAME(name, bytes) __attribute__((noinline)) static int32_t name(int32_t n) { \\
  volatile uint8_t block[bytes]; \\
  for (int i = 0; i < bytes; i++) block[i] = 0; \\
  return block[n & 7]; }
FRAME(small, 8)
FRAME(large, 5000)
"""
CASES = "".join(f"case {n}: y[0] = small(y[0] * {n + 2}) >> {n}; break;" for n in range(9))
# Each takes little stack for the input 1, and much for 9.
RARE_PATHS = {
    "C library": body("*y = 9 * sinf(powf(10, *x + 0.3f));", "#include <math.h>"),
    "large frame": body("*y = *x == 9 ? large(*x) : small(*x);", FRAMES),
    "tail call": body("return *x == 9 ? large(*x) : small(*x);", FRAMES),
    "switch": body(f"switch (*x) {{ {CASES} case 9: *y = large(*y); }}", FRAMES),
}
POINTER = "static int32_t (*const table[])(int32_t) = {small, large};"
UNBOUNDED = {
    "alloca": STACK,
    "pointer": body("*y = table[*x > 8](*x);", FRAMES + POINTER),
    "tail call by pointer": body("return table[*x > 8](*x);", FRAMES + POINTER),
    "recursion": body(
        "*y = sum(*x);",
        "static int sum(int n) { volatile int own = n; return n ? sum(n - 1) / 3 + own : 0; }",
    ),
}


def measure(module, core: str, cache, *values: int, **more) -> StackUse:
    target = TARGETS[core]
    samples = [[np.int32([value])] for value in values]
    library = module.build(target)
    return run.run_module(
        library, NAME, target, module.compiled, samples, cache=cache, bound_stack=True, **more
    ).stack


@pytest.mark.pairwise(each=1)
@pytest.mark.parametrize("route", ["gcc", pytest.param("zig", marks=pytest.mark.slow)])
@pytest.mark.parametrize("core", CORES)
@pytest.mark.parametrize("path", RARE_PATHS)
def test_the_bound_is_close_above_the_deepest_path(path, core, route, cache, monkeypatch) -> None:
    monkeypatch.setenv("TINYMLAAS_TOOLCHAIN", route)
    stack = measure(RARE_PATHS[path], core, cache, 1, 9)
    assert stack.deepest > (400 if route == "gcc" else 0)
    assert stack.deepest <= stack.bound <= stack.deepest + 64


@pytest.mark.parametrize("core", CORES)
@pytest.mark.parametrize("kind", UNBOUNDED)
def test_code_that_cannot_be_followed_gets_no_bound(kind, core, cache, monkeypatch) -> None:
    monkeypatch.setattr(run, "_check_stack_bound", lambda _, bound: StackUse(0, bound))
    assert measure(UNBOUNDED[kind], core, cache, 1).bound is None


def test_without_a_bound_all_inputs_count(cache) -> None:
    assert measure(STACK, "m4f", cache, *[8] * 9, 900, thorough=True).stated >= 900


def test_a_bound_that_a_run_exceeds_is_dropped(cache) -> None:
    below = body('__asm__ volatile("mov r0, #0; str r0, [sp, #-200]" ::: "r0");')
    stack = measure(below, "m4f", cache, 1)
    assert stack.bound is None
    assert stack.stated >= 200


@pytest.mark.parametrize("seed", list_seeds(quick=4, usual=12, long=40))
def test_no_run_of_a_random_graph_exceeds_its_bound(seed: int, cache) -> None:
    stack = random_graphs.measure_case(seed, cache)
    assert stack is None or stack.bound is not None
