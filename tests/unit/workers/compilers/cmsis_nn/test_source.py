"""``cmsis-nn/source``: what it calls, how much scratch it reserves, and when it stops a build.

Arm's sources are not here, so headers with the macros of their releases take their place.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.compiler.operators.networks import conv, depthwise
from tests.support.compiler.operators.random_cases import merged
from tests.support.compiler.operators.running import HOST
from tests.support.compiler.operators.simulate import CORES
from tests.support.workers.compilers.cmsis_nn.stand_in_tree import network, padded
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.models.summary import summarise
from tinymlaas.workers.compilers.cmsis_nn import plugin
from tinymlaas.workers.compilers.cmsis_nn.compile_model import build
from tinymlaas.workers.compilers.cmsis_nn.source.users_library import UsersCmsisNn
from tinymlaas.workers.compilers.source_trees.arm_tree import ROOT_VARIABLE

MAIN = """\
#include <stdint.h>
int32_t net_check(uint8_t *arena);
int main(void) {
  return -net_check(0);
}
"""


def make_task(target: CapabilityClass) -> CompileTask:
    summary = summarise(network().to_bytes(), ModelFormat.TFLITE)
    return CompileTask(
        name="net",
        model="model.tflite",
        format=ModelFormat.TFLITE,
        summary=summary,
        target=target,
        kernels="source",
    )


def compile_network(core: str, folder: Path) -> Compiled:
    return plugin.compile(make_task(CORES[core]), network().to_bytes(), folder)


def run_gcc(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = ["gcc", "-std=c11", *arguments]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


@pytest.fixture(autouse=True)
def _without_a_tree(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(ROOT_VARIABLE, raising=False)


@pytest.mark.parametrize(("core", "has_dense_kernel"), [("m4", True), ("m55", False)])
def test_helium_gets_no_dense_kernel_since_its_sums_differ_by_release(
    core: str, has_dense_kernel: bool, tmp_path: Path
) -> None:
    compile_network(core, tmp_path)
    assert ("arm_fully_connected_s8(" in (tmp_path / "model.c").read_text()) == has_dense_kernel


# What the size functions of 4.1.0 and 7.0.0 return at most for 3×3 windows on the channels of
# `padded`, from Source/ConvolutionFunctions/arm_*_get_buffer_sizes_s8.c.
@pytest.mark.parametrize(
    ("core", "layer", "arms_bytes"),
    [("m4", conv, 144), ("m55", conv, 192), ("m4", depthwise, 72), ("m55", depthwise, 4464)],
)
def test_scratch_covers_what_arms_kernels_ask_for(core: str, layer, arms_bytes: int) -> None:
    target = CORES[core]
    data = merged([padded(layer, (6, 6), (3, 3), (1, 1, 1, 1))]).to_bytes()
    module = build(data, "net_run", target, Switches(), UsersCmsisNn(target))
    ((_, reserved_bytes),) = module.reserved_buffers
    assert arms_bytes <= reserved_bytes <= 2 * arms_bytes


@pytest.mark.parametrize(("extra_bytes", "status"), [(0, 0), (1, 3)])
def test_init_fails_if_the_users_release_needs_more_scratch(
    extra_bytes: int, status: int, tmp_path: Path
) -> None:
    compile_network("m4", tmp_path)
    # The first layer has 27 taps, for which 128 bytes are reserved.
    kernels = tmp_path / "stand_ins/kernels.c"
    size_function = kernels.read_text().partition("arm_convolve_wrapper_s8_get_buffer_size")
    greedy_end = size_function[2].replace("return 0;", f"return {128 + extra_bytes};", 1)
    kernels.write_text("".join((*size_function[:2], greedy_end)))
    (tmp_path / "main.c").write_text(MAIN)
    built = run_gcc(tmp_path, "-Istand_ins", "main.c", "scratch_check.c", str(kernels), "-o", "app")
    assert built.returncode == 0, built.stderr
    assert subprocess.run([tmp_path / "app"], check=False).returncode == status


@pytest.mark.parametrize(
    ("core", "macros", "reason"),
    [
        ("m4", ["_ARM_NNFUNCTIONS_H", "_ARM_NN_MATH_TYPES_H_"], "4.1 or later: update it"),  # 4.0
        ("m4", ["_ARM_NNFUNCTIONS_H", "ARM_NN_MATH_TYPES_H"], None),  # 4.1 and 5
        ("m4", ["ARM_NNFUNCTIONS_H", "ARM_NN_MATH_TYPES_H"], None),  # 6 and 7
        ("m4", ["ARM_MATH_MVEI"], "is for a cortex-m4, and Helium's kernels"),
        ("m55", ["ARM_MATH_MVEI"], None),
        ("m55", ["CMSIS_NN_USE_SINGLE_ROUNDING"], "double rounding"),
    ],
)
def test_a_build_that_cannot_work_stops_with_the_reason(
    core: str, macros: list[str], reason: str | None, tmp_path: Path
) -> None:
    compile_network(core, tmp_path)
    flags = [f"-D{macro}" for macro in macros]
    built = run_gcc(tmp_path, "-fsyntax-only", "-Wall", "-Werror", "-Istand_ins", *flags, "model.c")
    assert (built.returncode == 0) == (reason is None), built.stderr
    assert (reason or "") in built.stderr


def test_a_build_without_cmsis_nn_says_what_to_add(tmp_path: Path) -> None:
    compile_network("m4", tmp_path)
    assert "put its folder Include on" in run_gcc(tmp_path, "-fsyntax-only", "model.c").stderr


def test_a_computer_gets_no_source_module() -> None:
    (reason,) = plugin.supports(make_task(HOST)).reasons
    assert "for Cortex-M and RV32, not for host" in reason
