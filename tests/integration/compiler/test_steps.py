"""Steps on a simulated core: their cost, the longest one, and the functions that firmware calls."""

from __future__ import annotations

import subprocess

import pytest

from tests.support.compiler.memory.tall_networks import Network
from tests.support.compiler.operators.running import assert_equal
from tests.support.compiler.operators.simulate import CORES, NAME, compile_for
from tinymlaas.module.toolchain import c_interface
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files

MAIN = """
#include <string.h>
#include "net.h"
static _Alignas(NET_ARENA_ALIGN) uint8_t arena[NET_ARENA_BYTES];
static uint8_t whole[NET_OUTPUT0_BYTES];
static void fill(void) {
  memset(arena, 0x5A, sizeof arena);
  for (uint32_t i = 0; i < NET_INPUT0_BYTES; i++) ((uint8_t *)net_input(0))[i] = (uint8_t)(i * 37);
}
int main(void) {
  if (net_step(0) != -1 || net_init(arena)) return 1;
  fill();
  if (net_invoke()) return 2;
  memcpy(whole, net_output(0), sizeof whole);
  fill();
  for (uint32_t step = 0; step < NET_STEP_COUNT; step++) {
    if (net_step(step)) return 3;
  }
  return net_step(NET_STEP_COUNT) != -1 || memcmp(whole, net_output(0), sizeof whole) ? 4 : 0;
}
"""


def traced(network, target, folder, cache, options):
    """Return the run of a module of `network`, with its work."""
    _, compiled = compile_for(network.model.to_bytes(), target, folder, options)
    library = build_library(job_files.read(folder / "out"), compiled, NAME, target, cache=cache)
    samples = list(network.samples(1))
    return run_module(library, NAME, target, compiled, samples, cache=cache, layers=compiled.layers)


@pytest.mark.parametrize("objective", ["latency", pytest.param("ram", marks=pytest.mark.slow)])
def test_stepped_inference_adds_under_1_percent_and_reports_longest_step(
    objective, tmp_path, cache
):
    whole, stepped = (
        traced(
            *(Network(101), CORES["m4"], tmp_path / steps, cache),
            {"objective": objective, "steps": steps},
        )
        for steps in ("none", "layers")
    )
    assert_equal(stepped.outputs[0], whole.outputs[0])
    assert stepped.work.total.cycles <= 1.01 * whole.work.total.cycles
    assert not whole.work.long_steps
    longest = max(step.cycles for step in stepped.work.long_steps)
    slowest_layer = max(layer.work.cycles for layer in whole.work.layers)
    if objective == "latency":
        assert longest == pytest.approx(slowest_layer, rel=0.01)
    else:
        assert longest < slowest_layer


def test_firmware_gets_the_same_bytes_from_step_and_invoke(tmp_path):
    options = {"objective": "ram", "steps": "layers"}
    _, compiled = compile_for(Network(101).model.to_bytes(), CORES["m3"], tmp_path, options)
    (tmp_path / "net.h").write_text(c_interface.generate_header(NAME, compiled))
    (tmp_path / "module.c").write_text(c_interface.generate_source(NAME, compiled))
    (tmp_path / "main.c").write_text(MAIN)
    sources = ["main.c", "module.c", "out/model.c"]
    for command in (["gcc", "-std=c11", "-Wall", "-Werror", *sources], ["./a.out"]):
        subprocess.run(command, cwd=tmp_path, check=True, timeout=120)
