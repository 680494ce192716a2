"""Convolutions of raw signals, whose windows share a segment, compared with NumPy."""

from __future__ import annotations

import subprocess

import numpy as np
import pytest

from tests.integration.compiler.vector_unit_runs import ESP32
from tests.support.compiler.int8_graphs import P4, S3
from tests.support.compiler.kernels import firmware, reference, windows
from tests.support.compiler.xtensa_tools import with_tools
from tinymlaas.compiler.kernels.choice.table import fast_kernel
from tinymlaas.compiler.kernels.common.context import KernelContext, ScratchBudget
from tinymlaas.compiler.layers import ConvLayer

pytestmark = with_tools
_TARGETS = {name: board.target for name, board in firmware.BOARDS.items()}
_TARGETS |= {"s3": S3, "p4": P4, "esp32": ESP32}
_WITH_INT16 = ("m55", "s3")
# Each buffer has its exact size, so the sanitizer sees any byte that is read or written beyond it.
_MAIN = """
#include <stdio.h>
#include <stdlib.h>
static void run(void (*kernel)(const int8_t *, int8_t *, uint8_t *),
    size_t in, size_t out, size_t scratch) {
  void *const input = malloc(in), *const output = malloc(out), *const memory = malloc(scratch);
  if (!fread(input, in, 1, stdin)) exit(1);
  kernel(input, output, memory);
  fwrite(output, out, 1, stdout);
  free(input), free(output), free(memory);
}
int main(void) { %s return 0; }
"""


def has_segments(kernel) -> bool:
    return kernel is not None and f"{kernel.function}_segment(" in kernel.body.helpers


def draw_cases(core: str, count: int) -> list[firmware.Case]:
    """Return random layers that get segments on `core`, with more or less scratch."""
    rng = np.random.default_rng(count)
    cases = []
    for _ in range(100 * count):
        is_int16 = core in _WITH_INT16 and len(cases) % 3 == 2
        layer = windows.signal_s16(rng) if is_int16 else windows.signal(rng)
        max_bytes = int(rng.choice([500, 1200, 3500]))
        budget = ScratchBudget(int(rng.choice([0, max_bytes])), max_bytes)
        kernel = fast_kernel(layer, f"k{len(cases)}", KernelContext(_TARGETS[core], budget=budget))
        if not has_segments(kernel):
            continue
        assert kernel.scratch_bytes <= max_bytes
        inputs = windows.inputs(rng, layer)
        expected = np.ascontiguousarray(reference.evaluate(layer, inputs))
        cases.append(firmware.Case(kernel, (inputs.view(np.int8),), expected.view(np.int8)))
        if len(cases) == count:
            return cases
    raise AssertionError(f"only {len(cases)} layers got segments on {core}")


def list_wrong_kernels(cases, board: str, folder, optimise: str = "-O2") -> list[str]:
    answers = firmware.run(cases, firmware.BOARDS[board], folder, optimise)
    pairs = zip(cases, answers, strict=True)
    return [case.kernel.function for case, answer in pairs if answer.wrong or answer.guards]


@pytest.mark.parametrize("board", ["m4", "m55"])
def test_segments_equal_numpy(board, tmp_path):
    assert list_wrong_kernels(draw_cases(board, 12), board, tmp_path) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "optimise"),
    [
        ("m4", "-Os"),
        ("m7", "-O2"),
        ("m55", "-O0"),
        ("m55", "-O3"),
        ("m0plus", "-O2"),
        ("rv32", "-O2"),
    ],
)
def test_many_segments_equal_numpy(board, optimise, tmp_path):
    assert list_wrong_kernels(draw_cases(board, 40), board, tmp_path, optimise) == []


@pytest.mark.parametrize("count", [6, pytest.param(60, marks=pytest.mark.slow)])
@pytest.mark.parametrize("core", ["m4", "m55", "s3", "p4", "esp32"])
def test_their_plain_c_touches_nothing_beyond_its_buffers(core, count, tmp_path):
    cases = draw_cases(core, count)
    calls = "".join(
        f"run({case.kernel.function}, {case.inputs[0].size}, {case.expected.size}, "
        f"{case.kernel.scratch_bytes});"
        for case in cases
    )
    source = firmware.module_source([case.kernel for case in cases])
    (tmp_path / "main.c").write_text(source + _MAIN % calls)
    subprocess.run(["gcc", *firmware.BOARDS["host"].flags, "main.c"], cwd=tmp_path, check=True)
    inputs = b"".join(case.inputs[0].tobytes() for case in cases)
    outputs = subprocess.check_output(tmp_path / "a.out", input=inputs)
    assert outputs == b"".join(case.expected.tobytes() for case in cases)


@pytest.mark.parametrize("core", ["m4", "m55", "s3", "p4", "esp32"])
@pytest.mark.parametrize("window", [(1, 63), (63, 1)])
def test_a_long_window_of_one_channel_gets_segments_along_either_axis(core, window):
    weights = np.ones((8, *window, 1), np.int8)
    size = tuple(250 if taps > 1 else 4 for taps in window)
    numbers = windows.scaled(np.random.default_rng(0), weights, 8)
    padding = 2 * tuple(taps // 2 for taps in window)
    layer = ConvLayer((1, *size, 1), (1, *size, 8), weights, *numbers, padding=padding)
    context = KernelContext(_TARGETS[core], budget=ScratchBudget(0, 2000))
    assert has_segments(fast_kernel(layer, "k", context))
